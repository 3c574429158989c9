//! The planner: every way in which a member can start, or be refused.

use std::sync::Arc;

use super::facts::{Answers, BackupAnswer, Contents, Data, DiskFacts, MemberData, StartSettings};
use super::force_once::ForceRecord;
use super::neighbours::{self, Arrival};
use super::peers::{NewMember, PeerAnswers, Question};
use super::refusal::Refusal;
use super::volumes;
use crate::admission::{AdmissionStage, DataOrigin, JoinFlags};
use crate::cluster::{ClusterMember, SettingsConflict};
use crate::history::HistoryStamp;
use crate::known_divergence::KnownDivergence;
use crate::official::{ConversionError, UNFINISHED_RESTORE};
use crate::recovery::RecoveryError;
use crate::repair::{Defect, RepairError};
use crate::restore::RestoreStage;
use crate::stop::{StopCause, UNREPAIRED_REMEDY};

/// What a starting member does next. The planner is asked again after all but the last three.
#[derive(Clone, Debug)]
pub enum Step {
    /// Read the WAL and the state, for [`DiskFacts::contents`].
    ReadData,
    /// Ask for member lists, for [`Answers::peers`].
    AskPeers(Question),
    /// Ask the other members what they run and how full they are, for [`Answers::neighbours`].
    AskNeighbours(Arrival),
    /// Look in the member's backup for data of the cluster that it would found, and call
    /// [`Start::on_backup_listed`](super::Start::on_backup_listed).
    AskBackup(NewMember),
    /// Change the directory in a way that needs no peer.
    Prepare(Preparation),
    /// Run a [`Restorer`](crate::restore::Restorer) to its end.
    Restore,
    /// Fetch a peer's state, or else set [`Answers::no_repair`].
    Repair,
    /// Continue as the only member, unless the peers' answers void the token.
    Recover,
    /// Run an [`Applicant`](crate::admission::Applicant), and join under the new ID.
    Apply {
        /// Why the member cannot start by itself.
        reason: Refusal,
        /// Whether it has nothing that a client has written.
        is_empty: bool,
    },
    /// Run the member.
    Launch(Launch),
    /// Exit.
    Refuse(Refusal),
}

/// A change of the directory that needs no peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preparation {
    /// Put the staged data of a restore in the place of the old.
    InstallRestore,
    /// Forget a proposal that the settings no longer ask for.
    CancelRestore,
    /// Drop a `--kvorum-restore` that has been carried out.
    IgnoreRestore,
    /// Forget an admission that the operator no longer wants.
    CancelAdmission,
    /// Begin the admission of a removed member whose `--kvorum-rejoin-key` has changed.
    BeginAdmission,
    /// Let `--force-new-cluster` take effect again, because this start is without it.
    ArmForce,
    /// Install the state that an interrupted repair has received, or remove it if it is incomplete.
    InstallRepair,
    /// Set our state aside, because etcd's files have been put in its place.
    SetStateAside,
    /// Set everything aside, because the cluster expects a new member here.
    SetDataAside,
    /// Import etcd's database.
    TakeOver,
}

/// The ways to run a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Launch {
    /// Write the founding entries of an empty cluster.
    Found(NewMember),
    /// Start with an empty log, as a member that the cluster expects.
    Join(NewMember),
    /// Go on with the data.
    Restart,
    /// Go on with the data, and remove all other members.
    Force,
}

/// Decides on the next step of a start. As in etcd, data overrides the flags that only create a member.
pub fn next_step(disk: &DiskFacts, settings: &StartSettings, answers: &Answers) -> Step {
    if let Err(refusal) = volumes::check_volumes(&settings.missing_volumes) {
        return Step::Refuse(refusal);
    }
    let planner = Planner::new(disk, settings, answers);
    let screened =
        |it: Planner<'_>| neighbours::screen(it.step()?, (disk, it.contents), settings, answers);
    let data_step = || planner.map_or(Ok(Step::ReadData), screened);
    restore_step(disk, settings).unwrap_or_else(|| data_step().unwrap_or_else(Step::Refuse))
}

