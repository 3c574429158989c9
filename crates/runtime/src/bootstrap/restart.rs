//! Starts a member from an existing WAL: its own, one restored from a snapshot, or one written by etcd.

use std::collections::BTreeMap;
use std::path::Path;

use kvorum_config::Config;
use kvorum_member::apply::{Apply, LocalIdentity};
use kvorum_member::cluster::Membership;
use kvorum_member::core::Core;
use kvorum_member::official::{self, TakeoverOutcome};
use kvorum_member::{checkpoint, repair, rescue};
use kvorum_proto::ids::{MemberId, RequestId};
use kvorum_proto::raftpb::Entry;
use kvorum_storage::wal::{self, WalMetadata};
use tracing::{info, warn};

use super::new_member::check_no_peer_lists_member_as_started;
use super::recovery::recover_if_confirmed;
use super::repair::Repairer;
use super::settings::{consensus_config, new_lease_deadlines, v2_data_policy};
use super::settings_conflict::check_settings;
use super::wal_lock::open_wal_waiting_for_lock;
use super::{
    BootstrappedMember, MemberStartError, build_initial_core, checkpoint_directory, new_member,
    require_peer_confirmation_on_first_start, tolerate_full_disk,
};
use super::{StartContext, state_executor};
use crate::MemberIdentity;
use crate::disk::data_directory::{DataDirectory, has_official_backend};
use crate::disk::defects::DefectRecorder;

pub(super) fn restart_from_wal(
    config: &Config,
    directory: &DataDirectory,
    context: &StartContext<'_>,
    mut first_request: impl FnMut(MemberId) -> RequestId,
) -> Result<BootstrappedMember, MemberStartError> {
    let (runtime, dialer) = (context.runtime, context.dialer);
    let files = directory.files();
    let repairer = Repairer {
        config,
        files,
        runtime,
        dialer,
    };
    if DefectRecorder::new(config, files).is_copy() {
        return Err(MemberStartError::KnownCopy);
    }
    repairer.repair_recorded_defect()?;
    recover_if_confirmed(config, files, runtime, dialer)?;
    match open_member(config, directory, context, &mut first_request) {
        Err(MemberStartError::State(damage)) if repair::is_repairable(&damage) => {
            repairer.repair_unopenable(damage)?;
            open_member(config, directory, context, first_request)
        }
        opened => opened,
    }
}

fn open_member(
    config: &Config,
    directory: &DataDirectory,
    context: &StartContext<'_>,
    first_request: impl FnOnce(MemberId) -> RequestId,
) -> Result<BootstrappedMember, MemberStartError> {
    // Read the checkpoint and the WAL in parallel. With many keys they take about equally long.
    let (files, checkpoints) = (directory.files(), checkpoint_directory(directory));
    let (opened, prepared) = std::thread::scope(|scope| {
        let log = scope.spawn(|| open_wal_waiting_for_lock(config, files));
        let prepared = checkpoint::preload_checkpoint(&checkpoints);
        (log.join(), prepared)
    });
    let mut opened = opened.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;

    let recovered = wal::RecoveredRaftState {
        entries: std::mem::take(&mut opened.recovered.entries),
        ..opened.recovered.clone()
    };
    let mut history = official::read_history(files, &recovered)?;
    let WalMetadata { node, cluster } = recovered.metadata;
    let local = LocalIdentity {
        member: node,
        first_request: first_request(node),
    };
    let takeover = has_official_backend(files)
        .then(|| take_over_etcd_directory(config, directory, &recovered, local))
        .transpose()?;
    let wal_commit = recovered.hard_state.commit();
    let state = checkpoint::open_preloaded(&checkpoints, prepared, recovered, local)?;
    let (vfs, member) = (&files.vfs, &files.member);
    let claimed = official::claim_directory(vfs, member, &mut opened, &state.recovered);
    let kept = tolerate_full_disk(claimed.and_then(|kept| {
        official::set_marker(vfs, member, config.kvorum_db_marker)?;
        Ok(kept)
    }))?;
    if let Some(outcome) = takeover {
        log_takeover(outcome, &kept.unwrap_or_else(|| member.join("snap")));
    }
    if !state.removed.is_empty() {
        info!(
            files = ?state.removed,
            "removed leftover files in member/state that the checkpoint does not reference"
        );
    }
    let checkpoint::OpenedCheckpoint {
        apply,
        mut recovered,
        ..
    } = state;
    let identity = MemberIdentity {
        cluster,
        member: node,
    };
    let unfinished = recovered.entries.is_empty() && recovered.hard_state.term() == 0;
    let membership = official::committed_membership(apply.cluster().membership.clone(), &recovered);
    history.decide_on_fork(config.force_new_cluster, membership.members().count());
    if !config.force_new_cluster {
        let is_restored = is_freshly_restored(&apply, &recovered);
        check_settings_and_peers(
            config,
            context,
            (recovered.metadata, &membership),
            is_restored,
        )?;
    }
    let changes = if config.force_new_cluster && !unfinished {
        build_force_new_cluster_entries(identity, &apply, &mut recovered, wal_commit)?
    } else {
        info!(
            cluster_id = %cluster,
            local_member_id = %node,
            checkpoint_index = apply.applied_index().0,
            commit_index = recovered.hard_state.commit(),
            entries = recovered.entries.len(),
            "restarting local member"
        );
        Vec::new()
    };
    let (mut core, initial_peers) = if unfinished {
        // The first start was interrupted before anything was durable. Bootstrap again on the same WAL.
        let mut plan =
            context.wait_for(new_member::plan_bootstrap(config, files, context.dialer))??;
        plan.identity = identity;
        let core = build_initial_core(config, directory, &plan, opened.log, apply)?;
        (core, plan.initial_peers())
    } else {
        let settings = consensus_config(config, node);
        let log = opened.log;
        let deadlines = new_lease_deadlines(config);
        let mut core =
            Core::restore_as_single_member(settings, recovered, changes, log, apply, deadlines)?;
        files.save_if_changed(&history)?;
        core.set_history(history);
        (core, BTreeMap::new())
    };
    Ok(BootstrappedMember {
        first_start: require_peer_confirmation_on_first_start(config, identity, &mut core),
        core,
        identity,
        initial_peers,
        requires_all_founders: super::settings::requires_all_founders(config),
        executor: opened.executor,
        background: opened.background,
        state: state_executor(directory),
        files: files.clone(),
    })
}

