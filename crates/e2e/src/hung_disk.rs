//! Hangs the disk of a running server: strace holds every thread that enters a sync or a positioned write.
//!
//! Sockets and log output keep working, though each system call is slower while strace is attached.

use std::process::Command;

use crate::peers::record_skip;
use crate::process::BackgroundProcess;
use crate::server::START_LIMIT;
use crate::warnings::{self, causes};

const DISK_CALLS: &str = "fsync,fdatasync,pwrite64,pwritev,pwritev2";

/// A hung disk. When this is dropped, the waiting calls continue and succeed.
pub struct HungDisk {
    _strace: BackgroundProcess,
}

impl HungDisk {
    /// Hangs all later disk writes of process `pid`. Records a skip and returns `None` if it cannot be traced.
    pub fn of_process(pid: u32) -> Option<Self> {
        Self::inject(pid, "delay_enter=3600s")
    }

    /// Like [`Self::of_process`], but the writes fail at once with an error such as `ENOSPC`.
    pub fn failing_with(pid: u32, error: &str) -> Option<Self> {
        warnings::allow(causes::FULL_DISK);
        Self::inject(pid, &format!("error={error}"))
    }

    /// Like [`Self::of_process`], but each write goes on after this many milliseconds.
    pub fn slowed(pid: u32, millis: u64) -> Option<Self> {
        Self::inject(pid, &format!("delay_enter={millis}ms"))
    }

    fn inject(pid: u32, effect: &str) -> Option<Self> {
        if let Err(error) = Command::new("strace").arg("-V").output() {
            record_skip("strace", &format!("cannot start it: {error}"));
            return None;
        }
        let strace = BackgroundProcess::spawn(
            Command::new("strace")
                .args(["-f", "-o/dev/null", &format!("-p{pid}")])
                .arg(format!("-etrace={DISK_CALLS}"))
                .arg(format!("-einject={DISK_CALLS}:{effect}")),
        );
        let attached = strace.wait_for_output_line(" attached", 0, START_LIMIT);
        if attached.is_none() {
            record_skip("ptrace", &strace.output_lines().join(" "));
        }
        attached.map(|_| Self { _strace: strace })
    }
}
