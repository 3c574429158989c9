//! Rows that read the store of `history` through gRPC, directly and through the proxies.

use std::time::Duration;

use anyhow::Result;
use kvorum_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse,
    MemberListRequest, MemberListResponse, RangeRequest, RangeStreamResponse, SnapshotRequest,
    SnapshotResponse, StatusRequest, StatusResponse,
};

use super::caller::prefix_watcher;
use super::floors;
use super::history::{self, VERSIONS, all_keys, are_keys, one_key};
use super::row::{Route, Row, Trial};
use crate::keys::PREFIX;
use crate::servers::ProxyKind;

const PAGE_KEYS: u64 = 500;

const GRPC_PROXY: Route = Route::Proxy(ProxyKind::Grpc);
const TCP_PROXY: Route = Route::Proxy(ProxyKind::Tcp);

pub(super) const ROWS: &[Row] = &[
    Row::new("grpc-get", "get one of {keys} keys", |it| {
        get(it, false, VERSIONS)
    }),
    Row::new(
        "grpc-get-serializable",
        "serializable get of one of {keys} keys",
        |it| get(it, true, VERSIONS),
    ),
    Row::new(
        "grpc-get-old",
        "get an old version of one of {keys} keys",
        |it| get(it, false, 1),
    ),
    Row::new("grpc-list", "list {keys} keys", list),
    Row::new(
        "grpc-list-old",
        "list {keys} keys at an old revision",
        list_old,
    ),
    Row::new(
        "grpc-list-stream",
        "list {keys} keys as a stream",
        list_as_stream,
    ),
    Row::new("grpc-page", "first page of 500 of {keys} keys", page),
    Row::new(
        "grpc-keys-only",
        "list {keys} keys without values",
        keys_only,
    ),
    Row::new("grpc-count", "count {keys} keys", count),
    Row::new(
        "grpc-count-old",
        "count {half} keys at a revision when half of them existed",
        count_old,
    ),
    Row::new("grpc-sort", "the ten largest of {keys} values", sort),
    Row::new(
        "grpc-filter",
        "the newest quarter of {keys} keys, by mod revision",
        filter,
    ),
    Row::new(
        "grpc-watch-history",
        "watch {keys} past events",
        watch_history,
    ),
    Row::new("grpc-status", "status with {keys} keys", status),
    Row::new("grpc-member-list", "list the members", member_list).only_small(),
    Row::new("grpc-alarm-list", "list the alarms", alarm_list)
        .with_small_floor(floors::small_writes::<1>)
        .only_small(),
    Row::new(
        "grpc-hashkv",
        "hash {keys} keys with five versions",
        hash_keys,
    ),
    Row::new(
        "grpc-hash",
        "hash a database of {keys} keys with five versions",
        hash_database,
    ),
    Row::new(
        "grpc-snapshot",
        "download a snapshot of {keys} keys with five versions",
        snapshot,
    ),
    Row::new(
        "proxy-grpc-get",
        "gRPC proxy: get one of {keys} keys",
        |it| get(it, false, VERSIONS),
    )
    .through(GRPC_PROXY),
    Row::new("proxy-grpc-list", "gRPC proxy: list {keys} keys", list).through(GRPC_PROXY),
    Row::new(
        "proxy-grpc-watch-history",
        "gRPC proxy: watch {keys} past events",
        watch_history,
    )
    .through(GRPC_PROXY),
    Row::new(
        "proxy-tcp-get",
        "TCP gateway: get one of {keys} keys",
        |it| get(it, false, VERSIONS),
    )
    .through(TCP_PROXY),
    Row::new("proxy-tcp-list", "TCP gateway: list {keys} keys", list).through(TCP_PROXY),
];

/// Each repetition reads another key.
pub(super) fn scattered_key_number(trial: &Trial<'_>) -> u64 {
    const PRIME: u64 = 7919;
    trial.repetition as u64 * PRIME % trial.input.keys
}

fn get(trial: &mut Trial<'_>, serializable: bool, version: u64) -> Result<Duration> {
    let number = scattered_key_number(trial);
    let revision = match version {
        VERSIONS => 0,
        _ => history::revision_of(trial.input, version),
    };
    let request = RangeRequest {
        serializable,
        revision,
        ..one_key(number)
    };
    trial
        .caller
        .range(&request)?
        .verify(|it| are_keys(&it.kvs, number..number + 1, version))
}

fn list(trial: &mut Trial<'_>) -> Result<Duration> {
    trial
        .caller
        .range(&all_keys())?
        .verify(|it| are_keys(&it.kvs, 0..trial.input.keys, VERSIONS))
}

fn list_old(trial: &mut Trial<'_>) -> Result<Duration> {
    let listed = trial.caller.range(&history::all_keys_at(trial.input, 2))?;
    listed.verify(|it| are_keys(&it.kvs, 0..trial.input.keys, 2))
}

fn list_as_stream(trial: &mut Trial<'_>) -> Result<Duration> {
    let parts = trial
        .caller
        .call_for_all::<RangeStreamResponse>("/etcdserverpb.KV/RangeStream", &all_keys())?;
    parts.verify(|parts| {
        let kvs = parts
            .iter()
            .flat_map(|it| &it.range_response)
            .flat_map(|it| it.kvs.clone());
        are_keys(&Vec::from_iter(kvs), 0..trial.input.keys, VERSIONS)
    })
}

