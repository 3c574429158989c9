//! Samples this member once a second and keeps an hour of history. This is all that runs while no dashboard
//! page is open.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use kvorum_findings::report::{
    FollowerLatencyReport, HexMemberId, LatencyHistory, LatencyReport, LeaderChangeReport,
    MemberStatusReport, StorageUsageReport,
};
use kvorum_metrics::Histogram;
use kvorum_proto::ids::MemberId;
use kvorum_runtime::MemberHandle;
use kvorum_runtime::telemetry::latency::{LatencySummary, LatencyWindow};

pub(super) const TICK: Duration = Duration::from_secs(1);
const TICKS_PER_SAMPLE: usize = 5;
/// One hour of samples. The oldest are dropped.
const HISTORY_SAMPLES_MAX: usize = 720;
/// A sample grows with the number of followers, so a very large cluster keeps less than an hour.
const HISTORY_BYTES_MAX: usize = 256 << 10;

/// Samples needed to forecast storage growth: ten minutes' worth.
const FORECAST_SAMPLES_MIN: usize = 120;

#[derive(Default)]
pub(super) struct MemberMetricsSampler {
    tick_count: usize,
    /// Samples of the last five seconds, plus one earlier tick as the baseline for totals.
    ticks: VecDeque<PerSecondSample>,
    samples: VecDeque<HistorySample>,
    slow_since: Option<Instant>,
    disconnected_since: BTreeMap<MemberId, Instant>,
    /// When each peer was last seen to be down.
    last_down_at: BTreeMap<MemberId, Instant>,
}

struct PerSecondSample {
    at: Instant,
    leader: MemberId,
    window: LatencyWindow,
    requests: u64,
    syncs: HistogramTotals,
    probes: HistogramTotals,
}

struct HistorySample {
    at: Instant,
    latency: LatencyReport,
    stored_bytes: f64,
}

#[derive(Clone, Copy, Default)]
struct HistogramTotals {
    count: u64,
    sum: f64,
}

impl MemberMetricsSampler {
    pub(super) fn sample_metrics(&mut self, member: &MemberHandle, election_timeout: Duration) {
        let (now, metrics, leader) = (Instant::now(), member.metrics(), member.leader());
        if self.ticks.len() > TICKS_PER_SAMPLE {
            self.ticks.pop_front();
        }
        let probes = member.is_peer_reachable(leader).then(|| {
            HistogramTotals::from_histogram(
                &metrics.peer_round_trip.with_labels(&[&leader.to_string()]),
            )
        });
        let mut window = member.leader_latency().take_window(now);
        let silences = member.leader_latency().unanswered_heartbeat_ages(now);
        let down = silences
            .into_iter()
            .filter(|(id, silence)| *silence > election_timeout || !member.is_peer_reachable(*id));
        self.drop_outages(&mut window, down.map(|(id, _)| id), now);
        self.ticks.push_back(PerSecondSample {
            at: now,
            leader,
            window,
            requests: metrics.requests_received(),
            syncs: HistogramTotals::from_histogram(&metrics.wal_fsync),
            probes: probes.unwrap_or_default(),
        });
        let commits = self.summarize_recent_windows(|window| Some(&window.commit));
        let is_slow = commits.slow_count * 100 > commits.count;
        self.slow_since = is_slow.then_some(self.slow_since.unwrap_or(now));
        let cluster = member.read_view().cluster;
        self.disconnected_since = cluster
            .membership
            .members()
            .map(|peer| peer.id())
            .filter(|id| *id != member.identity().member && !member.is_peer_reachable(*id))
            .map(|id| (id, *self.disconnected_since.get(&id).unwrap_or(&now)))
            .collect();
        self.tick_count += 1;
        if self.tick_count.is_multiple_of(TICKS_PER_SAMPLE) {
            self.append_to_history(HistorySample {
                at: now,
                latency: self.recent_latency(),
                stored_bytes: metrics.total_size.value(),
            });
        }
    }

