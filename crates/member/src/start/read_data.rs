//! Finds out what the WAL, the checkpoint and etcd's database amount to, without changing them.

use std::sync::Arc;

use kvorum_storage::vfs::Vfs;
use kvorum_storage::wal::{RecoveredRaftState, WalError};

use super::facts::{Contents, Data, MemberData, StartSettings};
use super::refusal::Refusal;
use super::store_size::StoreSize;
use crate::admission::DataOrigin;
use crate::checkpoint::{self, LoadedCheckpoint, OpenError, VerifiedCheckpoint};
use crate::cluster::Membership;
use crate::history::{HistoryFiles, HistoryRecord, HistoryStamp};
use crate::official::{self, ConversionError, EtcdDatabase, SNAP, exists};
use crate::recovery::RecoveryToken;
use crate::repair::{self, RepairPlan};
use crate::rescue;

type Database<V> = Result<EtcdDatabase<<V as Vfs>::File>, ConversionError>;

/// One reading of a member's data.
pub(super) struct DataReader<'a, V: Vfs> {
    files: &'a HistoryFiles<V>,
    settings: &'a StartSettings,
    database: Option<Database<V>>,
    /// Whether to scan etcd's whole database for damage, and to measure the store. Only the check needs this: a takeover
    /// fails safely on damage.
    pub(super) scans_database: bool,
    pub(super) preloaded: Option<LoadedCheckpoint>,
    /// The checkpoint that the member will run with, unless it needs a takeover first.
    pub(super) checkpoint: Option<VerifiedCheckpoint>,
}

impl<'a, V: Vfs> DataReader<'a, V> {
    /// Opens etcd's database, if there is one. An unreadable file counts as one.
    pub(super) fn new(files: &'a HistoryFiles<V>, settings: &'a StartSettings) -> Self {
        let has_database = official::has_etcd_database(&files.vfs, &files.member).unwrap_or(true);
        Self {
            files,
            settings,
            database: has_database
                .then(|| EtcdDatabase::open(&files.vfs, &files.member.join(SNAP))),
            scans_database: false,
            preloaded: None,
            checkpoint: None,
        }
    }

    /// Judges the data, given its `log`. `now` is the Unix time.
    pub(super) fn read(
        &mut self,
        log: Result<&RecoveredRaftState, WalError>,
        has_defect: bool,
        now: u64,
    ) -> Contents {
        let is_missing = matches!(log, Err(WalError::Missing { .. }));
        let mut contents = Contents {
            missing_wal: is_missing.then(|| self.files.wal.clone()),
            has_etcd_database: log.is_ok() && self.database.is_some(),
            ..Contents::default()
        };
        let data = match log {
            Ok(log) => self.read_with_log(log, &mut contents, (has_defect, now)),
            Err(WalError::Missing { .. }) => self.read_without_log(),
            Err(error @ (WalError::Damaged { .. } | WalError::SequenceGap { .. })) => {
                Ok(Data::WalLost(error.into()))
            }
            Err(error) => Err(error.into()),
        };
        contents.data = match data {
            // A member keeps the checkpoint of its restore until it writes the next one.
            Ok(data @ Data::StateOnly(_)) if self.has_served() => data,
            // An operator has put that state there, and it may be the only good copy.
            Ok(Data::WalLost(reason) | Data::StateOnly(reason))
                if official::is_state_just_restored(self.files) =>
            {
                Data::Unusable(vec![reason])
            }
            Ok(data) => data,
            Err(reason) => Data::Unusable(vec![reason]),
        };
        contents
    }

    fn has_served(&self) -> bool {
        let saved = self.files.load().ok().and_then(|it| it.in_member);
        saved.is_some_and(|it| it.stamp.id().is_some())
    }

    fn read_without_log(&self) -> Result<Data, Refusal> {
        let HistoryFiles { vfs, member, wal } = self.files;
        let directory = member.parent().unwrap_or(member).display().to_string();
        if official::has_own_state(vfs, member)? {
            let wal = wal.display().to_string();
            let reason = Refusal::StateWithoutLog { directory, wal };
            // We always keep that directory, so it is not a WAL volume that is missing.
            let snap = member.join(SNAP);
            let is_emptied = !exists(vfs, &snap)? || vfs.list(&snap).is_ok_and(|it| it.is_empty());
            Ok(if is_emptied {
                Data::StateOnly(reason)
            } else {
                Data::WalLost(reason)
            })
        } else if self.database.is_some() {
            Err(Refusal::DatabaseWithoutLog { directory })
        } else if official::has_marker(vfs, member)? {
            Ok(Data::WalLost(Refusal::MarkerWithoutLog { directory }))
        } else {
            Ok(Data::Empty)
        }
    }

