//! The thread that measures the memory of the process.

use std::io;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use kvorum_config::Config;
use kvorum_member::condition::{Resource, Trouble};
use kvorum_member::consensus::Shortage;
use kvorum_member::core::CoreInput;
use tracing::{info, warn};

use crate::MemberHandle;
use crate::memory::{current_limit_bytes, system};
pub use kvorum_threads::free_memory::set_hook as set_thread_release_hook;

/// The next measurement comes before memory can run short at this rate of growth.
const GROWTH_BYTES_PER_MILLISECOND: u64 = 2 << 20;
const INTERVAL_MIN: Duration = Duration::from_millis(20);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Measuring takes at most one part in this many of the time, also with thousands of files on a tmpfs.
const IDLE_FACTOR: u32 = 10;

/// Memory that is released has to be faulted in again, so it is not done more often.
const RELEASE_INTERVAL: Duration = Duration::from_millis(100);

/// A container can be resized while it runs.
const LIMIT_INTERVAL: Duration = Duration::from_secs(1);

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

static RELEASE_HOOK: OnceLock<fn()> = OnceLock::new();

/// Names a function that makes the allocator return its free memory to the OS. A member calls it when memory is tight.
/// Only the first call has an effect.
pub fn set_release_hook(release: fn()) {
    let _ = RELEASE_HOOK.set(release);
}

/// Measures once, and then on a thread of its own, because the load that takes the memory also saturates the runtime.
///
/// # Errors
/// The thread cannot be started.
pub fn spawn_monitor_thread(member: MemberHandle, config: &Config) -> io::Result<()> {
    let now = Instant::now();
    let mut monitor = MemoryMonitor {
        member,
        tmpfs_directories: system::tmpfs_directories(config),
        limit_flag: config.kvorum_memory_limit,
        next_limit_read: now,
        socket_statistics_file: None,
        anonymous_bytes: 0,
        scan_times: [Duration::ZERO; 2],
        next_release: now,
        next_warning: now,
        refuses_since: None,
        refuses_all_since: None,
        shortage: None,
        auth_size: (0, 0),
    };
    let limit_bytes = monitor.member.memory().plan().limit_bytes.unwrap_or(0);
    info!(limit_bytes, "set the memory limit");
    if !monitor.tmpfs_directories.is_empty() {
        info!(directories = ?monitor.tmpfs_directories, "files on a tmpfs count against the memory limit");
    }
    let mut pause = monitor.measure();
    if monitor.anonymous_bytes == 0 && limit_bytes > 0 {
        warn!("cannot read the memory use from /proc/self; the member may exceed its memory limit");
    }
    let run = move || {
        while !monitor.member.is_stopping() && !kvorum_threads::is_stopping() {
            kvorum_threads::sleep(pause);
            pause = monitor.measure();
        }
    };
    kvorum_threads::spawn("memory", run).map(drop)
}

struct MemoryMonitor {
    member: MemberHandle,
    tmpfs_directories: Vec<PathBuf>,
    limit_flag: Option<u64>,
    next_limit_read: Instant,
    /// Where the cgroup that has the limit tells the memory of its sockets.
    socket_statistics_file: Option<PathBuf>,
    /// The last measurement that succeeded.
    anonymous_bytes: u64,
    /// How long the last two scans of the tmpfs took.
    scan_times: [Duration; 2],
    next_release: Instant,
    next_warning: Instant,
    refuses_since: Option<Instant>,
    refuses_all_since: Option<Instant>,
    /// As last told to the core.
    shortage: Option<Shortage>,
    /// An auth revision, and the size of its users and roles.
    auth_size: (u64, u64),
}

impl MemoryMonitor {
    /// Returns the time until the next measurement.
    fn measure(&mut self) -> Duration {
        self.follow_limit();
        let (started, plan) = (Instant::now(), self.member.memory().plan());
        let reserved_bytes = self.member.with_read_view(|view| {
            let auth = &view.cluster.auth;
            // Measuring the users and roles visits them all, so it is repeated only after they have changed.
            if self.auth_size.0 != auth.status().revision {
                self.auth_size = (auth.status().revision, auth.encoded_bytes());
            }
            plan.reserved_bytes(view, self.auth_size.1)
        });
        let scan_started = Instant::now();
        let file_bytes: u64 = self
            .tmpfs_directories
            .iter()
            .map(|it| system::file_bytes(it))
            .sum();
        self.scan_times = [self.scan_times[1], scan_started.elapsed()];
        let kernel_bytes = file_bytes + self.socket_bytes();
        let mut used_bytes = self.measure_anonymous_bytes() + kernel_bytes;
        // The allocator keeps freed memory, which must not be the reason to hold back writes.
        if used_bytes + reserved_bytes >= plan.tight_bytes()
            && started >= self.next_release
            && let Some(release) = RELEASE_HOOK.get()
        {
            release();
            self.next_release = Instant::now() + RELEASE_INTERVAL;
            used_bytes = self.measure_anonymous_bytes() + kernel_bytes;
        }
        let needed_bytes = used_bytes + reserved_bytes;
        self.member.memory().record_need(needed_bytes);
        self.report(used_bytes, reserved_bytes, started);
        self.tell_core(needed_bytes, started);
        let free_bytes = plan.percent(100).saturating_sub(used_bytes);
        self.member.memory().pressure().set_free_bytes(free_bytes);
        let headroom = plan.tight_bytes().saturating_sub(needed_bytes);
        pause_after(headroom, self.scan_times)
    }

