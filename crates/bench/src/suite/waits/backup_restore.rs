//! A restore from a continuous backup in a folder, just before its next daily base.
//!
//! The log is that of 100 Kubernetes nodes: ten heartbeats per second, and a compaction every five minutes. It is
//! written at 200 times that speed. The shortest upload interval keeps its objects small, as a real day's are.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use kvorum_proto::etcdserverpb::{RangeRequest, RangeResponse};
use prost::bytes::Bytes;

use super::contents::{Contents, HEARTBEATS};
use crate::api;
use crate::endpoint::ServerEndpoint;
use crate::load::LoadConfig;
use crate::measure::{self, RunDurations};
use crate::suite::stopwatch::Stopwatch;
use crate::suite::{ScenarioContext, backup, ensure_no_failed_calls, fixed_rate_puts};
use crate::target::TargetServers;

const COMPACTIONS_PER_DAY: f64 = 288.0;
const PUTS_PER_SECOND: f64 = 2000.0;
/// The time that the writes between two compactions take at that rate.
const COMPACTION_INTERVAL: Duration = Duration::from_millis(1500);

pub(in crate::suite) fn back_up_and_restore(
    context: &ScenarioContext<'_>,
    contents: Contents,
    share: f64,
) -> Result<Stopwatch> {
    let mut servers = contents.start_member(context.servers.setup.clone(), share)?;
    let folder = std::path::absolute(servers.directory().join("backup"))?;
    let url = format!("file://{}", folder.display());
    servers.add_flag(format!("--kvorum-backup-url={url}"));
    servers.add_flag("--kvorum-backup-interval=1ms".to_owned());
    backup::restart(&mut servers)?;
    backup::wait_until_shipped(&servers)?;

    let target = servers.target_all_members();
    let mut stopwatch = Stopwatch::default();
    stopwatch.record("writes", write_log(&target, share)? as f64);
    backup::wait_until_shipped(&servers)?;
    let original = read_key_count_and_heartbeats(target.first_endpoint()?)?;
    stopwatch.record("keys", original.0 as f64);

    servers.wipe(0)?;
    stopwatch.time_floors(&list_files(&folder)?, servers.directory())?;
    servers.setup = context.servers.setup.clone();
    servers.add_flag(format!("--kvorum-restore={url}"));
    stopwatch.time_start("restore", &mut servers, 0)?;
    // A restore raises the revision, so the hash cannot be compared.
    ensure!(
        read_key_count_and_heartbeats(target.first_endpoint()?)? == original,
        "the restored member lacks keys, or the last writes of the log"
    );
    Ok(stopwatch)
}

/// Returns the number of writes.
fn write_log(target: &TargetServers, days: f64) -> Result<i64> {
    let endpoint = target.first_endpoint()?;
    let puts = LoadConfig {
        has_distinct_values: true,
        ..fixed_rate_puts(HEARTBEATS, PUTS_PER_SECOND)
    };
    let intervals = days * COMPACTIONS_PER_DAY;
    let times = RunDurations {
        warm_up: Duration::ZERO,
        window: COMPACTION_INTERVAL.mul_f64(intervals / intervals.ceil()),
    };
    let (_, first) = api::key_count_and_revision(endpoint)?;
    let mut revision = first;
    for _ in 0..intervals.ceil() as u64 {
        ensure_no_failed_calls(measure::measure_load(&puts, target, times)?)?;
        api::compact(endpoint, revision, false)?;
        revision = api::key_count_and_revision(endpoint)?.1;
    }
    Ok(revision - first)
}

/// Each heartbeat has its version and its value.
fn read_key_count_and_heartbeats(endpoint: &ServerEndpoint) -> Result<(u64, Vec<(i64, Bytes)>)> {
    let request = RangeRequest {
        key: HEARTBEATS.key(0).into(),
        range_end: HEARTBEATS.key(HEARTBEATS.count).into(),
        ..RangeRequest::default()
    };
    let response: RangeResponse =
        api::call_unary(endpoint, api::RANGE, &request, api::LONG_CALL_TIMEOUT)?;
    let heartbeats = response.kvs.into_iter().map(|it| (it.version, it.value));
    Ok((
        api::key_count_and_revision(endpoint)?.0,
        heartbeats.collect(),
    ))
}

pub(in crate::suite) fn list_files(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(list_files(&path)?);
        } else {
            files.push(path);
        }
    }
    Ok(files)
}
