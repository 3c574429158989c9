//! Compares a member's entry digests with those of its peers.
//!
//! The shell calls [`DivergenceAudit::begin_round`], sends the requests, passes each response to [`DivergenceAudit::on_response`]
//! until it returns no follow-up request, and then acts on [`DivergenceAudit::end_round`]. Any request may go
//! unanswered.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_proto::ids::{LogIndex, MemberId, Moment};

use super::digest_history::{DIGEST_HISTORY_ENTRIES_MAX, DigestHistory, EntrySpan, SpanDigest};
use super::vote::{VoteResult, tally_votes};
use crate::cluster::Membership;

/// How long members may differ without a majority before the whole cluster counts as corrupt.
pub const MAJORITY_WAIT_MAX: Duration = Duration::from_secs(60);

/// How long a digest mismatch waits for more digests before a HashKV vote decides it.
const HASH_DELAY: Duration = Duration::from_secs(1);

/// Minimum interval between two votes by HashKV, which reads the whole store on every member.
const HASH_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum entries per digest request. Omits the oldest part of a full history, which would be evicted before
/// the response arrives.
const REQUEST_ENTRIES_MAX: u64 = DIGEST_HISTORY_ENTRIES_MAX as u64 / 4 * 3;

/// A peer's response to a digest request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DigestResponse {
    /// The digest of those requested log entries that the peer has.
    Digest(SpanDigest),
    /// The peer knows that it has diverged, so its earlier responses are void.
    Diverged,
}

/// The outcome of an audit round in which members have different digests for a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DisputeOutcome {
    /// The majority's digest differs from this member's.
    Outvoted,
    /// This member's digest is in the majority, and these peers' digests are not. They find that out
    /// themselves.
    PeersOutvoted(Vec<MemberId>),
    /// Too few voters have a digest of the entry. The shell should hold a vote by HashKV, which official members take part
    /// in, and call [`DivergenceAudit::close_dispute`] if this member wins it.
    NeedsHashes,
    /// There has been no majority for [`MAJORITY_WAIT_MAX`]. Reported in every round until [`DivergenceAudit::close_dispute`] is called.
    NoMajority,
}

/// An entry for which members have different digests.
#[derive(Clone, Debug)]
pub struct DisputedEntry {
    /// The log index at which the members' digests differ.
    pub index: LogIndex,
    /// The state checksum reported by each member. Copied here because the entry may be evicted from the
    /// histories.
    pub digests: BTreeMap<MemberId, u32>,
    log_sum: u32,
    /// When the audit round that found the dispute ended.
    since: Option<Moment>,
}

/// The progress of the digest comparison with one peer.
#[derive(Debug, Default)]
struct PeerAuditProgress {
    /// Digests up to this log index match the peer's, or cannot be compared.
    checked: LogIndex,
    /// While bisecting: the digest of an entry after `checked` and up to this index differs from the peer's.
    differs_by: Option<LogIndex>,
    requested: Option<EntrySpan>,
}

/// Compares this member's digests with its peers'. A member decides only whether it has diverged itself.
#[derive(Debug)]
pub struct DivergenceAudit {
    local: MemberId,
    /// The origin of the digest history that `dispute` refers to.
    origin: LogIndex,
    peers: BTreeMap<MemberId, PeerAuditProgress>,
    dispute: Option<DisputedEntry>,
    next_hashes: Moment,
    verified: LogIndex,
}

impl DivergenceAudit {
    /// Creates a divergence audit that has compared no digests yet.
    pub fn new(local: MemberId) -> Self {
        Self {
            local,
            origin: LogIndex(0),
            peers: BTreeMap::new(),
            dispute: None,
            next_hashes: Moment::default(),
            verified: LogIndex(0),
        }
    }

    /// The newest entry for which a peer had the same digest; 0 if there is none.
    pub fn verified_index(&self) -> LogIndex {
        self.verified
    }

    /// Whether this member differs from a peer, and does not know yet who is right.
    pub fn has_dispute(&self) -> bool {
        self.dispute.is_some()
    }

    /// Returns the first range of log entries whose digest to request from each peer. An idle cluster has
    /// none.
    pub fn begin_round(
        &mut self,
        history: &DigestHistory,
        membership: &Membership,
    ) -> Vec<(MemberId, EntrySpan)> {
        self.drop_dispute_if_state_was_replaced(history);
        self.peers.retain(|id, _| membership.member(*id).is_some());
        let disputed = self.dispute.as_ref().map(|it| EntrySpan::single(it.index));
        let last = history.last_index();
        let too_old = last.0.saturating_sub(REQUEST_ENTRIES_MAX);
        let mut requests = Vec::new();
        for peer in membership.members().filter(|peer| peer.id() != self.local) {
            let progress = self.peers.entry(peer.id()).or_default();
            let first = LogIndex(progress.checked.0.max(too_old) + 1);
            let unchecked = history.digest_of_retained_entries(EntrySpan { first, last });
            progress.differs_by = None;
            progress.requested = disputed.or(unchecked.map(|digest| digest.span));
            requests.extend(progress.requested.map(|span| (peer.id(), span)));
        }
        requests
    }

