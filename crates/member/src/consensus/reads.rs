//! Reads that wait for a read index.
//!
//! One ReadIndex round is in flight at a time. It covers all reads that were pending when it started; later
//! reads wait for the next. A round without a response is retried with a new context. A late response still
//! confirms the reads of its own round, or no read would succeed over a link that is slower than the retry.
//!
//! # Skipping the heartbeat round
//!
//! The leader needs a quorum to confirm that no newer leader exists. A follower's request includes its term,
//! which proves that it had not voted in a later term when its reads arrived. If leader and follower form a
//! quorum, as two of three do, any newer leader would have needed one of their votes, so the leader responds
//! immediately. etcd's shorter contexts carry no term and get the usual round.

use std::collections::VecDeque;

use kvorum_proto::ids::{LogIndex, MemberId, Term};

use super::{READS_WAITING_MAX, ReadToken, RejectReason};

/// A read index request is retried after this many ticks (500 ms by default).
/// Source: etcd 3.7.1 `server/etcdserver/v3_server.go`, `readIndexRetryTime`.
const ROUND_TICKS_MAX: u64 = 5;

/// Identifies a read index request across the cluster: member ID, boot nonce, counter and term, each
/// big-endian.
pub(super) type ReadContext = [u8; 32];

/// Set in the counter of a commit probe.
const PROBE_BIT: u64 = 1 << 63;

/// Parses the context of a read index request. Returns `None` for a context from etcd.
pub(super) fn parse_requester_and_term(context: &[u8]) -> Option<(MemberId, Term)> {
    let context: &ReadContext = context.try_into().ok()?;
    let (member, _) = context.split_first_chunk()?;
    let (_, term) = context.split_last_chunk()?;
    Some((
        MemberId(u64::from_be_bytes(*member)),
        Term(u64::from_be_bytes(*term)),
    ))
}

#[derive(Debug, Default)]
pub(super) struct PendingReads {
    member: MemberId,
    nonce: u64,
    counter: u64,
    /// The waiting reads with their arrival ticks, oldest first.
    waiting: VecDeque<(u64, ReadToken)>,
    round: Option<ReadIndexRound>,
    /// Retried rounds that still cover a read. They end with their reads, at the request timeout at the latest.
    overdue: Vec<ReadIndexRound>,
    probe_answer: Option<(u64, LogIndex)>,
}

#[derive(Debug)]
struct ReadIndexRound {
    context: ReadContext,
    start_tick: u64,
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

    /// Starts a read index request unless one is in flight or no reads are pending. This member must not have
    /// voted after `term`.
    pub(super) fn start_read_index_round(&mut self, now: u64, term: Term) -> Option<ReadContext> {
        if self.round.is_some() || self.waiting.is_empty() {
            // A read that arrived after a round began cannot join it: the round's index may be older than a write that
            // the client has seen.
            return None;
        }
        self.counter += 1;
        let context = self.context(self.counter, term);
        self.round = Some(ReadIndexRound {
            context,
            start_tick: now,
            read_count: self.waiting.len(),
        });
        Some(context)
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
        let current = self.round.take_if(|round| round.context == context);
        let overdue = || self.overdue.iter().find(|it| it.context == context);
        let count = current
            .as_ref()
            .or_else(overdue)
            .map_or(0, |it| it.read_count);
        self.take_oldest(count)
    }

    /// Abandons all read index requests. Their reads join the next one.
    pub(super) fn abandon_read_index_round(&mut self) {
        self.round = None;
        self.overdue.clear();
    }

    /// Lets a timed-out read index request be retried, and returns the reads that arrived before `oldest`.
    pub(super) fn expire_reads(&mut self, now: u64, oldest: u64) -> Vec<ReadToken> {
        let timed_out = self
            .round
            .take_if(|it| now - it.start_tick >= ROUND_TICKS_MAX);
        self.overdue.extend(timed_out);
        let stale = self
            .waiting
            .partition_point(|&(arrived, _)| arrived < oldest);
        self.take_oldest(stale)
    }

    /// Whether the read index requests cover only pending reads.
    pub(super) fn is_consistent(&self) -> bool {
        let mut rounds = self.round.iter().chain(&self.overdue);
        rounds.all(|round| round.read_count <= self.waiting.len())
    }

    fn take_oldest(&mut self, count: usize) -> Vec<ReadToken> {
        // Each round counts its reads from the front of the queue, so all counts shrink with it.
        for round in self.round.iter_mut().chain(&mut self.overdue) {
            round.read_count = round.read_count.saturating_sub(count);
        }
        self.overdue.retain(|round| round.read_count > 0);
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
    fn read_context_encodes_requester_and_term() {
        let mut reads = PendingReads::new(MemberId(1), 7);
        push(&mut reads, 0, 1);
        let context = reads
            .start_read_index_round(0, Term(3))
            .expect("a read is pending");
        assert_eq!(
            parse_requester_and_term(&context),
            Some((MemberId(1), Term(3)))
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
        assert_eq!(reads.expire_reads(ROUND_TICKS_MAX, 0), []);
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
        assert_eq!(reads.expire_reads(5, 3), [ReadToken(1)]);
        assert!(reads.is_consistent());
        assert_eq!(reads.take_confirmed_reads(&round), [ReadToken(2)]);
    }
}