/// A restore comes first, because it cures anything that is wrong with the data.
fn restore_step(disk: &DiskFacts, settings: &StartSettings) -> Option<Step> {
    let (wanted, prepare) = (settings.restore.as_ref(), |it| Some(Step::Prepare(it)));
    let record = match &disk.restores {
        Ok(record) => record,
        Err(refusal) => return wanted.map(|_| Step::Refuse(refusal.clone())),
    };
    let is_abandoned =
        record.pending.is_some() && wanted.and_then(|it| record.find_pending(it)).is_none();
    match record.stage() {
        // The old data may be half gone, so the settings do not matter.
        Some(RestoreStage::Staged | RestoreStage::SetAside) => prepare(Preparation::InstallRestore),
        Some(RestoreStage::Agreed) if is_abandoned => Some(Step::Refuse(Refusal::RestoreAgreed)),
        Some(RestoreStage::Agreed) => Some(Step::Restore),
        None if is_abandoned => prepare(Preparation::CancelRestore),
        None if record.find_finished(wanted?).is_some() => prepare(Preparation::IgnoreRestore),
        None => Some(Step::Restore),
    }
}

/// The inputs, once the data has been read.
pub(super) struct Planner<'a> {
    disk: &'a DiskFacts,
    contents: &'a Contents,
    settings: &'a StartSettings,
    answers: &'a Answers,
}

impl<'a> Planner<'a> {
    pub(super) fn new(
        disk: &'a DiskFacts,
        settings: &'a StartSettings,
        answers: &'a Answers,
    ) -> Option<Self> {
        Some(Self {
            disk,
            contents: disk.contents.as_ref()?,
            settings,
            answers,
        })
    }

    fn step(&self) -> Result<Step, Refusal> {
        // The records below describe the state that was left behind.
        if self.contents.is_swapped {
            return Ok(Step::Prepare(Preparation::SetStateAside));
        }
        // This comes before the refusals below, because a forced start may be their remedy.
        if !self.settings.forces_new_cluster && self.disk.force != ForceRecord::Armed {
            return Ok(Step::Prepare(Preparation::ArmForce));
        }
        if let (Some(_), Some(wal)) = (&self.settings.recovery_token, &self.contents.missing_wal) {
            return Err(Refusal::NothingToRecover(wal.clone()));
        }
        if let Some(step) = self.unfinished_admission()? {
            return Ok(step);
        }
        if self.disk.is_copy {
            return Err(Refusal::Copy);
        }
        match &self.contents.data {
            Data::Empty | Data::Unfinished(_) => self.new_member(),
            Data::Member(_) | Data::StateDamaged(_) if self.disk.staged_repair.is_some() => {
                Ok(Step::Prepare(Preparation::InstallRepair))
            }
            Data::Member(member) if self.is_needless_founder(member) => self.new_member(),
            Data::Member(member) if self.stays_removed(member) => {
                match self.join().applies_after(StopCause::Removed, member.origin) {
                    true => Ok(Step::Prepare(Preparation::BeginAdmission)),
                    false => Err(Refusal::Removed),
                }
            }
            Data::Member(member) => self.existing_member(member),
            Data::StateDamaged(damage) => match self.repair_obstacle() {
                None => Ok(Step::Repair),
                Some(it) if matches!(*it, RepairError::Disabled | RepairError::NoPeers) => {
                    Err(Refusal::Damaged(Arc::clone(damage)))
                }
                Some(obstacle) => Err(Refusal::Unrepaired(Arc::clone(damage), obstacle)),
            },
            Data::StateOnly(reason) if self.settings.is_cluster_existing && !self.may_apply() => {
                // Unless the cluster expects a new member here, the WAL may only be elsewhere.
                self.found_or_join().map_err(|_| reason.clone())
            }
            Data::WalLost(reason) | Data::StateOnly(reason) => self.replace(reason.clone(), false),
            Data::Unusable(reasons) => Err(reasons[0].clone()),
        }
    }