    /// Builds the member's status report, except for settings and leases.
    pub(super) fn status_report(&self, member: &MemberHandle) -> MemberStatusReport {
        let (metrics, view, elections) = (member.metrics(), member.read_view(), member.elections());
        let silences = member
            .leader_latency()
            .unanswered_heartbeat_ages(Instant::now());
        let in_seconds = |ages: BTreeMap<MemberId, Duration>| {
            let ages = ages.into_iter();
            ages.map(|(id, age)| (HexMemberId(id), age.as_secs_f32()))
                .collect()
        };
        let rate = |(first, last): (&PerSecondSample, &PerSecondSample)| {
            (last.requests - first.requests) as f32 / (last.at - first.at).max(TICK).as_secs_f32()
        };
        MemberStatusReport {
            leader: Some(HexMemberId(member.leader())).filter(|id| *id != HexMemberId::default()),
            leader_age: seconds_since(elections.since),
            term: member.response_header(0).raft_term,
            vote: elections.vote.map(HexMemberId),
            changes: elections
                .changes
                .iter()
                .map(|it| LeaderChangeReport {
                    age: seconds_since(it.at),
                    leader: HexMemberId(it.leader),
                    term: it.term.0,
                })
                .collect(),
            applied: view.applied.0,
            revision: view.keys.current_revision(),
            disconnected: self
                .disconnected_since
                .iter()
                // The sample may be a second old.
                .filter(|(id, _)| !member.is_peer_reachable(**id))
                .map(|(id, since)| (HexMemberId(*id), seconds_since(*since)))
                .collect(),
            silences: in_seconds(silences),
            lags: in_seconds(member.leader_latency().lags(Instant::now())),
            latency: self.recent_latency(),
            slow_for: self.slow_since.map_or(0.0, seconds_since),
            requests_per_second: self.ticks.front().zip(self.ticks.back()).map_or(0.0, rate),
            keys: metrics.keys.value() as u64,
            watchers: metrics.watchers.value() as u64,
            space: self.storage_usage(member),
            ..MemberStatusReport::of(member.condition())
        }
    }

    pub(super) fn latency_history(&self) -> LatencyHistory {
        self.samples
            .iter()
            .map(|sample| (seconds_since(sample.at), sample.latency.clone()))
            .collect()
    }

    /// An outage is no latency: drops the round trips of followers that are down, or were down during them.
    fn drop_outages(
        &mut self,
        window: &mut LatencyWindow,
        down: impl Iterator<Item = MemberId>,
        now: Instant,
    ) {
        self.last_down_at.extend(down.map(|id| (id, now)));
        self.last_down_at
            .retain(|id, _| window.heartbeats.contains_key(id));
        for round_trips in [&mut window.appends, &mut window.heartbeats] {
            round_trips.retain(|id, trips| {
                self.last_down_at
                    .get(id)
                    .is_none_or(|at| trips.max < (now - *at).as_secs_f64())
            });
        }
    }

