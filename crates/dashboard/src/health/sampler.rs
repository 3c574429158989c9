//! Samples this member once a second and keeps an hour of history. This is all that runs while no page is open.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use kvorum_metrics::Histogram;
use kvorum_proto::ids::MemberId;
use kvorum_runtime::Member;
use kvorum_runtime::latency::{Summary, Window};

use super::report::{Change, Follower, History, Id, Latency, Live, Space};

pub(super) const TICK: Duration = Duration::from_secs(1);
const TICKS_PER_SAMPLE: usize = 5;
const HISTORY_SAMPLES_MAX: usize = 720;
const HISTORY_BYTES_MAX: usize = 256 << 10;

/// Ten minutes.
const FORECAST_SAMPLES_MIN: usize = 120;

#[derive(Default)]
pub(super) struct Sampler {
    tick_count: usize,
    /// The last five seconds, plus one earlier tick as the baseline for totals.
    ticks: VecDeque<Tick>,
    samples: VecDeque<Sample>,
    slow_since: Option<Instant>,
    disconnected_since: BTreeMap<MemberId, Instant>,
}

struct Tick {
    at: Instant,
    leader: MemberId,
    window: Window,
    requests: u64,
    syncs: Total,
    probes: Total,
}

struct Sample {
    at: Instant,
    latency: Latency,
    stored_bytes: f64,
}

#[derive(Clone, Copy, Default)]
struct Total {
    count: u64,
    sum: f64,
}

impl Sampler {
    pub(super) fn tick(&mut self, member: &Member) {
        let (now, metrics, leader) = (Instant::now(), member.metrics(), member.leader());
        if self.ticks.len() > TICKS_PER_SAMPLE {
            self.ticks.pop_front();
        }
        let probes = member
            .reaches(leader)
            .then(|| Total::of(&metrics.peer_round_trip.with(&[&leader.to_string()])));
        self.ticks.push_back(Tick {
            at: now,
            leader,
            window: member.latency().take_window(now),
            requests: metrics.requests_received(),
            syncs: Total::of(&metrics.wal_fsync),
            probes: probes.unwrap_or_default(),
        });
        let commits = self.summary(|window| Some(&window.commit));
        let is_slow = commits.slow_count * 100 > commits.count;
        self.slow_since = is_slow.then_some(self.slow_since.unwrap_or(now));
        let cluster = member.read_view().cluster;
        self.disconnected_since = cluster
            .roster
            .members()
            .map(|peer| peer.id())
            .filter(|id| *id != member.identity().member && !member.reaches(*id))
            .map(|id| (id, *self.disconnected_since.get(&id).unwrap_or(&now)))
            .collect();
        self.tick_count += 1;
        if self.tick_count.is_multiple_of(TICKS_PER_SAMPLE) {
            self.keep(Sample {
                at: now,
                latency: self.latency(),
                stored_bytes: metrics.total_size.value(),
            });
        }
    }

    /// The report, except for settings and leases.
    pub(super) fn live(&self, member: &Member) -> Live {
        let (metrics, view, elections) = (member.metrics(), member.read_view(), member.elections());
        let silences = member.latency().silences(Instant::now());
        let rate = |(first, last): (&Tick, &Tick)| {
            (last.requests - first.requests) as f32 / (last.at - first.at).max(TICK).as_secs_f32()
        };
        Live {
            leader: Some(Id(member.leader())).filter(|id| *id != Id::default()),
            leader_age: age(elections.since),
            term: member.header(0).raft_term,
            vote: elections.vote.map(Id),
            changes: elections
                .changes
                .iter()
                .map(|it| Change {
                    age: age(it.at),
                    leader: Id(it.leader),
                    term: it.term.0,
                })
                .collect(),
            applied: view.applied.0,
            revision: view.keys.current_revision(),
            disconnected: self
                .disconnected_since
                .iter()
                .map(|(id, since)| (Id(*id), age(*since)))
                .collect(),
            silences: silences
                .iter()
                .map(|(id, time)| (Id(*id), time.as_secs_f32()))
                .collect(),
            latency: self.latency(),
            slow_for: self.slow_since.map_or(0.0, age),
            requests_per_second: self.ticks.front().zip(self.ticks.back()).map_or(0.0, rate),
            keys: metrics.keys.value() as u64,
            watchers: metrics.watchers.value() as u64,
            space: self.space(member),
            ..Live::default()
        }
    }

