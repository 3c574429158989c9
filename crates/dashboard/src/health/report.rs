//! The dashboard reports that members exchange on their peer ports.
//!
//! Durations are in seconds, and points in time are ages, so clocks need not agree. Missing fields get their defaults, so
//! members of different releases understand each other.

use std::collections::BTreeMap;

use kvorum_proto::ids::MemberId;
use serde::{Deserialize, Serialize};

pub(crate) const LIVE_PATH: &str = "/kvorum/live";
pub(crate) const HISTORY_PATH: &str = "/kvorum/live/history";
pub(crate) const SLOW_PATH: &str = "/kvorum/live/slow";
pub(crate) const FLAGS_PATH: &str = "/kvorum/live/flags";

/// A member ID in hexadecimal; JavaScript would round the number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(super) struct HexMemberId(pub(super) MemberId);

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
pub(super) struct MemberStatusReport {
    pub(super) leader: Option<HexMemberId>,
    /// How long the member has had its current leader, or has been without one.
    pub(super) leader_age: f32,
    pub(super) term: u64,
    pub(super) vote: Option<HexMemberId>,
    pub(super) changes: Vec<LeaderChangeReport>,
    pub(super) applied: u64,
    pub(super) revision: i64,
    /// The peers without a working link, and for how long.
    pub(super) disconnected: BTreeMap<HexMemberId, f32>,
    /// On the leader: how long each follower has left a heartbeat unanswered.
    pub(super) silences: BTreeMap<HexMemberId, f32>,
    pub(super) latency: LatencyReport,
    /// How long the 99th percentile of commit latency has been above the heartbeat interval.
    pub(super) slow_for: f32,
    pub(super) is_disk_stalled: bool,
    pub(super) heartbeat_interval: f32,
    pub(super) election_timeout: f32,
    pub(super) requests_per_second: f32,
    pub(super) keys: u64,
    pub(super) watchers: u64,
    pub(super) leases: Option<usize>,
    pub(super) space: StorageUsageReport,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LeaderChangeReport {
    pub(super) age: f32,
    pub(super) leader: HexMemberId,
    pub(super) term: u64,
}

/// Mean latencies over five seconds; `None` without samples.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LatencyReport {
    pub(super) commit: Option<f32>,
    pub(super) followers: Vec<FollowerLatencyReport>,
    /// Latency of a durable write to this member's WAL.
    pub(super) disk: Option<f32>,
    /// Round-trip time of a probe from this member to the leader.
    pub(super) probe: Option<f32>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FollowerLatencyReport {
    pub(super) id: HexMemberId,
    pub(super) append: Option<f32>,
    pub(super) heartbeat: Option<f32>,
}

/// Latencies with their ages, oldest first.
pub(super) type LatencyHistory = Vec<(f32, LatencyReport)>;

/// A member's storage usage. Sizes are in bytes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct StorageUsageReport {
    pub(super) size: f64,
    pub(super) in_use: f64,
    /// The storage quota, or 0 if there is none.
    pub(super) quota: f64,
    pub(super) disk_free: f64,
    /// The time until the quota or the disk is full; `None` without steady growth.
    pub(super) lasts: Option<f64>,
    pub(super) compacted: i64,
    /// Unix time of the last compaction; 0 if there was no compaction since the start.
    pub(super) compacted_at: f64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SlowRequest {
    pub(super) age: f64,
    pub(super) method: String,
    pub(super) duration: f32,
    pub(super) size: usize,
    pub(super) code: String,
}

/// The response of `/version`, which etcd members also serve.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct VersionReport {
    pub(super) etcdserver: String,
    pub(super) kvorum: Option<String>,
}
