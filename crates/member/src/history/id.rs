//! The ID of a history, and how two members compare theirs.

use std::fmt;

use kvorum_mvcc::REVISION_FIRST;
use kvorum_proto::raftpb::Entry;
use serde::{Deserialize, Serialize};

const ORIGIN_BITS: u32 = 11;
const FOUNDING_BITS: u32 = 32;
const TIMELINE_BITS: u32 = 20;
const PROVISIONAL: u64 = 1 << (ORIGIN_BITS + FOUNDING_BITS + TIMELINE_BITS);
const _: () = assert!(PROVISIONAL == 1 << 63);

/// The cluster got its ID long after its founding.
const ORIGIN_UNKNOWN: u16 = 0;
const ORIGIN_EMPTY: u16 = 1;
const ORIGIN_RESTORED_MIN: u16 = 2;

const UNSUPPORTED: u64 = 0;
const UNNAMED: u64 = 1;

/// Identifies a history. It fits into one field of a Raft message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HistoryId {
    /// The data that the cluster was founded with: none, or a hash of the revision of the restored snapshot.
    origin: u16,
    /// A hash of the first request in the log, or a random number. 0 only while there is no such request.
    founding: u32,
    /// 0 from the founding on, and random after each recovery or forced new cluster.
    timeline: u32,
}

impl HistoryId {
    /// The ID of a cluster that is founded with a store at `revision`, as far as it is known without a request.
    pub fn before_first_request(revision: i64) -> Self {
        let restored = || {
            let values = (1 << ORIGIN_BITS) - u32::from(ORIGIN_RESTORED_MIN);
            ORIGIN_RESTORED_MIN + (crc32c::crc32c(&revision.to_be_bytes()) % values) as u16
        };
        Self {
            origin: if revision > REVISION_FIRST {
                restored()
            } else {
                ORIGIN_EMPTY
            },
            founding: 0,
            timeline: 0,
        }
    }

    /// The ID of a history whose first request is `entry`, or that has none yet. A request's ID has the member and the
    /// time at which that started, so no two foundings share one.
    #[must_use]
    pub fn with_first_request(self, entry: Option<&Entry>) -> Self {
        let hash = |entry: &Entry| {
            let position = [entry.index(), entry.term()].map(u64::to_be_bytes);
            crc32c::crc32c_append(crc32c::crc32c(position.as_flattened()), entry.data()).max(1)
        };
        Self {
            founding: entry.map_or(0, hash),
            ..self
        }
    }

    /// Whether the ID was derived from a request, and not from this one.
    pub fn has_other_first_request_than(self, entry: &Entry) -> bool {
        self.origin != ORIGIN_UNKNOWN && self.with_first_request(Some(entry)) != self
    }

    /// An ID for a cluster that was founded without one.
    pub fn from_random(random: u64) -> Self {
        Self {
            origin: ORIGIN_UNKNOWN,
            founding: crc32c::crc32c(&random.to_be_bytes()).max(1),
            timeline: 0,
        }
    }

    /// Whether both go back to one founding, so that at most recoveries and forced new clusters separate them.
    pub fn is_related_to(self, other: Self) -> bool {
        (self.origin, self.founding) == (other.origin, other.founding)
    }

    /// The ID as one number.
    pub fn to_bits(self) -> u64 {
        let founding = u64::from(self.origin) << FOUNDING_BITS | u64::from(self.founding);
        founding << TIMELINE_BITS | u64::from(self.timeline)
    }

    fn from_bits(bits: u64) -> Self {
        Self {
            origin: ((bits & !PROVISIONAL) >> (FOUNDING_BITS + TIMELINE_BITS)) as u16,
            founding: (bits >> TIMELINE_BITS) as u32,
            timeline: (bits % (1 << TIMELINE_BITS)) as u32,
        }
    }

    /// Whether the cluster is known to have begun without data.
    pub fn was_founded_empty(self) -> bool {
        self.origin == ORIGIN_EMPTY
    }

    /// Whether this very history began without data, and not with a recovery or a forced new cluster.
    pub fn began_empty(self) -> bool {
        self.was_founded_empty() && self.timeline == 0
    }

    fn is_restored(self) -> bool {
        self.origin >= ORIGIN_RESTORED_MIN
    }
}

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let founding = self.to_bits() >> TIMELINE_BITS;
        write!(f, "{founding:011x}-{:05x}", self.timeline)
    }
}

/// What a member knows of its history. It is sent with each message to a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "u64", into = "u64")]
pub enum HistoryStamp {
    /// The member runs etcd or an older release. Its data directory may have an ID all the same.
    #[default]
    Unsupported,
    /// The member has no ID, and takes that of its cluster.
    Unnamed,
    /// The member is a founder, and no request is committed yet. Holds the ID that its log would give.
    Provisional(HistoryId),
    /// The member has this history.
    Known(HistoryId),
}

