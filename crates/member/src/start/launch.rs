//! Builds the state machines of a member that the planner has let start.

use std::mem;
use std::path::Path;
use std::sync::Arc;

use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb::Entry;
use kvorum_storage::checkpoint::FORMAT_NAME;
use kvorum_storage::vfs::Vfs;
use kvorum_storage::wal::{
    self, BackgroundExecutor, OpenWal, RecoveredRaftState, WalExecutor, WalOptions,
};
use tracing::{info, warn};

use super::plan::Launch;
use super::refusal::Refusal;
use super::steps::Start;
use crate::admission::DataOrigin;
use crate::apply::{Apply, LocalIdentity};
use crate::cluster::ClusterMember;
use crate::consensus::{InitialMember, RaftConfig};
use crate::core::Core;
use crate::history::{HistoryFiles, HistoryRecord, HistoryStamp};
use crate::lease::LeaseDeadlines;
use crate::official::{self, SNAP, STATE, TakeoverOutcome};
use crate::repair::{DAMAGE_MARKER, UNREPAIRED_MARKER};
use crate::start_marker::StartMarker;
use crate::{checkpoint, rescue};

/// What a [`Core`] needs besides the data.
pub struct CoreParts {
    /// The settings of consensus.
    pub raft: RaftConfig,
    /// The member, and the first request ID of this process.
    pub local: LocalIdentity,
    /// The empty deadlines of leases.
    pub deadlines: LeaseDeadlines,
}

/// A member that is ready to run.
pub struct StartedMember<V: Vfs> {
    /// Its state machines.
    pub core: Core,
    /// Its IDs and its history. The caller saves this, and gives it to the core.
    pub history: HistoryRecord,
    /// The members to contact until the log shows them.
    pub peers: Vec<ClusterMember>,
    /// Runs latency-critical WAL jobs.
    pub executor: WalExecutor<V>,
    /// Runs background WAL jobs.
    pub background: BackgroundExecutor<V>,
}

impl<V: Vfs> Start<V> {
    /// Where the data of the member comes from after this `launch`.
    pub fn origin(&self, launch: &Launch) -> DataOrigin {
        match (launch, self.member()) {
            (Launch::Found(_), _) => DataOrigin::Founding,
            (Launch::Restart | Launch::Force, Some(member)) => member.origin,
            _ => DataOrigin::Cluster,
        }
    }

    /// Carries out [`Step::Launch`](super::Step::Launch). `options` are for a new WAL.
    ///
    /// # Panics
    /// If that would found an empty cluster on a directory that has had data.
    pub fn launch(
        mut self,
        launch: Launch,
        options: WalOptions,
        parts: impl FnOnce(MemberId) -> CoreParts,
    ) -> Result<StartedMember<V>, Refusal> {
        assert!(
            !matches!(launch, Launch::Found(_)) || self.disk.earlier_data.is_none(),
            "a member whose directory shows earlier data must not found an empty cluster"
        );
        let mut wal = match (self.wal.take(), &launch) {
            (None, Launch::Found(new) | Launch::Join(new)) => {
                wal::create(&self.files.vfs, &self.files.wal, new.owner, options)?
            }
            (wal, _) => wal.expect("a restart needs a WAL"),
        };
        let owner = wal.recovered.metadata;
        let CoreParts {
            raft,
            local,
            deadlines,
        } = parts(owner.node);
        let (apply, mut log) = self.open_state(&mut wal, local)?;
        let admitted = self.disk.admission().map(|it| it.members.clone());
        let mut peers = admitted.unwrap_or_default();
        let mut history = HistoryRecord::new(owner, HistoryStamp::Unnamed);
        if let Launch::Found(_) | Launch::Join(_) = launch {
            info!(cluster_id = %owner.cluster, local_member_id = %owner.node, "starting local member");
        } else {
            let member = self.member().expect("only a member restarts");
            history = member.history;
            history.decide_on_fork(launch == Launch::Force, member.membership.members().count());
        }
        self.record_launch(&history)?;
        let core = match launch {
            Launch::Found(new) => {
                history.stamp = official::founding_stamp();
                let initial = Vec::from_iter(new.members.iter().map(|member| InitialMember {
                    id: member.id(),
                    context: member.to_json().into(),
                }));
                Core::bootstrap(raft, &initial, wal.log, apply, deadlines)
            }
            Launch::Join(new) => {
                peers = new.members;
                Core::join(raft, wal.log, apply, deadlines)
            }
            Launch::Restart => {
                info!(
                    cluster_id = %owner.cluster, local_member_id = %owner.node, checkpoint_index = apply.applied_index().0,
                    commit_index = log.hard_state.commit(), entries = log.entries.len(), "restarting local member"
                );
                Core::restore(raft, log, Vec::new(), wal.log, apply, deadlines)
            }
            Launch::Force => {
                let changes = force_new_cluster(&apply, &mut log)?;
                Core::restore(raft, log, changes, wal.log, apply, deadlines)
            }
        };
        peers.retain(|it| it.id() != owner.node);
        let mut core = core.map_err(|error| Refusal::Log(Arc::new(error)))?;
        core.set_learners_max(self.settings.learners_max);
        Ok(StartedMember {
            core,
            history,
            peers,
            executor: wal.executor,
            background: wal.background,
        })
    }

