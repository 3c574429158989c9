//! Shrinks a failing run by removing time, the operator, clients and faults.
//!
//! Any removal changes all later events, so each is tried and kept only if the same property still fails. The
//! result is small, but not necessarily minimal.

use std::time::Duration;

use crate::run::{RunReport, run_with_options};
use crate::world::RunOptions;

/// Maximum number of simulation runs spent on minimizing one failure.
const RUNS_MAX: usize = 120;

/// The smallest failing run found.
#[derive(Debug)]
pub struct ShrunkRun {
    /// The options that reproduce the failure.
    pub options: RunOptions,
    /// The failing run.
    pub report: RunReport,
}

/// Shrinks the run of `seed`, starting from `options`. Returns `None` if it does not fail.
#[must_use]
pub fn shrink(seed: u64, options: &RunOptions) -> Option<ShrunkRun> {
    let mut search = Shrinker::from_failing_run(seed, options.clone())?;
    search.shrink_duration();
    search.try_reduction(|reduced| reduced.no_operator = true);
    search.try_reduction(|reduced| reduced.no_drill = true);
    search.try_reduction(|reduced| reduced.removed_watch_clients = u32::MAX);
    for clients in (1..6).rev() {
        search.try_reduction(|reduced| reduced.removed_clients = clients);
    }
    search.shrink_faults();
    search.shrink_duration();
    Some(search.best)
}

struct Shrinker {
    seed: u64,
    property: &'static str,
    runs: usize,
    best: ShrunkRun,
}

impl Shrinker {
    fn from_failing_run(seed: u64, options: RunOptions) -> Option<Self> {
        let report = run_with_options(seed, &options, false);
        let property = report.violations.first()?.property;
        let best = ShrunkRun { options, report };
        Some(Self {
            seed,
            property,
            runs: 1,
            best,
        })
    }

    /// Tries a simpler run configuration, and keeps it if the same property still fails.
    fn try_reduction(&mut self, change: impl FnOnce(&mut RunOptions)) -> bool {
        let mut options = self.best.options.clone();
        change(&mut options);
        if self.runs >= RUNS_MAX || options == self.best.options {
            return false;
        }
        self.runs += 1;
        let report = run_with_options(self.seed, &options, false);
        let fails = report
            .violations
            .iter()
            .any(|violation| violation.property == self.property);
        if fails {
            self.best = ShrunkRun { options, report };
        }
        fails
    }

    /// Halves the duration as long as the run still fails.
    fn shrink_duration(&mut self) {
        while self.best.options.length > Duration::from_secs(1)
            && self.try_reduction(|cut| cut.length /= 2)
        {}
    }

    /// Leaves out faults, in blocks first and then one by one.
    fn shrink_faults(&mut self) {
        let faults = self.best.report.counts.get("disturbances");
        let faults = faults.copied().unwrap_or_default();
        let mut block = faults.next_power_of_two();
        while block > 0 {
            let mut from = 0;
            while from < faults {
                let left_out = from..(from + block).min(faults);
                self.try_reduction(|cut| cut.skipped_faults.extend(left_out));
                from += block;
            }
            block /= 2;
        }
    }
}