    fn tell_core(&mut self, needed_bytes: u64, now: Instant) {
        let plan = self.member.memory().plan();
        let since = self.refuses_all_since.unwrap_or(now);
        self.refuses_all_since = (plan.write_bytes_max(needed_bytes) == 0).then_some(since);
        let refused_for = self.refuses_all_since.map_or(Duration::ZERO, |it| now - it);
        let is_aside = self.member.condition().aside() == Some(Trouble::FullMemory);
        let shortage = plan.shortage(needed_bytes, refused_for, is_aside);
        if std::mem::replace(&mut self.shortage, shortage) != shortage {
            let input = CoreInput::Shortage(Resource::Memory, shortage);
            self.member.send_core_input(input);
        }
    }

    fn measure_anonymous_bytes(&mut self) -> u64 {
        self.anonymous_bytes = system::anonymous_bytes().unwrap_or(self.anonymous_bytes);
        self.anonymous_bytes
    }

    /// The transport knows only the output for clients. A cgroup also counts input, peers and closed connections.
    fn socket_bytes(&self) -> u64 {
        let charged = self
            .socket_statistics_file
            .as_deref()
            .and_then(system::socket_bytes);
        let output = self.member.memory().budget().sockets().bytes() as u64;
        output.max(charged.unwrap_or(0))
    }

    fn follow_limit(&mut self) {
        let now = Instant::now();
        if now < self.next_limit_read {
            return;
        }
        self.next_limit_read = now + LIMIT_INTERVAL;
        let previous_bytes = self.member.memory().plan().limit_bytes;
        if let Some(limit_bytes) = current_limit_bytes(self.limit_flag)
            && Some(limit_bytes) != previous_bytes
        {
            info!(limit_bytes, previous_bytes, "the memory limit has changed");
            self.member.memory().set_limit(limit_bytes);
        }
        let limit_bytes = self.member.memory().plan().limit_bytes;
        self.socket_statistics_file = limit_bytes.and_then(system::socket_statistics_file);
    }

    fn report(&mut self, used_bytes: u64, reserved_bytes: u64, now: Instant) {
        let (metrics, plan) = (self.member.metrics(), self.member.memory().plan());
        metrics.memory_used.set(used_bytes as f64);
        metrics.memory_reserved.set(reserved_bytes as f64);
        let refuses = plan.write_bytes_max(used_bytes + reserved_bytes) < u64::MAX;
        self.refuses_since = refuses.then(|| self.refuses_since.unwrap_or(now));
        let refused_for = self
            .refuses_since
            .map_or(Duration::ZERO, |since| now - since);
        metrics.memory_full.set(refused_for.as_secs_f64());
        if refuses && now >= self.next_warning {
            self.next_warning = now + WARNING_INTERVAL;
            warn!(
                used_bytes,
                reserved_bytes,
                limit_bytes = plan.limit_bytes,
                remedy = "delete keys and compact, or give the member more memory (--kvorum-memory-limit)",
                "memory is near its limit; writes that add data may wait or be refused"
            );
        }
    }
}

fn pause_after(headroom_bytes: u64, [earlier_scan, last_scan]: [Duration; 2]) -> Duration {
    let interval = Duration::from_millis(headroom_bytes / GROWTH_BYTES_PER_MILLISECOND);
    // One long scan only shows that the thread had to wait, and writes go on unchecked during the pause.
    let scan = earlier_scan.min(last_scan);
    (interval.clamp(INTERVAL_MIN, INTERVAL_MAX)).max(IDLE_FACTOR * scan)
}

#[cfg(test)]
mod tests {
    use super::{Duration, INTERVAL_MIN, pause_after};

    #[test]
    fn one_stalled_measurement_does_not_delay_the_next() {
        let (quick, slow) = (Duration::from_micros(50), Duration::from_millis(300));
        assert_eq!(pause_after(0, [quick, slow]), INTERVAL_MIN);
        assert_eq!(pause_after(0, [slow, slow]), Duration::from_secs(3));
    }
}