    /// Uses up `--force-new-cluster`, and forgets a removal that the planner has found to be overruled.
    fn record_launch(&self, history: &HistoryRecord) -> Result<(), Refusal> {
        if self.settings.forces_new_cluster {
            if history.is_forking {
                // This comes first, so that a start after a crash sees that the flag has not had its effect yet.
                self.files.save_if_changed(history)?;
            }
            let created = StartMarker::Forced.create(&self.files);
            created.map_err(self.failed("change the markers of"))?;
        }
        if self.disk.is_removed {
            let removed = StartMarker::Removed.remove(&self.files);
            removed.map_err(self.failed("change the markers of"))?;
        }
        Ok(())
    }

    /// Returns the state and the log after it, and marks the directory as ours. That must not happen before the WAL
    /// exists: etcd could still found a member here, and the guard would block its next start.
    fn open_state(
        &mut self,
        wal: &mut OpenWal<V>,
        local: LocalIdentity,
    ) -> Result<(Apply, RecoveredRaftState), Refusal> {
        let log = RecoveredRaftState {
            entries: mem::take(&mut wal.recovered.entries),
            ..wal.recovered.clone()
        };
        let HistoryFiles { vfs, member, .. } = &self.files;
        let (directory, state) = (self.files.state_directory(), member.join(STATE));
        // A checkpoint that was verified while the data was read need not be loaded a second time.
        let opened = match self.checkpoint.take() {
            Some(verified) => verified.open(&directory, log, local)?,
            None => checkpoint::open(&directory, log, local)?,
        };
        if !opened.removed.is_empty() {
            info!(
                files = ?opened.removed,
                "removed leftover files in member/state that the checkpoint does not reference"
            );
        }
        let claimed = official::claim_directory(vfs, member, wal, &opened.recovered);
        let marked =
            |kept| official::set_marker(vfs, member, self.settings.has_db_marker).map(|()| kept);
        let kept = match claimed.and_then(marked) {
            // A member has to start on a full disk, so that it can free space. The next start prepares `member/snap`.
            Err(error) if error.is_disk_full() => {
                warn!(%error, "the disk is too full to prepare member/snap; do not start etcd on this data directory");
                None
            }
            kept => kept?,
        };
        log_takeover(self.takeover.take(), &kept.unwrap_or(member.join(SNAP)));
        // The planner has decided against a repair, and checksums will find the damage again.
        let _ = vfs.rename(&state.join(DAMAGE_MARKER), &state.join(UNREPAIRED_MARKER));
        if !official::exists(vfs, &state.join(FORMAT_NAME))? {
            official::create_directory(vfs, &state)?;
            official::write_format_file(vfs, &state)?;
        }
        Ok((opened.apply, opened.recovered))
    }
}

/// Returns the entries that make this member the cluster's only one; see [`rescue`].
fn force_new_cluster(apply: &Apply, log: &mut RecoveredRaftState) -> Result<Vec<Entry>, Refusal> {
    let (owner, wal_commit) = (log.metadata, log.hard_state.commit());
    let rescue = rescue::plan_force_new_cluster(owner.node, &apply.cluster().membership, log);
    let rescue = rescue.map_err(Refusal::Force)?;
    if rescue.adopted > 0 {
        info!(
            "commit-index-from-wal" = wal_commit,
            "number-of-adopted-entries" = rescue.adopted,
            "--force-new-cluster is keeping uncommitted WAL entries: they may have been \
             acknowledged to clients"
        );
    }
    if rescue.discarded > 0 {
        warn!(
            "entry-index" = log.hard_state.commit() + 1,
            "number-of-discarded-entries" = rescue.discarded,
            "--force-new-cluster is discarding uncommitted WAL entries, starting at the one that \
             removes this member"
        );
    }
    info!(
        "cluster-id" = %owner.cluster,
        "local-member-id" = %owner.node,
        "wal-commit-index" = wal_commit,
        "commit-index" = log.hard_state.commit() + rescue.changes.len() as u64,
        "removed-member-ids" = ?rescue.removed,
        "forcing restart member"
    );
    Ok(rescue.changes)
}

/// `kept` is the directory that etcd's files were moved to.
fn log_takeover(outcome: Option<TakeoverOutcome>, kept: &Path) {
    match outcome {
        Some(TakeoverOutcome::Imported(taken)) => info!(
            database = %taken.database.display(),
            version = taken.version.map_or("unknown".to_owned(), |version| version.to_string()),
            consistent_index = taken.applied.0,
            replayed_entries = taken.replayed,
            changes = taken.changes,
            revision = taken.revision,
            kept = %kept.display(),
            "took over etcd's data directory and converted it to Kvorum's format"
        ),
        Some(TakeoverOutcome::NotNeeded) => warn!(
            kept = %kept.display(),
            "moved etcd's database aside without importing it: Kvorum's own data and the \
             write-ahead log hold every write"
        ),
        None => {}
    }
}
