//! Delays of disk and network. They are injected from outside, so that they are the same for every server.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

use super::slow_link;

/// The Go program that delays syncs.
const SLOW_DISK: &str = "slowdisk";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Delays {
    /// For each durable write.
    pub(crate) sync: Duration,
    /// From one member to another, in each direction.
    pub(crate) link: Duration,
}

impl Delays {
    /// The least time for a write through the leader: the append, a follower's sync, and its acknowledgement.
    /// The leader syncs meanwhile.
    pub(crate) fn required_through_leader(self) -> Duration {
        self.sync + 2 * self.link
    }

    /// A follower also has to forward the proposal, and to hear of the commit.
    pub(crate) fn required_through_follower(self) -> Duration {
        self.required_through_leader() + 2 * self.link
    }

    /// Measures what these delays come to without load, including the real disk and late timers.
    pub(crate) fn measure(self, go_programs: &Path, directory: &Path) -> Result<Self> {
        let mut probe = Command::new(go_programs.join(SLOW_DISK));
        probe.arg("probe").arg(directory.join("sync-probe"));
        let output = self.with_slow_disk(go_programs, &probe).output()?;
        ensure!(
            output.status.success(),
            "cannot time a delayed sync: {output:?}"
        );
        Ok(Self {
            sync: Duration::from_nanos(String::from_utf8(output.stdout)?.trim().parse()?),
            link: slow_link::measure_transit_time(self.link)?,
        })
    }

    /// Wraps the program and arguments of `command`. The program keeps the wrapper's process ID.
    pub(super) fn with_slow_disk(self, go_programs: &Path, command: &Command) -> Command {
        let mut wrapper = Command::new(go_programs.join(SLOW_DISK));
        wrapper
            .args(["run", &format!("{}ns", self.sync.as_nanos())])
            .arg(command.get_program())
            .args(command.get_args());
        wrapper
    }
}

/// Holds the syncs of a process that runs under [`SLOW_DISK`], by pausing its only child, which lets each sync continue.
pub(super) fn stall_disk(pid: u32, duration: Duration) -> Result<()> {
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
    let supervisor = children.trim().parse().ok().and_then(Pid::from_raw);
    let supervisor =
        supervisor.with_context(|| format!("process {pid} does not run under {SLOW_DISK}"))?;
    kill_process(supervisor, Signal::STOP)?;
    // The stall itself: the disk calls wait for as long as their supervisor is stopped.
    std::thread::sleep(duration);
    Ok(kill_process(supervisor, Signal::CONT)?)
}
