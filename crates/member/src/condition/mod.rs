//! A member's condition: one value from which follows whether it serves, writes, leads and counts as healthy.
//!
//! Detectors supply the facts, each with its own memory and timers: `disk_health` and `shortage` in
//! [`consensus`](crate::consensus), and the comparisons of [`divergence`](crate::divergence). The core combines their
//! verdicts into a [`Condition`], and the shell publishes that. Every consequence is a function of this value alone, so the
//! gRPC and v2 services, the health pages, the tools and the simulator cannot disagree.
//!
//! | question | answer |
//! |---|---|
//! | Does it serve this request? | [`Condition::may_serve`] |
//! | Has it stepped aside, and why? | [`Condition::aside`] |
//! | Should its clients use another member? | [`Condition::diverts_clients`] |
//! | How much may a write add? | [`Condition::write_bytes_max`] |
//! | Does it pass this probe? | [`Condition::health`] |
//! | Should it lead? | [`Condition::may_lead`] |
//! | Who leads in its place? | [`choose_successor`] |

mod successor;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use successor::{PeerProgress, Reason, choose_successor};

/// What state a member is in. The default is a healthy voter. Its aspects are independent, since faults come together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// Its part in the cluster.
    pub role: Role,
    /// Whether its copy of the store is right.
    pub data: Data,
    /// Whether its disks respond.
    pub disk: Disk,
    /// Whether there are disk space and inodes for more data.
    pub space: Supply,
    /// Whether there is memory for more data.
    pub memory: Supply,
    /// Whether the cluster works, as far as this member can see.
    pub quorum: Quorum,
}

/// A member's part in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// It has a vote.
    #[default]
    Voter,
    /// It has no vote, and no leader has confirmed it as a read replica.
    Learner,
    /// It is a learner only until it has joined. If it replaces itself, clients already use its address.
    Joining,
    /// It is a learner that serves like a follower.
    Replica,
    /// It has served as a replica, but the current leader does not confirm it.
    SuspendedReplica,
    /// It has left the cluster.
    Removed,
}

/// What the comparisons with other members have shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Data {
    /// No comparison has gone against this member.
    #[default]
    Sound,
    /// Its [trial](crate::trial) has found a mismatch. It still shows its copy, so that the cause can be found.
    FailedTrial,
    /// The majority has outvoted its state.
    Diverged,
}

/// Whether a member's disks respond. The states are ordered from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Disk {
    /// Writes complete.
    #[default]
    Working,
    /// A write has been running for twice the disk timeout.
    Stalled,
    /// Committed entries wait for that write, or apply has stalled, so the member is not ready for linearizable reads.
    Behind,
    /// It applies nothing while the other members work, so it has stepped aside. Its WAL still serves the quorum.
    OnlyStoring,
    /// Its WAL hangs while the other members work, so it has stepped aside.
    Bypassed,
}

/// Something of which a member can run short.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Resource {
    /// Disk space or inodes.
    Disk,
    /// Memory.
    Memory,
}

/// How a member stands with one [`Resource`]. From `Full` on, the shortage is its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Supply {
    /// It has room, and so has a quorum.
    #[default]
    Enough,
    /// It has room, but the quorum needs a peer that has none.
    PeerNeeded,
    /// It is full, and does not know yet whether the others can do without it.
    Full,
    /// It is full, and the quorum cannot do without a full member.
    FullButNeeded,
    /// It has stepped aside, but follows the log, so that it can return at once.
    Aside,
    /// It has stepped aside, and has no room for the log, or for the snapshot that it needs.
    LeftLog,
}

/// Whether the cluster works. The states are ordered from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Quorum {
    /// There is a leader, and entries get committed.
    #[default]
    Working,
    /// There is a leader, but entries have long waited for a quorum to store them. Reads may still work.
    Stalled,
    /// The leader was lost no longer ago than an ordinary election takes.
    Electing,
    /// There has been no leader for longer, or none since the start.
    Lost,
}

/// What a request reveals or changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The cluster's keys and leases.
    Data,
    /// This member's copy of them, which may be outdated.
    OwnCopy,
    /// Members, users and alarms, which an operator needs in order to replace a diverged member.
    Administration,
    /// The member itself.
    Diagnosis,
}

/// Why a member does not serve a request. The request has had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Its data is wrong.
    Diverged,
    /// A member in this role does not serve such requests.
    Role(Role),
}

/// Why a member cannot take writes. Metrics and reports use the names, and `/health` the texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Trouble {
    /// A write to a disk does not finish.
    #[error("RANGE ERROR:the disk of this member has stalled")]
    HungDisk,
    /// A disk is short of space or inodes.
    #[error("the disk of this member, or of one that the quorum needs, is full")]
    FullDisk,
    /// A member's memory is near its limit.
    #[error("the memory of this member, or of one that writes wait for, is full")]
    FullMemory,
    /// The member knows no leader.
    #[error("RAFT NO LEADER")]
    NoLeader,
    /// Nothing gets committed.
    #[error("no quorum stores new writes; check the peers and their disks")]
    NoCommits,
}

impl Condition {
    /// The names of the fields, in the order in which the metric `kvorum_condition` has them as labels.
    pub const ASPECTS: [&str; 6] = ["data", "disk", "memory", "quorum", "role", "space"];

