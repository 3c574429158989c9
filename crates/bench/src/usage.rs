//! Reads CPU, memory and disk usage from the kernel.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

/// Cumulative CPU time in microseconds, with a resolution of 10 ms.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CpuTime {
    pub(crate) user_us: u64,
    pub(crate) system_us: u64,
}

impl CpuTime {
    /// Returns the total CPU time of the given processes.
    pub(crate) fn for_processes(pids: &[u32]) -> Result<Self> {
        let mut sum = Self::default();
        for pid in pids {
            let one = Self::read_proc_stat(&pid.to_string())?;
            sum.user_us += one.user_us;
            sum.system_us += one.system_us;
        }
        Ok(sum)
    }

    pub(crate) fn for_current_process() -> Result<Self> {
        Self::read_proc_stat("self")
    }

    fn read_proc_stat(process: &str) -> Result<Self> {
        let path = format!("/proc/{process}/stat");
        let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
        Self::parse(&text, rustix::param::clock_ticks_per_second())
            .with_context(|| format!("cannot parse the CPU times in {path}"))
    }

    fn parse(text: &str, ticks_per_second: u64) -> Option<Self> {
        // The process name may contain any character, so count fields from its last parenthesis.
        const USER: usize = 11;
        let (_, rest) = text.rsplit_once(')')?;
        let mut numbers = rest.split_ascii_whitespace().skip(USER);
        let mut microseconds = || {
            let ticks: u64 = numbers.next()?.parse().ok()?;
            Some(ticks * 1_000_000 / ticks_per_second)
        };
        Some(Self {
            user_us: microseconds()?,
            system_us: microseconds()?,
        })
    }

    pub(crate) fn since(self, earlier: Self) -> Self {
        Self {
            user_us: self.user_us.saturating_sub(earlier.user_us),
            system_us: self.system_us.saturating_sub(earlier.system_us),
        }
    }

    pub(crate) fn total_us(self) -> u64 {
        self.user_us + self.system_us
    }
}

/// CPU time per thread in nanoseconds, precise enough to measure an idle process.
#[derive(Debug, Default)]
pub(crate) struct ThreadCpuTimes(BTreeMap<u32, u64>);

impl ThreadCpuTimes {
    pub(crate) fn for_processes(pids: &[u32]) -> Result<Self> {
        let mut times = Self::default();
        for pid in pids {
            let folder = format!("/proc/{pid}/task");
            let threads = fs::read_dir(&folder).with_context(|| format!("cannot read {folder}"))?;
            times.0.extend(threads.flatten().filter_map(|thread| {
                let number = thread.file_name().to_str()?.parse().ok()?;
                // The thread may have just exited.
                let text = fs::read_to_string(thread.path().join("schedstat")).ok()?;
                Some((number, parse_schedstat_cpu_ns(&text)?))
            }));
        }
        Ok(times)
    }

    /// Returns the CPU time used since `earlier`, ignoring threads that have exited.
    pub(crate) fn nanos_since(&self, earlier: &Self) -> u64 {
        let used = |(thread, now): (&u32, &u64)| {
            now.saturating_sub(earlier.0.get(thread).copied().unwrap_or(0))
        };
        self.0.iter().map(used).sum()
    }
}

fn parse_schedstat_cpu_ns(text: &str) -> Option<u64> {
    text.split_ascii_whitespace().next()?.parse().ok()
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemoryUsage {
    pub(crate) resident_bytes: u64,
    /// Resident memory that is not backed by a file.
    pub(crate) anonymous_bytes: u64,
    /// Resident file pages, which the kernel can evict.
    pub(crate) mapped_bytes: u64,
    /// Peak resident size since the process started.
    pub(crate) peak_bytes: u64,
}

impl MemoryUsage {
    /// Returns the total memory usage of the given processes.
    pub(crate) fn for_processes(pids: &[u32]) -> Result<Self> {
        let mut sum = Self::default();
        for pid in pids {
            let read = |name: &str| {
                let path = format!("/proc/{pid}/{name}");
                fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))
            };
            let one = Self::parse(&read("status")?, &read("smaps_rollup").unwrap_or_default());
            sum.resident_bytes += one.resident_bytes;
            sum.anonymous_bytes += one.anonymous_bytes;
            sum.mapped_bytes += one.mapped_bytes;
            sum.peak_bytes += one.peak_bytes;
        }
        Ok(sum)
    }

    /// Prefers `smaps_rollup`, which is exact but readable only by the same user. `status` is approximate.
    fn parse(status: &str, rollup: &str) -> Self {
        let exact = parse_memory_field(rollup, "Rss:");
        let (resident_bytes, anonymous_bytes) = if exact > 0 {
            (exact, parse_memory_field(rollup, "Anonymous:"))
        } else {
            (
                parse_memory_field(status, "VmRSS:"),
                parse_memory_field(status, "RssAnon:"),
            )
        };
        Self {
            resident_bytes,
            anonymous_bytes,
            mapped_bytes: resident_bytes.saturating_sub(anonymous_bytes),
            peak_bytes: parse_memory_field(status, "VmHWM:"),
        }
    }
}

