//! Leader latency: how long the leader waits for each follower, and for a quorum.
//!
//! - *append*: from sending entries to the acknowledgement that covers them (network and disk).
//! - *heartbeat*: from a heartbeat to its response (network only).
//! - *commit*: from appending an entry to committing it, which is what writers wait for.
//!
//! Each has at most one sample in flight, so a message costs an uncontended lock and no allocation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_metrics::{Histogram, Metrics};
use kvorum_proto::ids::{LogIndex, MemberId};
use kvorum_proto::raftpb::{Message, MessageType};
use kvorum_threads::Mutex;

use super::lag_timer::LagTimer;

/// Statistics of latency samples, in seconds. All zero without samples.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LatencySummary {
    /// The number of latency samples.
    pub count: u64,
    /// The number of latency samples that exceeded the heartbeat interval.
    pub slow_count: u64,
    /// The most recent latency.
    pub last: f64,
    /// The lowest latency.
    pub min: f64,
    /// The highest latency.
    pub max: f64,
    sum: f64,
    sum_of_squares: f64,
}

impl LatencySummary {
    fn from_sample(sample: Duration, heartbeat_interval: Duration) -> Self {
        let seconds = sample.as_secs_f64();
        Self {
            count: 1,
            slow_count: u64::from(sample > heartbeat_interval),
            last: seconds,
            min: seconds,
            max: seconds,
            sum: seconds,
            sum_of_squares: seconds * seconds,
        }
    }

    /// Combines these latency samples with later ones.
    #[must_use]
    pub fn merge(self, later: Self) -> Self {
        match (self.count, later.count) {
            // An empty summary has a minimum of zero, which must not enter the result.
            (0, _) => later,
            (_, 0) => self,
            _ => Self {
                count: self.count + later.count,
                slow_count: self.slow_count + later.slow_count,
                last: later.last,
                min: self.min.min(later.min),
                max: self.max.max(later.max),
                sum: self.sum + later.sum,
                sum_of_squares: self.sum_of_squares + later.sum_of_squares,
            },
        }
    }

    /// The mean latency, or `None` without samples.
    #[must_use]
    pub fn mean(&self) -> Option<f64> {
        (self.count > 0).then(|| self.sum / self.count as f64)
    }

    /// The standard deviation of the latency, or `None` without samples.
    #[must_use]
    pub fn standard_deviation(&self) -> Option<f64> {
        let mean = self.mean()?;
        Some(
            (self.sum_of_squares / self.count as f64 - mean * mean)
                // Rounding can make the variance slightly negative, and its root would be NaN.
                .max(0.0)
                .sqrt(),
        )
    }
}

/// The latency samples between two calls of [`LeaderLatency::take_window`].
#[derive(Clone, Debug, Default)]
pub struct LatencyWindow {
    /// Latency from appending an entry to committing it.
    pub commit: LatencySummary,
    /// Append round trips by follower.
    pub appends: BTreeMap<MemberId, LatencySummary>,
    /// Heartbeat round trips by follower.
    pub heartbeats: BTreeMap<MemberId, LatencySummary>,
}

/// The commit and follower latencies of this member's current leadership. Empty on other members.
#[derive(Default)]
pub struct LeaderLatency(Mutex<LeaderLatencyState>);

#[derive(Default)]
struct LeaderLatencyState {
    heartbeat_interval: Duration,
    last_index: LogIndex,
    commit: RoundTripTimer,
    followers: BTreeMap<MemberId, FollowerLatency>,
}

struct FollowerLatency {
    append: RoundTripTimer,
    heartbeat: RoundTripTimer,
    lag: LagTimer,
    append_histogram: Arc<Histogram>,
    heartbeat_histogram: Arc<Histogram>,
}

#[derive(Default)]
struct RoundTripTimer {
    /// The round trip being timed: the log index or heartbeat tag whose response ends it, and its start time.
    in_flight: Option<(u64, Instant)>,
    window: LatencySummary,
    total: LatencySummary,
}

impl LeaderLatency {
    /// Each follower's append round trips since this member became leader.
    #[must_use]
    pub fn append_latency_by_follower(&self) -> BTreeMap<MemberId, LatencySummary> {
        self.0
            .lock()
            .map_followers(|follower| follower.append.total)
    }

    /// How long each follower has left a heartbeat unanswered; zero if it has not.
    #[must_use]
    pub fn unanswered_heartbeat_ages(&self, now: Instant) -> BTreeMap<MemberId, Duration> {
        self.0
            .lock()
            .map_followers(|follower| follower.heartbeat.in_flight_age(now))
    }

