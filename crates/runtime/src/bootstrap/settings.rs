//! Converts flags to settings of the state machines and their files.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_member::admission::JoinFlags;
use kvorum_member::checkpoint::CheckpointPolicy;
use kvorum_member::cluster::ConfiguredMember;
use kvorum_member::consensus;
use kvorum_member::history::HistoryFiles;
use kvorum_member::lease::LeaseDeadlines;
use kvorum_member::official::V2DataPolicy;
use kvorum_member::quota::Quota;
use kvorum_member::restore::RestoreIdentity;
use kvorum_member::start::{Refusal, Start, StartSettings};
use kvorum_proto::ids::MemberId;
use kvorum_storage::vfs::OsVfs;
use kvorum_storage::wal;

use super::peer_urls::{configured_peer_urls, founder_urls};
use super::volumes::find_missing_volumes;
use crate::memory::MemoryPlan;
use kvorum_config::{Config, FeatureGate, Url};

/// How often the remaining TTL of long leases is persisted (feature gate `LeaseCheckpoint`).
/// Source: etcd v3.7.1 `server/lease/lessor.go`, `defaultLeaseCheckpointInterval`.
const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);

/// Begins a start: reads the small files that steer it.
///
/// # Errors
/// They cannot be read.
pub fn begin(
    config: &Config,
    files: &HistoryFiles<OsVfs>,
    restore: Option<RestoreIdentity>,
) -> Result<Start<OsVfs>, Refusal> {
    let has_new_key = files.is_new_key(&config.kvorum_rejoin_key);
    let has_new_key = has_new_key.map_err(|it| Refusal::admission_files(&files.member, it))?;
    let settings = StartSettings {
        member: configured_member(config),
        peer_urls: configured_peer_urls(config),
        discovers_peers: !config.discovery.srv.is_empty(),
        is_cluster_existing: config.initial_cluster_state == "existing",
        join: JoinFlags {
            joins: !config.kvorum_join.is_empty(),
            replaces_lost: config.kvorum_replace_lost,
            serves_as_learner: config.kvorum_serve_as_learner,
            has_new_key,
        },
        forces_new_cluster: config.force_new_cluster,
        repairs: config.kvorum_repair,
        quota: Quota::from_flag(config.quota_backend_bytes),
        learners_max: usize::try_from(config.max_learners).unwrap_or(usize::MAX),
        recovery_token: Some(config.kvorum_recover.clone()).filter(|it| !it.is_empty()),
        restore,
        v2: match config.enable_v2 {
            true => V2DataPolicy::Keep,
            false => V2DataPolicy::Refuse,
        },
        has_db_marker: config.kvorum_db_marker,
        missing_volumes: find_missing_volumes(config),
    };
    Start::new(files.clone(), settings)
}

fn configured_member(config: &Config) -> ConfiguredMember {
    let advertised = &config.initial_advertise_peer_urls;
    let is_set = *advertised != Config::defaults().initial_advertise_peer_urls;
    // `--initial-cluster` may have a host name for an advertised address.
    let listed = kvorum_config::parse_initial_cluster(&config.initial_cluster).unwrap_or_default();
    let aliases = listed.get(&config.name);
    let urls = advertised
        .iter()
        .chain(aliases.into_iter().flatten())
        .filter(|_| is_set);
    ConfiguredMember {
        name: config.name.clone(),
        peer_urls: Vec::from_iter(BTreeSet::from_iter(urls.map(Url::to_string))),
        // A list without this member does not say that it belongs there, as for a server that only opens a backup.
        founder_urls: aliases.map(|_| founder_urls(config)).unwrap_or_default(),
        joins: !config.kvorum_join.is_empty(),
    }
}

pub(super) fn wal_options(config: &Config) -> wal::WalOptions {
    // `--max-wals=0` means that there is no limit.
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
