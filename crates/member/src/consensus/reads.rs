//! Reads that wait for a read index.
//!
//! A ReadIndex round covers all reads that were pending when it started. Later reads wait for the next, and
//! `round_pacing` says when that may start. A round without a response is retried with a new context. A late response
//! still confirms the reads of its own round, or no read would succeed over a link that is slower than the retry.
//!
//! # Skipping the heartbeat round
//!
//! The leader needs a quorum to confirm that no newer leader exists. A follower's request includes its term,
//! which proves that it had not voted in a later term when its reads arrived. If leader and follower form a
//! quorum, as two of three do, any newer leader would have needed one of their votes, so the leader responds
//! immediately. etcd's shorter contexts carry no term and get the usual round. The keep-alives that a follower forwards
//! come with the same proof.

use std::collections::VecDeque;

use kvorum_proto::ids::{LogIndex, MemberId, Moment, Term};

use super::{READS_WAITING_MAX, ReadToken, RejectReason, RoundPacer};

/// A read index request is retried after this many ticks (500 ms by default).
/// Source: etcd 3.7.1 `server/etcdserver/v3_server.go`, `readIndexRetryTime`.
const ROUND_TICKS_MAX: u64 = 5;

/// Identifies a read index request across the cluster: member ID, boot nonce, counter and term, each
/// big-endian.
pub(super) type ReadContext = [u8; 32];

/// Set in the counter of a commit probe.
const PROBE_BIT: u64 = 1 << 63;

/// A follower's word that it was still in this term after a request had reached it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerTerm {
    /// The follower that forwards the request.
    pub member: MemberId,
    /// It had not voted in a later term.
    pub term: Term,
}

/// Parses the context of a read index request. Returns `None` for a context from etcd.
pub(super) fn parse_requester_and_term(context: &[u8]) -> Option<FollowerTerm> {
    let context: &ReadContext = context.try_into().ok()?;
    let (member, _) = context.split_first_chunk()?;
    let (_, term) = context.split_last_chunk()?;
    Some(FollowerTerm {
        member: MemberId(u64::from_be_bytes(*member)),
        term: Term(u64::from_be_bytes(*term)),
    })
}

#[derive(Debug, Default)]
pub(super) struct PendingReads {
    member: MemberId,
    nonce: u64,
    counter: u64,
    /// The waiting reads with their arrival ticks, oldest first.
    waiting: VecDeque<(u64, ReadToken)>,
    /// The rounds that still cover a read, oldest first. They end with their reads, at the request timeout at the latest.
    rounds: VecDeque<ReadIndexRound>,
    pacer: RoundPacer,
    clock: Moment,
    probe_answer: Option<(u64, LogIndex)>,
}

#[derive(Debug)]
struct ReadIndexRound {
    context: ReadContext,
    start_tick: u64,
    started: Moment,
    term: Term,
    /// The read index request covers this many reads at the front of `waiting`.
    read_count: usize,
}

impl PendingReads {
    pub(super) fn new(member: MemberId, nonce: u64) -> Self {
        Self {
            member,
            nonce,
            ..Self::default()
        }
    }

