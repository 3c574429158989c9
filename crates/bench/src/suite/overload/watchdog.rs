//! Enforces a memory limit like the kernel's OOM killer, without needing a cgroup.

use rustix::process::{Pid, Signal, kill_process};

use crate::usage;

pub(super) struct MemoryWatchdog {
    /// Our own children. Their IDs cannot be reused until we wait for them.
    running: Vec<u32>,
    limit_bytes: u64,
    /// The most anonymous memory seen in one process.
    pub(super) peak_bytes: u64,
    /// Processes that were killed or exited by themselves.
    pub(super) kills: u32,
}

impl MemoryWatchdog {
    pub(super) fn new(running: Vec<u32>, limit_bytes: u64) -> Self {
        Self {
            running,
            limit_bytes,
            peak_bytes: 0,
            kills: 0,
        }
    }

    pub(super) fn kill_processes_over_limit(&mut self) {
        self.running.retain(|&pid| {
            // A process that has exited has no memory.
            let bytes = usage::approximate_anonymous_bytes(&[pid]).unwrap_or(0);
            self.peak_bytes = self.peak_bytes.max(bytes);
            if bytes > self.limit_bytes
                && let Some(pid) = Pid::from_raw(pid.cast_signed())
            {
                // The process may have just exited.
                let _ = kill_process(pid, Signal::KILL);
            }
            let survives = (1..=self.limit_bytes).contains(&bytes);
            self.kills += u32::from(!survives);
            survives
        });
    }
}
