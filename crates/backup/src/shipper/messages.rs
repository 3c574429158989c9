//! The settings, inputs and outputs of the [`Shipper`](super::Shipper).

use std::time::Duration;

use bytes::Bytes;
use kvorum_member::history::HistoryId;
use kvorum_proto::ids::{ClusterId, LogIndex, MemberId};

use crate::bookmark::Bookmark;
use crate::catalog::{Catalog, Chain};
use crate::name::{ChainId, Object, ObjectName, Position, Run, WallTime};
use crate::retention::{Cleanup, Survey};

/// An object is read back in ranges of this size, and an [`Action::ReadBack`] may end once it has read as much. The parts
/// of an upload are smaller, so reading an object takes fewer requests than uploading it.
pub const READ_BYTES_PER_REQUEST: u64 = 8 << 20;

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
    /// The time between checks of the member's own chain. Each takes two requests.
    pub check_interval: Duration,
    /// The time between surveys of all chains.
    pub survey_interval: Duration,
    /// The old objects that are read back per `check_interval`, at most.
    pub rotation_objects: usize,
    /// The average rate at which old objects are read back, at most.
    pub rotation_bytes_per_second: u64,
    /// Whether requests cost money.
    pub is_metered: bool,
}

impl Policy {
    /// The server's policy for a bucket, with these two flags.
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
            check_interval: Duration::from_secs(20),
            survey_interval: Duration::from_hours(1).min(period / 4),
            rotation_objects: 64,
            rotation_bytes_per_second: 32 << 10,
            is_metered: true,
        }
    }

    /// The same for a folder, which is free to look at, and more likely to damage a file.
    #[must_use]
    pub fn for_folder(self) -> Self {
        Self {
            check_interval: Duration::from_secs(5),
            rotation_objects: 256,
            rotation_bytes_per_second: 1 << 20,
            is_metered: false,
            ..self
        }
    }
}

/// A member that is about to replay its log.
#[derive(Clone, Debug)]
pub struct StartingMember {
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its ID.
    pub member: MemberId,
    /// Its history, if that has an ID.
    pub history: Option<HistoryId>,
    /// Whether it has just forced a new cluster.
    pub is_forced: bool,
    /// Where the replay begins.
    pub checkpoint: Position,
    /// What its directory remembers.
    pub bookmark: Bookmark,
    /// A number that no other process has.
    pub random: u64,
}

/// Work for the shell. At most one action of each kind is running.
#[derive(Debug)]
pub enum Action {
    /// Wait for a read index; then [`Outcome::Confirmed`].
    Confirm,
    /// Store the bookmark; then [`Outcome::Saved`].
    Save(Bookmark),
    /// List the chain's bases, and its log from the newest base on; then [`Outcome::Listed`].
    List(ChainId),
    /// Store a [`Marker::Claim`](crate::Marker::Claim); then [`Outcome::Claimed`].
    Claim(ChainId, Run),
    /// Upload a log object with these records; then [`Outcome::Log`].
    PutLog(ObjectName, Bytes),
    /// Capture the state, upload it under the name from [`name_base`](super::Shipper::name_base); then [`Outcome::Base`].
    PutBase,
    /// List the chain's markers, and at least these objects, which are in order; then [`Outcome::Checked`].
    Check(ChainId, Vec<Object>),
    /// Read these objects in order, and compare each with the checksum of its upload; then [`Outcome::ReadBack`].
    ReadBack(ChainId, Vec<Object>),
    /// Carry out the survey; then [`Outcome::Surveyed`].
    Survey(Survey),
    /// Make these changes; then [`Outcome::CleanedUp`].
    CleanUp(Vec<Cleanup>),
}

/// The result of an [`Action`]. `None` and `false` stand for a failure.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The applied index and the store's size in bytes after the read index.
    Confirmed(Option<(LogIndex, u64)>),
    /// Whether the bookmark is stored.
    Saved(bool),
    /// The objects of the chain to continue.
    Listed(Option<Chain>),
    /// Whether the claim is stored.
    Claimed(bool),
    /// The log object that is now stored.
    Log(Option<ObjectName>),
    /// The base that is now stored.
    Base(Option<ObjectName>),
    /// The objects that the check has found.
    Checked(Option<Chain>),
    /// How far the reading has come.
    ReadBack(Option<Reading>),
    /// The folders that the survey has found.
    Surveyed(Option<Catalog>),
    /// Whether all changes were made.
    CleanedUp(bool),
}

/// The result of an [`Action::ReadBack`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    /// This many objects, from the first on, have the bytes that were uploaded.
    pub intact: usize,
    /// The bytes that were read.
    pub bytes: u64,
    /// What is wrong with the next object; `None` if it was not read.
    pub obstacle: Option<Obstacle>,
}

/// Why an object is not proven intact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// It is gone, or has other bytes than those that were uploaded.
    Damaged,
    /// The member does not remember its upload, as after a power failure or an upgrade.
    NoChecksum,
    /// The credentials may not read it.
    Denied,
}

/// What a member knows about its backup.
#[derive(Clone, Copy, Debug, Default)]
pub struct BackupStatus {
    /// All writes that were acknowledged longer ago can be restored. Without a base, it counts from when the backup was
    /// turned on.
    pub age: Duration,
    /// The newest state that can be restored.
    pub restorable: Option<Position>,
    /// When the newest base was taken.
    pub base_time: Option<WallTime>,
    /// The number of chains that could not be continued.
    pub gaps: u64,
    /// How many of them had lost objects, or had another writer.
    pub losses: u64,
    /// Whether objects that were stored are damaged, or not in the bucket.
    pub is_missing_objects: bool,
    /// Whether the credentials may not read objects back.
    pub is_unverified: bool,
    /// Whether the cluster was founded empty, although the backup had the data of an earlier one with its ID.
    pub has_earlier_cluster: bool,
    /// The number of other chains that retention leaves alone.
    pub kept_chains: usize,
    /// The number of chains of other clusters, without those that have this one's past.
    pub other_clusters_chains: usize,
}
