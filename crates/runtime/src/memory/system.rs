//! Asks Linux how much memory the process has and may have.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use kvorum_config::Config;
use rustix::io::Errno;

/// `TMPFS_MAGIC` and `RAMFS_MAGIC` in `linux/magic.h`.
const IN_MEMORY_FILE_SYSTEMS: [u32; 2] = [0x0102_1994, 0x8584_58f6];

/// The memory that the kernel cannot drop, whether it is resident or swapped out, if it is known.
pub(crate) fn anonymous_bytes() -> Option<u64> {
    resident_bytes(|path| read(path).unwrap_or_default())
}

fn resident_bytes(read: impl Fn(&Path) -> String) -> Option<u64> {
    let status = read(Path::new("/proc/self/status"));
    // gVisor and Linux before 4.5 have no `RssAnon`. `VmRSS` is the last resort, because it includes the mapped segments.
    let resident = kibibyte_fields(&status, "RssAnon:")
        .or_else(|| kibibyte_fields(&read(Path::new("/proc/self/smaps")), "Anonymous:"))
        .or_else(|| kibibyte_fields(&status, "VmRSS:"))?;
    // A cgroup at its limit swaps, so the resident part alone would never reach the limit.
    Some(resident + kibibyte_fields(&status, "VmSwap:").unwrap_or(0))
}

/// The `memory.stat` of the process's cgroup, if that is of version 2 and its own limit is at most `limit_bytes`.
///
/// Only version 2 charges socket buffers to the limit. A cgroup with a higher limit, or none, may hold other programs.
pub(crate) fn socket_statistics_file(limit_bytes: u64) -> Option<PathBuf> {
    limited_cgroup(read, limit_bytes).map(|it| it.join("memory.stat"))
}

fn limited_cgroup(read: impl Fn(&Path) -> Option<String>, limit_bytes: u64) -> Option<PathBuf> {
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let group = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
    let is_limited = |directory: &PathBuf| {
        let limits = ["memory.max", "memory.high"].map(|file| read(&directory.join(file)));
        let mut limits = limits.iter().flatten().filter_map(|it| limit_in_file(it));
        limits.any(|bytes| bytes <= limit_bytes)
    };
    // A container may have its own group mounted as the root.
    let directories = [group, ""].map(|it| Path::new("/sys/fs/cgroup").join(it));
    directories.into_iter().find(is_limited)
}

/// The buffers of all sockets of a cgroup, for input and output.
pub(crate) fn socket_bytes(statistics_file: &Path) -> Option<u64> {
    let statistics = read(statistics_file)?;
    let value = statistics.lines().find_map(|it| it.strip_prefix("sock "))?;
    value.parse().ok()
}

/// The member's directories whose files are in memory. None is inside another.
pub(crate) fn tmpfs_directories(config: &Config) -> Vec<PathBuf> {
    let (member, wal) = (config.member_directory(), config.wal_directory());
    // A directory may not exist yet.
    let is_in_memory = |directory: &PathBuf| {
        let mut parents = directory.ancestors().chain([Path::new(".")]);
        let disk = parents.find_map(|path| rustix::fs::statfs(path).ok());
        disk.is_some_and(|disk| IN_MEMORY_FILE_SYSTEMS.contains(&(disk.f_type as u32)))
    };
    let mut directories = Vec::from_iter([member, wal].into_iter().filter(is_in_memory));
    directories.sort();
    directories.dedup_by(|inner, outer| inner.starts_with(outer));
    directories
}

/// The space of the files in a directory and below it, on the same file system.
pub(crate) fn file_bytes(directory: &Path) -> u64 {
    let device = fs::metadata(directory).map(|it| it.dev()).ok();
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| {
        let file = entry
            .metadata()
            .ok()
            .filter(|it| Some(it.dev()) == device)?;
        Some(if file.is_dir() {
            file_bytes(&entry.path())
        } else {
            // `stat` counts allocated space in units of 512 bytes, whatever the block size of the
            // file system is.
            512 * file.blocks()
        })
    });
    sizes.sum()
}

/// The lowest limit of the process's cgroup and its parents, or else the physical memory. `None` if it is unknown.
pub(crate) fn limit_bytes() -> Option<u64> {
    lowest_limit(read)
}

fn lowest_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let mut limits = Vec::from_iter(kibibyte_fields(
        &read(Path::new("/proc/meminfo"))?,
        "MemTotal:",
    ));
    for line in read(Path::new("/proc/self/cgroup"))?.lines() {
        let (mount, files, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            // The line of cgroup v2 names no controller. In cgroup v1, each hierarchy has a line
            // that names its own.
            [_, "", group] => ("/sys/fs/cgroup", &["memory.max", "memory.high"][..], group),
            [_, "memory", group] => (
                "/sys/fs/cgroup/memory",
                &["memory.limit_in_bytes", "memory.stat"][..],
                group,
            ),
            _ => continue,
        };
        // A container may have its own group mounted as the root, which is the last ancestor.
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            for file in files {
                limits.extend(limit_in_file(&read(
                    &Path::new(mount).join(group).join(file),
                )?));
            }
        }
    }
    limits.into_iter().min()
}

