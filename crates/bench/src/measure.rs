//! Measures one run: operations and CPU time over the same window.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::latency::{LatencyHistogram, Percentiles};
use crate::load::{LoadConfig, LoadJob};
use crate::tally::{MeasurementWindow, RunStats};
use crate::target::TargetServers;
use crate::usage::{CpuTime, MemoryUsage, cpu_steal_ms, load_average};

#[derive(Clone, Copy, Debug)]
pub(crate) struct RunDurations {
    pub(crate) warm_up: Duration,
    /// The duration of the measurement, after the warm-up.
    pub(crate) window: Duration,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RunResult {
    pub(crate) seconds: f64,
    pub(crate) operations: u64,
    pub(crate) per_second: f64,
    pub(crate) latency_us: Percentiles,
    /// Failed calls by gRPC code. Not included in `operations`.
    pub(crate) refused: BTreeMap<u32, u64>,
    /// A sample error message from the failed calls.
    pub(crate) refusal: Option<String>,
    /// Requests still outstanding at the end.
    pub(crate) unanswered: u64,
    /// Retries after a conflicting write.
    pub(crate) conflicts: u64,
    /// Rate of events received by background watchers.
    pub(crate) events_per_second: f64,
    /// Results per time slice, if enabled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) timeline: Vec<TimeSlice>,
    /// The servers' CPU and memory usage; `None` if their process IDs are unknown.
    pub(crate) server: Option<ServerUsage>,
    /// The load generator's CPU time per operation, in microseconds.
    pub(crate) generator_cpu_us: f64,
    /// The one-minute load average, which reveals other activity on the machine.
    pub(crate) load_average: f64,
    /// CPU steal time, if there was any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stolen: Option<CpuSteal>,
}

/// CPU time that the hypervisor withheld during a run, summed over all cores. It inflates latencies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct CpuSteal {
    pub(crate) total_ms: u64,
    /// The largest increase in CPU steal between two samples, which are normally 50 ms apart.
    pub(crate) burst_ms: u64,
    /// When the largest CPU steal burst ended, in seconds since the measurement began.
    pub(crate) burst_at: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct TimeSlice {
    /// The end of the time slice, in seconds since the measurement began.
    pub(crate) until: f64,
    pub(crate) operations: u64,
    pub(crate) latency_us: Percentiles,
}

/// Resource usage summed over all server processes.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ServerUsage {
    /// Server CPU time per operation, in microseconds.
    pub(crate) cpu_us: f64,
    /// The part of `cpu_us` spent in the kernel.
    pub(crate) cpu_system_us: f64,
    /// Average number of cores that the servers kept busy.
    pub(crate) cores: f64,
    /// Server memory usage at the end of the run.
    pub(crate) memory: MemoryUsage,
}

/// CPU times of the servers and the generator at one instant.
struct CpuSample {
    at: Instant,
    server: CpuTime,
    own: CpuTime,
}

impl CpuSample {
    fn now(server: &[u32]) -> Result<Self> {
        Ok(Self {
            at: Instant::now(),
            server: CpuTime::for_processes(server)?,
            own: CpuTime::for_current_process()?,
        })
    }
}

/// Runs and measures a load. Any keys it needs must be preloaded.
pub(crate) fn measure_load(
    load: &LoadConfig,
    target: &TargetServers,
    times: RunDurations,
) -> Result<RunResult> {
    let (run, ()) = measure_load_during(load, target, times, |_| Ok(()))?;
    Ok(run)
}

/// Measures a load while `background` runs. `background` starts during the warm-up and is given the
/// measurement window.
pub(crate) fn measure_load_during<T: Send>(
    load: &LoadConfig,
    target: &TargetServers,
    times: RunDurations,
    background: impl FnOnce(MeasurementWindow) -> Result<T> + Send,
) -> Result<(RunResult, T)> {
    let jobs = load.connect_and_build_jobs(target)?;
    measure_jobs(jobs, &target.pids, load.slice_seconds, times, background)
}

/// Runs each job and `background` on its own thread, and measures the server processes `pids` meanwhile.
pub(crate) fn measure_jobs<T: Send>(
    jobs: Vec<LoadJob>,
    pids: &[u32],
    slice_seconds: Option<f64>,
    times: RunDurations,
    background: impl FnOnce(MeasurementWindow) -> Result<T> + Send,
) -> Result<(RunResult, T)> {
    let progress = AtomicU64::new(0);
    let from = Instant::now() + times.warm_up;
    let window = MeasurementWindow {
        from,
        until: from + times.window,
    };
    let panicked = |_| anyhow::anyhow!("a benchmark thread panicked");
    let (tally, samples, other) = std::thread::scope(|scope| {
        let progress = &progress;
        let other = scope.spawn(move || background(window));
        let spawn = |job: LoadJob| scope.spawn(move || job(window, progress));
        let threads: Vec<_> = jobs.into_iter().map(spawn).collect();
        let failed = || threads.iter().any(ScopedJoinHandle::is_finished);
        let samples = sample_cpu_and_show_progress(window, pids, progress, failed);
        let mut tally = RunStats::default();
        for thread in threads {
            tally.merge(thread.join().map_err(panicked)??);
        }
        let other = other.join().map_err(panicked)??;
        anyhow::Ok((tally, samples?, other))
    })?;
    let run = summarize_run(tally, &samples, pids, slice_seconds)?;
    Ok((run, other))
}