    /// About how old the oldest entry is that each follower lacks.
    #[must_use]
    pub fn lags(&self, now: Instant) -> BTreeMap<MemberId, Duration> {
        self.0
            .lock()
            .map_followers(|follower| follower.lag.lag(now))
    }

    /// Takes the latency samples since the last call. An overdue response counts with its age so far, so the
    /// latency of a frozen follower rises instead of vanishing.
    pub fn take_window(&self, now: Instant) -> LatencyWindow {
        let mut state = self.0.lock();
        let interval = state.heartbeat_interval;
        LatencyWindow {
            commit: state.commit.take_window(now, interval),
            appends: state.map_followers(|it| it.append.take_window(now, interval)),
            heartbeats: state.map_followers(|it| it.heartbeat.take_window(now, interval)),
        }
    }

    /// Discards the latency samples after a leader change.
    pub(crate) fn reset(&self, heartbeat_interval: Duration) {
        *self.0.lock() = LeaderLatencyState {
            heartbeat_interval,
            ..LeaderLatencyState::default()
        };
    }

    /// Forgets followers that have left the cluster.
    pub(crate) fn retain_followers(&self, is_member: impl Fn(MemberId) -> bool) {
        self.0.lock().followers.retain(|id, _| is_member(*id));
    }

    pub(crate) fn on_message_sent(&self, message: &Message, now: Instant, metrics: &Metrics) {
        let (to, mut state) = (MemberId(message.to()), self.0.lock());
        let last = state.last_index;
        let follower = state
            .followers
            .entry(to)
            .or_insert_with(|| FollowerLatency {
                append: RoundTripTimer::default(),
                heartbeat: RoundTripTimer::default(),
                lag: LagTimer::default(),
                append_histogram: metrics.append_round_trip.with_labels(&[&to.to_string()]),
                heartbeat_histogram: metrics.heartbeat_round_trip.with_labels(&[&to.to_string()]),
            });
        match (message.r#type(), message.entries.last()) {
            (MessageType::MsgApp, Some(entry)) => follower.append.start(entry.index(), now),
            (MessageType::MsgHeartbeat, _) => {
                follower.heartbeat.start(heartbeat_tag(message), now);
                follower.lag.on_heartbeat(last, now);
            }
            _ => {}
        }
    }

    pub(crate) fn on_message_received(&self, message: &Message, now: Instant) {
        let mut state = self.0.lock();
        let interval = state.heartbeat_interval;
        let Some(follower) = state.followers.get_mut(&MemberId(message.from())) else {
            return;
        };
        match message.r#type() {
            MessageType::MsgAppResp if !message.reject() => {
                follower.lag.on_acknowledged(LogIndex(message.index()));
                // One response can acknowledge several appends, so any index from the awaited one
                // on ends the round trip.
                let covers = |index| index <= message.index();
                follower.append.record_sample_if_response_matches(
                    covers,
                    now,
                    interval,
                    &follower.append_histogram,
                );
            }
            MessageType::MsgHeartbeatResp => {
                // An overdue heartbeat may have been dropped, so any response ends its round-trip
                // measurement.
                let is_overdue = follower.heartbeat.in_flight_age(now) > interval;
                let matches_sent = |sent| is_overdue || sent == heartbeat_tag(message);
                follower.heartbeat.record_sample_if_response_matches(
                    matches_sent,
                    now,
                    interval,
                    &follower.heartbeat_histogram,
                );
            }
            _ => {}
        }
    }

    /// Updates the commit latency after a consensus step.
    pub(crate) fn track_commit_latency(
        &self,
        last: LogIndex,
        committed: LogIndex,
        now: Instant,
        metrics: &Metrics,
    ) {
        let mut state = self.0.lock();
        let interval = state.heartbeat_interval;
        state.commit.record_sample_if_response_matches(
            |index| index <= committed.0,
            now,
            interval,
            &metrics.commit,
        );
        // Only a new entry starts a commit latency sample: an older one has waited for an unknown time.
        if last > state.last_index.max(committed) {
            state.commit.start(last.0, now);
        }
        state.last_index = last;
    }
}

impl LeaderLatencyState {
    fn map_followers<T>(
        &mut self,
        read: impl Fn(&mut FollowerLatency) -> T,
    ) -> BTreeMap<MemberId, T> {
        self.followers
            .iter_mut()
            .map(|(id, follower)| (*id, read(follower)))
            .collect()
    }
}

impl RoundTripTimer {
    fn start(&mut self, awaited: u64, now: Instant) {
        // A running sample is kept. Restarting it with each message would hide a follower that has
        // stopped answering.
        self.in_flight.get_or_insert((awaited, now));
    }