/// Fails if the member would serve beside a cluster that it should be part of.
fn check_settings_and_peers(
    config: &Config,
    context: &StartContext<'_>,
    (owner, membership): (WalMetadata, &Membership),
    is_restored: bool,
) -> Result<(), MemberStartError> {
    check_settings(config, context, (owner, membership), is_restored)?;
    if is_restored {
        let identity = MemberIdentity {
            cluster: owner.cluster,
            member: owner.node,
        };
        let members: Vec<_> = membership.members().cloned().collect();
        let check =
            check_no_peer_lists_member_as_started(config, context.dialer, identity, &members);
        context.runtime.block_on(check)?;
    }
    Ok(())
}

/// Whether the directory was restored from a snapshot and never used: the log holds only the founding entries
/// (term 1), and the checkpoint covers them.
fn is_freshly_restored(apply: &Apply, recovered: &wal::RecoveredRaftState) -> bool {
    let last = recovered.entries.last().map(Entry::term);
    apply.applied_index().0 > 0 && last.unwrap_or(recovered.snapshot.term()) == 1
}

/// Returns the entries that make this member the cluster's only one; see [`rescue`].
fn build_force_new_cluster_entries(
    identity: MemberIdentity,
    apply: &Apply,
    recovered: &mut wal::RecoveredRaftState,
    wal_commit: u64,
) -> Result<Vec<Entry>, MemberStartError> {
    let roster = &apply.cluster().membership;
    let rescue = rescue::plan_force_new_cluster(identity.member, roster, recovered)?;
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
            "entry-index" = recovered.hard_state.commit() + 1,
            "number-of-discarded-entries" = rescue.discarded,
            "--force-new-cluster is discarding uncommitted WAL entries, starting at the one that \
             removes this member"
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

/// Converts etcd's backend into a checkpoint, if it is needed.
fn take_over_etcd_directory(
    config: &Config,
    directory: &DataDirectory,
    recovered: &wal::RecoveredRaftState,
    local: LocalIdentity,
) -> Result<TakeoverOutcome, MemberStartError> {
    let member = &directory.files().member;
    info!(
        path = %member.join("snap").join("db").display(),
        "found an etcd database (member/snap/db) in the data directory"
    );
    let (vfs, v2) = (&directory.files().vfs, v2_data_policy(config));
    Ok(official::take_over(vfs, member, recovered, local, v2)?)
}

/// `kept` is the directory of etcd's files.
fn log_takeover(outcome: TakeoverOutcome, kept: &Path) {
    match outcome {
        TakeoverOutcome::Imported(taken) => {
            info!(
                database = %taken.database.display(),
                version = taken.version.map_or("unknown".to_owned(), |version| version.to_string()),
                consistent_index = taken.applied.0,
                replayed_entries = taken.replayed,
                changes = taken.changes,
                revision = taken.revision,
                kept = %kept.display(),
                "took over etcd's data directory and converted it to Kvorum's format"
            );
        }
        TakeoverOutcome::NotNeeded => warn!(
            kept = %kept.display(),
            "moved etcd's database aside without importing it: Kvorum's own data and the \
             write-ahead log hold every write"
        ),
    }
}
