//! Shrinks a failing run by removing time, the operator, clients and faults.
//!
//! Any removal changes all later events, so each is tried and kept only if the same property still fails. The
//! result is small, but not necessarily minimal.

use std::time::Duration;

use crate::run::{Report, run_with};
use crate::world::Cut;

/// Maximum number of runs per shrink.
const RUNS_MAX: usize = 120;

/// The smallest failing run found.
#[derive(Debug)]
pub struct Shrunk {
    /// The options that reproduce it.
    pub cut: Cut,
    /// The failing run.
    pub report: Report,
}

/// Shrinks the run of `seed`, starting from `options`. Returns `None` if it does not fail.
#[must_use]
pub fn shrink(seed: u64, options: &Cut) -> Option<Shrunk> {
    let mut search = Search::begin(seed, options.clone())?;
    search.time();
    search.try_cut(|reduced| reduced.operator = true);
    search.try_cut(|reduced| reduced.undrilled = true);
    search.try_cut(|reduced| reduced.watch_clients = u32::MAX);
    for clients in (1..6).rev() {
        search.try_cut(|reduced| reduced.clients = clients);
    }
    search.faults();
    search.time();
    Some(search.best)
}

struct Search {
    seed: u64,
    property: &'static str,
    runs: usize,
    best: Shrunk,
}

impl Search {
    fn begin(seed: u64, options: Cut) -> Option<Self> {
        let report = run_with(seed, &options, false);
        let property = report.violations.first()?.property;
        let best = Shrunk { cut: options, report };
        Some(Self {
            seed,
            property,
            runs: 1,
            best,
        })
    }

    /// Keeps the change if the same property still fails.
    fn try_cut(&mut self, change: impl FnOnce(&mut Cut)) -> bool {
        let mut options = self.best.cut.clone();
        change(&mut options);
        if self.runs >= RUNS_MAX || options == self.best.cut {
            return false;
        }
        self.runs += 1;
        let report = run_with(self.seed, &options, false);
        let fails = report
            .violations
            .iter()
            .any(|violation| violation.property == self.property);
        if fails {
            self.best = Shrunk { cut: options, report };
        }
        fails
    }

    /// Halves the duration as long as the run still fails.
    fn time(&mut self) {
        while self.best.cut.length > Duration::from_secs(1) && self.try_cut(|cut| cut.length /= 2) {
        }
    }

    /// Leaves out faults, in blocks first and then one by one.
    fn faults(&mut self) {
        let faults = self.best.report.counts.get("disturbances");
        let faults = faults.copied().unwrap_or_default();
        let mut block = faults.next_power_of_two();
        while block > 0 {
            let mut from = 0;
            while from < faults {
                let left_out = from..(from + block).min(faults);
                self.try_cut(|cut| cut.faults.extend(left_out));
                from += block;
            }
            block /= 2;
        }
    }
}