/// Returns the processes' anonymous memory. Unlike [`MemoryUsage`], it walks no page tables, so frequent
/// sampling does not slow them down.
pub(crate) fn approximate_anonymous_bytes(pids: &[u32]) -> Result<u64> {
    let of_process = |pid| {
        let path = format!("/proc/{pid}/status");
        let status = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
        Ok(parse_memory_field(&status, "RssAnon:"))
    };
    pids.iter().map(of_process).sum()
}

/// Runs `task`, and returns the most anonymous bytes that the processes had meanwhile. They may exit before it ends.
pub(crate) fn peak_memory_during(pids: &[u32], task: impl FnOnce() -> Result<()>) -> Result<u64> {
    const INTERVAL: Duration = Duration::from_millis(10);
    std::thread::scope(|scope| {
        let (running, task_state) = mpsc::channel::<()>();
        let sampler = scope.spawn(move || {
            let sample = || approximate_anonymous_bytes(pids).unwrap_or(0);
            let mut peak = sample();
            while task_state.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                peak = peak.max(sample());
            }
            peak.max(sample())
        });
        let result = task();
        drop(running);
        result.map(|()| sampler.join().expect("the sampler does not panic"))
    })
}

/// Returns the bytes that the processes have written to files so far, or 0 if the kernel does not count them.
pub(crate) fn disk_bytes_written(pids: &[u32]) -> u64 {
    let of_process = |pid| {
        let text = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
        parse_number_field(&text, "write_bytes:")
    };
    pids.iter().filter_map(of_process).sum()
}

/// Syncs, and returns what anyone has written to the device of `directory`; `None` if it has none, as in an overlay.
///
/// [`disk_bytes_written`] would overstate small writes: it counts whole folios, of which the disk gets only the changed blocks.
pub(crate) fn device_bytes_written(directory: &Path) -> Option<u64> {
    const SECTOR_BYTES: u64 = 512;
    const WRITTEN_SECTORS_FIELD: usize = 6;
    rustix::fs::sync();
    let device = rustix::fs::stat(directory).ok()?.st_dev;
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let text = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?;
    let sectors = text.split_whitespace().nth(WRITTEN_SECTORS_FIELD)?;
    Some(sectors.parse::<u64>().ok()? * SECTOR_BYTES)
}

/// Servers count as finished with a preload once they have written nothing for this long.
const QUIET_TIME: Duration = Duration::from_millis(100);
const BACKGROUND_WRITES_WAIT_MAX: Duration = Duration::from_secs(30);

/// Waits until the servers have stopped writing. A preload is acknowledged before all its data is in their files, and
/// the scenario should not pay for the rest.
pub(crate) fn wait_for_background_writes(mut bytes_written: impl FnMut() -> u64) {
    let (began, mut before) = (Instant::now(), bytes_written());
    while began.elapsed() < BACKGROUND_WRITES_WAIT_MAX {
        // No server announces the end of its background writes, so they are sampled.
        std::thread::sleep(QUIET_TIME);
        let now = bytes_written();
        if std::mem::replace(&mut before, now) == now {
            return;
        }
    }
}

/// The unit of `st_blocks`, in bytes.
const BLOCK: u64 = 512;

/// Returns a directory's disk usage, recursively. Ignores files deleted during the scan.
pub(crate) fn directory_disk_bytes(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let of_entry = |entry: fs::DirEntry| match entry.metadata() {
        Ok(data) if data.is_dir() => directory_disk_bytes(&entry.path()),
        Ok(data) => data.blocks() * BLOCK,
        Err(_) => 0,
    };
    entries.map(of_entry).sum()
}

/// Returns a file's disk usage, or 0 if it does not exist.
pub(crate) fn file_disk_bytes(file: &Path) -> u64 {
    fs::metadata(file).map_or(0, |data| data.blocks() * BLOCK)
}

/// Converts a line like `VmRSS: 1234 kB` to bytes. Returns 0 if it is missing.
fn parse_memory_field(text: &str, name: &str) -> u64 {
    const KIB: u64 = 1024;
    parse_number_field(text, name).unwrap_or(0) * KIB
}

fn parse_number_field(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_ascii_whitespace().next()?.parse().ok()
}

/// Returns the one-minute load average.
pub(crate) fn load_average() -> f64 {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let first = text.split_ascii_whitespace().next();
    first.and_then(|number| number.parse().ok()).unwrap_or(0.0)
}

/// Returns the steal time since boot, summed over all cores, or 0 if unavailable.
pub(crate) fn cpu_steal_ms() -> u64 {
    let text = fs::read_to_string("/proc/stat").unwrap_or_default();
    parse_steal_ticks(&text).unwrap_or(0) * 1_000 / rustix::param::clock_ticks_per_second()
}

