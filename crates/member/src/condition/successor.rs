//! Chooses who leads next, whatever makes a leader hand over.

use kvorum_proto::ids::{LogIndex, MemberId};

/// What a leader knows about a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerProgress {
    /// The member whose replication progress this is; may be the leader itself.
    pub member: MemberId,
    /// Whether the member is a learner.
    pub is_learner: bool,
    /// The last log index that the member is known to have.
    pub matched: LogIndex,
    /// Whether the member has sent anything since the leader last checked its quorum, which it does once per election timeout.
    pub is_active: bool,
    /// Whether it has answered a heartbeat within the last election timeout, and has not closed its connections since.
    pub is_present: bool,
    /// Whether it says that it is full or waits for a disk. It would have to hand the leadership on, and as a new voter it
    /// could stop the writes.
    pub is_sick: bool,
    /// The member's priority as a leader, as it has last announced it, but at most the default unless it is fit to lead.
    pub priority: u64,
}

/// Why a leader hands over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// It stops, is being removed, or has a hung disk or a saturated link, so any successor is better than none.
    MustLeave,
    /// Its data is wrong, and it could spread that through snapshots.
    Divergence,
    /// It is full or cannot apply, but still replicates, so only a healthy successor is better than none.
    Unfit,
    /// It works, and another voter has a higher `--kvorum-leader-priority`.
    Preference,
}

/// Chooses a successor among the leader's `peers`. Equals take turns: they follow `previous`, which is the successor
/// that the leader has tried last, or else the leader itself.
pub fn choose_successor(
    reason: Reason,
    peers: impl IntoIterator<Item = PeerProgress>,
    previous: MemberId,
) -> Option<MemberId> {
    let must_leave = matches!(reason, Reason::MustLeave | Reason::Divergence);
    let may_succeed =
        |it: &PeerProgress| !it.is_learner && (must_leave || it.is_present && !it.is_sick);
    let rank = |it: &PeerProgress| {
        let merit = match reason {
            // The most recent log needs the least time.
            Reason::MustLeave | Reason::Unfit => (it.matched.0, it.priority),
            Reason::Preference => (it.priority, it.matched.0),
            // Only the turns keep two diverged members from passing the leadership back and forth.
            Reason::Divergence => (0, 0),
        };
        let turn = (it.member < previous, it.member);
        let fitness = (it.is_present, !it.is_sick, it.priority > 0);
        (fitness, merit, it.is_active, turn)
    };
    let successor = peers.into_iter().filter(may_succeed).max_by_key(rank);
    successor.map(|it| it.member)
}
