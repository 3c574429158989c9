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

/// Resource usage of this process. Values that cannot be read are `None`.
#[derive(Debug, Default)]
struct ProcessStats {
    cpu_seconds: Option<f64>,
    start_seconds: Option<f64>,
    virtual_bytes: Option<f64>,
    resident_bytes: Option<f64>,
    open_descriptors: Option<f64>,
    max_descriptors: Option<f64>,
    max_virtual_bytes: Option<f64>,
    received_bytes: Option<f64>,
    transmitted_bytes: Option<f64>,
}

/// The limit of open files of the process; `None` if there is none or it cannot be read.
#[must_use]
pub fn descriptor_limit() -> Option<u64> {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current
}

impl ProcessStats {
    fn read() -> Self {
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
        Self {
            cpu_seconds: field(14)
                .zip(field(15))
                .map(|(user, system)| (user + system) / TICKS_PER_SECOND),
            start_seconds: boot
                .zip(field(22))
                .map(|(boot, start)| boot + start / TICKS_PER_SECOND),
            virtual_bytes: field(23),
            resident_bytes: field(24).map(|pages| pages * rustix::param::page_size() as f64),
            open_descriptors: fs::read_dir("/proc/self/fd")
                .ok()
                .map(|list| list.count() as f64),
            max_descriptors: descriptor_limit().map(|limit| limit as f64),
            max_virtual_bytes: Some(limits.current.map_or(u64::MAX as f64, |limit| limit as f64)),
            received_bytes: read_netstat_counter("InOctets"),
            transmitted_bytes: read_netstat_counter("OutOctets"),
        }
    }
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

pub(super) fn write_process_metrics(writer: &mut PrometheusTextWriter) {
    let stats = ProcessStats::read();
    let rows = [
        (
            "process_cpu_seconds_total",
            "CPU time used, in seconds.",
            stats.cpu_seconds,
        ),
        (
            "process_max_fds",
            "Limit of open file descriptors.",
            stats.max_descriptors,
        ),
        (
            "process_open_fds",
            "Open file descriptors.",
            stats.open_descriptors,
        ),
        (
            "process_resident_memory_bytes",
            "Resident memory, in bytes.",
            stats.resident_bytes,
        ),
        (
            "process_start_time_seconds",
            "Start of the process, as Unix time.",
            stats.start_seconds,
        ),
        (
            "process_virtual_memory_bytes",
            "Virtual memory, in bytes.",
            stats.virtual_bytes,
        ),
        (
            "process_virtual_memory_max_bytes",
            "Limit of virtual memory, in bytes.",
            stats.max_virtual_bytes,
        ),
        (
            "process_network_receive_bytes_total",
            "Bytes received by the network namespace of the process.",
            stats.received_bytes,
        ),
        (
            "process_network_transmit_bytes_total",
            "Bytes sent by the network namespace of the process.",
            stats.transmitted_bytes,
        ),
        (
            "os_fd_limit",
            "Limit of open file descriptors.",
            stats.max_descriptors,
        ),
        (
            "os_fd_used",
            "Open file descriptors.",
            stats.open_descriptors,
        ),
        (
            DROPPED_LINES.0,
            DROPPED_LINES.1,
            Some(kvorum_logging::dropped_lines() as f64),
        ),
    ];
    for (name, help, value) in rows {
        let kind = if name.ends_with("_total") {
            "counter"
        } else {
            "gauge"
        };
        writer.add_metric_with(name, help, kind, |text| {
            if let Some(value) = value {
                write_sample(text, name, &[], value);
            }
        });
    }
}
