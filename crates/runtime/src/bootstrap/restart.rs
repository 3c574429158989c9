//! Starts a member from an existing WAL: its own, one restored from a snapshot, or one written by etcd.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use kvorum_config::Config;
use kvorum_member::apply::{Apply, Local};
use kvorum_member::core::Core;
use kvorum_member::official::{self, Taking};
use kvorum_member::{checkpoint, rescue};
use kvorum_proto::ids::{MemberId, RequestId};
use kvorum_proto::raftpb::Entry;
use kvorum_storage::vfs::OsVfs;
use kvorum_storage::wal::{self, Metadata, WalError};
use tokio::runtime::Handle;
use tracing::{info, warn};

use super::settings::{consensus_config, deadlines, options, vfs};
use super::{Booted, StartError, await_peers, begin, birth, state_files};
use crate::Identity;
use crate::data_directory::DataDirectory;
use crate::peer::Dialer;

/// Retry interval while another process holds the WAL lock.
const LOCK_RETRY: Duration = Duration::from_millis(100);
const LOCK_TRIES_PER_LINE: u32 = 100;

pub(super) fn restart(
    config: &Config,
    directory: &DataDirectory,
    runtime: &Handle,
    dialer: &Dialer,
    first_request: impl FnOnce(MemberId) -> RequestId,
) -> Result<Booted, StartError> {
    // Read the checkpoint and the WAL in parallel. With many keys they take about equally long.
    let files = state_files(config, directory);
    let (opened, prepared) = std::thread::scope(|scope| {
        let log = scope.spawn(|| open_waiting(config));
        let prepared = checkpoint::prepare(&files);
        (log.join(), prepared)
    });
    let opened = opened.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    if let Some(repair) = &opened.repair {
        warn!(
            file = %repair.file.display(),
            offset = repair.offset,
            bytes_cut = repair.bytes_cut,
            copy = %repair.copy.display(),
            "repaired the write-ahead log: truncated an unacknowledged torn tail"
        );
    }
    let recovered = opened.recovered;
    let Metadata { node, cluster } = recovered.metadata;
    let local = Local {
        member: node,
        first_request: first_request(node),
    };
    if directory.has_official_backend() {
        take_over(config, directory, &recovered, local)?;
    }
    let wal_commit = recovered.hard_state.commit();
    let state = checkpoint::open_prepared(&files, prepared, recovered, local)?;
    if !state.removed.is_empty() {
        info!(files = ?state.removed, "removed files not referenced by any checkpoint");
    }
    let checkpoint::Opened {
        apply,
        mut recovered,
        ..
    } = state;
    let identity = Identity {
        cluster,
        member: node,
    };
    let unfinished = recovered.entries.is_empty() && recovered.hard_state.term() == 0;
    if is_restored(&apply, &recovered) && !config.force_new_cluster {
        let members: Vec<_> = apply.cluster().roster.members().cloned().collect();
        let check = birth::check_first_start(config, dialer, identity, &members);
        runtime.block_on(check)?;
    }
    let changes = if config.force_new_cluster && !unfinished {
        go_alone(identity, &apply, &mut recovered, wal_commit)?
    } else {
        info!(
            cluster_id = %cluster,
            local_member_id = %node,
            checkpoint_index = apply.applied().0,
            commit_index = recovered.hard_state.commit(),
            entries = recovered.entries.len(),
            "restarting local member"
        );
        Vec::new()
    };
    let (mut core, initial_peers) = if unfinished {
        // The first start was interrupted before anything was durable. Bootstrap again on the same WAL.
        let mut plan = runtime.block_on(birth::find(config, dialer))?;
        plan.identity = identity;
        let core = begin(config, &plan, opened.log, apply)?;
        (core, plan.introduced())
    } else {
        let settings = consensus_config(config, node);
        let log = opened.log;
        let deadlines = deadlines(config);
        let core = Core::restore_alone(settings, recovered, changes, log, apply, deadlines)?;
        (core, BTreeMap::new())
    };
    Ok(Booted {
        first_start: await_peers(config, identity, &mut core),
        core,
        identity,
        introduced: initial_peers,
        executor: opened.executor,
        background: opened.background,
        state: checkpoint::Executor::new(state_files(config, directory)),
    })
}

