//! The settings, inputs and outputs of the [`Shipper`](super::Shipper).

use std::time::Duration;

use bytes::Bytes;
use kvorum_proto::ids::{LogIndex, Moment};

use crate::catalog::Chain;
use crate::name::{ChainId, Object, ObjectName, Position, WallTime};
use crate::retention::Sweep;

/// When and how much a member ships.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// How long entries are collected for one object.
    pub interval: Duration,
    /// How far back the backup reaches; zero keeps everything.
    pub keep: Duration,
    /// A log object ends with the entry that reaches this size.
    pub object_bytes: usize,
    /// The chain ends if this much waits for its upload.
    pub queue_bytes_max: usize,
    /// The age at which a base is followed by a new one.
    pub base_interval: Duration,
    /// A base is also due when the log since the last one exceeds both this and the store's size.
    pub base_log_bytes: u64,
    /// The time between sweeps.
    pub sweep_interval: Duration,
    /// The time between read indexes, which measure the backup's age.
    pub confirm_interval: Duration,
}

impl Policy {
    /// The server's policy for these two flags.
    pub fn new(interval: Duration, keep: Duration) -> Self {
        let period = if keep.is_zero() { Duration::MAX } else { keep };
        Self {
            interval,
            keep,
            object_bytes: 8 << 20,
            queue_bytes_max: 64 << 20,
            // An idle chain needs a base within each period, or other members would take it for ended.
            base_interval: Duration::from_hours(24).min(period / 2),
            base_log_bytes: 1 << 30,
            sweep_interval: Duration::from_hours(1).min(period / 4),
            confirm_interval: Duration::from_secs(5),
        }
    }
}

/// The current time on both clocks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// For intervals.
    pub moment: Moment,
    /// For stamps and retention.
    pub wall: WallTime,
}

/// What a data directory remembers about its backup. Losing it costs a new chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bookmark {
    /// The last chain that could be restored.
    pub chain: ChainId,
    /// For how long the directory has had such a chain, without the time in which the member was down.
    pub shipped_for: Duration,
}

/// Work for the shell. At most one action of each kind is running.
#[derive(Debug)]
pub enum Action {
    /// Wait for a read index; then [`Outcome::Confirmed`].
    Confirm,
    /// List this chain; then [`Outcome::Listed`] or [`Outcome::ListingFailed`].
    List(ChainId),
    /// Upload a log object with these records; then [`Outcome::Log`].
    PutLog(ObjectName, Bytes),
    /// Capture the state, upload it under the name from [`name_base`](super::Shipper::name_base); then [`Outcome::Base`].
    PutBase,
    /// Store the bookmark and run the sweep; then [`Outcome::Swept`].
    Sweep(Sweep, Bookmark),
}

/// The result of an [`Action`].
#[derive(Clone, Copy, Debug)]
pub enum Outcome {
    /// The applied index and the store's size in bytes after the read index, or `None` without a quorum.
    Confirmed(Option<(LogIndex, u64)>),
    /// The chain's newest base and its [tip](Chain::tip), if it has any.
    Listed(Option<(Position, Object)>),
    /// The bucket did not answer.
    ListingFailed,
    /// The log object that is now stored, or `None` if the upload failed.
    Log(Option<ObjectName>),
    /// The base that is now stored, or `None` if the upload failed.
    Base(Option<ObjectName>),
    /// The sweep has ended, successfully or not.
    Swept {
        /// The member's chain, if it was found not to be [intact](Sweep::is_intact).
        broken: Option<ChainId>,
    },
}

impl Outcome {
    /// The outcome of a listing that has at least the bases, and the log from the newest base on.
    pub fn listed(chain: &Chain) -> Self {
        Self::Listed(chain.bases.last().copied().zip(chain.tip()))
    }
}

/// What a member knows about its backup.
#[derive(Clone, Copy, Debug, Default)]
pub struct BackupStatus {
    /// All writes that were acknowledged before this moment can be restored.
    pub covered: Option<Moment>,
    /// The newest state that can be restored.
    pub restorable: Option<Position>,
    /// When the newest base was taken.
    pub base_time: Option<WallTime>,
    /// The number of chains that could not be continued.
    pub gaps: u64,
}