    fn append_to_history(&mut self, sample: HistorySample) {
        let bytes = size_of::<HistorySample>() + size_of_val(&sample.latency.followers[..]);
        let capacity = (HISTORY_BYTES_MAX / bytes).clamp(1, HISTORY_SAMPLES_MAX);
        while self.samples.len() >= capacity {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
    }

    fn summarize_recent_windows(
        &self,
        pick: impl Fn(&LatencyWindow) -> Option<&LatencySummary>,
    ) -> LatencySummary {
        let recent = self.ticks.iter().skip(1);
        recent
            .filter_map(|tick| pick(&tick.window))
            .copied()
            .fold(LatencySummary::default(), LatencySummary::merge)
    }

    fn recent_latency(&self) -> LatencyReport {
        let Some((first, last)) = self.ticks.front().zip(self.ticks.back()) else {
            return LatencyReport::default();
        };
        let mean = |summary: LatencySummary| summary.mean().map(|mean| mean as f32);
        let followers = last
            .window
            .heartbeats
            .keys()
            .map(|id| FollowerLatencyReport {
                id: HexMemberId(*id),
                append: mean(self.summarize_recent_windows(|window| window.appends.get(id))),
                heartbeat: mean(self.summarize_recent_windows(|window| window.heartbeats.get(id))),
            });
        LatencyReport {
            commit: mean(self.summarize_recent_windows(|window| Some(&window.commit))),
            followers: followers.collect(),
            disk: last.syncs.mean_since(first.syncs),
            probe: last
                .probes
                .mean_since(first.probes)
                .filter(|_| first.leader == last.leader),
        }
    }

    fn storage_usage(&self, member: &MemberHandle) -> StorageUsageReport {
        let metrics = member.metrics();
        let (size, quota, disk_free) = (
            metrics.total_size.value(),
            metrics.quota.value(),
            metrics.disk_free.value(),
        );
        let free = if quota > 0.0 {
            disk_free.min(quota - size)
        } else {
            disk_free
        };
        let keys = member.keys_view();
        // This reads the segments' tables, which could block on a hung disk. The scrub reports damage.
        let history = (metrics.disk_stalled.value() == 0.0)
            .then(|| keys.bytes_freed_by_compacting(keys.current_revision()).ok())
            .flatten();
        let plan = member.memory().plan();
        StorageUsageReport {
            size,
            history: history.map(|it| it as f64),
            history_memory: plan.history_bytes(&keys, history.unwrap_or(0)) as f64,
            in_use: metrics.size_in_use.value(),
            quota,
            disk_free,
            disk_missing: member.missing_disk_bytes() as f64,
            lasts: self
                .sustained_storage_growth_rate()
                .map(|growth| free.max(0.0) / growth),
            compacted: keys.compact_revision(),
            compacted_at: metrics.compaction_last.value(),
        }
    }

    /// Storage growth in bytes per second in the slower half of the history, so that one bulk load does not
    /// look like a trend.
    fn sustained_storage_growth_rate(&self) -> Option<f64> {
        let count = self.samples.len();
        if count < FORECAST_SAMPLES_MIN {
            return None;
        }
        let [first, middle, last] = [0, count / 2, count - 1].map(|index| &self.samples[index]);
        let rate = |from: &HistorySample, to: &HistorySample| {
            (to.stored_bytes - from.stored_bytes) / (to.at - from.at).as_secs_f64()
        };
        Some(rate(first, middle).min(rate(middle, last))).filter(|rate| *rate > 0.0)
    }
}

impl HistogramTotals {
    fn from_histogram(histogram: &Histogram) -> Self {
        Self {
            count: histogram
                .cumulative_counts()
                .last()
                .map_or(0, |(_, count)| *count),
            sum: histogram.sum(),
        }
    }

    fn mean_since(self, earlier: Self) -> Option<f32> {
        (self.count > earlier.count)
            .then(|| (self.sum - earlier.sum) as f32 / (self.count - earlier.count) as f32)
    }
}

fn seconds_since(since: Instant) -> f32 {
    since.elapsed().as_secs_f32()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sampler_with_history(seconds: u32, size_at: fn(u32) -> u32) -> MemberMetricsSampler {
        let (mut sampler, start) = (MemberMetricsSampler::default(), Instant::now());
        for second in (0..seconds).step_by(TICKS_PER_SAMPLE) {
            sampler.append_to_history(HistorySample {
                at: start + second * TICK,
                latency: LatencyReport::default(),
                stored_bytes: size_at(second).into(),
            });
        }
        sampler
    }

    #[test]
    fn outage_of_a_follower_is_not_sampled_as_latency() {
        let (mut sampler, start, id) =
            (MemberMetricsSampler::default(), Instant::now(), MemberId(1));
        for (second, is_down, latency, is_kept) in [
            (0, false, 0.5, true),
            (9, true, 9.0, false),
            (10, false, 9.5, false),
            (11, false, 0.5, true),
        ] {
            let mut window = LatencyWindow::default();
            window.heartbeats.entry(id).or_default().max = latency;
            sampler.drop_outages(
                &mut window,
                is_down.then_some(id).into_iter(),
                start + second * TICK,
            );
            assert_eq!(window.heartbeats.contains_key(&id), is_kept, "{second}");
        }
    }

    #[test]
    fn only_steady_storage_growth_is_forecast() {
        assert_eq!(
            sampler_with_history(1000, |second| 3 * second).sustained_storage_growth_rate(),
            Some(3.0)
        );
        assert_eq!(
            sampler_with_history(60, |second| 3 * second).sustained_storage_growth_rate(),
            None
        );
        assert_eq!(
            sampler_with_history(1000, |second| second.min(100)).sustained_storage_growth_rate(),
            None
        );
    }

    #[test]
    fn dashboard_sample_history_is_limited_to_one_hour() {
        assert_eq!(
            sampler_with_history(10_000, |_| 0).latency_history().len(),
            720
        );
    }
}
