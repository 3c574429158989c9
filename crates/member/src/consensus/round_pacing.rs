//! Decides whether a round to the peers may start while earlier ones are under way.
//!
//! A request cannot join a round that began before it arrived. With one round at a time, it waits for up to two round
//! trips, but all requests that arrive meanwhile share the next round. That is the cheapest on a fast network, where the
//! wait is nothing. Between sites the wait is all that counts, so rounds overlap there. They still start no more often than
//! about once in a millisecond, as they would on a fast network.
//!
//! The rounds themselves measure the round trip. Only the shortest recent one counts, because a long one may be due to a
//! busy machine, which more rounds would make busier.

use std::time::Duration;

use kvorum_proto::ids::{Moment, Term};

/// The mean time between two overlapping rounds. A round trip of less than twice this is short.
const ROUND_SPACING: Duration = Duration::from_millis(1);
/// The most rounds that start without a pause between them.
const BURST_ROUNDS_MAX: usize = 16;
/// No round overlaps this many others. They are probably waiting for a peer that is gone.
const OPEN_ROUNDS_MAX: usize = 128;
/// A measurement is replaced by a longer one after this time, so that a changed route is noticed.
const MEASUREMENT_AGE_MAX: Duration = Duration::from_secs(10);

/// Paces one kind of round, such as those for a read index, or a follower's batches of keep-alives.
#[derive(Clone, Copy, Debug, Default)]
pub struct RoundPacer {
    round_trip: Duration,
    /// Another leader is at another distance.
    term: Term,
    expires_at: Moment,
}

impl RoundPacer {
    /// Notes that a round of this term was answered.
    pub fn on_answer(&mut self, term: Term, started: Moment, now: Moment) {
        let round_trip = now.since(started);
        if round_trip <= self.round_trip || term != self.term || now >= self.expires_at {
            *self = Self {
                round_trip,
                term,
                expires_at: now + MEASUREMENT_AGE_MAX,
            };
        }
    }

    /// How long after the last round the next one may start, while `open` rounds are under way. `None` means that it
    /// waits for an answer.
    pub fn pause(&self, open: usize) -> Option<Duration> {
        let fitting = (self.round_trip.as_micros() / ROUND_SPACING.as_micros()) as usize;
        if open < fitting.clamp(1, BURST_ROUNDS_MAX) {
            return Some(Duration::ZERO);
        }
        (fitting >= 2 && open < OPEN_ROUNDS_MAX).then_some(ROUND_SPACING)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(pacer: &mut RoundPacer, term: u64, at_seconds: u64, took_micros: u64) {
        let started = Moment(Duration::from_secs(at_seconds));
        let now = started + Duration::from_micros(took_micros);
        pacer.on_answer(Term(term), started, now);
    }

    #[test]
    fn rounds_overlap_only_on_a_long_round_trip() {
        let (at_once, spaced) = (Some(Duration::ZERO), Some(ROUND_SPACING));
        for (took_micros, open, pause) in [
            (0, 0, at_once),
            (1_999, 0, at_once),
            (1_999, 1, None),
            (2_000, 1, at_once),
            (2_000, 2, spaced),
            (20_000, 15, at_once),
            (20_000, 16, spaced),
            (200_000, 127, spaced),
            (200_000, 128, None),
        ] {
            let mut pacer = RoundPacer::default();
            answer(&mut pacer, 1, 0, took_micros);
            assert_eq!(pacer.pause(open), pause, "{took_micros} µs, {open} open");
        }
    }

    #[test]
    fn slow_round_counts_only_under_a_new_leader_or_once_no_fast_one_is_recent() {
        for (term, at_seconds, overlaps) in [(1, 9, false), (1, 11, true), (2, 1, true)] {
            let mut pacer = RoundPacer::default();
            answer(&mut pacer, 1, 0, 200);
            answer(&mut pacer, term, at_seconds, 20_000);
            assert_eq!(pacer.pause(1).is_some(), overlaps, "{term}, {at_seconds}");
        }
    }
}
