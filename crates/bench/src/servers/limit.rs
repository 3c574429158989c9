//! Limits the memory of processes, including page cache, with a cgroup.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use anyhow::{Context, Result, ensure};

const LIMIT_FILE_V1: &str = "memory.limit_in_bytes";
const LIMIT_FILE_V2: &str = "memory.max";

/// Read once, because [`enable_memory_controller`] moves this process.
static OWN_CGROUPS: LazyLock<String> =
    LazyLock::new(|| fs::read_to_string("/proc/self/cgroup").unwrap_or_default());

/// A memory-limited cgroup, removed on drop if its processes have exited.
pub(super) struct MemoryCgroup(PathBuf);

impl MemoryCgroup {
    /// Creates a cgroup limited to `bytes`, below this process's own, whose limits thus still apply.
    ///
    /// # Errors
    /// If cgroups are unavailable or not writable.
    pub(super) fn new(name: &str, bytes: u64) -> Result<Self> {
        let (parent, limit) = find_memory_cgroup(&OWN_CGROUPS)
            .context("cannot limit the server's memory: this process has no cgroup")?;
        if limit == LIMIT_FILE_V2 {
            enable_memory_controller(&parent)
                .with_context(|| format!("cannot limit memory below {}", parent.display()))?;
        }
        let group = Self(parent.join(name));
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

/// Returns the directory of the memory cgroup in a `/proc/PID/cgroup`, and the name of its limit file.
fn find_memory_cgroup(list: &str) -> Option<(PathBuf, &'static str)> {
    let layouts = [
        (":memory:/", "/sys/fs/cgroup/memory", LIMIT_FILE_V1),
        ("::/", "/sys/fs/cgroup", LIMIT_FILE_V2),
    ];
    layouts.into_iter().find_map(|(marker, mount, limit)| {
        let (_, path) = list.lines().find_map(|line| line.split_once(marker))?;
        Some((Path::new(mount).join(path), limit))
    })
}

/// In version 2, only a cgroup without processes can limit its children, so this process first moves into a child.
fn enable_memory_controller(own: &Path) -> Result<()> {
    let control = own.join("cgroup.subtree_control");
    if fs::read_to_string(&control)?.contains("memory") {
        return Ok(());
    }
    let pid = std::process::id().to_string();
    let processes = fs::read_to_string(own.join("cgroup.procs"))?;
    ensure!(
        processes.lines().all(|it| it == pid),
        "the cgroup has other processes; run bench under `systemd-run --scope -p Delegate=yes`"
    );
    let child = own.join("kvorum-bench");
    fs::create_dir_all(&child)?;
    fs::write(child.join("cgroup.procs"), pid)?;
    Ok(fs::write(control, "+memory")?)
}

#[cfg(test)]
mod tests {
    use super::{LIMIT_FILE_V1, LIMIT_FILE_V2, find_memory_cgroup};

    #[test]
    fn finds_own_cgroup_in_both_versions() {
        assert_eq!(
            find_memory_cgroup("0::/other\n4:memory:/jobs/7\n"),
            Some(("/sys/fs/cgroup/memory/jobs/7".into(), LIMIT_FILE_V1))
        );
        assert_eq!(
            find_memory_cgroup("0::/run.scope\n"),
            Some(("/sys/fs/cgroup/run.scope".into(), LIMIT_FILE_V2))
        );
        assert_eq!(find_memory_cgroup("1:cpu:/\n"), None);
    }
}
