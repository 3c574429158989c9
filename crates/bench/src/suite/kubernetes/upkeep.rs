//! The periodic work of a run: compactions, leases for events, and samples of memory and disk use.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::{CYCLES_PER_PASS, Run, SPARED_MEMBER, growth, lock};
use crate::endpoint::ServerEndpoint;
use crate::results::{RoundOutcome, TimeSeries};
use crate::{api, usage};

const SAMPLES_PER_CYCLE: u32 = 60;

/// Events get a new lease in each cycle. Each lasts for two, or for longer than an election can take.
pub(super) fn grant_event_lease(endpoint: &ServerEndpoint, cycle: Duration) -> Result<i64> {
    api::grant_lease(endpoint, (2 * cycle.as_secs()).max(10).cast_signed())
}

/// Calls `work` at the start of each cycle, unless the last call has taken all of that cycle.
fn each_cycle(run: &Run, mut work: impl FnMut(&ServerEndpoint) -> Result<()>) -> Result<()> {
    let mut failures = 0;
    for cycle in 1..run.cycles() as usize {
        if Instant::now() > run.time_of(cycle as f64 + 1.0) {
            continue;
        }
        if !run.sleep_until(run.time_of(cycle as f64)) {
            break;
        }
        let done = work(&run.endpoint_near(cycle)?);
        // Each of the three faults of a pass may interrupt one.
        failures += u32::from(done.is_err());
        if failures > 3 * run.passes {
            return done;
        }
    }
    Ok(())
}

pub(super) fn grant_leases(run: &Run) -> Result<()> {
    each_cycle(run, |endpoint| {
        let lease = grant_event_lease(endpoint, run.cycle)?;
        run.lease.store(lease, Ordering::Relaxed);
        Ok(())
    })
}

/// Like an API server, compacts to the revision that it saw the last time.
pub(super) fn compact(run: &Run, mut compacted: i64) -> Result<()> {
    let mut earlier = compacted;
    each_cycle(run, |endpoint| {
        let revision = std::mem::replace(&mut earlier, run.revision.load(Ordering::Relaxed));
        if std::mem::replace(&mut compacted, revision) == revision {
            return Ok(());
        }
        run.is_compacting.store(true, Ordering::Relaxed);
        let done = api::compact(endpoint, revision, true);
        run.is_compacting.store(false, Ordering::Relaxed);
        done
    })
}

/// The highest use of any member in service, in megabytes, by seconds since the start.
#[derive(Default)]
pub(super) struct UsageSamples {
    memory: Vec<(f64, f64)>,
    disk: Vec<(f64, f64)>,
    /// Of the spared member alone. Empty if there is only one pass.
    spared_memory: Vec<(f64, f64)>,
}

pub(super) fn sample_usage(run: &Run) -> Result<UsageSamples> {
    let (mut samples, mut at) = (UsageSamples::default(), run.began);
    while at < run.end() && run.sleep_until(at) {
        let members = lock(&run.serving).clone();
        let seconds = (at - run.began).as_secs_f64();
        if run.passes > 1
            && let Some(spared) = &members[SPARED_MEMBER]
            && let Ok(bytes) = usage::approximate_anonymous_bytes(&[spared.pid])
        {
            samples.spared_memory.push((seconds, bytes as f64 / 1e6));
        }
        let members = members.iter().flatten();
        // A process that has just been stopped has no memory.
        let memory = members
            .clone()
            .filter_map(|it| usage::approximate_anonymous_bytes(&[it.pid]).ok());
        let disk = members.map(|it| usage::directory_disk_bytes(&it.directory));
        samples
            .memory
            .extend(memory.max().map(|it| (seconds, it as f64 / 1e6)));
        samples
            .disk
            .extend(disk.max().map(|it| (seconds, it as f64 / 1e6)));
        // These lines outlive a run that is killed.
        if run.passes > 1 && samples.disk.len() % SAMPLES_PER_CYCLE as usize == 1 {
            let [memory, spared, disk] = [&samples.memory, &samples.spared_memory, &samples.disk]
                .map(|points| points.last().map_or(0.0, |it| it.1));
            eprintln!(
                "{seconds:.0} s: memory {memory:.0} MB, spared {spared:.0} MB, disk {disk:.0} MB"
            );
        }
        at += run.cycle / SAMPLES_PER_CYCLE;
    }
    ensure!(
        !samples.memory.is_empty(),
        "cannot read the members' memory"
    );
    Ok(samples)
}

impl UsageSamples {
    /// The ratios cover only the finished `passes`.
    pub(super) fn into_outcome(self, cycle: Duration, passes: u32) -> RoundOutcome {
        let mut outcome = RoundOutcome::default();
        let end = CYCLES_PER_PASS * f64::from(passes);
        let pass_seconds = CYCLES_PER_PASS * cycle.as_secs_f64();
        for (name, points) in [
            ("memory", self.memory),
            ("disk", self.disk),
            ("spared_memory", self.spared_memory),
        ] {
            if points.is_empty() {
                continue;
            }
            if let Some(trend) = growth::trend(&points, passes, pass_seconds) {
                outcome = outcome.with_figure(&format!("{name}_trend"), trend);
            }
            let peak = |cycles: std::ops::Range<f64>| {
                let within = points
                    .iter()
                    .filter(|it| cycles.contains(&(it.0 / cycle.as_secs_f64())));
                within.map(|it| it.1).fold(0.0, f64::max)
            };
            outcome = outcome.with_figure(name, peak(0.0..f64::INFINITY));
            if passes > 0 {
                let growth = peak(end - 1.0..end) / peak(3.0..4.0);
                outcome = outcome.with_figure(&format!("{name}_growth"), growth);
            }
            outcome.series.push(TimeSeries {
                name: name.to_owned(),
                unit: "MB".to_owned(),
                points,
            });
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, UsageSamples};

    #[test]
    fn aborted_run_keeps_all_samples_and_compares_whole_passes() {
        let outcome_after = |seconds: u32| {
            let points = (0..seconds).map(|at| (f64::from(at), f64::from(1 + at / 15)));
            let samples = UsageSamples {
                disk: points.collect(),
                ..UsageSamples::default()
            };
            samples.into_outcome(Duration::from_secs(1), seconds / 15)
        };
        let late = outcome_after(80);
        assert_eq!(late.series[0].points.len(), 80);
        let figures = ["disk", "disk_growth", "disk_trend"].map(|it| late.figures[it]);
        assert_eq!(figures, [6.0, 5.0, 1.25]);
        assert_eq!(outcome_after(2).figures.len(), 1);
    }
}
