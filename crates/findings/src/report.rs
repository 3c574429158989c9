//! The reports that members give about themselves.
//!
//! Durations are in seconds, and points in time are ages, so clocks need not agree. Missing fields get their defaults, so
//! members of different releases understand each other.

#![expect(
    missing_docs,
    reason = "most fields are named after the Raft term or flag that they report"
)]

use std::collections::BTreeMap;
use std::fmt;

use kvorum_member::condition::{Condition, Data, Disk, Resource, Supply, Trouble};
use kvorum_proto::ids::MemberId;
use serde::{Deserialize, Serialize};

use crate::Upkeep;

/// A member ID in hexadecimal; JavaScript would round the number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct HexMemberId(pub MemberId);

impl From<HexMemberId> for String {
    fn from(id: HexMemberId) -> Self {
        id.0.to_string()
    }
}

impl TryFrom<String> for HexMemberId {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        u64::from_str_radix(&text, 16).map(|id| Self(MemberId(id)))
    }
}

/// A member's current state. It is shown without a login, so it must not contain names, URLs or keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MemberStatusReport {
    pub leader: Option<HexMemberId>,
    /// How long the member has had its current leader, or has been without one.
    pub leader_age: f32,
    pub term: u64,
    pub vote: Option<HexMemberId>,
    pub changes: Vec<LeaderChangeReport>,
    pub applied: u64,
    pub revision: i64,
    /// The peers without a working link, and for how long.
    pub disconnected: BTreeMap<HexMemberId, f32>,
    /// On the leader: how long each follower has left a heartbeat unanswered.
    pub silences: BTreeMap<HexMemberId, f32>,
    /// On the leader: how far each follower is behind.
    pub lags: BTreeMap<HexMemberId, f32>,
    pub latency: LatencyReport,
    /// How long the 99th percentile of commit latency has been above the heartbeat interval.
    pub slow_for: f32,
    /// `None` from etcd and from Kvorum 0.4, which sends and reads only the next four fields instead.
    #[serde(rename = "condition")]
    pub reported_condition: Option<Condition>,
    pub is_disk_stalled: bool,
    /// Whether the disk has no space for more data.
    pub is_disk_full: bool,
    /// Whether writes that add data wait for a voter whose memory is full.
    pub is_held_for_memory: bool,
    /// Why the member refuses its clients and falls behind, if it does.
    pub stepped_aside: Option<Trouble>,
    pub heartbeat_interval: f32,
    pub election_timeout: f32,
    pub requests_per_second: f32,
    pub keys: u64,
    pub watchers: u64,
    pub leases: Option<usize>,
    pub space: StorageUsageReport,
    /// `None` from etcd and from Kvorum 0.1.
    pub upkeep: Option<Upkeep>,
    /// Whether `--auto-compaction-retention` is set.
    pub compacts_automatically: bool,
}

impl MemberStatusReport {
    /// The report of a member in this condition, with nothing else filled in.
    #[must_use]
    pub fn of(condition: Condition) -> Self {
        Self {
            reported_condition: Some(condition),
            is_disk_stalled: condition.is_disk_hung(),
            is_disk_full: condition.space >= Supply::Full,
            is_held_for_memory: condition.holds_writes(Resource::Memory),
            stepped_aside: condition.aside(),
            ..Self::default()
        }
    }

    /// The member's condition. If it reports none, the aspects that it does not tell in another way count as healthy.
    #[must_use]
    pub fn condition(&self) -> Condition {
        let is_aside = |cause| self.stepped_aside == Some(cause);
        let has_diverged = self.upkeep.as_ref().is_some_and(|it| it.has_diverged);
        self.reported_condition.unwrap_or(Condition {
            data: if has_diverged {
                Data::Diverged
            } else {
                Data::Sound
            },
            disk: match self.is_disk_stalled {
                _ if is_aside(Trouble::HungDisk) => Disk::Bypassed,
                true => Disk::Stalled,
                false => Disk::Working,
            },
            space: match self.is_disk_full {
                _ if is_aside(Trouble::FullDisk) => Supply::Aside,
                true => Supply::Full,
                false => Supply::Enough,
            },
            memory: match self.is_held_for_memory {
                _ if is_aside(Trouble::FullMemory) => Supply::Aside,
                true => Supply::PeerNeeded,
                false => Supply::Enough,
            },
            ..Condition::default()
        })
    }

    /// The bytes that a compaction would free. If the member does not tell, this is a cautious guess: each revision has
    /// written a record, and only one record per key survives.
    pub(crate) fn history_bytes(&self) -> f64 {
        let records = (self.revision - self.space.compacted.max(1)).max(1) as f64;
        let guess = self.space.in_use * (1.0 - self.keys as f64 / records);
        self.space.history.unwrap_or(guess.max(0.0))
    }

    /// Removes the prefixes of the quota file, for a reader who is not root.
    pub fn hide_prefixes(&mut self) {
        if let Some(upkeep) = &mut self.upkeep {
            upkeep.fullest_prefixes.clear();
        }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaderChangeReport {
    pub age: f32,
    pub leader: HexMemberId,
    pub term: u64,
}

/// Mean latencies over five seconds; `None` without samples.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LatencyReport {
    pub commit: Option<f32>,
    pub followers: Vec<FollowerLatencyReport>,
    /// Latency of a durable write to this member's WAL.
    pub disk: Option<f32>,
    /// Round-trip time of a probe from this member to the leader.
    pub probe: Option<f32>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FollowerLatencyReport {
    pub id: HexMemberId,
    pub append: Option<f32>,
    pub heartbeat: Option<f32>,
}

/// Latencies with their ages, oldest first.
pub type LatencyHistory = Vec<(f32, LatencyReport)>;

/// A member's storage usage. Sizes are in bytes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StorageUsageReport {
    pub size: f64,
    pub in_use: f64,
    /// The part of `in_use` that a compaction would free; `None` from etcd and from Kvorum 0.3.
    pub history: Option<f64>,
    /// About the memory that it would free; 0 if that is unknown.
    pub history_memory: f64,
    /// The storage quota, or 0 if there is none.
    pub quota: f64,
    pub disk_free: f64,
    /// What a full disk must gain before the member continues; 0 if that is unknown, or it lacks only inodes.
    pub disk_missing: f64,
    /// The time until the quota or the disk is full; `None` without steady growth.
    pub lasts: Option<f64>,
    pub compacted: i64,
    /// Unix time of the last compaction; 0 if there was no compaction since the start.
    pub compacted_at: f64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SlowRequest {
    pub age: f64,
    pub method: String,
    pub duration: f32,
    pub size: usize,
    pub code: String,
    /// `None` for methods without stages, and if the times are no longer known.
    pub stages: Option<StageTimes>,
    /// The request's first key. Never sent to peers.
    pub key: Option<Vec<u8>>,
    /// The client's address. Never sent to peers.
    pub remote: Option<String>,
}

/// The time in each of the stages queue, WAL, quorum, apply and reply; `None` for those that were not reached.
pub type StageTimes = [Option<f32>; 5];

/// The slow requests of one member.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SlowReport {
    /// `--warning-unary-request-duration`.
    pub threshold: f32,
    /// Newest first.
    pub requests: Vec<SlowRequest>,
}

/// The response of `/version`, which etcd members also serve.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VersionReport {
    pub etcdserver: String,
    pub etcdcluster: String,
    pub kvorum: Option<String>,
}

impl fmt::Display for VersionReport {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.kvorum {
            Some(version) => write!(formatter, "Kvorum {version}"),
            None => write!(formatter, "etcd {}", self.etcdserver),
        }
    }
}
