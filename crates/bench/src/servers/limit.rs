//! Limits the memory of processes, including page cache, with a cgroup.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

/// Mount point, identifying file and limit file of cgroup v2 and v1.
const CGROUP_LAYOUTS: [(&str, &str, &str); 2] = [
    ("/sys/fs/cgroup", "cgroup.controllers", "memory.max"),
    (
        "/sys/fs/cgroup/memory",
        "memory.limit_in_bytes",
        "memory.limit_in_bytes",
    ),
];

/// A memory-limited cgroup, removed on drop if its processes have exited.
pub(super) struct MemoryCgroup(PathBuf);

impl MemoryCgroup {
    /// Creates a cgroup limited to `bytes`.
    ///
    /// # Errors
    /// If cgroups are unavailable or not writable.
    pub(super) fn new(name: &str, bytes: u64) -> Result<Self> {
        let home = CGROUP_LAYOUTS
            .iter()
            .find(|(home, sign, _)| Path::new(home).join(sign).exists());
        let (home, _, limit) = home.context("cannot limit the server's memory: no memory cgroup controller found under /sys/fs/cgroup")?;
        let group = Self(Path::new(home).join(name));
        fs::create_dir(&group.0)
            .with_context(|| format!("cannot create cgroup {}", group.0.display()))?;
        fs::write(group.0.join(limit), bytes.to_string()).with_context(|| {
            format!(
                "cannot set the memory limit of cgroup {}",
                group.0.display()
            )
        })?;
        Ok(group)
    }

    /// Returns a shell command that joins the cgroup and then execs `binary`.
    pub(super) fn command_in_cgroup(&self, binary: &Path) -> Command {
        let mut command = Command::new("sh");
        command
            .args(["-c", "echo $$ > \"$0\" && exec \"$@\""])
            .arg(self.0.join("cgroup.procs"))
            .arg(binary);
        command
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        // Removing the cgroup fails harmlessly if it still has processes.
        let _ = fs::remove_dir(&self.0);
    }
}
