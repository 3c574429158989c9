//! The start of a Kubernetes watch cache: list all pods at one revision, then watch from there.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kvorum_proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use prost::Message;

use super::{ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, SuiteSize};
use crate::endpoint::ServerEndpoint;
use crate::fan_out::BackgroundWatchers;
use crate::fields::{ChunkedFields, ProtobufFields, header_revision};
use crate::http2::GrpcConnection;
use crate::keys::{self, KeySpace};
use crate::results::RoundOutcome;
use crate::target::TargetServers;
use crate::usage::{self, CpuTime};
use crate::{api, floor, load};

/// Maximum wait for a page or for the first event.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_millis(5);

pub(super) fn scenario_group(size: SuiteSize) -> ScenarioGroup {
    let pods = KeySpace {
        count: size.pick(50, 150_000, 150_000),
        key_bytes: 64,
        value_bytes: 10_000,
    };
    let page_keys = size.pick(20, 10_000, 10_000);
    let description = format!(
        "watch cache start: list {} pods of 10 KB, then watch",
        size.pick("50", "150,000", "150,000")
    );
    let run_round = move |context: &mut ScenarioContext<'_>| {
        measure_start(&context.servers.target_all_members(), pods, page_keys)
    };
    ScenarioGroup {
        fixture: ScenarioClusterSpec::preloaded(1, pods).with_large_quota(),
        scenarios: vec![
            ScenarioSpec::new("watch-cache", &description, run_round)
                .with_figure("seconds", "time until the first event", "s")
                .with_figure("floor", "time to move the bytes between bare sockets", "s")
                .with_figure("ratio", "time relative to the floor", "×")
                .with_figure("repeat_seconds", "time of an immediate repeat", "s")
                .with_figure("repeat_ratio", "the repeat relative to the floor", "×")
                .with_figure("cpu", "server CPU", "s")
                .with_figure("generator_cpu", "generator CPU", "s")
                .with_figure("growth", "peak growth of anonymous memory", "MB")
                // A server that keeps its heap from the previous round shows little growth.
                .with_figure("peak", "peak anonymous memory", "MB"),
        ],
    }
}

fn measure_start(target: &TargetServers, pods: KeySpace, page_keys: u64) -> Result<RoundOutcome> {
    let pids = &target.pids;
    let before = usage::approximate_anonymous_bytes(pids)?;
    let (server, own) = (
        CpuTime::for_processes(pids)?,
        CpuTime::for_current_process()?,
    );
    let time_start = || {
        let began = Instant::now();
        let revision = list_pods(target.first_endpoint()?, pods, page_keys)?;
        watch_until_first_event(target, pods, revision)?;
        Ok(began.elapsed())
    };
    let (took, peak) = sample_peak_memory_during(pids, time_start)?;
    let server = CpuTime::for_processes(pids)?.since(server);
    let own = CpuTime::for_current_process()?.since(own);
    // The first start finds whatever the page cache has kept since the last round; the repeat finds everything.
    let (repeat, _) = sample_peak_memory_during(pids, time_start)?;
    let page_bytes = page_keys as usize * (pods.key_bytes + pods.value_bytes);
    let bare = floor::measure_transfer((pods.count / page_keys) as usize, page_bytes)?;
    Ok(RoundOutcome::default()
        .with_figure("floor", bare.as_secs_f64())
        .with_figure("ratio", took.div_duration_f64(bare))
        .with_figure("seconds", took.as_secs_f64())
        .with_figure("repeat_seconds", repeat.as_secs_f64())
        .with_figure("repeat_ratio", repeat.div_duration_f64(bare))
        .with_figure("cpu", server.total_us() as f64 / 1e6)
        .with_figure("generator_cpu", own.total_us() as f64 / 1e6)
        .with_figure("growth", peak.saturating_sub(before) as f64 / 1e6)
        .with_figure("peak", peak as f64 / 1e6))
}