    /// Continues an admission that has not reached the new WAL yet.
    fn unfinished_admission(&self) -> Result<Option<Step>, Refusal> {
        let cancel = Ok(Some(Step::Prepare(Preparation::CancelAdmission)));
        let record = match &self.disk.admission {
            Ok(None) => return Ok(None),
            _ if !self.join().joins && !self.join().replaces_lost => return cancel,
            Ok(Some(record)) => record,
            Err(refusal) => return Err(refusal.clone()),
        };
        let reason = match &record.stage {
            AdmissionStage::Stopped { reason } => reason.clone(),
            AdmissionStage::Accepted { .. } => "an earlier attempt was interrupted".to_owned(),
            AdmissionStage::Entered { .. } => return Ok(None),
        };
        let is_empty = match &self.contents.data {
            // An operator has put that data there since.
            Data::Member(member) if member.origin == DataOrigin::Restored => return cancel,
            _ if self.has_valid_token() => return Err(Refusal::RecoveryDuringAdmission),
            Data::Member(member) => member.origin == DataOrigin::Founding,
            data => matches!(data, Data::Unfinished(_)),
        };
        let reason = Refusal::AdmissionPending(reason);
        Ok(Some(Step::Apply { reason, is_empty }))
    }

    /// A member without data of its own founds a cluster, or joins one.
    fn new_member(&self) -> Result<Step, Refusal> {
        use Refusal::{AddedToExistingCluster, AlreadyBootstrapped, MembershipMismatch, MustJoin};
        if self.join().joins || self.disk.admission().is_some() {
            let (reason, is_empty) = (MustJoin, true);
            return Ok(Step::Apply { reason, is_empty });
        } else if self.settings.member.joins {
            return Err(MustJoin);
        } else if self.is_learner_without_cluster() {
            return Err(Refusal::LearnerAlone);
        }
        self.found_or_join().or_else(|refusal| match refusal {
            // The member list of a member that was added long ago is probably outdated.
            AlreadyBootstrapped(_) | AddedToExistingCluster(_) | MembershipMismatch { .. } => {
                self.replace(refusal, true)
            }
            _ => Err(refusal),
        })
    }

    fn found_or_join(&self) -> Result<Step, Refusal> {
        let Some(peers) = &self.answers.peers else {
            return Ok(Step::AskPeers(Question::Founders));
        };
        let name = &self.settings.member.name;
        let launch = match (self.settings.is_cluster_existing, &self.disk.earlier_data) {
            (true, _) => Launch::Join(peers.join(name)?),
            (false, None) => {
                let founder = peers.found(name)?;
                peers.check_none_has_data()?;
                // A founder that comes late finds the chains of the others, whose data it is about to get.
                match (peers.join_late(founder.owner), &self.answers.backup) {
                    (Some(_), _) | (None, Some(BackupAnswer::NoProof)) => Launch::Found(founder),
                    (None, None) => return Ok(Step::AskBackup(founder)),
                    (None, Some(BackupAnswer::HasData(chain))) => {
                        return Err(Refusal::DataInBackup(chain.clone()));
                    }
                }
            }
            (false, Some(path)) => {
                let late = peers.join_late(peers.found(name)?.owner);
                Launch::Join(
                    late.ok_or_else(|| match path.ends_with(UNFINISHED_RESTORE) {
                        true => Refusal::UnfinishedRestore(path.clone()),
                        false => Refusal::EarlierData(path.clone()),
                    })?,
                )
            }
        };
        match (&self.contents.data, &launch) {
            (Data::Empty, _) => Ok(Step::Launch(launch)),
            (Data::Unfinished(owner), Launch::Found(new) | Launch::Join(new))
                if new.owner == *owner =>
            {
                Ok(Step::Launch(launch))
            }
            // Nothing but the cluster's word justifies setting files aside.
            (_, Launch::Join(_)) => Ok(Step::Prepare(Preparation::SetDataAside)),
            _ => Err(Refusal::OtherFirstStart),
        }
    }

