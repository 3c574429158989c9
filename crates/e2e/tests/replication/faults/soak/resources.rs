//! Detects leaks of memory, open files, connections and threads.

use std::fs;

#[derive(Clone, Copy, Debug)]
pub(super) struct ResourceUsage {
    anonymous_mib: u64,
    files: u64,
    threads: u64,
    /// The TCP sockets of the member's host, in any state.
    connections: u64,
}

impl ResourceUsage {
    pub(super) fn of_process(pid: u32) -> Self {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the member exists");
        let field = |name| -> Option<u64> {
            status
                .split_once(name)?
                .1
                .split_whitespace()
                .next()?
                .parse()
                .ok()
        };
        let count_sockets = |table| {
            let table = fs::read_to_string(format!("/proc/{pid}/net/{table}"));
            table.unwrap_or_default().lines().skip(1).count() as u64
        };
        let files = fs::read_dir(format!("/proc/{pid}/fd")).expect("the member exists");
        Self {
            anonymous_mib: field("RssAnon:").expect("the member is running") / 1024,
            files: files.count() as u64,
            threads: field("Threads:").expect("the member is running"),
            connections: ["tcp", "tcp6"].map(count_sockets).iter().sum(),
        }
    }

    /// The bounds are several times what a member of a quiet cluster of six needs.
    pub(super) fn is_bounded(&self) -> bool {
        self.files <= 200 && self.threads <= 80 && self.connections <= 1500
    }
}

/// Names the resources of which every late sample has clearly more than every early one. Buffers that fill and drain
/// in cycles do not count.
pub(super) fn find_leaks(early: &[ResourceUsage], late: &[ResourceUsage]) -> Vec<String> {
    let leak = |name: &str, amount: fn(&ResourceUsage) -> u64, slack: u64| {
        let (before, after) = (
            early.iter().map(amount).max()?,
            late.iter().map(amount).min()?,
        );
        (after > before + slack).then(|| format!("{name} grew from {before} to {after}"))
    };
    let leaks = [
        leak("memory in MiB", |usage| usage.anonymous_mib, 48),
        leak("open files", |usage| usage.files, 12),
        leak("threads", |usage| usage.threads, 6),
        leak("connections", |usage| usage.connections, 90),
    ];
    leaks.into_iter().flatten().collect()
}

#[test]
fn steady_growth_is_a_leak_but_cycles_are_not() {
    let samples = |amounts: [u64; 2]| {
        amounts.map(|amount| ResourceUsage {
            anonymous_mib: amount,
            files: amount,
            threads: amount,
            connections: amount,
        })
    };
    assert_eq!(
        find_leaks(&samples([10, 100]), &samples([200, 300])).len(),
        4
    );
    assert_eq!(
        find_leaks(&samples([10, 100]), &samples([90, 300])).len(),
        0
    );
}
