//! Runs one seed and checks the result.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use crate::backups::BackupSite;
use crate::checkers::{self, Violation};
use crate::mistakes::Site;
use crate::warnings;
use crate::world::{EventCounts, FaultCoverage, FaultDrill, RunOptions, Simulation};

/// Property name under which panics are reported. `cargo xtask sim --planted` matches this text.
pub const PANIC: &str = "the simulation must not panic";

/// The result of one simulation run.
#[derive(Debug)]
pub struct RunReport {
    /// The run's random seed.
    pub seed: u64,
    /// The violated properties; empty if the run passed.
    pub violations: Vec<Violation>,
    /// Event counts by name.
    pub counts: EventCounts,
    /// How often each fault hit a pending request of each workload.
    pub fault_coverage: FaultCoverage,
    /// Number of requests sent by each workload.
    pub requests_by_workload: EventCounts,
    /// The event log, if enabled.
    pub lines: Vec<String>,
}

/// Runs a seed for `length` of virtual time and checks its history. A panic counts as a violation.
#[must_use]
pub fn run(seed: u64, length: Duration, keeps_lines: bool) -> RunReport {
    let options = RunOptions {
        length,
        ..RunOptions::default()
    };
    run_with_options(seed, &options, keeps_lines)
}

/// Runs a seed with some of its settings overridden.
#[must_use]
pub fn run_with_options(seed: u64, options: &RunOptions, keeps_lines: bool) -> RunReport {
    let (panic, violations, counts, log) = match options.drill {
        Some(drill @ (FaultDrill::Mistakes | FaultDrill::Priorities)) => {
            let mut site = Site::new(seed, keeps_lines);
            (
                catch_panic_or_warning(|| match drill {
                    FaultDrill::Priorities => site.run_with_priorities(),
                    _ => site.run(),
                }),
                site.violations,
                site.counts,
                site.log,
            )
        }
        Some(FaultDrill::Backups) => {
            let mut site = BackupSite::new(seed, keeps_lines);
            (
                catch_panic_or_warning(|| site.run()),
                site.violations,
                site.counts,
                site.log,
            )
        }
        _ => return run_and_check(&mut Simulation::new(seed, options, keeps_lines), seed),
    };
    RunReport {
        seed,
        violations: violations.into_iter().chain(panic).collect(),
        counts,
        fault_coverage: FaultCoverage::new(),
        requests_by_workload: EventCounts::new(),
        lines: log.lines().to_vec(),
    }
}

/// A warning that the run has not judged itself has no explanation.
fn catch_panic_or_warning(run: impl FnOnce()) -> Option<Violation> {
    warnings::start_capture();
    let Err(panic) = catch_unwind(AssertUnwindSafe(run)) else {
        return warnings::judge(warnings::take_logged().first()?, |_| false);
    };
    let details = panic
        .downcast_ref::<String>()
        .cloned()
        .or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
        .unwrap_or_default();
    Some(Violation {
        property: PANIC,
        details,
    })
}

/// Runs a simulation to the end and checks its history.
#[must_use]
pub fn run_and_check(world: &mut Simulation, seed: u64) -> RunReport {
    let panic = catch_panic_or_warning(|| world.run());
    let mut violations = world.violations().to_vec();
    violations.extend(panic);
    violations.extend(checkers::check_history(world.history()));
    RunReport {
        seed,
        violations,
        counts: world.event_counts(),
        fault_coverage: world.fault_coverage().clone(),
        requests_by_workload: world.requests_by_workload().clone(),
        lines: world.log_lines().to_vec(),
    }
}