struct CpuStealTracker {
    seen_ms: u64,
    stolen: CpuSteal,
}

impl CpuStealTracker {
    fn new() -> Self {
        Self {
            seen_ms: cpu_steal_ms(),
            stolen: CpuSteal::default(),
        }
    }

    fn record_sample(&mut self, seen_ms: u64, since_start: Duration) {
        let more = seen_ms.saturating_sub(self.seen_ms);
        self.seen_ms = seen_ms;
        self.stolen.total_ms += more;
        if more > self.stolen.burst_ms {
            self.stolen.burst_ms = more;
            self.stolen.burst_at = since_start.as_secs_f64();
        }
    }

    fn summary(&self) -> Option<CpuSteal> {
        (self.stolen.total_ms > 0).then_some(self.stolen)
    }
}

/// Waits out the run while showing progress. Samples CPU time at both ends of the window, and steal time
/// throughout.
fn sample_cpu_and_show_progress(
    window: MeasurementWindow,
    server: &[u32],
    progress: &AtomicU64,
    failed: impl Fn() -> bool,
) -> Result<(CpuSample, CpuSample, Option<CpuSteal>)> {
    // Failures of the load are noticed, and stolen CPU time is sampled, this often.
    const STEP: Duration = Duration::from_millis(50);
    const LINES_EVERY: Duration = Duration::from_secs(1);
    let mut output = std::io::stderr();
    let shows_progress = output.is_terminal();
    let mut first = None;
    let mut steal = CpuStealTracker::new();
    let mut shown = (Instant::now(), 0);
    loop {
        let now = Instant::now();
        if first.is_none() && now >= window.from {
            first = Some(CpuSample::now(server)?);
            steal = CpuStealTracker::new();
        }
        steal.record_sample(cpu_steal_ms(), now.saturating_duration_since(window.from));
        if now >= window.until || failed() {
            break;
        }
        if shows_progress && now >= shown.0 + LINES_EVERY {
            let count = progress.load(Ordering::Relaxed);
            let rate = (count - shown.1) as f64 / (now - shown.0).as_secs_f64();
            let left = window.until.saturating_duration_since(now).as_secs();
            write!(
                output,
                "\r{count:>12} responses {rate:>10.0}/s {left:>4} s left "
            )?;
            output.flush()?;
            shown = (now, count);
        }
        let next = if first.is_none() {
            window.from
        } else {
            window.until
        };
        std::thread::sleep(next.saturating_duration_since(now).min(STEP));
    }
    if shows_progress {
        write!(output, "\r{:60}\r", "")?;
    }
    let last = CpuSample::now(server)?;
    let first = match first {
        Some(first) => first,
        None => CpuSample::now(server)?,
    };
    Ok((first, last, steal.summary()))
}

fn summarize_run(
    tally: RunStats,
    samples: &(CpuSample, CpuSample, Option<CpuSteal>),
    server: &[u32],
    slice_seconds: Option<f64>,
) -> Result<RunResult> {
    let (first, last, stolen) = samples;
    let seconds = (last.at - first.at).as_secs_f64();
    let operations = tally.latencies.sample_count();
    let per_operation = |microseconds: u64| microseconds as f64 / operations.max(1) as f64;
    let used = last.server.since(first.server);
    let server_use = ServerUsage {
        cpu_us: per_operation(used.total_us()),
        cpu_system_us: per_operation(used.system_us),
        cores: used.total_us() as f64 / 1e6 / seconds,
        memory: MemoryUsage::for_processes(server)?,
    };
    let slices = tally.slices.iter().enumerate();
    let slice = |(index, latencies): (usize, &LatencyHistogram)| TimeSlice {
        until: (index + 1) as f64 * slice_seconds.unwrap_or_default(),
        operations: latencies.sample_count(),
        latency_us: latencies.percentiles(),
    };
    Ok(RunResult {
        seconds,
        operations,
        per_second: operations as f64 / seconds,
        latency_us: tally.latencies.percentiles(),
        refused: tally.refused,
        refusal: tally.refusal,
        unanswered: tally.unanswered,
        conflicts: tally.conflicts,
        events_per_second: tally.events as f64 / seconds,
        timeline: slices.map(slice).collect(),
        server: (!server.is_empty()).then_some(server_use),
        generator_cpu_us: per_operation(last.own.since(first.own).total_us()),
        load_average: load_average(),
        stolen: *stolen,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{CpuSteal, CpuStealTracker};

    #[test]
    fn tracks_largest_cpu_steal_burst_and_its_time() {
        let mut tracker = CpuStealTracker {
            seen_ms: 100,
            stolen: CpuSteal::default(),
        };
        assert_eq!(tracker.summary(), None);
        for (seen_ms, at) in [(100, 1), (110, 2), (150, 3), (160, 4)] {
            tracker.record_sample(seen_ms, Duration::from_secs(at));
        }
        let expected = CpuSteal {
            total_ms: 60,
            burst_ms: 40,
            burst_at: 3.0,
        };
        assert_eq!(tracker.summary(), Some(expected));
    }
}
