//! Carries out the steps of a start that need only the disk.

use std::io;
use std::sync::Arc;

use kvorum_proto::ids::MemberId;
use kvorum_storage::vfs::Vfs;
use kvorum_storage::wal::{self, OpenWal, WalError};
use tracing::{info, warn};

use super::facts::{Answers, BackupAnswer, Data, DiskFacts, MemberData, StartSettings};
use super::peers::{NewMember, PeerAnswers, Question};
use super::plan::{Launch, Planner, Preparation, Step, next_step};
use super::read_data::DataReader;
use super::refusal::Refusal;
use crate::admission::{ARCHIVE_PREFIX, AdmissionRecord, AdmissionStage, Applicant, OldData};
use crate::checkpoint::{LoadedCheckpoint, VerifiedCheckpoint};
use crate::cluster::ClusterMember;
use crate::history::{self, HistoryFiles, HistoryRecord};
use crate::official::{self, ConversionError, STATE, TakeoverOutcome};
use crate::repair::{RepairError, RepairPlan};
use crate::restore::RestoreFiles;
use crate::start_marker::StartMarker;
use crate::{repair, small_file};

/// A start that is under way.
///
/// # Errors
/// Every method fails if the disk does.
pub struct Start<V: Vfs> {
    /// The member's directories.
    pub files: HistoryFiles<V>,
    /// The settings that are still to be acted on.
    pub settings: StartSettings,
    /// What the directories hold.
    pub disk: DiskFacts,
    /// What the peers have said.
    pub answers: Answers,
    /// The history that [`Step::Recover`] has left.
    pub recovered_from: Option<HistoryRecord>,
    /// The WAL and the checkpoint that [`DiskFacts::contents`] describes, unless it was only examined.
    pub(super) wal: Option<OpenWal<V>>,
    pub(super) checkpoint: Option<VerifiedCheckpoint>,
    pub(super) takeover: Option<TakeoverOutcome>,
}

impl<V: Vfs> Start<V> {
    /// Reads the small files that steer a start.
    pub fn new(files: HistoryFiles<V>, settings: StartSettings) -> Result<Self, Refusal> {
        Ok(Self {
            disk: DiskFacts::read(&files)?,
            files,
            settings,
            answers: Answers::default(),
            recovered_from: None,
            wal: None,
            checkpoint: None,
            takeover: None,
        })
    }

    /// Asks the planner.
    pub fn next_step(&self) -> Step {
        next_step(&self.disk, &self.settings, &self.answers)
    }

    /// The settings and records that have been passed over, once the planner has given its last step. Each has
    /// a fixed message and the details.
    pub fn warnings(&self) -> Vec<(&'static str, String)> {
        let planner = Planner::new(&self.disk, &self.settings, &self.answers);
        planner.map(|it| it.warnings()).unwrap_or_default()
    }

    /// Takes the result of [`Step::AskBackup`]: the folder of a `chain` with the data of the `founder`'s cluster. The other
    /// founders may have begun that chain since they were asked, so the returned question goes to them, and their answers
    /// to [`Self::add_lists`].
    pub fn on_backup_listed(
        &mut self,
        founder: &NewMember,
        chain: Option<String>,
    ) -> Option<Question> {
        let others = founder
            .members
            .iter()
            .filter(|it| it.id() != founder.owner.node);
        let urls = others.flat_map(|it| it.peer_urls.clone());
        let question = chain.is_some().then(|| Question::Members(urls.collect()));
        self.answers.backup = Some(chain.map_or(BackupAnswer::NoProof, BackupAnswer::HasData));
        question
    }

    /// Adds the lists of a second question to the peers' answers.
    pub fn add_lists(&mut self, later: PeerAnswers) {
        let peers = self.answers.peers.get_or_insert_default();
        peers.lists.extend(later.lists);
    }

    /// The member in the directory, if it has been read and can run.
    pub fn member(&self) -> Option<&MemberData> {
        match &self.disk.contents.as_ref()?.data {
            Data::Member(member) => Some(member),
            _ => None,
        }
    }

    /// Carries out [`Step::ReadData`] at the Unix time `now`, with the WAL that the caller has opened. `preloaded` saves
    /// time if it was loaded meanwhile.
    pub fn read_data(
        &mut self,
        wal: Result<OpenWal<V>, WalError>,
        preloaded: Option<LoadedCheckpoint>,
        now: u64,
    ) -> Result<(), Refusal> {
        official::clean_up_interrupted_conversion(&self.files.vfs, &self.files.member)?;
        // An unreadable record may describe a restore that still needs its files.
        if self.disk.restores.is_ok() {
            let removed = self.files.remove_restore_scratch();
            removed.map_err(self.failed("remove the files of a restore in"))?;
        }
        let mut reader = DataReader::new(&self.files, &self.settings);
        reader.preloaded = preloaded;
        let log = wal.map(|it| &self.wal.insert(it).recovered);
        self.disk.contents = Some(reader.read(log, self.disk.defect.is_some(), now));
        self.checkpoint = reader.checkpoint;
        Ok(())
    }