fn page(trial: &mut Trial<'_>) -> Result<Duration> {
    let (request, keys) = (
        RangeRequest {
            limit: PAGE_KEYS as i64,
            ..all_keys()
        },
        trial.input.keys,
    );
    let page = trial.caller.range(&request)?;
    page.verify(|it| it.count == keys as i64 && are_keys(&it.kvs, 0..keys.min(PAGE_KEYS), VERSIONS))
}

fn keys_only(trial: &mut Trial<'_>) -> Result<Duration> {
    trial.caller.range(&history::only_keys())?.verify(|it| {
        let keys = it
            .kvs
            .iter()
            .filter(|kv| kv.value.is_empty())
            .map(|kv| kv.key.clone());
        keys.eq((0..trial.input.keys).map(history::key))
    })
}

fn count(trial: &mut Trial<'_>) -> Result<Duration> {
    let request = RangeRequest {
        count_only: true,
        ..all_keys()
    };
    trial
        .caller
        .range(&request)?
        .verify(|it| it.count == trial.input.keys as i64)
}

fn count_old(trial: &mut Trial<'_>) -> Result<Duration> {
    let keys = trial.input.keys;
    let request = RangeRequest {
        range_end: history::key(keys / 2).into(),
        revision: history::revision_after(trial.input, keys / 4),
        count_only: true,
        ..all_keys()
    };
    trial
        .caller
        .range(&request)?
        .verify(|it| it.count == keys as i64 / 4)
}

fn sort(trial: &mut Trial<'_>) -> Result<Duration> {
    let request = RangeRequest {
        sort_target: SortTarget::Value.into(),
        sort_order: SortOrder::Descend.into(),
        limit: 10,
        ..all_keys()
    };
    let mut values =
        Vec::from_iter((0..trial.input.keys).map(|number| history::value(number, VERSIONS)));
    values.sort_unstable();
    let sorted = trial.caller.range(&request)?;
    sorted.verify(|it| {
        it.kvs
            .iter()
            .map(|kv| &kv.value)
            .eq(values.iter().rev().take(10))
    })
}

fn filter(trial: &mut Trial<'_>) -> Result<Duration> {
    let keys = trial.input.keys;
    let min_mod_revision = history::revision_after(trial.input, VERSIONS * keys - keys / 4) + 1;
    let listed = trial.caller.range(&RangeRequest {
        min_mod_revision,
        ..all_keys()
    })?;
    listed.verify(|it| are_keys(&it.kvs, keys - keys / 4..keys, VERSIONS))
}

fn watch_history(trial: &mut Trial<'_>) -> Result<Duration> {
    let watcher = prefix_watcher(PREFIX, history::start_of_last_version(trial.input));
    let events = trial
        .caller
        .another()
        .receive_events(Some(watcher), trial.input.keys)?;
    events.verify(|kvs| are_keys(kvs, 0..trial.input.keys, VERSIONS))
}

pub(super) fn status(trial: &mut Trial<'_>) -> Result<Duration> {
    let revision = history::revision_of(trial.input, VERSIONS);
    let status = trial
        .caller
        .call::<StatusResponse>("/etcdserverpb.Maintenance/Status", &StatusRequest {})?;
    status
        .verify(|it| it.db_size > 0 && it.header.as_ref().is_some_and(|it| it.revision == revision))
}

fn member_list(trial: &mut Trial<'_>) -> Result<Duration> {
    let request = MemberListRequest { linearizable: true };
    let listed = trial
        .caller
        .call::<MemberListResponse>("/etcdserverpb.Cluster/MemberList", &request)?;
    listed.verify(|it| it.members.len() == 1)
}

fn alarm_list(trial: &mut Trial<'_>) -> Result<Duration> {
    let listed = trial
        .caller
        .call::<AlarmResponse>("/etcdserverpb.Maintenance/Alarm", &AlarmRequest::default())?;
    listed.verify(|it| it.header.is_some() && it.alarms.is_empty())
}

fn hash_keys(trial: &mut Trial<'_>) -> Result<Duration> {
    let hashed = trial.caller.call::<HashKvResponse>(
        "/etcdserverpb.Maintenance/HashKV",
        &HashKvRequest::default(),
    )?;
    hashed.verify(|it| it.hash == history::hash(trial.input))
}

/// This hash covers the layout of the database, so its value is not known.
fn hash_database(trial: &mut Trial<'_>) -> Result<Duration> {
    let hashed = trial
        .caller
        .call::<HashResponse>("/etcdserverpb.Maintenance/Hash", &HashRequest {})?;
    hashed.verify(|it| it.hash != 0)
}

fn snapshot(trial: &mut Trial<'_>) -> Result<Duration> {
    let path = "/etcdserverpb.Maintenance/Snapshot";
    let parts = trial
        .caller
        .another()
        .call_for_all::<SnapshotResponse>(path, &SnapshotRequest {})?;
    parts.verify(|parts| {
        let blobs = Vec::from_iter(parts.iter().map(|it| &it.blob[..]));
        history::is_snapshot(&blobs.concat(), trial.input)
    })
}
