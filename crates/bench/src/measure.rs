//! Measures one run: operations and CPU time over the same window.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::latency::{Latencies, Percentiles};
use crate::load::Load;
use crate::tally::{Tally, Window};
use crate::target::Target;
use crate::usage::{Cpu, Memory, load_average, stolen_ms};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Times {
    pub(crate) warm_up: Duration,
    /// The measured period.
    pub(crate) window: Duration,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) seconds: f64,
    pub(crate) operations: u64,
    pub(crate) per_second: f64,
    pub(crate) latency_us: Percentiles,
    /// Failed calls by gRPC code. Not included in `operations`.
    pub(crate) refused: BTreeMap<u32, u64>,
    /// One of the server's error messages.
    pub(crate) refusal: Option<String>,
    /// Requests still outstanding at the end.
    pub(crate) unanswered: u64,
    /// Retries after a conflicting write.
    pub(crate) conflicts: u64,
    /// Rate of events received by background watchers.
    pub(crate) events_per_second: f64,
    /// Per-slice results, if enabled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) timeline: Vec<Slice>,
    /// None if the server's process is not known.
    pub(crate) server: Option<ServerUse>,
    /// CPU of this tool per operation, in microseconds.
    pub(crate) generator_cpu_us: f64,
    /// The one-minute load average, which reveals other activity on the machine.
    pub(crate) load_average: f64,
    /// CPU steal time, if there was any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stolen: Option<Stolen>,
}

/// CPU time that the hypervisor withheld during a run, summed over all cores. It inflates latencies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Stolen {
    pub(crate) total_ms: u64,
    /// Largest increase between two samples, which are normally 50 ms apart.
    pub(crate) burst_ms: u64,
    /// End of that burst, in seconds since the start of the window.
    pub(crate) burst_at: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Slice {
    /// Its end, in seconds after the start of the window.
    pub(crate) until: f64,
    pub(crate) operations: u64,
    pub(crate) latency_us: Percentiles,
}

/// Resource usage summed over all server processes.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ServerUse {
    /// Per operation, in microseconds.
    pub(crate) cpu_us: f64,
    /// The part of `cpu_us` spent in the kernel.
    pub(crate) cpu_system_us: f64,
    /// Cores kept busy.
    pub(crate) cores: f64,
    /// Sampled at the end of the run.
    pub(crate) memory: Memory,
}

/// CPU times of the servers and the generator at one instant.
struct Look {
    at: Instant,
    server: Cpu,
    own: Cpu,
}

impl Look {
    fn now(server: &[u32]) -> Result<Self> {
        Ok(Self {
            at: Instant::now(),
            server: Cpu::of(server)?,
            own: Cpu::own()?,
        })
    }
}

/// Any keys the load needs must be preloaded.
pub(crate) fn run(load: &Load, target: &Target, times: Times) -> Result<Run> {
    let (run, ()) = run_during(load, target, times, |_| Ok(()))?;
    Ok(run)
}

/// Runs `background` concurrently. It starts during the warm-up and is given the measurement window.
pub(crate) fn run_during<T: Send>(
    load: &Load,
    target: &Target,
    times: Times,
    background: impl FnOnce(Window) -> Result<T> + Send,
) -> Result<(Run, T)> {
    let jobs = load.open(target)?;
    let progress = AtomicU64::new(0);
    let from = Instant::now() + times.warm_up;
    let window = Window {
        from,
        until: from + times.window,
    };
    let panicked = |_| anyhow::anyhow!("a thread panicked");
    let (tally, samples, other) = std::thread::scope(|scope| {
        let progress = &progress;
        let other = scope.spawn(move || background(window));
        let spawn = |job: crate::load::Job| scope.spawn(move || job(window, progress));
        let threads: Vec<_> = jobs.into_iter().map(spawn).collect();
        let failed = || threads.iter().any(ScopedJoinHandle::is_finished);
        let samples = watch(window, &target.pids, progress, failed);
        let mut tally = Tally::default();
        for thread in threads {
            tally.merge(thread.join().map_err(panicked)??);
        }
        let other = other.join().map_err(panicked)??;
        anyhow::Ok((tally, samples?, other))
    })?;
    let run = summarise(tally, &samples, &target.pids, load.slice_seconds)?;
    Ok((run, other))
}

struct Thief {
    seen_ms: u64,
    stolen: Stolen,
}

impl Thief {
    fn new() -> Self {
        Self {
            seen_ms: stolen_ms(),
            stolen: Stolen::default(),
        }
    }

    fn look(&mut self, seen_ms: u64, since_start: Duration) {
        let more = seen_ms.saturating_sub(self.seen_ms);
        self.seen_ms = seen_ms;
        self.stolen.total_ms += more;
        if more > self.stolen.burst_ms {
            self.stolen.burst_ms = more;
            self.stolen.burst_at = since_start.as_secs_f64();
        }
    }

    fn found(&self) -> Option<Stolen> {
        (self.stolen.total_ms > 0).then_some(self.stolen)
    }
}

/// Waits out the run while showing progress. Samples CPU time at both ends of the window, and steal time
/// throughout.
fn watch(
    window: Window,
    server: &[u32],
    progress: &AtomicU64,
    failed: impl Fn() -> bool,
) -> Result<(Look, Look, Option<Stolen>)> {
    // Failures of the load are noticed, and stolen CPU time is sampled, this often.
    const STEP: Duration = Duration::from_millis(50);
    const LINES_EVERY: Duration = Duration::from_secs(1);
    let mut output = std::io::stderr();
    let shows_progress = output.is_terminal();
    let mut first = None;
    let mut steal = Thief::new();
    let mut shown = (Instant::now(), 0);
    loop {
        let now = Instant::now();
        if first.is_none() && now >= window.from {
            first = Some(Look::now(server)?);
            steal = Thief::new();
        }
        steal.look(stolen_ms(), now.saturating_duration_since(window.from));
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
    let last = Look::now(server)?;
    let first = match first {
        Some(first) => first,
        None => Look::now(server)?,
    };
    Ok((first, last, steal.found()))
}

fn summarise(
    tally: Tally,
    samples: &(Look, Look, Option<Stolen>),
    server: &[u32],
    slice_seconds: Option<f64>,
) -> Result<Run> {
    let (first, last, stolen) = samples;
    let seconds = (last.at - first.at).as_secs_f64();
    let operations = tally.latencies.total();
    let per_operation = |microseconds: u64| microseconds as f64 / operations.max(1) as f64;
    let used = last.server.since(first.server);
    let server_use = ServerUse {
        cpu_us: per_operation(used.total_us()),
        cpu_system_us: per_operation(used.system_us),
        cores: used.total_us() as f64 / 1e6 / seconds,
        memory: Memory::of(server)?,
    };
    let slices = tally.slices.iter().enumerate();
    let slice = |(index, latencies): (usize, &Latencies)| Slice {
        until: (index + 1) as f64 * slice_seconds.unwrap_or_default(),
        operations: latencies.total(),
        latency_us: latencies.percentiles(),
    };
    Ok(Run {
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

    use super::{Stolen, Thief};

    #[test]
    fn the_largest_burst_is_kept_with_its_time() {
        let mut tracker = Thief {
            seen_ms: 100,
            stolen: Stolen::default(),
        };
        assert_eq!(tracker.found(), None);
        for (seen_ms, at) in [(100, 1), (110, 2), (150, 3), (160, 4)] {
            tracker.look(seen_ms, Duration::from_secs(at));
        }
        let expected = Stolen {
            total_ms: 60,
            burst_ms: 40,
            burst_at: 3.0,
        };
        assert_eq!(tracker.found(), Some(expected));
    }
}
