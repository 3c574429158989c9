//! Process metrics, read from the operating system at each scrape.

use std::fs;

use super::text::{PrometheusTextWriter, write_sample};

/// The name and help text of the one metric here that etcd lacks.
pub(super) const DROPPED_LINES: (&str, &str) = (
    "kvorum_log_dropped_lines_total",
    "Log lines that an output did not accept.",
);

/// `USER_HZ`, the unit of times in `/proc`, which is 100 on all supported platforms.
const TICKS_PER_SECOND: f64 = 100.0;

/// The limit of open files of the process; `None` if there is none or it cannot be read.
#[must_use]
pub fn descriptor_limit() -> Option<u64> {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current
}

/// Adds the metrics of this process, except those that cannot be read.
pub(crate) fn write_process_metrics(writer: &mut PrometheusTextWriter) {
    let mut add = |name: &'static str, help, value: Option<f64>| {
        let kind = if name.ends_with("_total") {
            "counter"
        } else {
            "gauge"
        };
        if let Some(value) = value {
            writer.add_metric_with(name, help, kind, |it| write_sample(it, name, &[], value));
        }
    };
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The command name may contain spaces and parentheses, so split after its end. `fields[0]` is field 3
    // of proc(5).
    let fields: Vec<&str> = stat
        .rsplit_once(')')
        .map_or("", |(_, rest)| rest)
        .split_whitespace()
        .collect();
    let field = |number: usize| {
        fields
            .get(number - 3)
            .and_then(|text| text.parse::<f64>().ok())
    };
    let boot = fs::read_to_string("/proc/stat").unwrap_or_default();
    let boot = boot.lines().find_map(|line| line.strip_prefix("btime "));
    let boot: Option<f64> = boot.and_then(|text| text.trim().parse().ok());
    let limits = rustix::process::getrlimit(rustix::process::Resource::As);
    let cpu_ticks = field(14).zip(field(15)).map(|(user, system)| user + system);
    add(
        "process_cpu_seconds_total",
        "CPU time used, in seconds.",
        cpu_ticks.map(|ticks| ticks / TICKS_PER_SECOND),
    );
    add(
        "process_start_time_seconds",
        "Start of the process, as Unix time.",
        boot.zip(field(22))
            .map(|(boot, start)| boot + start / TICKS_PER_SECOND),
    );
    add(
        "process_resident_memory_bytes",
        "Resident memory, in bytes.",
        field(24).map(|pages| pages * rustix::param::page_size() as f64),
    );
    add(
        "process_virtual_memory_bytes",
        "Virtual memory, in bytes.",
        field(23),
    );
    add(
        "process_virtual_memory_max_bytes",
        "Limit of virtual memory, in bytes.",
        Some(limits.current.unwrap_or(u64::MAX) as f64),
    );
    add(
        "process_network_receive_bytes_total",
        "Bytes received by the network namespace of the process.",
        read_netstat_counter("InOctets"),
    );
    add(
        "process_network_transmit_bytes_total",
        "Bytes sent by the network namespace of the process.",
        read_netstat_counter("OutOctets"),
    );
    let limit = descriptor_limit().map(|limit| limit as f64);
    add("process_max_fds", "Limit of open file descriptors.", limit);
    add("os_fd_limit", "Limit of open file descriptors.", limit);
    let open = fs::read_dir("/proc/self/fd")
        .ok()
        .map(|list| list.count() as f64);
    add("process_open_fds", "Open file descriptors.", open);
    add("os_fd_used", "Open file descriptors.", open);
    let dropped = kvorum_logging::dropped_lines() as f64;
    add(DROPPED_LINES.0, DROPPED_LINES.1, Some(dropped));
}

/// Reads an `IpExt` counter of the network namespace. The file has a line of names, then a line of values.
fn read_netstat_counter(name: &str) -> Option<f64> {
    let text = fs::read_to_string("/proc/self/net/netstat").ok()?;
    let mut lines = text.lines().filter_map(|line| line.strip_prefix("IpExt: "));
    let column = lines
        .next()?
        .split_whitespace()
        .position(|found| found == name)?;
    lines.next()?.split_whitespace().nth(column)?.parse().ok()
}