    fn record_sample_if_response_matches(
        &mut self,
        ends: impl FnOnce(u64) -> bool,
        now: Instant,
        interval: Duration,
        histogram: &Histogram,
    ) {
        if let Some((_, start)) = self.in_flight.take_if(|(awaited, _)| ends(*awaited)) {
            let sample =
                LatencySummary::from_sample(now.saturating_duration_since(start), interval);
            histogram.observe(sample.last);
            self.window = self.window.merge(sample);
            self.total = self.total.merge(sample);
        }
    }

    fn in_flight_age(&self, now: Instant) -> Duration {
        self.in_flight.map_or(Duration::ZERO, |(_, start)| {
            now.saturating_duration_since(start)
        })
    }

    fn take_window(&mut self, now: Instant, interval: Duration) -> LatencySummary {
        let (window, age) = (std::mem::take(&mut self.window), self.in_flight_age(now));
        if age > interval {
            window.merge(LatencySummary::from_sample(age, interval))
        } else {
            window
        }
    }
}

/// Tells the heartbeats of linearizable reads apart by their context, which followers echo. Periodic heartbeats all look
/// alike, so a steady round trip above the heartbeat interval is underestimated.
fn heartbeat_tag(message: &Message) -> u64 {
    message
        .context()
        .iter()
        .fold(0, |tag: u64, byte| tag.rotate_left(8) ^ u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use kvorum_proto::raftpb::Entry;

    use super::*;

    const FOLLOWER: MemberId = MemberId(2);

    fn test_message(kind: MessageType, index: u64) -> Message {
        Message {
            r#type: Some(kind as i32),
            to: Some(FOLLOWER.0),
            from: Some(FOLLOWER.0),
            index: Some(index),
            entries: vec![Entry {
                index: Some(index),
                ..Entry::default()
            }],
            ..Message::default()
        }
    }

    fn leader_fixture() -> (LeaderLatency, Metrics, impl Fn(u64) -> Instant) {
        let (latency, start) = (LeaderLatency::default(), Instant::now());
        latency.reset(Duration::from_secs(10));
        (latency, Metrics::new(false), move |seconds| {
            start + Duration::from_secs(seconds)
        })
    }

    #[test]
    fn append_latency_is_measured_until_matching_ack() {
        let (latency, metrics, at) = leader_fixture();
        latency.on_message_sent(&test_message(MessageType::MsgApp, 5), at(0), &metrics);
        latency.on_message_sent(&test_message(MessageType::MsgApp, 6), at(1), &metrics);
        latency.on_message_received(&test_message(MessageType::MsgAppResp, 4), at(2));
        latency.on_message_received(&test_message(MessageType::MsgAppResp, 6), at(3));
        latency.on_message_sent(&test_message(MessageType::MsgApp, 7), at(4), &metrics);
        latency.on_message_received(&test_message(MessageType::MsgAppResp, 7), at(5));
        let total = latency.append_latency_by_follower()[&FOLLOWER];
        assert_eq!((total.count, total.min, total.max), (2, 1.0, 3.0));
        assert_eq!(total.standard_deviation(), Some(1.0));
    }

    #[test]
    fn latency_of_a_frozen_follower_rises() {
        let (latency, metrics, at) = leader_fixture();
        latency.on_message_sent(&test_message(MessageType::MsgHeartbeat, 0), at(0), &metrics);
        let means =
            [5, 20, 30].map(|now| latency.take_window(at(now)).heartbeats[&FOLLOWER].mean());
        assert_eq!(means, [None, Some(20.0), Some(30.0)]);
    }

    #[test]
    fn lag_is_the_age_of_the_oldest_missing_entry() {
        let (latency, metrics, at) = leader_fixture();
        let lags =
            [(0, 5, 1), (9, 8, 4), (10, 9, 5), (11, 9, 9), (20, 9, 9)].map(|(now, last, has)| {
                latency.track_commit_latency(LogIndex(last), LogIndex(last), at(now), &metrics);
                latency.on_message_sent(
                    &test_message(MessageType::MsgHeartbeat, 0),
                    at(now),
                    &metrics,
                );
                latency.on_message_received(&test_message(MessageType::MsgAppResp, has), at(now));
                latency.lags(at(now))[&FOLLOWER].as_secs()
            });
        assert_eq!(lags, [0, 9, 1, 0, 0]);
    }

    #[test]
    fn commit_latency_is_timed_only_for_new_entries() {
        let (latency, metrics, at) = leader_fixture();
        for (now, last, committed) in [(0, 5, 4), (1, 6, 4), (3, 6, 5), (4, 6, 6)] {
            latency.track_commit_latency(LogIndex(last), LogIndex(committed), at(now), &metrics);
        }
        assert_eq!(latency.take_window(at(5)).commit.mean(), Some(3.0));
    }
}