/// Returns the ticks since boot in which a core was idle or waited for a disk, and all ticks.
pub(crate) fn idle_and_total_ticks() -> (f64, f64) {
    let text = fs::read_to_string("/proc/stat").unwrap_or_default();
    let words = text.split_ascii_whitespace().skip(1).take(8);
    let ticks: Vec<f64> = words.filter_map(|it| it.parse().ok()).collect();
    (ticks.iter().skip(3).take(2).sum(), ticks.iter().sum())
}

/// The first line of `/proc/stat` lists user, nice, system, idle, iowait, irq, softirq and steal.
fn parse_steal_ticks(text: &str) -> Option<u64> {
    const STEAL: usize = 7;
    let numbers = text.lines().next()?.strip_prefix("cpu ")?;
    let ticks = numbers.split_ascii_whitespace().nth(STEAL)?;
    ticks.parse().ok()
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MachineInfo {
    pub(crate) processor: String,
    pub(crate) cores: usize,
    pub(crate) memory_bytes: u64,
    pub(crate) kernel: String,
}

impl MachineInfo {
    pub(crate) fn detect() -> Self {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let processors = read("/proc/cpuinfo");
        let name = processors
            .lines()
            .find(|line| line.starts_with("model name"));
        let name = name.and_then(|line| line.split_once(':'));
        Self {
            processor: name.map_or("unknown", |(_, name)| name.trim()).to_owned(),
            cores: std::thread::available_parallelism().map_or(0, Into::into),
            memory_bytes: parse_memory_field(&read("/proc/meminfo"), "MemTotal:"),
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::{Duration, Instant};

    use super::{
        CpuTime, MemoryUsage, ThreadCpuTimes, parse_schedstat_cpu_ns, parse_steal_ticks,
        wait_for_background_writes,
    };

    #[test]
    fn wait_ends_at_the_first_interval_without_writes() {
        let mut totals = [10, 20, 30, 30, 40].into_iter();
        wait_for_background_writes(|| totals.next().unwrap());
        assert_eq!(totals.as_slice(), [40]);
    }

    #[test]
    fn cpu_delta_counts_new_threads_but_not_exited_ones() {
        let times = |list: &[(u32, u64)]| ThreadCpuTimes(BTreeMap::from_iter(list.iter().copied()));
        let (before, after) = (times(&[(1, 50), (2, 70)]), times(&[(1, 53), (9, 4)]));
        assert_eq!(after.nanos_since(&before), 7);
        assert_eq!(parse_schedstat_cpu_ns("1054 33 2\n"), Some(1054));
        assert_eq!(parse_schedstat_cpu_ns(""), None);
    }

    #[test]
    fn busy_thread_accumulates_cpu_time() {
        let own = [std::process::id()];
        let before = ThreadCpuTimes::for_processes(&own).unwrap();
        let since = Instant::now();
        while ThreadCpuTimes::for_processes(&own)
            .unwrap()
            .nanos_since(&before)
            == 0
        {
            assert!(since.elapsed() < Duration::from_secs(60));
        }
    }

    #[test]
    fn parses_steal_time_from_proc_stat() {
        let text = "cpu  10 20 30 40 50 60 70 80 90 100\ncpu0 1 2 3 4 5 6 7 8 9 10\n";
        assert_eq!(parse_steal_ticks(text), Some(80));
        assert_eq!(parse_steal_ticks("cpu  1 2 3 4\n"), None, "an old kernel");
        assert_eq!(parse_steal_ticks("intr 1 2 3 4 5 6 7 8 9\n"), None);
    }

    #[test]
    fn parses_cpu_time_despite_parenthesis_in_process_name() {
        let text = "7 (a) b) S 1 7 7 0 -1 4194560 1 2 3 4 150 25 0 0 20 0 1 0 9 10 11";
        let cpu = CpuTime::parse(text, 100).unwrap();
        assert_eq!((cpu.user_us, cpu.system_us), (1_500_000, 250_000));
        assert!(CpuTime::parse("7 (a) S 1", 100).is_none());
    }

    #[test]
    fn resident_memory_is_split_into_anonymous_and_mapped() {
        let status = "Name: x\nVmHWM:\t 9 kB\nVmRSS:\t  8 kB\nRssAnon:\t 3 kB\n";
        let rollup = "00-ff ---p [rollup]\nRss:   7 kB\nPss: 6 kB\nAnonymous:   5 kB\n";
        let kibibytes = |resident: u64, own: u64, mapped: u64| MemoryUsage {
            resident_bytes: resident * 1024,
            anonymous_bytes: own * 1024,
            mapped_bytes: mapped * 1024,
            peak_bytes: 9 * 1024,
        };
        assert_eq!(MemoryUsage::parse(status, rollup), kibibytes(7, 5, 2));
        assert_eq!(MemoryUsage::parse(status, ""), kibibytes(8, 3, 5));
    }
}