    fn read_with_log(
        &mut self,
        log: &RecoveredRaftState,
        contents: &mut Contents,
        (has_defect, now): (bool, u64),
    ) -> Result<Data, Refusal> {
        let HistoryFiles { vfs, member, .. } = self.files;
        if let Some(Ok(database)) = &self.database {
            contents.is_swapped = official::is_swapped_in(vfs, member, database, log)?;
        }
        // After a swap, the saved history describes our old state, and not the data that has been put beside it.
        let history = match contents.is_swapped {
            true => HistoryRecord::new(log.metadata, HistoryStamp::Unnamed),
            false => official::read_history(self.files, log)?,
        };
        if let Some(database) = self.database.take() {
            let planned = official::plan_takeover(vfs, member, database, log, self.settings.v2);
            if let Some(mut planned) = planned.map_err(Refusal::takeover)? {
                let damage = self.scans_database.then(|| planned.scan(vfs).err());
                planned.obstacles.extend(damage.flatten());
                if self.scans_database {
                    let measured = planned.measure(vfs, self.settings.quota);
                    contents.store = measured.map(|(stored_bytes, has_alarm)| StoreSize {
                        stored_bytes,
                        index_bytes: 0,
                        has_alarm,
                    });
                }
                let membership = planned.membership();
                let obstacles =
                    Vec::from_iter(planned.obstacles.into_iter().map(Refusal::takeover));
                return Ok(match obstacles.is_empty() {
                    true => self.member(log, history, membership, contents.is_swapped),
                    false => Data::Unusable(obstacles),
                });
            }
        } else {
            contents.recovery_token = Some(RecoveryToken::of(log, &history));
        }
        let directory = self.files.state_directory();
        let verified = checkpoint::verify(&directory, self.preloaded.take(), log);
        if self.is_restored_log_beside_other_state(log, verified.as_ref().err())? {
            return Err(Refusal::RestoredLogWithoutState);
        }
        if has_defect || verified.is_err() {
            let plan = RepairPlan::new(vfs, member, (log, history.stamp), now);
            contents.repair_obstacle = plan.err().map(Arc::new);
        }
        match verified {
            Ok(verified) => {
                let membership = official::committed_membership(verified.membership(), log);
                if self.scans_database {
                    let quota = self.settings.quota;
                    contents.store = Some(StoreSize::after_replay(verified, log.clone(), quota));
                } else {
                    self.checkpoint = Some(verified);
                }
                Ok(self.member(log, history, membership, false))
            }
            Err(error @ OpenError::WalMismatch { .. }) => Ok(Data::WalLost(error.into())),
            Err(error) if repair::is_repairable(&error) => {
                Ok(Data::StateDamaged(Arc::new(error.into())))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Whether a script for etcd has taken only `member/snap` and the WAL from our own `snapshot restore`. The checkpoint
    /// of an earlier restore would even fit that WAL.
    fn is_restored_log_beside_other_state(
        &self,
        log: &RecoveredRaftState,
        error: Option<&OpenError>,
    ) -> Result<bool, Refusal> {
        if official::is_used(log) || log.snapshot.index() == 0 || log.hard_state.term() > 1 {
            return Ok(false);
        }
        let saved = self.files.load()?.in_member;
        Ok(saved.is_some_and(|it| it.stamp.id().is_some())
            || matches!(
                error,
                Some(OpenError::WalMismatch { .. } | OpenError::NoCheckpoint { .. })
            ))
    }

    fn member(
        &self,
        log: &RecoveredRaftState,
        history: HistoryRecord,
        membership: Membership,
        is_swapped: bool,
    ) -> Data {
        if log.entries.is_empty() && log.hard_state.term() == 0 {
            return Data::Unfinished(log.metadata);
        }
        // A member that joins has no entries until a leader sends them.
        let is_joining = log.entries.is_empty() && log.snapshot.index() == 0;
        let origin = if official::is_used(log) || is_joining {
            DataOrigin::Cluster
        } else if is_swapped || official::is_state_just_restored(self.files) {
            DataOrigin::Restored
        } else {
            DataOrigin::Founding
        };
        // The membership is that at the commit index.
        let commit = log.hard_state.commit();
        let mut uncommitted = RecoveredRaftState {
            entries: log.entries[log.entries.partition_point(|it| it.index() <= commit)..].to_vec(),
            snapshot: log.snapshot.clone(),
            ..*log
        };
        let forced =
            rescue::plan_force_new_cluster(log.metadata.node, &membership, &mut uncommitted);
        Data::Member(Box::new(MemberData {
            history,
            origin,
            membership,
            force_obstacle: forced.err(),
        }))
    }
}
