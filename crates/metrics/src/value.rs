//! Lock-free counters, gauges and histograms that do not allocate after first use.
//!
//! Each request updates about a dozen metrics. To avoid cache-line contention, counters and histograms have
//! [`SHARDS`] shards: a thread writes to one, and readers sum them all.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// Number of shards per metric. With more threads than this, some share a shard.
const SHARDS: usize = 32;

fn thread_shard_index() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static OWN: usize = NEXT.fetch_add(1, Ordering::Relaxed) % SHARDS;
    }
    OWN.with(|own| *own)
}

#[derive(Debug, Default)]
#[repr(align(64))]
struct CachePaddedCount(AtomicU64);

/// A metric that only grows.
#[derive(Debug, Default)]
pub struct Counter(OnceLock<Box<[CachePaddedCount; SHARDS]>>);

impl Counter {
    fn shards(&self) -> &[CachePaddedCount; SHARDS] {
        self.0.get_or_init(Box::default)
    }

    /// Adds one to the counter.
    pub fn increment(&self) {
        self.add(1);
    }

    /// Adds `count` to the counter.
    pub fn add(&self, count: u64) {
        self.shards()[thread_shard_index()]
            .0
            .fetch_add(count, Ordering::Relaxed);
    }

    /// Raises the counter to `count`, to mirror a monotonic count that is kept elsewhere. Do not combine with
    /// `add`.
    pub fn raise_to(&self, count: u64) {
        self.shards()[0].0.fetch_max(count, Ordering::Relaxed);
    }

    /// The counter's current value.
    #[must_use]
    pub fn value(&self) -> u64 {
        let cells = self.0.get().map(|cells| cells.iter()).into_iter().flatten();
        cells.map(|cell| cell.0.load(Ordering::Relaxed)).sum()
    }
}

/// A metric that goes up and down.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU64);

impl Gauge {
    /// Sets the gauge's value.
    pub fn set(&self, value: f64) {
        self.0.store(value.to_bits(), Ordering::Relaxed);
    }

    /// Adds `delta` to the gauge, which may be negative.
    pub fn add(&self, delta: f64) {
        let add = |bits| Some((f64::from_bits(bits) + delta).to_bits());
        // The atomic update cannot fail: the closure always returns `Some`.
        let _ = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
    }

    /// The gauge's current value.
    #[must_use]
    pub fn value(&self) -> f64 {
        f64::from_bits(self.0.load(Ordering::Relaxed))
    }
}

/// Upper bounds of a histogram: `first`, then each `factor` times the one before.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ExponentialBuckets {
    /// The upper bound of the first bucket.
    pub first: f64,
    /// The ratio between consecutive bucket bounds.
    pub factor: f64,
    /// Number of histogram bucket bounds, without the one at infinity.
    pub count: usize,
}

impl ExponentialBuckets {
    fn bounds(self) -> Vec<f64> {
        let bounds = std::iter::successors(Some(self.first), |bound| Some(bound * self.factor));
        bounds.take(self.count).collect()
    }
}

/// Counts observations in fixed buckets.
#[derive(Debug)]
pub struct Histogram {
    bounds: Vec<f64>,
    shards: [OnceLock<Box<HistogramShard>>; SHARDS],
}

#[derive(Debug)]
#[repr(align(64))]
struct HistogramShard {
    /// One count per bound, plus the `+Inf` bucket.
    counts: Vec<AtomicU64>,
    sum: Gauge,
}

impl Histogram {
    /// An empty histogram with exponential bounds.
    #[must_use]
    pub fn new(buckets: ExponentialBuckets) -> Self {
        Self::with_bounds(buckets.bounds())
    }

    /// An empty histogram with the given ascending bounds.
    #[must_use]
    pub fn with_bounds(bounds: Vec<f64>) -> Self {
        Self {
            bounds,
            shards: Default::default(),
        }
    }

    fn thread_shard(&self) -> &HistogramShard {
        self.shards[thread_shard_index()].get_or_init(|| {
            let counts = std::iter::repeat_with(AtomicU64::default);
            Box::new(HistogramShard {
                counts: counts.take(self.bounds.len() + 1).collect(),
                sum: Gauge::default(),
            })
        })
    }

    fn initialized_shards(&self) -> impl Iterator<Item = &HistogramShard> {
        self.shards
            .iter()
            .filter_map(|shard| shard.get().map(Box::as_ref))
    }

    /// Records a value in the histogram.
    pub fn observe(&self, value: f64) {
        self.observe_repeatedly(value, 1);
    }

    /// Records a value `times` times, at the cost of once.
    pub fn observe_repeatedly(&self, value: f64, times: u32) {
        let bucket = self.bounds.partition_point(|bound| *bound < value);
        let shard = self.thread_shard();
        shard.counts[bucket].fetch_add(times.into(), Ordering::Relaxed);
        shard.sum.add(value * f64::from(times));
    }

    /// Records a duration in the histogram, in seconds.
    pub fn observe_duration(&self, duration: Duration) {
        self.observe(duration.as_secs_f64());
    }

    /// The bucket bounds with the number of observations up to each; the last bound is infinity.
    #[must_use]
    pub fn cumulative_counts(&self) -> Vec<(f64, u64)> {
        let bounds = self.bounds.iter().copied().chain([f64::INFINITY]);
        let mut total = 0;
        let counts = (0..=self.bounds.len()).map(|bucket| {
            let counts = self.initialized_shards().map(|shard| &shard.counts[bucket]);
            total += counts
                .map(|count| count.load(Ordering::Relaxed))
                .sum::<u64>();
            total
        });
        bounds.zip(counts).collect()
    }

    /// The sum of all observed values.
    #[must_use]
    pub fn sum(&self) -> f64 {
        self.initialized_shards().map(|it| it.sum.value()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::{Counter, ExponentialBuckets, Histogram};

    #[test]
    fn concurrent_metric_updates_are_summed_across_shards() {
        let counter = Counter::default();
        let histogram = Histogram::new(ExponentialBuckets {
            first: 1.0,
            factor: 2.0,
            count: 2,
        });
        std::thread::scope(|scope| {
            for _ in 0..40 {
                scope.spawn(|| {
                    counter.add(3);
                    histogram.observe_repeatedly(0.5, 3);
                    histogram.observe(8.0);
                });
            }
        });
        assert_eq!(counter.value(), 120);
        assert_eq!(histogram.sum(), 380.0);
        assert_eq!(
            histogram.cumulative_counts(),
            [(1.0, 120), (2.0, 120), (f64::INFINITY, 160)]
        );
    }
}
