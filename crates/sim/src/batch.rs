//! Runs many seeds on several threads and adds up their reports.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::ops::ControlFlow;
use std::sync::{Mutex, mpsc};
use std::thread;

use crate::RunReport;
use crate::world::{EventCounts, FaultCoverage};

/// The sum of several [`RunReport`]s.
#[derive(Debug, Default)]
pub struct Totals {
    /// Number of runs.
    pub seeds: u64,
    /// The first violation of each seed that failed.
    pub failed: BTreeMap<u64, String>,
    /// Event counts by name.
    pub counts: EventCounts,
    /// How often each fault hit a pending request of each workload.
    pub pairs: FaultCoverage,
    /// Number of requests sent by each workload.
    pub requests: EventCounts,
}

impl Totals {
    /// Adds one run.
    pub fn add(&mut self, report: &RunReport) {
        self.seeds += 1;
        if let Some(first) = report.violations.first() {
            self.failed.insert(report.seed, format!("{first:?}"));
        }
        add_counts(&mut self.counts, &report.counts);
        add_counts(&mut self.pairs, &report.fault_coverage);
        add_counts(&mut self.requests, &report.requests_by_workload);
    }
}

fn add_counts<K: Copy + Ord>(sum: &mut BTreeMap<K, u64>, counts: &BTreeMap<K, u64>) {
    for (key, times) in counts {
        *sum.entry(*key).or_default() += times;
    }
}

/// Calls `run` for each seed on `jobs` threads, and passes the results to `on_result` until it breaks. They arrive in the
/// order of the seeds, so the outcome does not depend on the number of threads.
pub fn run_in_parallel<T: Send>(
    seeds: impl Iterator<Item = u64> + Send,
    jobs: NonZeroUsize,
    run: impl Fn(u64) -> T + Sync,
    mut on_result: impl FnMut(T) -> ControlFlow<()>,
) {
    let seeds = Mutex::new(seeds.enumerate());
    let next_seed = || seeds.lock().expect("listing seeds does not panic").next();
    thread::scope(|scope| {
        let (sender, results) = mpsc::channel();
        for sender in vec![sender; jobs.get()] {
            let (next_seed, run) = (&next_seed, &run);
            scope.spawn(move || {
                while let Some((position, seed)) = next_seed()
                    && sender.send((position, run(seed))).is_ok()
                {}
            });
        }
        let (mut due, mut early) = (0, BTreeMap::new());
        for (position, result) in results {
            early.insert(position, result);
            while let Some(result) = early.remove(&due) {
                due += 1;
                if on_result(result).is_break() {
                    return;
                }
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroUsize;
    use std::ops::ControlFlow;
    use std::sync::Barrier;

    use super::run_in_parallel;

    #[test]
    fn results_arrive_in_order_until_the_caller_stops() {
        // The first seed ends only after the second has been reported and the third has started.
        let meeting = Barrier::new(2);
        let run = |seed| {
            if seed == 10 || seed == 12 {
                meeting.wait();
            }
            seed
        };
        let mut seen = Vec::new();
        run_in_parallel(10.., NonZeroUsize::new(2).unwrap(), run, |seed| {
            seen.push(seed);
            if seen.len() == 4 {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
        assert_eq!(seen, [10, 11, 12, 13]);
    }
}
