//! Whether a member and its peers keep up with the log, as `disk_health` and `shortage` have decided.

use std::collections::BTreeSet;

use kvorum_proto::ids::MemberId;

use super::DiskCondition;

/// Why a member cannot keep up with the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// A write to the WAL does not finish.
    HungDisk,
    /// The disk is short of space or inodes.
    FullDisk,
    /// The memory is near its limit.
    FullMemory,
}

impl Trouble {
    /// The name in metrics and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::HungDisk => "hung-disk",
            Self::FullDisk => "full-disk",
            Self::FullMemory => "full-memory",
        }
    }
}

/// What the shell must enforce and report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// The state of the WAL's disk.
    pub disk: DiskCondition,
    /// Whether entries have long waited for a quorum, and none was committed.
    pub are_commits_stalled: bool,
    /// Why the member has stepped aside, if it has. It then sends its clients to the others.
    pub trouble: Option<Trouble>,
    /// Whether it takes no more entries, so that the requests that wait will get no answer.
    pub has_left_log: bool,
    /// A member that the quorum needs, and whose disk is full. Writes that add data are refused.
    pub held_for_disk_of: Option<MemberId>,
    /// The same for memory. Writes that add data wait.
    pub held_for_memory_of: Option<MemberId>,
    /// Whether this member is short, and those with room are no quorum even if all of them run.
    pub is_quorum_short: bool,
    /// The peers that have stepped aside because they are full.
    pub peers_aside: BTreeSet<MemberId>,
}