    /// A member with a sound WAL and state goes on with them.
    fn existing_member(&self, member: &MemberData) -> Result<Step, Refusal> {
        match (self.disk.defect, self.repair_obstacle()) {
            // The takeover decides which state is used.
            _ if self.contents.has_etcd_database => {}
            (Some(_), None) => return Ok(Step::Repair),
            // Starting would only hide a failing or full disk.
            (Some(Defect::Damage), Some(obstacle))
                if matches!(*obstacle, RepairError::NoSpace(_) | RepairError::TooOften) =>
            {
                return Err(Refusal::Repair(obstacle));
            }
            (Some(Defect::Divergence(index)), _) if self.has_valid_token() => {
                let error = RecoveryError::Diverged(KnownDivergence::Outvoted(index));
                return Err(Refusal::Recovery(error.into()));
            }
            // It would remove the members that have the right data, and then serve none itself.
            (Some(Defect::Divergence(index)), _) if self.settings.forces(self.disk) => {
                let divergence = KnownDivergence::Outvoted(index);
                return Err(ConversionError::from(divergence).into());
            }
            // The others may need this member's vote. Checksums keep it from serving damaged data, and will find the
            // damage again. The marker of a divergence stays, and keeps it from serving any.
            _ => {}
        }
        if self.has_valid_token() {
            return Ok(Step::Recover);
        }
        let launch = match (self.settings.forces(self.disk), &member.force_obstacle) {
            (true, Some(obstacle)) => return Err(Refusal::Force(obstacle.clone())),
            (true, None) => Launch::Force,
            (false, _) => match self.check_with_peers(member)? {
                Some(question) => return Ok(Step::AskPeers(question)),
                None => Launch::Restart,
            },
        };
        // Last, so that a refusal leaves etcd's directory as it is.
        match self.contents.has_etcd_database {
            true => Ok(Step::Prepare(Preparation::TakeOver)),
            false => Ok(Step::Launch(launch)),
        }
    }

    /// Fails if the member would serve beside a cluster that it should be part of. An ordinary restart asks no peer.
    fn check_with_peers(&self, member: &MemberData) -> Result<Option<Question>, Refusal> {
        let (owner, members) = (member.history.owner, &member.membership);
        let conflict = self.conflict(member).filter(SettingsConflict::needs_peers);
        let is_restored = member.origin == DataOrigin::Restored;
        let restored = members.member(owner.node).filter(|_| is_restored);
        if let Some(peers) = &self.answers.peers {
            let checked = conflict.map_or(Ok(()), |it| it.check_against(&peers.lists));
            checked.map_err(Refusal::Settings)?;
            restored.map_or(Ok(()), |own| peers.check_restored(own, owner.cluster))?;
            return Ok(None);
        }
        let is_asked = |it: &&ClusterMember| restored.is_some_and(|own| own != *it);
        let others = members.members().filter(is_asked);
        let urls = others.flat_map(|it| it.peer_urls.clone()).collect();
        let all_urls = &urls | &self.settings.peer_urls;
        Ok(match conflict {
            Some(conflict) if conflict.must_watch_peers() => Some(Question::Watch(all_urls)),
            Some(_) => Some(Question::Members(all_urls)),
            None => restored.map(|_| Question::Members(urls)),
        })
    }

    /// The member cannot go on under its ID, so it asks for a new one if the flags allow that.
    fn replace(&self, reason: Refusal, is_empty: bool) -> Result<Step, Refusal> {
        let settings = self.settings;
        let knows_peers = is_empty
            || settings.discovers_peers
            || !settings.peer_urls.is_empty()
            || self.disk.admission().is_some();
        match self.may_apply() && knows_peers {
            true => Ok(Step::Apply { reason, is_empty }),
            false => Err(reason),
        }
    }

    /// Whether the member was removed, and is not the survivor of a recovery or a forced new cluster, now or before.
    fn stays_removed(&self, member: &MemberData) -> bool {
        let mut members = member.membership.members();
        // Data that has just been restored may lie beside the marker of an earlier member.
        self.disk.is_removed
            && member.origin == DataOrigin::Cluster
            && members.any(|it| it.id() != member.history.owner.node)
            && !self.settings.forces(self.disk)
            && !self.has_valid_token()
    }

    fn join(&self) -> JoinFlags {
        self.settings.join_flags(self.disk)
    }

    fn may_apply(&self) -> bool {
        self.join().replaces_lost || self.disk.admission().is_some()
    }