    /// Handles a peer's digest response. While bisecting, returns the next range of entries to request from
    /// it.
    pub fn on_response(
        &mut self,
        history: &DigestHistory,
        peer: MemberId,
        response: DigestResponse,
    ) -> Option<EntrySpan> {
        self.drop_dispute_if_state_was_replaced(history);
        let progress = self.peers.get_mut(&peer)?;
        let requested = progress.requested.take()?;
        let DigestResponse::Digest(SpanDigest { span, sums: theirs }) = response else {
            progress.checked = history.last_index();
            self.dispute.as_mut()?.digests.remove(&peer);
            return None;
        };
        // A peer may have only a part of the requested entries, but a digest of any others is no answer.
        if requested.intersection(span) != Some(span) {
            return None;
        }
        // The vote is compared with the dispute's own copy, because the entry may have left the history by now.
        if let Some(dispute) = &mut self.dispute
            && span == EntrySpan::single(dispute.index)
            && theirs.log == dispute.log_sum
        {
            dispute.digests.insert(peer, theirs.state);
            return None;
        }
        // A digest of fewer entries cannot be compared, so give up if some of them are no longer retained.
        let ours = history
            .digest_of_retained_entries(span)
            .filter(|ours| ours.span == span)?
            .sums;
        if ours.log != theirs.log {
            // The peer was restored or forced into a new cluster, and has kept its IDs.
            progress.checked = span.last;
            return None;
        }
        if ours.state == theirs.state {
            progress.checked = span.last;
            self.verified = self.verified.max(span.last);
        } else if span.first < span.last {
            // One of several entries differs, so narrow the search to this span and ask for its first half.
            progress.checked = LogIndex(span.first.0 - 1);
            progress.differs_by = Some(span.last);
        } else {
            // The earliest difference is the one to settle, because later ones may only be its consequences.
            if self.dispute.as_ref().is_none_or(|it| span.first < it.index) {
                self.dispute = Some(DisputedEntry {
                    index: span.first,
                    digests: [(self.local, ours.state), (peer, theirs.state)].into(),
                    log_sum: ours.log,
                    since: None,
                });
            }
            return None;
        }
        let first = LogIndex(progress.checked.0 + 1);
        let end = progress.differs_by.filter(|end| first <= *end)?;
        let last = LogIndex(first.0.midpoint(end.0));
        progress.requested = Some(EntrySpan { first, last });
        progress.requested
    }

    /// Counts the votes on the disputed entry, if there is one, and returns what the shell has to act on.
    pub fn end_round(
        &mut self,
        history: &DigestHistory,
        membership: &Membership,
        now: Moment,
    ) -> Option<(DisputeOutcome, DisputedEntry)> {
        self.drop_dispute_if_state_was_replaced(history);
        let dispute = self.dispute.as_mut()?;
        let age = now.since(*dispute.since.get_or_insert(now));
        let dispute = dispute.clone();
        let finding = match tally_votes(membership, &dispute.digests) {
            VoteResult::Majority { outvoted } if outvoted.contains(&self.local) => {
                DisputeOutcome::Outvoted
            }
            VoteResult::Majority { outvoted } if !outvoted.is_empty() => {
                self.close_dispute(history);
                DisputeOutcome::PeersOutvoted(outvoted)
            }
            // The differing peer has reported its own divergence or was removed.
            VoteResult::Majority { .. } | VoteResult::TooFew => {
                self.close_dispute(history);
                return None;
            }
            VoteResult::Split if age >= HASH_DELAY && now >= self.next_hashes => {
                self.next_hashes = now + HASH_INTERVAL;
                DisputeOutcome::NeedsHashes
            }
            VoteResult::Split if age >= MAJORITY_WAIT_MAX => DisputeOutcome::NoMajority,
            VoteResult::Split => return None,
        };
        Some((finding, dispute))
    }

    /// Closes the digest mismatch. Peers that differed are compared again from the next entry that is
    /// applied.
    pub fn close_dispute(&mut self, history: &DigestHistory) {
        let Some(DisputedEntry { digests, .. }) = self.dispute.take() else {
            return;
        };
        let ours = digests.get(&self.local);
        for (peer, progress) in &mut self.peers {
            if digests.get(peer).is_some_and(|theirs| Some(theirs) != ours) {
                progress.checked = history.last_index();
            }
        }
    }

    /// Drops a digest mismatch about a state that a snapshot has replaced.
    fn drop_dispute_if_state_was_replaced(&mut self, history: &DigestHistory) {
        if std::mem::replace(&mut self.origin, history.applied_index_at_load())
            != history.applied_index_at_load()
        {
            self.dispute = None;
        }
    }
}