/// The result of comparing two members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// They have one history.
    Same,
    /// They must not exchange data, and neither may replace the other.
    Different,
    /// There is no proof either way.
    Unknown,
}

impl HistoryStamp {
    /// Compares two members. The order does not matter.
    pub fn compare(self, other: Self) -> Relation {
        use HistoryStamp::{Known, Provisional};
        let has_other_data = match (self, other) {
            (Known(one), Known(other)) if one == other => return Relation::Same,
            (Known(_), Known(_)) => true,
            // Any leader may still overwrite a founder's log, but not the snapshot that it was restored from. An empty
            // founder has nothing to lose.
            (Provisional(founder), Known(known)) | (Known(known), Provisional(founder)) => {
                founder.is_restored() && ![ORIGIN_UNKNOWN, founder.origin].contains(&known.origin)
            }
            (Provisional(one), Provisional(other)) => {
                one.is_restored() && other.is_restored() && one.origin != other.origin
            }
            _ => false,
        };
        if has_other_data {
            Relation::Different
        } else {
            Relation::Unknown
        }
    }

    /// Whether the two are known to have been founded with different data, so that equal logs give different states.
    pub fn has_other_origin_than(self, other: Self) -> bool {
        let origin = |stamp| match stamp {
            Self::Known(id) | Self::Provisional(id) if id.origin != ORIGIN_UNKNOWN => {
                Some(id.origin)
            }
            _ => None,
        };
        origin(self)
            .zip(origin(other))
            .is_some_and(|(one, other)| one != other)
    }

    /// Whether the history began with a recovery, a forced new cluster or a restore. Each keeps the data of a cluster,
    /// and drops its members.
    pub fn has_dropped_members(self) -> bool {
        self.id()
            .is_some_and(|id| id.timeline != 0 || id.is_restored())
    }

    /// Whether `peer` is a founder whose log lacks this member's first request. It is late, or it has lost its data.
    pub fn is_ahead_of_founder(self, peer: Self) -> bool {
        matches!((self, peer), (Self::Known(own), Self::Provisional(theirs)) if own != theirs)
    }

    /// Whether the two have different histories, and not just because one was recovered or forced from the other.
    pub fn is_unrelated_to(self, other: Self) -> bool {
        let is_related = self.id().zip(other.id());
        let is_related = is_related.is_some_and(|(one, other)| one.is_related_to(other));
        self.compare(other) == Relation::Different && !is_related
    }

    /// Whether this member may tell a caller that it was removed. What is left of an unrelated cluster must not stop
    /// the members of the right one.
    pub fn may_announce_removal(self, caller: Self, has_leader: bool) -> bool {
        has_leader || !self.is_unrelated_to(caller)
    }

    /// The ID of the history that a recovery or a forced new cluster starts.
    pub fn fork(self, random: u64) -> HistoryId {
        let parent = self.id().unwrap_or_else(|| HistoryId::from_random(random));
        // Neither 0 nor the parent's, so that the fork differs from both for certain.
        let timeline = 1 + crc32c::crc32c(&random.to_le_bytes()) % ((1 << TIMELINE_BITS) - 2);
        let timeline = timeline + u32::from(timeline == parent.timeline);
        HistoryId { timeline, ..parent }
    }

    /// The ID, if it is known.
    pub fn id(self) -> Option<HistoryId> {
        match self {
            Self::Known(id) => Some(id),
            Self::Unsupported | Self::Unnamed | Self::Provisional(_) => None,
        }
    }
}

impl From<HistoryStamp> for u64 {
    fn from(stamp: HistoryStamp) -> Self {
        match stamp {
            HistoryStamp::Unsupported => UNSUPPORTED,
            HistoryStamp::Unnamed => UNNAMED,
            HistoryStamp::Provisional(id) => PROVISIONAL | id.to_bits(),
            HistoryStamp::Known(id) => id.to_bits(),
        }
    }
}

impl From<u64> for HistoryStamp {
    fn from(bits: u64) -> Self {
        let id = HistoryId::from_bits(bits);
        match bits {
            UNNAMED => Self::Unnamed,
            _ if bits & PROVISIONAL != 0 => Self::Provisional(id),
            _ if id.founding == 0 => Self::Unsupported,
            _ => Self::Known(id),
        }
    }
}

impl fmt::Display for HistoryStamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Known(id) => id.fmt(f),
            Self::Provisional(id) if id.is_restored() => f.write_str("just restored"),
            Self::Provisional(_) => f.write_str("just founded"),
            Self::Unsupported | Self::Unnamed => f.write_str("unknown"),
        }
    }
}
