//! Converts flags to settings of the state machines and their files.

use std::time::Duration;

use kvorum_member::admission::AdmissionFiles;
use kvorum_member::checkpoint::CheckpointPolicy;
use kvorum_member::consensus;
use kvorum_member::history::HistoryFiles;
use kvorum_member::lease::LeaseDeadlines;
use kvorum_member::official::V2DataPolicy;
use kvorum_proto::ids::MemberId;
use kvorum_storage::vfs::OsVfs;
use kvorum_storage::wal;

use crate::memory::MemoryPlan;
use kvorum_config::{Config, FeatureGate};

/// How often the remaining TTL of long leases is persisted (feature gate `LeaseCheckpoint`).
/// Source: etcd v3.7.1 `server/lease/lessor.go`, `defaultLeaseCheckpointInterval`.
const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);

pub(crate) fn admission_files(files: &HistoryFiles<OsVfs>) -> AdmissionFiles<OsVfs> {
    let HistoryFiles { vfs, member, wal } = files.clone();
    AdmissionFiles { vfs, member, wal }
}

pub(super) fn v2_data_policy(config: &Config) -> V2DataPolicy {
    if config.enable_v2 {
        V2DataPolicy::Keep
    } else {
        V2DataPolicy::Refuse
    }
}

pub(super) fn wal_options(config: &Config) -> wal::WalOptions {
    let max_wals = match config.max_wals {
        0 => usize::MAX,
        files => usize::try_from(files).unwrap_or(usize::MAX),
    };
    let (memory, defaults) = (MemoryPlan::new(config), wal::WalOptions::default());
    // Files that are kept only for operators would take memory from the data.
    let keeps_spare_files = !memory.is_on_tmpfs || max_wals == usize::MAX;
    wal::WalOptions {
        max_wals: if keeps_spare_files { max_wals } else { 1 },
        file_bytes: defaults.file_bytes.min(memory.wal_file_bytes_max()),
        ..defaults
    }
}

/// Returns the policy that decides when to write a checkpoint.
#[must_use]
pub fn checkpoint_policy(config: &Config) -> CheckpointPolicy {
    CheckpointPolicy {
        entries_min: config.snapshot_count,
        interval: config.kvorum_checkpoint_pause.to_duration(),
        replay_bytes_max: MemoryPlan::new(config).replay_bytes_max(),
        ..CheckpointPolicy::default()
    }
}

/// `--kvorum-join` counts too: an earlier start without it may have left the founding entries behind.
pub(super) fn requires_all_founders(config: &Config) -> bool {
    config.kvorum_require_all_founders || !config.kvorum_join.is_empty()
}

pub(super) fn consensus_config(config: &Config, member: MemberId) -> consensus::RaftConfig {
    let started = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let nanoseconds = started.unwrap_or_default().as_nanos() as u64;
    let ticks = |count: u64| usize::try_from(count).unwrap_or(usize::MAX);
    let memory = MemoryPlan::new(config);
    let defaults = consensus::RaftConfig::new(member, nanoseconds ^ member.0, nanoseconds);
    consensus::RaftConfig {
        election_ticks: ticks(config.election_ticks()),
        pre_vote: config.pre_vote,
        snapshot_count: config.snapshot_count,
        catch_up_entries: config.snapshot_catchup_entries,
        // An operator who lowers the number wants a short log.
        keeps_log_for_absent: config.snapshot_catchup_entries >= consensus::CATCH_UP_ENTRIES,
        disk_timeout_ticks: (config.kvorum_disk_timeout.to_duration().as_micros() as u64)
            .div_ceil(1_000 * config.heartbeat_interval_ms.max(1)),
        unsafe_disk: config.unsafe_no_fsync,
        leader_priority: config.kvorum_leader_priority,
        serves_as_learner: config.kvorum_serve_as_learner,
        requires_all_founders: requires_all_founders(config),
        request_timeout_ticks: request_timeout(config).as_millis() as u64
            / config.heartbeat_interval_ms.max(1),
        catch_up_bytes_max: memory.catch_up_bytes_max(),
        // The other half of the queue to a peer is for the last message, and for copies of a probe.
        in_flight_bytes_max: consensus::IN_FLIGHT_BYTES_MAX
            .min(memory.queue_bytes_max() as u64 / 2),
        unapplied_bytes_max: memory.unapplied_bytes_max(config.max_request_bytes),
        ..defaults
    }
}

pub(super) fn new_lease_deadlines(config: &Config) -> LeaseDeadlines {
    let mut deadlines = LeaseDeadlines::new(election_timeout(config));
    if config.feature_gates.enabled(FeatureGate::LeaseCheckpoint) {
        deadlines.enable_ttl_checkpoints(LEASE_CHECKPOINT_INTERVAL);
    }
    deadlines
}

/// Returns the configured Raft election timeout.
#[must_use]
pub fn election_timeout(config: &Config) -> Duration {
    Duration::from_millis(config.election_timeout_ms)
}

/// The request timeout: 5 s for queueing and disk I/O, plus two election timeouts.
///
/// Source: etcd v3.7.1 `server/config/config.go`, `ReqTimeout`.
#[must_use]
pub fn request_timeout(config: &Config) -> Duration {
    Duration::from_secs(5) + 2 * election_timeout(config)
}
