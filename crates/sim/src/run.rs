//! Runs one seed and checks the result.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use crate::checkers::{self, Violation};
use crate::world::{Counts, Cut, Pairs, World};

/// Property name under which panics are reported. `cargo xtask sim --planted` matches this text.
pub const PANIC: &str = "no machine panics";

/// The result of one run.
#[derive(Debug)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// Empty if the run passed.
    pub violations: Vec<Violation>,
    /// Event counts by name.
    pub counts: Counts,
    /// How often each fault hit a pending request of each workload.
    pub pairs: Pairs,
    /// Number of requests sent by each workload.
    pub by_workload: Counts,
    /// The event log, if enabled.
    pub lines: Vec<String>,
}

/// Runs a seed for `length` of virtual time and checks its history. A panic counts as a violation.
#[must_use]
pub fn run(seed: u64, length: Duration, keeps_lines: bool) -> Report {
    let options = Cut {
        length,
        ..Cut::default()
    };
    run_with(seed, &options, keeps_lines)
}

/// Runs a seed with some of its settings overridden.
#[must_use]
pub fn run_with(seed: u64, options: &Cut, keeps_lines: bool) -> Report {
    judge(&mut World::new(seed, options, keeps_lines), seed)
}

/// Runs a simulation to the end and checks its history.
#[must_use]
pub fn judge(world: &mut World, seed: u64) -> Report {
    let panicked = catch_unwind(AssertUnwindSafe(|| world.run())).err();
    let mut violations = world.violations().to_vec();
    if let Some(panic) = panicked {
        let details = panic
            .downcast_ref::<String>()
            .cloned()
            .or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
            .unwrap_or_default();
        violations.push(Violation {
            property: PANIC,
            story: details,
        });
    }
    violations.extend(checkers::check(world.history()));
    Report {
        seed,
        violations,
        counts: world.counts(),
        pairs: world.pairs().clone(),
        by_workload: world.by_workload().clone(),
        lines: world.lines().to_vec(),
    }
}