/// Whether the directory was restored from a snapshot and never used: the log holds only the founding entries
/// (term 1), and the checkpoint covers them.
fn is_restored(apply: &Apply, recovered: &wal::Recovered) -> bool {
    let last = recovered.entries.last().map(Entry::term);
    apply.applied().0 > 0 && last.unwrap_or(recovered.snapshot.term()) == 1
}

/// Returns the entries that make this member the cluster's only one; see [`rescue`].
fn go_alone(
    identity: Identity,
    apply: &Apply,
    recovered: &mut wal::Recovered,
    wal_commit: u64,
) -> Result<Vec<Entry>, StartError> {
    let roster = &apply.cluster().roster;
    let rescue = rescue::go_alone(identity.member, roster, recovered)?;
    if rescue.adopted > 0 {
        info!(
            "commit-index-from-wal" = wal_commit,
            "number-of-adopted-entries" = rescue.adopted,
            "keeping uncommitted WAL entries: they may have been acknowledged"
        );
    }
    if rescue.discarded > 0 {
        warn!(
            "entry-index" = recovered.hard_state.commit() + 1,
            "number-of-discarded-entries" = rescue.discarded,
            "discarding uncommitted WAL entries starting at this member's removal"
        );
    }
    let commit = recovered.hard_state.commit() + rescue.changes.len() as u64;
    info!(
        "cluster-id" = %identity.cluster,
        "local-member-id" = %identity.member,
        "wal-commit-index" = wal_commit,
        "commit-index" = commit,
        "removed-member-ids" = ?rescue.removed,
        "forcing restart member"
    );
    Ok(rescue.changes)
}

/// Converts etcd's backend into a checkpoint and logs where the original is kept.
fn take_over(
    config: &Config,
    directory: &DataDirectory,
    recovered: &wal::Recovered,
    local: Local,
) -> Result<(), StartError> {
    let member = directory.member();
    info!(
        path = %member.join("snap").join("db").display(),
        "found the backend of an official etcd server"
    );
    let v2 = if config.enable_v2 {
        official::V2Data::Keep
    } else {
        official::V2Data::Refuse
    };
    match official::take_over(&vfs(config), member, recovered, local, v2)? {
        Taking::Over(taken) => {
            info!(
                database = %taken.database.display(),
                version = taken.version.map_or("unknown".to_owned(), |version| version.to_string()),
                consistent_index = taken.applied.0,
                replayed_entries = taken.replayed,
                changes = taken.changes,
                revision = taken.revision,
                kept = %taken.kept.display(),
                "took over the data directory of an official etcd server"
            );
        }
        Taking::Aside(kept) => info!(
            kept = %kept.display(),
            "moved the backend of an official etcd server aside: the existing checkpoint is at least as recent"
        ),
    }
    Ok(())
}

/// Opens the WAL. Like etcd, waits and logs warnings while another process holds the lock.
fn open_waiting(config: &Config) -> Result<wal::Opened<OsVfs>, StartError> {
    let directory = config.wal_directory();
    let mut tries: u32 = 0;
    loop {
        match wal::open(&vfs(config), &directory, options(config)) {
            Err(WalError::Locked { file }) => {
                if tries.is_multiple_of(LOCK_TRIES_PER_LINE) {
                    log_locked(&file);
                }
                tries += 1;
                // There is no notification when the lock is released, so poll.
                std::thread::sleep(LOCK_RETRY);
            }
            other => return Ok(other?),
        }
    }
}

fn log_locked(file: &Path) {
    warn!(
        file = %file.display(),
        "the write-ahead log is locked by another process; waiting for it to exit"
    );
}
