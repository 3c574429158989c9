//! Hangs the leader's disk: strace holds every thread that enters a sync or a positioned write.

use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use super::flood::sleep_until;
use crate::results::RoundOutcome;
use crate::suite::failover::FailoverClient;
use crate::target::TargetServers;

const DISK_CALLS: &str = "fsync,fdatasync,pwrite64,pwritev,pwritev2";

/// Measures the longest gap in a steady flow of puts that starts on the leader, and keeps the disk hanging until `until`.
pub(super) fn measure_write_gap(
    members: &TargetServers,
    leader: usize,
    until: Instant,
) -> Result<RoundOutcome> {
    let leader_pid = members.pids[leader];
    // Puts through a follower would show no gap, because they do not need the leader's disk.
    let mut endpoints = members.endpoints.clone();
    endpoints.rotate_left(leader);
    let mut command = Command::new("strace");
    command
        .args(["-f", "-o/dev/null", &format!("-p{leader_pid}")])
        .arg(format!("-etrace={DISK_CALLS}"))
        .arg(format!("-einject={DISK_CALLS}:delay_enter=3600s"))
        .stderr(Stdio::piped());
    let mut strace = None;
    let client = FailoverClient::open(&endpoints)?.leaving_after_error();
    let impact = client.measure_disruption(|| {
        strace = Some(
            command
                .spawn()
                .context("cannot run strace to hang the leader's disk")?,
        );
        Ok(())
    });
    if let Some(mut strace) = strace {
        sleep_until(until);
        strace.kill()?;
        let output = strace.wait_with_output()?.stderr;
        let output = String::from_utf8_lossy(&output);
        ensure!(
            output.contains(" attached"),
            "cannot hang the leader's disk: {output}"
        );
    }
    Ok(RoundOutcome::default().with_figure("resume_s", impact?.longest_gap.as_secs_f64()))
}
