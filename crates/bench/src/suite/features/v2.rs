//! Rows of the v2 API, its proxy and its `etcdctl`. They run beside a release of etcd that still has them.

use std::time::Duration;

use anyhow::Result;
use serde_json::Value;

use super::caller::{Caller, http_request};
use super::floors;
use super::grpc_reads::scattered_key_number;
use super::row::{Input, Route, Row, Trial, time};
use super::tool::Tool;
use crate::json_load;
use crate::keys::KeySpace;
use crate::servers::{LocalCluster, ProxyKind};

const PROXY: Route = Route::Proxy(ProxyKind::V2);
const NODE_VALUE_BYTES: usize = 16;

pub(super) const ROWS: &[Row] = &[
    Row::new("v2-get", "v2: get one of {half} nodes", get)
        .with_small_floor(floors::round_trip::<1>),
    Row::new("v2-list", "v2: list {half} nodes", list),
    Row::new("v2-set", "v2: set {bytes} B", set).with_floor(floors::value_write::<1>),
    Row::new(
        "v2-overwrite",
        "v2: overwrite one of {half} nodes, {callers} at a time",
        overwrite,
    )
    .with_small_floor(floors::small_writes::<1>),
    Row::new("v2-swap", "v2: compare and swap {bytes} B with a TTL", swap)
        .with_floor(floors::value_write::<1>),
    Row::new(
        "v2-append",
        "v2: append to a queue, {callers} at a time",
        append,
    )
    .with_small_floor(floors::small_writes::<1>),
    Row::new(
        "v2-delete",
        "v2: delete a directory of {operations} nodes",
        delete,
    )
    .with_small_floor(floors::small_writes::<1>),
    Row::new(
        "v2-watch-event",
        "v2: from a write of {bytes} B to its event",
        event,
    )
    .with_floor(floors::value_write::<1>),
    Row::new("proxy-v2-list", "v2 proxy: list {half} nodes", list).through(PROXY),
    Row::new("proxy-v2-set", "v2 proxy: set {bytes} B", set)
        .with_floor(floors::value_write::<2>)
        .through(PROXY),
    Row::new(
        "etcdctl-v2-ls",
        "`ls` of {half} nodes in v2 mode",
        list_with_tool,
    ),
];

fn nodes(input: Input) -> KeySpace {
    KeySpace::with_short_keys(input.keys / 2, NODE_VALUE_BYTES)
}

pub(super) fn fill(servers: &mut LocalCluster, input: Input) -> Result<()> {
    json_load::preload_v2_nodes(nodes(input), &servers.endpoint(0))
}

/// The row's own path, outside the filled directory.
fn own_path(trial: &Trial<'_>) -> String {
    format!("/v2/keys/written{}node", trial.prefix)
}

fn set_node(caller: &mut Caller, path: &str, value: &str) -> Result<Duration> {
    let written = caller.request_json(&format!("PUT {path}"), &format!("value={value}"))?;
    written.verify(|it| it["node"]["value"] == value)
}

fn large_value(trial: &Trial<'_>) -> String {
    "v".repeat(trial.input.value_bytes)
}

fn is_filled_node(node: &Value) -> bool {
    node["value"] == "v".repeat(NODE_VALUE_BYTES)
}

fn filled_path(trial: &Trial<'_>) -> String {
    format!(
        "/v2/keys/bench/{}",
        scattered_key_number(trial) % nodes(trial.input).count
    )
}

fn get(trial: &mut Trial<'_>) -> Result<Duration> {
    let line = format!("GET {}", filled_path(trial));
    trial
        .caller
        .request_json(&line, "")?
        .verify(|it| is_filled_node(&it["node"]))
}

fn list(trial: &mut Trial<'_>) -> Result<Duration> {
    trial
        .caller
        .request_json("GET /v2/keys/bench", "")?
        .verify(|it| {
            let found = it["node"]["nodes"].as_array().into_iter().flatten();
            found.filter(|node| is_filled_node(node)).count() as u64 == nodes(trial.input).count
        })
}

fn set(trial: &mut Trial<'_>) -> Result<Duration> {
    let (path, value) = (own_path(trial), large_value(trial));
    set_node(&mut trial.caller, &path, &value)
}

fn overwrite(trial: &mut Trial<'_>) -> Result<Duration> {
    let path = filled_path(trial);
    trial.time_callers(|caller| set_node(caller, &path, &"v".repeat(NODE_VALUE_BYTES)))
}

fn swap(trial: &mut Trial<'_>) -> Result<Duration> {
    let (path, value) = (own_path(trial), large_value(trial));
    set_node(&mut trial.direct, &path, "old")?;
    let swapped = trial.caller.request_json(
        &format!("PUT {path}?prevValue=old"),
        &format!("ttl=3600&value={value}"),
    )?;
    swapped.verify(|it| it["action"] == "compareAndSwap" && it["node"]["value"] == value)
}

fn append(trial: &mut Trial<'_>) -> Result<Duration> {
    let line = format!("POST {}", own_path(trial));
    trial.time_callers(|caller| {
        caller
            .request_json(&line, "value=job")?
            .verify(|it| it["action"] == "create")
    })
}

fn delete(trial: &mut Trial<'_>) -> Result<Duration> {
    let path = own_path(trial);
    for number in 0..trial.input.operations() {
        set_node(&mut trial.direct, &format!("{path}/{number}"), "v")?;
    }
    let deleted = trial
        .caller
        .request_json(&format!("DELETE {path}?recursive=true"), "")?;
    deleted.verify(|it| it["action"] == "delete" && it["prevNode"]["dir"] == true)
}

fn event(trial: &mut Trial<'_>) -> Result<Duration> {
    let (path, value) = (own_path(trial), large_value(trial));
    let watcher = trial.caller.http_connection()?;
    watcher.send(&http_request(&format!("GET {path}?wait=true"), ""))?;
    // The head shows that the watcher is registered.
    watcher.read_head()?;
    let (line, body) = (format!("PUT {path}"), format!("value={value}"));
    let event = time(|| {
        trial.direct.request(&line, &body)?;
        let mut text = String::new();
        while watcher.read_chunk(&mut text)? {}
        Ok(text)
    })?;
    event.verify(|text| text.contains(&value))
}

fn list_with_tool(trial: &mut Trial<'_>) -> Result<Duration> {
    let mut tool = Tool::new(
        trial.servers,
        "etcdctl --total-timeout=10m --timeout=10m ls /bench",
    )?;
    tool.command.env("ETCDCTL_API", "2");
    tool.run()?
        .verify(|text| text.matches("/bench/").count() as u64 == nodes(trial.input).count)
}