    /// Whether the member's data must not be used. A learner cannot refuse its promotion, so a failed trial counts once
    /// it votes.
    pub fn has_diverged(self) -> bool {
        self.data == Data::Diverged || self.data == Data::FailedTrial && self.role == Role::Voter
    }

    /// Checks whether the member serves requests about `subject`. A member that has stepped aside still takes them, and
    /// refuses only those that need the log.
    ///
    /// # Errors
    /// It does not.
    #[inline]
    pub fn may_serve(self, subject: Subject) -> Result<(), Refusal> {
        let needs_right_data = matches!(subject, Subject::Data | Subject::OwnCopy);
        let needs_vote = matches!(subject, Subject::Data | Subject::Administration);
        match self.role {
            Role::Removed => Err(Refusal::Role(self.role)),
            _ if needs_right_data && self.has_diverged() => Err(Refusal::Diverged),
            _ if needs_vote && self.refuses_as_learner() => Err(Refusal::Role(self.role)),
            _ => Ok(()),
        }
    }

    /// Whether the member refuses most calls, as every learner does unless it serves as a read replica.
    pub fn refuses_as_learner(self) -> bool {
        !matches!(self.role, Role::Voter | Role::Replica | Role::Removed)
    }

    /// Whether a disk does not respond. Segments that find no space or inodes block apply too, but that has another
    /// remedy, and a restart would make it worse.
    pub fn is_disk_hung(self) -> bool {
        self.disk >= Disk::Stalled
            && !(self.disk == Disk::OnlyStoring && self.space >= Supply::Full)
    }

    /// Why the member has stepped aside, if it has. It then refuses proposals and linearizable reads.
    pub fn aside(self) -> Option<Trouble> {
        match self {
            _ if self.disk >= Disk::OnlyStoring && self.is_disk_hung() => Some(Trouble::HungDisk),
            _ if self.disk >= Disk::OnlyStoring || self.space >= Supply::Aside => {
                Some(Trouble::FullDisk)
            }
            _ => (self.memory >= Supply::Aside).then_some(Trouble::FullMemory),
        }
    }

    /// Whether the member applies no more entries, so that the requests that wait will get no answer.
    pub fn has_left_log(self) -> bool {
        self.disk >= Disk::OnlyStoring || self.space.max(self.memory) == Supply::LeftLog
    }

    /// Whether the member helps to commit entries, which it may do although it has stepped aside.
    pub fn acknowledges_entries(self) -> bool {
        self.disk != Disk::Bypassed && self.space.max(self.memory) < Supply::Aside
    }

    /// Whether it does, or would within seconds if an entry waited for it.
    pub fn can_store_entries(self) -> bool {
        self.disk != Disk::Bypassed && self.space.max(self.memory) < Supply::LeftLog
    }

    /// Whether the member ends the watches of its clients, because they would fall behind unnoticed.
    pub fn ends_watches(self) -> bool {
        self.aside().is_some() || self.role == Role::SuspendedReplica
    }

    /// Whether the member sends its gRPC clients to the others.
    pub fn diverts_clients(self) -> bool {
        let cannot_serve = match self.may_serve(Subject::Data) {
            // As in etcd, an ordinary learner answers: tools ask for its status before they promote it.
            Ok(()) | Err(Refusal::Role(Role::Learner)) => self.aside().is_some(),
            // It has heard from a leader, and knows none only because it ignores that one.
            Err(Refusal::Role(Role::SuspendedReplica)) => return true,
            Err(_) => true,
        };
        // Without a leader the others may be no better off, and serializable reads must survive a lost quorum.
        cannot_serve && self.quorum != Quorum::Lost
    }

    /// The most bytes of `resource` that one write may add, if the member's own measurements allow `measured_max`.
    #[inline]
    pub fn write_bytes_max(self, resource: Resource, measured_max: u64) -> u64 {
        let supply = match resource {
            Resource::Disk => self.space,
            Resource::Memory => self.memory,
        };
        match supply {
            // Its consensus refuses each write in a way that sends the client to another member.
            _ if self.aside().is_some() => u64::MAX,
            // The full member's margin is kept for deletes and compactions.
            Supply::PeerNeeded | Supply::FullButNeeded => 0,
            _ => measured_max,
        }
    }

    /// Whether the member takes no write that adds data, because the quorum needs a member that lacks `resource`.
    pub fn holds_writes(self, resource: Resource) -> bool {
        self.write_bytes_max(resource, u64::MAX) == 0
    }

    /// Checks what `/health` cannot learn from a read. Alarms and divergence are its own checks, as in etcd.
    ///
    /// # Errors
    /// The gravest reason why a write would fail.
    pub fn health(self) -> Result<(), Trouble> {
        Err(match self.aside() {
            _ if self.quorum >= Quorum::Electing => Trouble::NoLeader,
            // A hung disk comes before a shortage, which liveness probes forgive.
            _ if self.is_disk_hung() => Trouble::HungDisk,
            Some(cause) => cause,
            None if self.space != Supply::Enough => Trouble::FullDisk,
            None if self.holds_writes(Resource::Memory) => Trouble::FullMemory,
            None if self.quorum == Quorum::Stalled => Trouble::NoCommits,
            None => return Ok(()),
        })
    }

    /// Whether the member may ask for the leadership.
    pub fn may_lead(self) -> bool {
        !self.has_diverged() && self.aside().is_none() && self.disk == Disk::Working
    }
}