    /// Whether the member has founded an empty cluster that has not got going, although it has had data before.
    fn is_needless_founder(&self, member: &MemberData) -> bool {
        member.origin == DataOrigin::Founding
            && matches!(member.history.stamp, HistoryStamp::Provisional(_))
            && self.disk.earlier_data.is_some()
    }

    /// Founders may share their settings with a replica, so the flag alone proves no mistake.
    fn is_learner_without_cluster(&self) -> bool {
        let settings = self.settings;
        settings.join.serves_as_learner
            && settings.peer_urls.is_empty()
            && !settings.discovers_peers
    }

    fn has_valid_token(&self) -> bool {
        let valid = self.contents.recovery_token.map(|it| it.to_string());
        let tokens = valid.zip(self.settings.recovery_token.as_ref());
        tokens.is_some_and(|(valid, given)| valid.eq_ignore_ascii_case(given))
    }

    fn repair_obstacle(&self) -> Option<Arc<RepairError>> {
        let disabled = (!self.settings.repairs).then(|| Arc::new(RepairError::Disabled));
        let on_disk = self.contents.repair_obstacle.clone();
        disabled.or(on_disk).or(self.answers.no_repair.clone())
    }

    pub(super) fn conflict(&self, member: &MemberData) -> Option<SettingsConflict> {
        SettingsConflict::find(
            self.settings.member.clone(),
            member.history.owner,
            (&member.membership, member.history.stamp),
            member.origin == DataOrigin::Restored,
        )
    }

    /// The settings and records that the last step has passed over.
    pub(super) fn warnings(&self) -> Vec<(&'static str, String)> {
        let (mut warnings, settings) = (Vec::new(), self.settings);
        warnings.extend(volumes::warning(&settings.missing_volumes));
        if let Err(Refusal::RestoreRecord(error)) = &self.disk.restores {
            warnings.push(("ignoring the record of earlier restores", error.to_string()));
        }
        let has_token = settings.recovery_token.is_some() && self.contents.missing_wal.is_none();
        if has_token && !self.has_valid_token() {
            let reason = "the token has been used or refused, is for another member, or the log has grown since \
                          the plan; remove the flag or make a new plan";
            warnings.push(("ignoring --kvorum-recover", reason.to_owned()));
        }
        if settings.forces_new_cluster && !settings.forces(self.disk) {
            let reason = "the last start had it too, and it takes effect only once; remove the flag; to force a new \
                          cluster again, first start the member once without it";
            warnings.push(("ignoring --force-new-cluster", reason.to_owned()));
        }
        let is_member = matches!(self.contents.data, Data::Member(_));
        if !is_member
            && settings.forces(self.disk)
            && (settings.join.joins || settings.join.replaces_lost)
        {
            let reason = "--force-new-cluster is set, and a member that forces a new cluster asks no other to take it; \
                          remove that flag";
            warnings.push((
                "ignoring --kvorum-join and --kvorum-replace-lost",
                reason.to_owned(),
            ));
        }
        let strangers = self.answers.peers.iter().flat_map(PeerAnswers::strangers);
        for list in strangers.filter(|_| !settings.is_cluster_existing) {
            let message = "ignoring a peer of another cluster; if this member belongs to that one, check \
                           --initial-cluster-token and --initial-cluster-state";
            warnings.push((message, format!("{} has ID {}", list.url, list.cluster)));
        }
        let message = "--quota-backend-bytes is smaller than on a peer, and the smallest stops the writes of all";
        warnings
            .extend(neighbours::find_larger_quota(settings, self.answers).map(|it| (message, it)));
        let Data::Member(member) = &self.contents.data else {
            return warnings;
        };
        if let Some((defect, obstacle)) = self.disk.defect.zip(self.repair_obstacle()) {
            let message = "cannot repair this member's data from a peer; starting without a repair";
            let cause = defect.cause();
            warnings.push((message, format!("{cause}: {obstacle}; {UNREPAIRED_REMEDY}")));
        }
        if let (Some(conflict), false) = (self.conflict(member), settings.forces(self.disk)) {
            let message = "the settings contradict the data directory, which decides";
            warnings.push((message, conflict.to_string()));
        }
        warnings
    }
}
