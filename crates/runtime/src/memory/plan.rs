//! Divides the memory limit between its uses.

use std::time::Duration;

use kvorum_config::Config;
use kvorum_member::apply::ReadView;
use kvorum_member::checkpoint::CheckpointPolicy;
use kvorum_member::consensus::{CATCH_UP_BYTES_MAX, Shortage, UNAPPLIED_BYTES_MAX};
use kvorum_member::core::APPLY_SLICE_COST;
use kvorum_mvcc::RUN_RECORD_BYTES;
use kvorum_storage::segment::HISTORY_SEGMENT_BYTES;
use kvorum_transport::BudgetLimits;

use super::system;

/// More large requests in progress would only lengthen the queue that small writes wait in.
const REQUEST_BYTES_MAX: u64 = 32 << 20;

/// Writes above this size stop first, so that a flood of them does not hold up small ones.
const SMALL_WRITE_BYTES_MAX: u64 = 16 << 10;

/// A peak of clients' traffic can stop writes too, but stays below the critical level. A longer one counts as a shortage.
const PEAK_LENGTH_MAX: Duration = Duration::from_secs(1);

/// Three parts of a backup's base, which cannot be smaller, and its compression.
const BACKUP_BASE_BYTES: u64 = 16 << 20;

/// The last tenth of the limit is for the kernel and for buffers, which need this much however small it is.
const HEADROOM_BYTES_MIN: u64 = 12 << 20;

/// Users and roles are encoded and decoded whole, for each checkpoint, snapshot and start.
const AUTH_COPIES: u64 = 6;

/// The buffers of one snapshot download.
const SNAPSHOT_BYTES: u64 = 2 << 20;

/// The memory of a leaf of the key index, with its keys.
const LEAF_BYTES: u64 = 4 << 10;

/// The memory of an open connection with TLS, and of a streaming call.
const CONNECTION_BYTES: u64 = 32 << 10;
const STREAM_BYTES: u64 = 4 << 10;

/// The limit that `--kvorum-memory-limit` sets, or else the operating system. `None` if there is none, or it is unknown.
#[must_use]
pub fn current_limit_bytes(flag: Option<u64>) -> Option<u64> {
    flag.or_else(system::limit_bytes).filter(|bytes| *bytes > 0)
}

/// A member's memory limit and its shares.
#[derive(Clone, Copy, Debug)]
pub struct MemoryPlan {
    pub(crate) limit_bytes: Option<u64>,
    pub(super) workers: usize,
    pub(super) has_backup: bool,
    /// Whether the member's files are in memory too.
    pub(crate) is_on_tmpfs: bool,
}

impl MemoryPlan {
    /// Takes the limit from the flags, or else from the operating system.
    #[must_use]
    pub fn new(config: &Config) -> Self {
        Self {
            limit_bytes: current_limit_bytes(config.kvorum_memory_limit),
            workers: config.worker_threads(),
            has_backup: !config.kvorum_backup_url.is_empty(),
            is_on_tmpfs: !system::tmpfs_directories(config).is_empty(),
        }
    }

    /// This share of the limit in bytes; `u64::MAX` if there is no limit.
    #[must_use]
    pub fn percent(&self, percent: u64) -> u64 {
        self.limit_bytes
            .map_or(u64::MAX, |bytes| bytes / 100 * percent)
    }

    /// The clients' shares while the used and the reserved memory add up to `needed_bytes`.
    pub(super) fn client_limits(&self, needed_bytes: u64) -> BudgetLimits {
        let spare_bytes = self.percent(92).saturating_sub(needed_bytes) as usize;
        let open_bytes_max = match needed_bytes {
            _ if spare_bytes == 0 => self.percent(10),
            // Connections and streams stop growing before they can hold back a write.
            needed if needed >= self.percent(75) => self.percent(20),
            _ => u64::MAX,
        };
        BudgetLimits {
            // One client may use half, so with two threads a long read never blocks everybody.
            threads: self.workers.max(2),
            read_bytes: self.percent(20) as usize,
            upload_bytes: self.percent(3) as usize,
            // A write is copied several times on its way through the log, and small writes queue behind it.
            request_bytes: self.percent(1).min(REQUEST_BYTES_MAX) as usize,
            waiting_request_bytes: self.percent(15) as usize,
            unsent_bytes: self.percent(20) as usize,
            socket_bytes: self.percent(15) as usize,
            watcher_bytes: self.percent(20) as usize,
            // Growth stops short of `tight_bytes`, from which history may give way.
            free_bytes: self.percent(65).saturating_sub(needed_bytes) as usize,
            grown_pool_bytes_max: self.percent(40) as usize,
            spare_bytes,
            connections_max: (open_bytes_max / CONNECTION_BYTES) as usize,
            exempt_connections: (self.percent(5) / CONNECTION_BYTES) as usize,
            streams_max: (open_bytes_max / STREAM_BYTES) as usize,
            ..BudgetLimits::default()
        }
    }

    /// A waiting write holds up to [`SMALL_WRITE_BYTES_MAX`]. Larger ones hold a part of `request_bytes` instead.
    pub(super) fn waiting_writes_max(&self) -> usize {
        (self.percent(5) / SMALL_WRITE_BYTES_MAX) as usize
    }

    /// The size of the values that one transaction may write again without sending them.
    pub(crate) fn copied_bytes_max(&self) -> u64 {
        self.percent(3)
    }