    /// Queues a linearizable read for the next read index request.
    ///
    /// # Errors
    /// If the queue is full.
    pub(super) fn push(&mut self, now: u64, token: ReadToken) -> Result<(), RejectReason> {
        if self.waiting.len() >= READS_WAITING_MAX {
            return Err(RejectReason::TooManyRequests);
        }
        self.waiting.push_back((now, token));
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn set_clock(&mut self, now: Moment) {
        self.clock = now;
    }

    /// Starts a read index request if a read needs one, and need not wait for an earlier request. This member must not
    /// have voted after `term`.
    pub(super) fn start_read_index_round(&mut self, now: u64, term: Term) -> Option<ReadContext> {
        if !self.is_round_due(now) {
            return None;
        }
        self.counter += 1;
        let context = self.context(self.counter, term);
        self.rounds.push_back(ReadIndexRound {
            context,
            start_tick: now,
            started: self.clock,
            term,
            read_count: self.waiting.len(),
        });
        Some(context)
    }

    fn is_round_due(&self, now: u64) -> bool {
        let is_overdue = |round: &ReadIndexRound| now - round.start_tick >= ROUND_TICKS_MAX;
        let Some(newest) = self.rounds.back().filter(|it| !is_overdue(it)) else {
            return !self.waiting.is_empty();
        };
        // A read that arrived after a round began cannot join it: the round's index may be older than a write that the
        // client has seen.
        let open = || self.rounds.len() - self.rounds.partition_point(is_overdue);
        let has_paused = |pause| self.clock.since(newest.started) >= pause;
        self.waiting.len() > newest.read_count && self.pacer.pause(open()).is_some_and(has_paused)
    }

    pub(super) fn probe_context(&self, number: u64, term: Term) -> ReadContext {
        self.context(number | PROBE_BIT, term)
    }

    /// Keeps the read index if `context` is that of a commit probe of this process.
    pub(super) fn note_if_probe(&mut self, context: &[u8], index: LogIndex) {
        if let (&[member, nonce, counter, _], []) = context.as_chunks()
            && [member, nonce].map(u64::from_be_bytes) == [self.member.0, self.nonce]
            && let Some(number) = u64::from_be_bytes(counter).checked_sub(PROBE_BIT)
        {
            self.probe_answer = Some((number, index));
        }
    }

    pub(super) fn take_probe_answer(&mut self) -> Option<(u64, LogIndex)> {
        self.probe_answer.take()
    }

    fn context(&self, counter: u64, term: Term) -> ReadContext {
        let mut context = ReadContext::default();
        let words = [self.member.0, self.nonce, counter, term.0];
        for (slot, word) in context.as_chunks_mut().0.iter_mut().zip(words) {
            *slot = word.to_be_bytes();
        }
        context
    }

    /// Returns the confirmed reads, or nothing if `context` is not that of an open read index request.
    pub(super) fn take_confirmed_reads(&mut self, context: &[u8]) -> Vec<ReadToken> {
        let Some(round) = self.rounds.iter().find(|round| round.context == context) else {
            return Vec::new();
        };
        self.pacer.on_answer(round.term, round.started, self.clock);
        self.take_oldest(round.read_count)
    }

    /// Abandons all read index requests. Their reads join the next one.
    pub(super) fn abandon_read_index_round(&mut self) {
        self.rounds.clear();
    }

    /// Returns the reads that arrived before `oldest`.
    pub(super) fn expire_reads(&mut self, oldest: u64) -> Vec<ReadToken> {
        let stale = self
            .waiting
            .partition_point(|&(arrived, _)| arrived < oldest);
        self.take_oldest(stale)
    }

    /// Whether the read index requests cover only pending reads.
    pub(super) fn is_consistent(&self) -> bool {
        self.rounds
            .iter()
            .all(|round| round.read_count <= self.waiting.len())
    }

    fn take_oldest(&mut self, count: usize) -> Vec<ReadToken> {
        // Each round counts its reads from the front of the queue, so all counts shrink with it.
        for round in &mut self.rounds {
            round.read_count = round.read_count.saturating_sub(count);
        }
        self.rounds.retain(|round| round.read_count > 0);
        self.waiting
            .drain(..count)
            .map(|(_, token)| token)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(reads: &mut PendingReads, now: u64, token: u64) {
        reads
            .push(now, ReadToken(token))
            .expect("the queue is not full");
    }

    #[test]
    fn read_index_request_covers_only_earlier_reads() {
        let mut reads = PendingReads::new(MemberId(1), 7);
        push(&mut reads, 0, 1);
        push(&mut reads, 0, 2);
        let first = reads
            .start_read_index_round(0, Term(3))
            .expect("reads are pending");
        push(&mut reads, 0, 3);
        assert_eq!(
            reads.start_read_index_round(0, Term(3)),
            None,
            "one round at a time"
        );
        assert_eq!(
            reads.take_confirmed_reads(&first),
            [ReadToken(1), ReadToken(2)]
        );
        assert_eq!(reads.take_confirmed_reads(&first), [], "answered once");
        let second = reads
            .start_read_index_round(0, Term(3))
            .expect("one read is still pending");
        assert_ne!(first, second);
        assert_eq!(reads.take_confirmed_reads(&second), [ReadToken(3)]);
    }

    #[test]
    fn rounds_overlap_on_a_long_round_trip_and_each_confirms_only_earlier_reads() {
        let mut reads = PendingReads::new(MemberId(1), 7);
        let start = |reads: &mut PendingReads, token| {
            push(reads, 0, token);
            reads.start_read_index_round(0, Term(3)).expect("a round")
        };
        let measured = start(&mut reads, 1);
        reads.set_clock(Moment(std::time::Duration::from_millis(20)));
        assert_eq!(reads.take_confirmed_reads(&measured), [ReadToken(1)]);
        let [first, lost, third, _] = [2, 3, 4, 5].map(|token| start(&mut reads, token));
        assert_eq!(reads.start_read_index_round(0, Term(3)), None);
        assert_eq!(reads.take_confirmed_reads(&first), [ReadToken(2)]);
        assert_eq!(reads.take_confirmed_reads(&third), [3, 4].map(ReadToken));
        assert_eq!(reads.take_confirmed_reads(&lost), []);
    }

    #[test]
    fn read_context_encodes_requester_and_term() {
        let mut reads = PendingReads::new(MemberId(1), 7);
        push(&mut reads, 0, 1);
        let context = reads
            .start_read_index_round(0, Term(3))
            .expect("a read is pending");
        assert_eq!(
            parse_requester_and_term(&context),
            Some(FollowerTerm {
                member: MemberId(1),
                term: Term(3)
            })
        );
        assert_eq!(
            parse_requester_and_term(&context[..8]),
            None,
            "etcd's contexts carry no term"
        );
    }

    #[test]
    fn late_response_confirms_only_the_reads_of_its_round() {
        let mut reads = PendingReads::new(MemberId(1), 7);
        push(&mut reads, 0, 1);
        let old = reads
            .start_read_index_round(0, Term(3))
            .expect("reads are pending");
        assert_eq!(reads.expire_reads(0), []);
        push(&mut reads, ROUND_TICKS_MAX, 2);
        let new = reads
            .start_read_index_round(ROUND_TICKS_MAX, Term(3))
            .expect("the round is retried");
        push(&mut reads, ROUND_TICKS_MAX, 3);
        assert_eq!(reads.take_confirmed_reads(&old), [ReadToken(1)]);
        assert_eq!(reads.take_confirmed_reads(&old), []);
        assert_eq!(reads.take_confirmed_reads(&new), [ReadToken(2)]);
    }

    #[test]
    fn reads_beyond_the_queue_limit_are_rejected() {
        let mut reads = PendingReads::new(MemberId(1), 7);
        for token in 0..READS_WAITING_MAX as u64 {
            push(&mut reads, 0, token);
        }
        let refused = reads.push(0, ReadToken(0));
        assert_eq!(refused, Err(RejectReason::TooManyRequests));
    }

    #[test]
    fn timed_out_reads_are_removed_from_the_queue() {
        let mut reads = PendingReads::new(MemberId(1), 7);
        push(&mut reads, 0, 1);
        push(&mut reads, 4, 2);
        let round = reads
            .start_read_index_round(4, Term(3))
            .expect("reads are pending");
        assert_eq!(reads.expire_reads(3), [ReadToken(1)]);
        assert!(reads.is_consistent());
        assert_eq!(reads.take_confirmed_reads(&round), [ReadToken(2)]);
    }
}
