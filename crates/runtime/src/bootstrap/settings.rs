//! Converts flags to settings of the state machines and their files.

use std::time::Duration;

use kvorum_member::checkpoint::Policy;
use kvorum_member::consensus;
use kvorum_member::lease::Deadlines;
use kvorum_proto::ids::MemberId;
use kvorum_storage::vfs::{OsVfs, SyncMode};
use kvorum_storage::wal;

use kvorum_config::{Config, Gate};

/// How often the remaining TTL of long leases is persisted (feature gate `LeaseCheckpoint`).
/// Source: etcd v3.7.1 `server/lease/lessor.go`, `defaultLeaseCheckpointInterval`.
const RESTS_INTERVAL: Duration = Duration::from_secs(300);

pub(super) fn vfs(config: &Config) -> OsVfs {
    OsVfs::new(if config.unsafe_no_fsync {
        SyncMode::Never
    } else {
        SyncMode::Dsync
    })
}

pub(super) fn options(config: &Config) -> wal::Options {
    let max_wals = match config.max_wals {
        0 => usize::MAX,
        files => usize::try_from(files).unwrap_or(usize::MAX),
    };
    wal::Options {
        max_wals,
        ..wal::Options::default()
    }
}

/// Returns the policy that decides when to write a checkpoint.
#[must_use]
pub fn checkpoint_policy(config: &Config) -> Policy {
    Policy {
        entries_min: config.snapshot_count,
        pause: config.kvorum_checkpoint_pause.to_duration(),
        ..Policy::default()
    }
}

pub(super) fn consensus_config(config: &Config, member: MemberId) -> consensus::Config {
    let started = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let nanoseconds = started.unwrap_or_default().as_nanos() as u64;
    let ticks = |count: u64| usize::try_from(count).unwrap_or(usize::MAX);
    let defaults = consensus::Config::new(member, nanoseconds ^ member.0, nanoseconds);
    consensus::Config {
        election_ticks: ticks(config.election_ticks()),
        pre_vote: config.pre_vote,
        snapshot_count: config.snapshot_count,
        catch_up_entries: config.snapshot_catchup_entries,
        unsafe_disk: config.unsafe_no_fsync,
        request_timeout_ticks: request_timeout(config).as_millis() as u64
            / config.heartbeat_interval_ms.max(1),
        ..defaults
    }
}

pub(super) fn deadlines(config: &Config) -> Deadlines {
    let mut deadlines = Deadlines::new(election_timeout(config));
    if config.feature_gates.enabled(Gate::LeaseCheckpoint) {
        deadlines.write_rests(RESTS_INTERVAL);
    }
    deadlines
}

/// The election timeout.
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
