//! Asks Linux how much memory the process has and may have.

use std::fs;
use std::path::Path;

/// Resident memory that the kernel cannot reclaim, or 0 if it is unknown.
pub(super) fn used_bytes() -> u64 {
    kibibyte_field(&read(Path::new("/proc/self/status")), "RssAnon:").unwrap_or(0)
}

/// The lowest limit of the process's cgroup and its parents, or else the physical memory.
pub(super) fn limit_bytes() -> Option<u64> {
    lowest_limit(read)
}

fn lowest_limit(read: impl Fn(&Path) -> String) -> Option<u64> {
    let mut limits = Vec::from_iter(kibibyte_field(
        &read(Path::new("/proc/meminfo")),
        "MemTotal:",
    ));
    for line in read(Path::new("/proc/self/cgroup")).lines() {
        let (mount, files, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("/sys/fs/cgroup", &["memory.max", "memory.high"][..], group),
            [_, "memory", group] => (
                "/sys/fs/cgroup/memory",
                &["memory.limit_in_bytes"][..],
                group,
            ),
            _ => continue,
        };
        // A container may have its own group mounted as the root, which is the last ancestor.
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let texts = files
                .iter()
                .map(|file| read(&Path::new(mount).join(group).join(file)));
            limits.extend(texts.filter_map(|text| text.trim().parse::<u64>().ok()));
        }
    }
    limits.into_iter().min()
}

fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

fn kibibyte_field(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(value.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_limit_of_cgroups_and_machine_wins() {
        for (groups, file, value, expected) in [
            ("0::/a/b", "a/b/memory.max", "500\n", 500),
            ("0::/a/b", "a/memory.high", "500\n", 500),
            ("0::/", "memory.max", "max\n", 2048),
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
                lowest_limit(|path| read(path).to_owned()),
                Some(expected),
                "{file}"
            );
        }
    }
}