    pub(super) fn history(&self) -> History {
        self.samples
            .iter()
            .map(|sample| (age(sample.at), sample.latency.clone()))
            .collect()
    }

    fn keep(&mut self, sample: Sample) {
        let bytes = size_of::<Sample>() + size_of_val(&sample.latency.followers[..]);
        let capacity = (HISTORY_BYTES_MAX / bytes).clamp(1, HISTORY_SAMPLES_MAX);
        while self.samples.len() >= capacity {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
    }

    fn summary(&self, pick: impl Fn(&Window) -> Option<&Summary>) -> Summary {
        let recent = self.ticks.iter().skip(1);
        recent
            .filter_map(|tick| pick(&tick.window))
            .copied()
            .fold(Summary::default(), Summary::merge)
    }

    fn latency(&self) -> Latency {
        let Some((first, last)) = self.ticks.front().zip(self.ticks.back()) else {
            return Latency::default();
        };
        let mean = |summary: Summary| summary.mean().map(|mean| mean as f32);
        let followers = last.window.heartbeats.keys().map(|id| Follower {
            id: Id(*id),
            append: mean(self.summary(|window| window.appends.get(id))),
            heartbeat: mean(self.summary(|window| window.heartbeats.get(id))),
        });
        Latency {
            commit: mean(self.summary(|window| Some(&window.commit))),
            followers: followers.collect(),
            disk: last.syncs.mean_since(first.syncs),
            probe: last
                .probes
                .mean_since(first.probes)
                .filter(|_| first.leader == last.leader),
        }
    }

    fn space(&self, member: &Member) -> Space {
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
        Space {
            size,
            in_use: metrics.size_in_use.value(),
            quota,
            disk_free,
            lasts: self.growth().map(|growth| free.max(0.0) / growth),
            compacted: member.view().compact_revision(),
            compacted_at: metrics.compaction_last.value(),
        }
    }

    /// Bytes per second in the slower half of the history, so that one bulk load does not look like a trend.
    fn growth(&self) -> Option<f64> {
        let count = self.samples.len();
        if count < FORECAST_SAMPLES_MIN {
            return None;
        }
        let [first, middle, last] = [0, count / 2, count - 1].map(|index| &self.samples[index]);
        let rate = |from: &Sample, to: &Sample| {
            (to.stored_bytes - from.stored_bytes) / (to.at - from.at).as_secs_f64()
        };
        Some(rate(first, middle).min(rate(middle, last))).filter(|rate| *rate > 0.0)
    }
}

impl Total {
    fn of(histogram: &Histogram) -> Self {
        Self {
            count: histogram.cumulative().last().map_or(0, |(_, count)| *count),
            sum: histogram.sum(),
        }
    }

    fn mean_since(self, earlier: Self) -> Option<f32> {
        (self.count > earlier.count)
            .then(|| (self.sum - earlier.sum) as f32 / (self.count - earlier.count) as f32)
    }
}

fn age(since: Instant) -> f32 {
    since.elapsed().as_secs_f32()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sampled(seconds: u32, size_at: fn(u32) -> u32) -> Sampler {
        let (mut sampler, start) = (Sampler::default(), Instant::now());
        for second in (0..seconds).step_by(TICKS_PER_SAMPLE) {
            sampler.keep(Sample {
                at: start + second * TICK,
                latency: Latency::default(),
                stored_bytes: size_at(second).into(),
            });
        }
        sampler
    }

    #[test]
    fn only_steady_growth_is_forecast() {
        assert_eq!(sampled(1000, |second| 3 * second).growth(), Some(3.0));
        assert_eq!(sampled(60, |second| 3 * second).growth(), None);
        assert_eq!(sampled(1000, |second| second.min(100)).growth(), None);
    }

    #[test]
    fn history_ends_after_an_hour() {
        assert_eq!(sampled(10_000, |_| 0).history().len(), 720);
    }
}