    /// The number of snapshot downloads that may run at once, if `free_bytes` may be used beyond their share.
    pub(super) fn snapshots_max(&self, free_bytes: usize) -> usize {
        (self.percent(5).saturating_add(free_bytes as u64) / SNAPSHOT_BYTES).max(2) as usize
    }

    /// The memory of the entries that wait for one peer, or for their upload to the backup.
    #[must_use]
    pub fn queue_bytes_max(&self) -> usize {
        self.percent(8) as usize
    }

    /// The size and the number of records at which a run is sealed. Six runs can be in memory.
    pub(crate) fn run_limits(&self) -> (u64, u64) {
        (
            self.percent(1).min(HISTORY_SEGMENT_BYTES),
            self.percent(1) / RUN_RECORD_BYTES,
        )
    }

    /// The work of one apply step. Each key that it writes may copy a leaf, which a view still shares.
    pub(crate) fn apply_slice_cost(&self) -> usize {
        ((self.percent(2) / LEAF_BYTES) as usize).clamp(256, APPLY_SLICE_COST)
    }

    /// A start reads one WAL file at a time, and holds the entries after the last two checkpoints.
    pub(crate) fn wal_file_bytes_max(&self) -> u64 {
        self.percent(if self.is_on_tmpfs { 3 } else { 10 })
    }

    pub(crate) fn replay_bytes_max(&self) -> u64 {
        self.percent(if self.is_on_tmpfs { 3 } else { 8 })
            .min(CheckpointPolicy::default().replay_bytes_max)
    }

    /// The memory to keep free, so that the member can delete or compact all its data, or receive it as a snapshot.
    pub(crate) fn reserved_bytes(&self, view: &ReadView, auth_bytes: u64) -> u64 {
        // Merges and snapshots write new files before they remove the old ones.
        let files = if self.is_on_tmpfs {
            view.keys.quota_bytes()
        } else {
            0
        };
        let backup = if self.has_backup {
            BACKUP_BASE_BYTES
        } else {
            0
        };
        // Writes stop at 90 % of the limit. Of a small limit, the remaining tenth is too little, so the difference is
        // reserved.
        let headroom = HEADROOM_BYTES_MIN.saturating_sub(self.percent(10));
        view.keys.index_copy_bytes()
            + view.leases.memory_bytes
            + AUTH_COPIES * auth_bytes
            + files
            + backup
            + headroom
    }

    /// Whether a key index of this size and the reserves alone leave no memory for a write.
    #[must_use]
    pub fn is_used_up_by(&self, index_bytes: u64) -> bool {
        let backup = if self.has_backup {
            BACKUP_BASE_BYTES
        } else {
            0
        };
        // The index counts twice: as used, and as reserved.
        let needed_bytes = 2 * index_bytes + backup + HEADROOM_BYTES_MIN;
        self.limit_bytes.is_some_and(|limit| needed_bytes >= limit)
    }

    /// About how much a compaction of all history lowers the need, if it frees `stored_bytes` of the store.
    #[must_use]
    pub fn history_bytes(&self, keys: &kvorum_mvcc::View, stored_bytes: u64) -> u64 {
        // Both the index and files in memory count twice: as used, and as reserved.
        2 * (keys.history_index_bytes() + if self.is_on_tmpfs { stored_bytes } else { 0 })
    }

    /// From this need on, the member hurries to free memory.
    pub(crate) fn tight_bytes(&self) -> u64 {
        self.percent(70)
    }

    /// From this need on, the member's shortage is acute at once, and it drops entries that followers may lack.
    pub(super) fn critical_bytes(&self) -> u64 {
        self.percent(95)
    }

    /// What the core must know. `refused_for` is the time since small writes were last admitted.
    pub(crate) fn shortage(
        &self,
        needed_bytes: u64,
        refused_for: Duration,
        is_aside: bool,
    ) -> Option<Shortage> {
        (self.write_bytes_max(needed_bytes) < u64::MAX).then(|| Shortage {
            // A member that is aside stays there until all writes would pass, or its clients would fill it again.
            is_acute: is_aside
                || needed_bytes >= self.critical_bytes()
                || refused_for >= PEAK_LENGTH_MAX,
            spare_bytes: self.percent(2),
            last_resort_bytes: self.percent(2),
            room_bytes: u64::MAX,
            has_inodes: true,
        })
    }

    /// Leaves space for the large requests of seven members, so that they wait there instead of being refused here.
    pub(crate) fn unapplied_bytes_max(&self, request_bytes_max: u64) -> u64 {
        let overshoot = request_bytes_max.saturating_mul(7);
        self.percent(15)
            .saturating_add(overshoot)
            .min(UNAPPLIED_BYTES_MAX)
    }

    pub(crate) fn catch_up_bytes_max(&self) -> u64 {
        self.percent(12).min(CATCH_UP_BYTES_MAX)
    }

    /// The most data that one write may add while the used and the reserved memory add up to `needed_bytes`.
    pub(crate) fn write_bytes_max(&self, needed_bytes: u64) -> u64 {
        match needed_bytes {
            needed if needed >= self.percent(90) => 0,
            needed if needed >= self.percent(80) => SMALL_WRITE_BYTES_MAX,
            _ => u64::MAX,
        }
    }
}
