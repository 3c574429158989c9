//! Statistics collected during a run.

use std::collections::BTreeMap;
use std::time::Instant;

use crate::http2::CallStatus;
use crate::latency::LatencyHistogram;

/// The measured part of a run, after the warm-up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MeasurementWindow {
    pub(crate) from: Instant,
    pub(crate) until: Instant,
}

impl MeasurementWindow {
    pub(crate) fn contains(&self, moment: Instant) -> bool {
        self.from <= moment && moment < self.until
    }
}

/// Statistics of one thread, or of all after merging.
#[derive(Clone, Default)]
pub(crate) struct RunStats {
    /// Latencies of successful operations only.
    pub(crate) latencies: LatencyHistogram,
    /// How many calls failed, by gRPC code.
    pub(crate) refused: BTreeMap<u32, u64>,
    /// A sample error message from the failed calls.
    pub(crate) refusal: Option<String>,
    /// Requests that were due but got no response in time.
    pub(crate) unanswered: u64,
    /// Retries after a conflicting write.
    pub(crate) conflicts: u64,
    /// Events received by background watchers.
    pub(crate) events: u64,
    /// Latencies per time slice, if enabled.
    pub(crate) slices: Vec<LatencyHistogram>,
}

impl RunStats {
    pub(crate) fn record_failure(&mut self, end: CallStatus) {
        *self.refused.entry(end.code).or_default() += 1;
        self.refusal.get_or_insert(end.text);
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.latencies.merge(&other.latencies);
        for (code, count) in other.refused {
            *self.refused.entry(code).or_default() += count;
        }
        self.refusal = self.refusal.take().or(other.refusal);
        self.unanswered += other.unanswered;
        self.conflicts += other.conflicts;
        self.events += other.events;
        let slices = self.slices.len().max(other.slices.len());
        self.slices.resize_with(slices, LatencyHistogram::default);
        for (slice, more) in self.slices.iter_mut().zip(&other.slices) {
            slice.merge(more);
        }
    }
}