    /// Like [`Self::read_data`], but takes no lock and changes nothing. Files that a running server changes meanwhile
    /// can look damaged.
    pub fn examine_data(&mut self, now: u64) -> &Data {
        // A running etcd writes an entry to the WAL first, so its database has to be opened first.
        let mut reader = DataReader::new(&self.files, &self.settings);
        reader.scans_database = true;
        let mut log = None;
        let read = wal::read(&self.files.vfs, &self.files.wal).map(|it| &*log.insert(it));
        let contents = reader.read(read, self.disk.defect.is_some(), now);
        &self.disk.contents.insert(contents).data
    }

    /// Carries out [`Step::Repair`] at the Unix time `now`. `receive` fetches a peer's state, or says why none has come.
    pub fn repair(
        &mut self,
        now: u64,
        receive: impl FnOnce(&RepairPlan<'_>) -> Result<(), RepairError>,
    ) -> Result<(), Refusal> {
        if let Some(Data::StateDamaged(damage)) = self.disk.contents.as_ref().map(|it| &it.data) {
            warn!(error = %damage, "cannot open the checkpoint");
        }
        let (wal, files) = (self.take_wal(), &self.files);
        let stamp = official::read_history(files, &wal.recovered)?.stamp;
        let plan = RepairPlan::new(&files.vfs, &files.member, (&wal.recovered, stamp), now);
        let received = plan.and_then(|plan| {
            warn!(
                cause = plan.defect.cause(),
                "repairing this member's data from a peer"
            );
            receive(&plan)
        });
        // After a failure, this frees the space.
        self.install_repair(wal)?;
        match received {
            Ok(()) => {}
            Err(answer @ (RepairError::NoSender(_) | RepairError::NoSpace(_))) => {
                self.answers.no_repair = Some(Arc::new(answer));
            }
            Err(error) => return Err(Refusal::Repair(Arc::new(error))),
        }
        self.reread()
    }

    /// Begins [`Step::Apply`] as `member`, which has a new ID, and the cluster's `token` if the flags state it.
    pub fn applicant(
        &mut self,
        member: ClusterMember,
        token: Option<String>,
        is_empty: bool,
    ) -> Result<Applicant, Refusal> {
        (self.wal, self.checkpoint) = (None, None);
        let data = match is_empty {
            true => OldData::Empty,
            false => OldData::Present(self.files.load()?.best()),
        };
        let (flags, record) = (self.settings.join_flags(&self.disk), self.disk.admission());
        Ok(Applicant::new(flags, member, token, record, data))
    }

    /// Ends [`Step::Apply`] once the leader has added the member `node`: sets the old data aside.
    pub fn enter(
        &mut self,
        mut record: AdmissionRecord,
        node: MemberId,
    ) -> Result<Launch, Refusal> {
        let entered = self.files.enter(&mut record);
        entered.map_err(|error| Refusal::admission_files(&self.files.member, error))?;
        self.reread()?;
        Ok(Launch::Join(NewMember::admitted(&record, node)))
    }

    /// Hands the WAL to a step that changes it, which [`Self::reread`] must follow.
    ///
    /// # Panics
    /// Unless the data has been read, and has a sound WAL.
    pub fn take_wal(&mut self) -> OpenWal<V> {
        self.checkpoint = None;
        self.wal.take().expect("this step needs a sound WAL")
    }

    /// Forgets the data, because a step has changed the directory or is about to.
    pub fn reread(&mut self) -> Result<(), Refusal> {
        (self.wal, self.checkpoint) = (None, None);
        self.disk = DiskFacts::read(&self.files)?;
        Ok(())
    }

    /// The files that a restore changes. Also fails if its record could not be read.
    pub fn restore_files(&self) -> Result<RestoreFiles<V>, Refusal> {
        let (files, record) = (self.files.clone(), self.disk.restores.clone()?);
        Ok(RestoreFiles { files, record })
    }

    /// Carries out [`Step::Prepare`].
    pub fn prepare(&mut self, preparation: Preparation) -> Result<(), Refusal> {
        match preparation {
            Preparation::InstallRestore => {
                let installed = self.restore_files()?.install();
                installed.map_err(self.failed("put the restored data in place in"))?;
            }
            Preparation::CancelRestore => {
                warn!("canceled an unfinished restore, because the settings no longer ask for it");
                let canceled = self.restore_files()?.cancel();
                canceled.map_err(self.failed("remove the files of a restore in"))?;
            }
            Preparation::IgnoreRestore => {
                warn!(
                    "ignoring --kvorum-restore, because it has been used; {}",
                    crate::restore::AGAIN
                );
                let identity = self.settings.restore.take().expect("it is set");
                let mut restore = self.restore_files()?;
                let finished = restore.record.find_finished(&identity);
                let finished = finished.expect("it has been used");
                // Release 0.3 remembers only the exact settings. A member has to start on a full disk.
                if finished.aliases.is_empty() {
                    let agreement = finished.agreement.clone();
                    let _ = restore.skip(&identity, agreement);
                }
            }
            Preparation::CancelAdmission => {
                warn!("canceled an unfinished join, because the flags no longer ask for it");
                let cleared = self.files.clear_admission();
                cleared.map_err(|error| Refusal::admission_files(&self.files.member, error))?;
                self.disk.admission = Ok(None);
                return Ok(());
            }
            Preparation::BeginAdmission => {
                let record = self.record_of_removed_member();
                let saved = self
                    .files
                    .save_admission(&record.expect("only a member rejoins"));
                saved.map_err(|error| Refusal::admission_files(&self.files.member, error))?;
                self.assume(preparation);
                return Ok(());
            }
            Preparation::ArmForce => {
                let removed = StartMarker::Forced.remove(&self.files);
                removed.map_err(self.failed("change the markers of"))?;
                info!(
                    "this start is without --force-new-cluster, so that flag will take effect if it is set again"
                );
                self.assume(preparation);
                return Ok(());
            }
            Preparation::InstallRepair => {
                let wal = self.take_wal();
                self.install_repair(wal)?;
            }
            Preparation::SetStateAside => self.set_state_aside()?,
            Preparation::SetDataAside => {
                self.wal = None;
                let name = self.unused_archive_name("by-join")?;
                let vacated = self.files.vacate(&name[ARCHIVE_PREFIX.len()..]);
                vacated.map_err(self.failed("set the old data aside in"))?;
            }
            Preparation::TakeOver => return self.take_over(),
        }
        self.reread()
    }

    /// The record with which the member in the directory asks to join again.
    pub(super) fn record_of_removed_member(&self) -> Option<AdmissionRecord> {
        let (member, reason) = (self.member()?, Refusal::Removed.to_string());
        Some(AdmissionRecord {
            cluster: member.history.owner.cluster.0,
            members: member.membership.members().cloned().collect(),
            stage: AdmissionStage::Stopped { reason },
        })
    }

    fn install_repair(&self, wal: OpenWal<V>) -> Result<(), Refusal> {
        let installed = repair::install_staged_state(&self.files.vfs, &self.files.member, wal);
        if let Some(index) = installed.map_err(|error| Refusal::Repair(Arc::new(error)))? {
            warn!(
                index = index.0,
                "repaired this member's data from a peer; the old files are in member/state.damaged-N"
            );
        }
        Ok(())
    }

    fn take_over(&mut self) -> Result<(), Refusal> {
        let HistoryFiles { vfs, member, .. } = &self.files;
        info!(
            path = %member.join("snap").join("db").display(),
            "found an etcd database (member/snap/db) in the data directory"
        );
        let log = &self.wal.as_ref().expect("a takeover needs a WAL").recovered;
        let outcome = official::take_over(vfs, member, log, self.settings.v2);
        self.takeover = Some(outcome.map_err(Refusal::takeover)?);
        self.assume(Preparation::TakeOver);
        Ok(())
    }

    /// The state goes last, because it is what makes the next start continue after a crash.
    fn set_state_aside(&self) -> Result<(), Refusal> {
        let HistoryFiles { vfs, member, wal } = &self.files;
        let forget = || {
            official::remove_directory(vfs, &member.join(repair::STAGED_STATE))
                .map_err(io::Error::other)?;
            small_file::remove_if_present(vfs, &wal.join(history::FILE_NAME))?;
            vfs.sync_directory(wal)?;
            small_file::remove_if_present(vfs, &member.join(history::FILE_NAME))?;
            // These describe the data that is set aside, and the flag is meant for the data that has been put here.
            StartMarker::Forced.remove(&self.files)?;
            StartMarker::Removed.remove(&self.files)?;
            self.files.clear_admission()
        };
        forget().map_err(self.failed("set the old data aside in"))?;
        let archive = member.join(self.unused_archive_name("by-swap")?);
        official::rename(vfs, &member.join(STATE), &archive)?;
        warn!(directories = ?[archive], "moved the old data aside, because member/snap and the WAL were replaced; delete it once the cluster is healthy");
        Ok(official::sync_directory(vfs, member)?)
    }

    fn unused_archive_name(&self, cause: &str) -> Result<String, ConversionError> {
        let stem = format!("{ARCHIVE_PREFIX}{cause}");
        official::unused_numbered_name(&self.files.vfs, &self.files.member, &stem)
    }

    pub(super) fn failed(
        &self,
        operation: &'static str,
    ) -> impl FnOnce(io::Error) -> ConversionError {
        ConversionError::wrap_io_error(&self.files.member, operation)
    }
}