/// Returns the result of `task` and the processes' peak anonymous memory in bytes.
fn sample_peak_memory_during<T: Send>(
    pids: &[u32],
    task: impl FnOnce() -> Result<T> + Send,
) -> Result<(T, u64)> {
    std::thread::scope(|scope| {
        let (sender, receiver) = mpsc::channel();
        scope.spawn(move || sender.send(task()));
        let mut peak = 0;
        loop {
            let result = receiver.recv_timeout(MEMORY_SAMPLE_INTERVAL);
            peak = peak.max(usage::approximate_anonymous_bytes(pids)?);
            if !matches!(result, Err(RecvTimeoutError::Timeout)) {
                return Ok((result??, peak));
            }
        }
    })
}

/// Lists all pods at the revision of the first page, and returns that revision.
fn list_pods(endpoint: &ServerEndpoint, pods: KeySpace, page_keys: u64) -> Result<i64> {
    let mut request = RangeRequest {
        key: keys::PREFIX.into(),
        range_end: keys::range_end().into(),
        limit: page_keys as i64,
        ..RangeRequest::default()
    };
    for first in (0..pods.count).step_by(page_keys as usize) {
        let revision = read_page(endpoint, &request, pods, first)?;
        if first == 0 {
            request.revision = revision;
        }
        request.key = [pods.key(first + page_keys - 1), vec![0]].concat().into();
    }
    Ok(request.revision)
}

/// Verifies the page that starts at pod `first` as it arrives, and returns the revision in its header.
fn read_page(
    endpoint: &ServerEndpoint,
    request: &RangeRequest,
    pods: KeySpace,
    first: u64,
) -> Result<i64> {
    const HEADER: u64 = 1;
    const KVS: u64 = 2;
    const COUNT: u64 = 4;
    let (mut revision, mut listed, mut count) = (0, 0, 0);
    let mut fields = ChunkedFields::default();
    let message = request.encode_to_vec();
    GrpcConnection::call_unary_in_chunks(
        endpoint,
        api::RANGE,
        &message,
        RESPONSE_TIMEOUT,
        |mut chunk| {
            while let Some((number, value, bytes)) = fields.next(&mut chunk)? {
                match number {
                    HEADER => revision = header_revision(value)?,
                    KVS => {
                        check_pod(pods, first + listed, value.as_bytes(), bytes)?;
                        listed += 1;
                    }
                    COUNT => count = value.as_number(),
                    _ => {}
                }
            }
            Ok(())
        },
    )?;
    let remaining = pods.count - first;
    let expected = remaining.min(request.limit as u64);
    ensure!(
        (listed, count) == (expected, remaining),
        "a page of the pod list returned {listed} of {count} keys, expected {expected} of {remaining}"
    );
    Ok(revision as i64)
}

/// Checks the start and the total size of an encoded `KeyValue`.
fn check_pod(pods: KeySpace, number: u64, start: &[u8], bytes: usize) -> Result<()> {
    let key = ProtobufFields(start)
        .next()?
        .map_or(&[][..], |(_, key)| key.as_bytes());
    let expected = pods.key(number);
    ensure!(
        key == expected && bytes > pods.key_bytes + pods.value_bytes,
        "the pod list returned key {} in an entry of {bytes} bytes, expected key {} with a value of {} bytes",
        key.escape_ascii(),
        expected.escape_ascii(),
        pods.value_bytes
    );
    Ok(())
}

/// Watches for changes after `revision`, updates one pod and waits for its event.
fn watch_until_first_event(target: &TargetServers, pods: KeySpace, revision: i64) -> Result<()> {
    let request = WatchCreateRequest {
        key: keys::PREFIX.into(),
        range_end: keys::range_end().into(),
        start_revision: revision + 1,
        prev_kv: true,
        ..WatchCreateRequest::default()
    };
    let mut watcher = BackgroundWatchers::open_one(target, request)?;
    load::preload_keys(pods, 1, target)?;
    let began = Instant::now();
    while watcher.poll_events()? == 0 {
        ensure!(
            began.elapsed() < RESPONSE_TIMEOUT,
            "the watch on all pods received no event within {RESPONSE_TIMEOUT:?} of a put"
        );
    }
    Ok(())
}