fn limit_in_file(text: &str) -> Option<u64> {
    // In cgroup v1, `memory.stat` also has the limit of parents that a container cannot see.
    let inherited = text
        .lines()
        .find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    inherited.unwrap_or(text).trim().parse().ok()
}

/// A missing or forbidden file counts as empty. `None` if the process lacks the resources to read it.
fn read(path: &Path) -> Option<String> {
    match fs::read(path).map_err(|error| Errno::from_io_error(&error)) {
        Err(Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM)) => None,
        bytes => Some(String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()),
    }
}

/// The sum of all fields with this name, in bytes. Sandboxes report 0 for a figure that they do not know.
fn kibibyte_fields(text: &str, name: &str) -> Option<u64> {
    let values = text.lines().filter_map(|line| line.strip_prefix(name));
    let numbers = values.filter_map(|value| value.split_whitespace().next()?.parse::<u64>().ok());
    Some(numbers.sum::<u64>() << 10).filter(|bytes| *bytes > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_measured_with_swap_and_without_rss_anon() {
        let smaps = "Rss: 9 kB\nAnonymous: 1 kB\nRss: 9 kB\nAnonymous: 2 kB\n";
        for (status, smaps, expected) in [
            ("VmRSS: 20 kB\nRssAnon: 5 kB\n", smaps, Some(5 << 10)),
            ("RssAnon: 5 kB\nVmSwap: 7 kB\n", smaps, Some(12 << 10)),
            ("VmRSS: 20 kB\n", smaps, Some(3 << 10)),
            ("VmRSS: 20 kB\n", "Anonymous: 0 kB\n", Some(20 << 10)),
            ("", "", None),
        ] {
            let read = |path: &Path| {
                if path.ends_with("smaps") {
                    smaps
                } else {
                    status
                }
            };
            assert_eq!(resident_bytes(|path| read(path).to_owned()), expected);
        }
    }

    #[test]
    fn sockets_of_a_cgroup_count_only_if_it_has_the_limit() {
        for (groups, file, value, expected) in [
            ("0::/a/b", "a/b/memory.max", "500\n", Some("a/b")),
            ("0::/a/b", "a/b/memory.high", "400\n", Some("a/b")),
            ("0::/docker/1", "memory.max", "500\n", Some("")),
            ("0::/a/b", "a/b/memory.max", "501\n", None),
            ("0::/a/b", "a/b/memory.max", "max\n", None),
            ("0::/a/b", "a/memory.max", "500\n", None),
            ("4:memory:/", "memory.max", "500\n", None),
        ] {
            let root = Path::new("/sys/fs/cgroup");
            let read = |path: &Path| match path.to_str().unwrap() {
                "/proc/self/cgroup" => Some(groups.to_owned()),
                _ => (path == root.join(file)).then(|| value.to_owned()),
            };
            let expected = expected.map(|it| root.join(it));
            assert_eq!(limited_cgroup(read, 500), expected, "{file}: {value}");
        }
    }

    #[test]
    fn socket_buffers_are_read_from_the_statistics() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "anon 1\nsock_throttled 2\nsock 4096\n").unwrap();
        assert_eq!(socket_bytes(file.path()), Some(4096));
    }

    /// Otherwise a lack of file descriptors would lift the limit.
    #[test]
    fn limit_is_unknown_if_a_cgroup_cannot_be_read() {
        let read = |path: &Path| match path.to_str().unwrap() {
            "/proc/meminfo" => Some("MemTotal: 2 kB\n".to_owned()),
            "/proc/self/cgroup" => Some("0::/\n".to_owned()),
            _ => None,
        };
        assert_eq!(lowest_limit(read), None);
    }

    #[test]
    fn lowest_limit_of_cgroups_and_machine_wins() {
        for (groups, file, value, expected) in [
            ("0::/a/b", "a/b/memory.max", "500\n", 500),
            ("0::/a/b", "a/memory.high", "500\n", 500),
            ("0::/", "memory.max", "max\n", 2048),
            (
                "4:memory:/task/1",
                "memory/memory.stat",
                "rss 7\nhierarchical_memory_limit 500\n",
                500,
            ),
            ("0::/a", "other/memory.max", "500\n", 2048),
            (
                "4:memory:/docker/1\n0::/",
                "memory/memory.limit_in_bytes",
                "500\n",
                500,
            ),
            (
                "4:memory:/a",
                "memory/a/memory.limit_in_bytes",
                "9223372036854771712\n",
                2048,
            ),
        ] {
            let read = |path: &Path| match path.to_str().unwrap() {
                "/proc/meminfo" => "MemTotal:   2 kB\n",
                "/proc/self/cgroup" => groups,
                path if path.strip_prefix("/sys/fs/cgroup/") == Some(file) => value,
                _ => "",
            };
            assert_eq!(
                lowest_limit(|path| Some(read(path).to_owned())),
                Some(expected),
                "{file}"
            );
        }
    }
}
