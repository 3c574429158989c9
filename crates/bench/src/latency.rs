//! A fixed-size latency histogram.
//!
//! Buckets are exact below 128 ns. Above that, each power of two has 128 buckets, which keeps the error under
//! 1%. The maximum is exact.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The base-2 logarithm of the number of histogram buckets per doubling of latency.
const BUCKET_BITS: u32 = 7;
const BUCKETS: usize = 1 << BUCKET_BITS;

#[derive(Clone)]
pub(crate) struct LatencyHistogram {
    counts: Vec<u64>,
    total: u64,
    max: u64,
}

/// Latency percentiles in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Percentiles {
    pub(crate) p50: f64,
    pub(crate) p90: f64,
    pub(crate) p99: f64,
    pub(crate) p99_9: f64,
    pub(crate) max: f64,
}

impl Default for LatencyHistogram {
    fn default() -> Self {
        let doublings = (u64::BITS - BUCKET_BITS + 1) as usize;
        Self {
            counts: vec![0; doublings * BUCKETS],
            total: 0,
            max: 0,
        }
    }
}

impl LatencyHistogram {
    pub(crate) fn record(&mut self, time: Duration) {
        let nanoseconds = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.counts[bucket_index(nanoseconds)] += 1;
        self.total += 1;
        self.max = self.max.max(nanoseconds);
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (count, more) in self.counts.iter_mut().zip(&other.counts) {
            *count += more;
        }
        self.total += other.total;
        self.max = self.max.max(other.max);
    }

    pub(crate) fn sample_count(&self) -> u64 {
        self.total
    }

    /// Returns the latency percentiles; all zero if the histogram is empty.
    pub(crate) fn percentiles(&self) -> Percentiles {
        let microseconds = |nanoseconds: u64| nanoseconds as f64 / 1000.0;
        let at = |per_mille: u64| microseconds(self.quantile_nanos(per_mille));
        Percentiles {
            p50: at(500),
            p90: at(900),
            p99: at(990),
            p99_9: at(999),
            max: microseconds(self.max),
        }
    }

    fn quantile_nanos(&self, per_mille: u64) -> u64 {
        let rank = (self.total * per_mille).div_ceil(1000);
        let mut below = 0;
        for (bucket, count) in self.counts.iter().enumerate() {
            below += count;
            if below >= rank && *count > 0 {
                return bucket_upper_bound(bucket).min(self.max);
            }
        }
        self.max
    }
}

fn bucket_index(nanoseconds: u64) -> usize {
    let doubling = (u64::BITS - nanoseconds.leading_zeros()).saturating_sub(BUCKET_BITS + 1);
    doubling as usize * BUCKETS + (nanoseconds >> doubling) as usize
}

/// The largest latency in a bucket, in nanoseconds.
fn bucket_upper_bound(bucket: usize) -> u64 {
    if bucket < 2 * BUCKETS {
        return bucket as u64;
    }
    let doubling = bucket / BUCKETS - 1;
    let index = (bucket - doubling * BUCKETS) as u64;
    ((index + 1) << doubling).wrapping_sub(1)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{LatencyHistogram, bucket_index, bucket_upper_bound};

    #[test]
    fn latency_buckets_are_ordered_and_within_one_percent() {
        let mut last = 0;
        let below: Vec<u64> = (0..128).collect();
        let above =
            (7..64).flat_map(|exponent| (0..8).map(move |part| (8 + part) << (exponent - 3)));
        for time in below.into_iter().chain(above) {
            let index = bucket_index(time);
            assert!(index >= last, "{time}");
            last = index;
            let end = bucket_upper_bound(index);
            assert!(
                end >= time && end - time <= time / 100,
                "{time} in bucket to {end}"
            );
        }
        assert!(bucket_index(u64::MAX) < LatencyHistogram::default().counts.len());
    }

    #[test]
    fn merged_histogram_has_accurate_percentiles() {
        let mut latencies = LatencyHistogram::default();
        let mut others = LatencyHistogram::default();
        for microseconds in 1..=500 {
            latencies.record(Duration::from_micros(microseconds));
            others.record(Duration::from_micros(500 + microseconds));
        }
        latencies.merge(&others);
        let found = latencies.percentiles();
        for (value, expected) in [
            (found.p50, 500.0),
            (found.p90, 900.0),
            (found.p99, 990.0),
            (found.p99_9, 999.0),
        ] {
            assert!(
                (value / expected - 1.0).abs() < 0.01,
                "{value} for {expected}"
            );
        }
        assert_eq!(found.max, 1000.0);
        assert_eq!(latencies.sample_count(), 1000);
    }

    #[test]
    fn empty_histogram_reports_zero() {
        assert_eq!(LatencyHistogram::default().percentiles().max, 0.0);
        assert_eq!(LatencyHistogram::default().percentiles().p50, 0.0);
    }
}
