//! Rows that write through gRPC, or that use what they have written. Each has its own keys, and revokes its leases.

use std::time::Duration;

use anyhow::Result;
use kvorum_client::{CompareResult, compare_version};
use kvorum_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest,
    TxnRequest, TxnResponse,
};
use kvorum_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, ResignRequest, ResignResponse,
};
use kvorum_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

use super::caller::{Caller, Timed, prefix_range, prefix_watcher, put_operation};
use super::floors;
use super::history;
use super::row::{Route, Row, TXN_OPERATIONS_MAX, Trial, time, unused_prefix};
use crate::api;
use crate::servers::ProxyKind;

/// No lease expires during a run.
pub(super) const TTL_SECONDS: i64 = 3600;

const GRPC_PROXY: Route = Route::Proxy(ProxyKind::Grpc);

pub(super) const ROWS: &[Row] = &[
    Row::new("grpc-put", "put {bytes} B", put).with_floor(floors::value_write::<1>),
    Row::new("grpc-get-value", "get {bytes} B", get_value),
    Row::new(
        "grpc-txn",
        "transaction of {operations} compares and puts",
        txn,
    )
    .with_small_floor(floors::small_writes::<1>),
    Row::new("grpc-delete", "delete {batch} keys and return them", delete)
        .with_small_floor(floors::small_writes::<1>),
    Row::new(
        "grpc-watch-create",
        "create {operations} watchers on one stream",
        create_watchers,
    ),
    Row::new(
        "grpc-watch-event",
        "from a put of {bytes} B to its event",
        event,
    )
    .with_floor(floors::value_write::<1>),
    Row::new(
        "grpc-lease-grant",
        "grant a lease, {callers} at a time",
        grant_lease,
    )
    .with_small_floor(floors::small_writes::<1>),
    Row::new(
        "grpc-lease-keep-alive",
        "renew a lease, {callers} at a time",
        keep_alive,
    )
    .with_small_floor(floors::round_trip::<1>),
    Row::new(
        "grpc-lease-keys",
        "TTL of a lease with its {batch} keys",
        lease_keys,
    )
    .with_small_floor(floors::round_trip::<1>),
    Row::new(
        "grpc-lease-revoke",
        "revoke a lease with {batch} keys",
        revoke_lease,
    )
    .with_small_floor(floors::small_writes::<1>),
    Row::new("grpc-lease-list", "list {operations} leases", list_leases)
        .with_small_floor(floors::round_trip::<1>),
    Row::new(
        "grpc-lock",
        "take and release one lock, {callers} at a time",
        lock,
    )
    .with_small_floor(floors::small_writes::<2>),
    Row::new(
        "grpc-election",
        "campaign, read the leader and resign, {callers} at a time",
        campaign,
    )
    .with_small_floor(floors::small_writes::<2>),
    Row::new("proxy-grpc-put", "gRPC proxy: put {bytes} B", put)
        .with_floor(floors::value_write::<2>)
        .through(GRPC_PROXY),
    Row::new(
        "proxy-grpc-txn",
        "gRPC proxy: transaction of {operations} compares and puts",
        txn,
    )
    .through(GRPC_PROXY),
    Row::new(
        "proxy-grpc-watch-event",
        "gRPC proxy: from a put of {bytes} B to its event",
        event,
    )
    .with_floor(floors::value_write::<2>)
    .through(GRPC_PROXY),
    Row::new(
        "proxy-grpc-keep-alive",
        "gRPC proxy: renew a new lease, {callers} at a time",
        renew_new_leases,
    )
    .through(GRPC_PROXY),
    Row::new("proxy-tcp-put", "TCP gateway: put {bytes} B", put)
        .with_floor(floors::value_write::<2>)
        .through(Route::Proxy(ProxyKind::Tcp)),
];

/// A compaction would also remove what other rows have left, so it has its own servers.
pub(super) const COMPACTION: &[Row] = &[Row::new(
    "grpc-compact",
    "compact four versions of {batch} keys",
    compact,
)];

pub(super) const OVER_TLS: &[Row] = &[
    Row::new(
        "grpc-tls-connect",
        "TLS connection with a client certificate and a get, {callers} at a time",
        connect,
    ),
    Row::new("grpc-tls-put", "put {bytes} B over TLS", put).with_floor(floors::value_write::<1>),
    Row::new("grpc-tls-get-value", "get {bytes} B over TLS", get_value),
];

/// The keys and values of a batch below `prefix`.
pub(super) fn batch_pairs(prefix: &str, count: u64) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    (0..count).map(move |number| {
        (
            format!("{prefix}{number:06}").into(),
            history::value(number, 1).into(),
        )
    })
}

/// Writes the input's batch of keys below the row's prefix. Returns the revision.
pub(super) fn write_batch(trial: &mut Trial<'_>, lease: i64) -> Result<i64> {
    let pairs = batch_pairs(&trial.prefix, trial.input.batch);
    Ok(trial.direct.write(pairs, TXN_OPERATIONS_MAX, lease)?.value)
}

pub(super) fn count_keys(caller: &mut Caller, prefix: &str) -> Result<u64> {
    let request = RangeRequest {
        count_only: true,
        ..prefix_range(prefix)
    };
    Ok(caller.range(&request)?.value.count as u64)
}

/// Checks that each repetition so far has put the input's value under the row's prefix.
#[track_caller]
pub(super) fn verify_put(trial: &mut Trial<'_>, took: Duration) -> Result<Duration> {
    let value = trial.direct.range(&prefix_range(&trial.prefix))?.value.kvs;
    let version = trial.repetition as i64 + 1;
    Timed { value, took }.verify(
        |kvs| matches!(&kvs[..], [kv] if kv.version == version && kv.value == trial.input.value()),
    )
}

fn put_request(trial: &Trial<'_>) -> PutRequest {
    PutRequest {
        key: trial.prefix.clone().into(),
        value: trial.input.value().into(),
        ..PutRequest::default()
    }
}

pub(super) fn put(trial: &mut Trial<'_>) -> Result<Duration> {
    let request = put_request(trial);
    let took = trial.caller.call::<PutResponse>(api::PUT, &request)?.took;
    verify_put(trial, took)
}

pub(super) fn get_value(trial: &mut Trial<'_>) -> Result<Duration> {
    let put = put_request(trial);
    if trial.repetition == 0 {
        trial.direct.call::<PutResponse>(api::PUT, &put)?;
    }
    let got = trial.caller.range(&RangeRequest {
        key: put.key,
        ..RangeRequest::default()
    })?;
    got.verify(|it| matches!(&it.kvs[..], [kv] if kv.value == put.value))
}

/// Succeeds only if all earlier repetitions have written all keys.
fn txn(trial: &mut Trial<'_>) -> Result<Duration> {
    let mut request = TxnRequest::default();
    for (key, value) in batch_pairs(&trial.prefix, trial.input.operations()) {
        request.compare.push(compare_version(
            key.clone(),
            CompareResult::Equal,
            trial.repetition as i64,
        ));
        request.success.push(put_operation(key, value, 0));
    }
    let done = trial.caller.call::<TxnResponse>(api::TXN, &request)?;
    done.verify(|it| it.succeeded && it.responses.len() == request.success.len())
}

fn delete(trial: &mut Trial<'_>) -> Result<Duration> {
    write_batch(trial, 0)?;
    let RangeRequest { key, range_end, .. } = prefix_range(&trial.prefix);
    let request = DeleteRangeRequest {
        key,
        range_end,
        prev_kv: true,
    };
    let deleted = trial
        .caller
        .call::<DeleteRangeResponse>("/etcdserverpb.KV/DeleteRange", &request)?;
    deleted.verify(|it| [it.deleted as u64, it.prev_kvs.len() as u64] == [trial.input.batch; 2])
}

fn create_watchers(trial: &mut Trial<'_>) -> Result<Duration> {
    let watchers = (0..trial.input.operations()).map(|_| prefix_watcher(&unused_prefix(), 0));
    trial.caller.another().create_watchers(watchers.collect())
}

/// The put goes straight to the leader, and the watcher follows the route.
pub(super) fn event(trial: &mut Trial<'_>) -> Result<Duration> {
    let put = put_request(trial);
    if trial.repetition == 0 {
        // etcd's proxy confirms a watcher before the member has it, so one without a revision could miss the put.
        let (_, revision) = api::key_count_and_revision(&trial.direct.endpoint)?;
        trial
            .caller
            .create_watchers(vec![prefix_watcher(&trial.prefix, revision + 1)])?;
    }
    let written = trial.direct.call::<PutResponse>(api::PUT, &put)?;
    let revision = written.value.header.unwrap_or_default().revision;
    let events = trial.caller.receive_events(None, 1)?;
    Ok(written.took
        + events.verify(
            |kvs| matches!(&kvs[..], [kv] if kv.mod_revision == revision && kv.value == put.value),
        )?)
}

fn grant(caller: &mut Caller) -> Result<Timed<i64>> {
    let request = LeaseGrantRequest {
        ttl: TTL_SECONDS,
        id: 0,
    };
    let granted = caller.call::<LeaseGrantResponse>(api::LEASE_GRANT, &request)?;
    let value = granted.value.id;
    let took = granted.verify(|it| it.id != 0 && it.ttl == TTL_SECONDS)?;
    Ok(Timed { value, took })
}

pub(super) fn revoke(caller: &mut Caller, id: i64) -> Result<Duration> {
    let request = LeaseRevokeRequest { id };
    Ok(caller
        .call::<LeaseRevokeResponse>("/etcdserverpb.Lease/LeaseRevoke", &request)?
        .took)
}

/// Gives `task` a new lease, and revokes it afterwards.
pub(super) fn with_lease(
    caller: &mut Caller,
    task: impl FnOnce(&mut Caller, i64) -> Result<Duration>,
) -> Result<Duration> {
    let lease = grant(caller)?.value;
    let took = task(caller, lease)?;
    revoke(caller, lease).map(|_| took)
}

fn grant_lease(trial: &mut Trial<'_>) -> Result<Duration> {
    trial.time_callers(|caller| {
        let granted = grant(caller)?;
        revoke(caller, granted.value).map(|_| granted.took)
    })
}

fn renew(caller: &mut Caller, id: i64) -> Result<Duration> {
    let request = [LeaseKeepAliveRequest { id }];
    let renewed =
        caller.exchange::<LeaseKeepAliveResponse>(api::LEASE_KEEP_ALIVE, &request, |_| Ok(true))?;
    renewed.verify(|all| matches!(&all[..], [it] if it.id == id && it.ttl == TTL_SECONDS))
}

pub(super) fn keep_alive(trial: &mut Trial<'_>) -> Result<Duration> {
    with_lease(&mut trial.direct.another(), |_, id| {
        trial.time_callers(|caller| renew(caller, id))
    })
}

/// etcd's proxy answers a second keep-alive only when it renews the lease itself, after a third of the TTL.
fn renew_new_leases(trial: &mut Trial<'_>) -> Result<Duration> {
    trial.time_callers(|caller| with_lease(caller, renew))
}

fn lease_keys(trial: &mut Trial<'_>) -> Result<Duration> {
    with_lease(&mut trial.direct.another(), |_, id| {
        write_batch(trial, id)?;
        let (path, request) = (
            "/etcdserverpb.Lease/LeaseTimeToLive",
            LeaseTimeToLiveRequest { id, keys: true },
        );
        let lease = trial
            .caller
            .call::<LeaseTimeToLiveResponse>(path, &request)?;
        lease.verify(|it| it.ttl > 0 && it.keys.len() as u64 == trial.input.batch)
    })
}

fn revoke_lease(trial: &mut Trial<'_>) -> Result<Duration> {
    let lease = grant(&mut trial.direct)?.value;
    write_batch(trial, lease)?;
    let took = revoke(&mut trial.caller, lease)?;
    let value = count_keys(&mut trial.direct, &trial.prefix)?;
    Timed { value, took }.verify(|count| *count == 0)
}

fn list_leases(trial: &mut Trial<'_>) -> Result<Duration> {
    let granted = (0..trial.input.operations()).map(|_| Ok(grant(&mut trial.direct)?.value));
    let leases = granted.collect::<Result<Vec<_>>>()?;
    let listed = trial
        .caller
        .call::<LeaseLeasesResponse>("/etcdserverpb.Lease/LeaseLeases", &LeaseLeasesRequest {})?;
    for lease in &leases {
        revoke(&mut trial.direct, *lease)?;
    }
    listed.verify(|it| it.leases.len() == leases.len())
}

fn lock(trial: &mut Trial<'_>) -> Result<Duration> {
    let name = trial.prefix.clone();
    trial.time_callers(|caller| {
        with_lease(caller, |caller, lease| {
            let request = LockRequest {
                name: name.clone().into(),
                lease,
            };
            let locked = caller.call::<LockResponse>("/v3lockpb.Lock/Lock", &request)?;
            let request = UnlockRequest {
                key: locked.value.key.clone(),
            };
            let unlocked = caller.call::<UnlockResponse>("/v3lockpb.Lock/Unlock", &request)?;
            Ok(unlocked.took + locked.verify(|it| it.key == format!("{name}/{lease:x}"))?)
        })
    })
}

fn campaign(trial: &mut Trial<'_>) -> Result<Duration> {
    let name = prost::bytes::Bytes::from(trial.prefix.clone());
    trial.time_callers(|caller| {
        with_lease(caller, |caller, lease| {
            let request = CampaignRequest {
                name: name.clone(),
                lease,
                value: "candidate".into(),
            };
            let won =
                caller.call::<CampaignResponse>("/v3electionpb.Election/Campaign", &request)?;
            let request = LeaderRequest { name: name.clone() };
            let leader =
                caller.call::<LeaderResponse>("/v3electionpb.Election/Leader", &request)?;
            let request = ResignRequest {
                leader: won.value.leader,
            };
            let resigned =
                caller.call::<ResignResponse>("/v3electionpb.Election/Resign", &request)?;
            Ok(won.took
                + resigned.took
                + leader.verify(|it| it.kv.as_ref().is_some_and(|kv| kv.lease == lease))?)
        })
    })
}

fn compact(trial: &mut Trial<'_>) -> Result<Duration> {
    let first = write_batch(trial, 0)?;
    let revision = (0..4).try_fold(first, |_, _| write_batch(trial, 0))?;
    let request = CompactionRequest {
        revision,
        physical: true,
    };
    let took = trial
        .caller
        .call::<CompactionResponse>("/etcdserverpb.KV/Compact", &request)?
        .took;
    let old = trial.direct.range(&RangeRequest {
        revision: first,
        ..prefix_range(&trial.prefix)
    });
    let value = old.err().map(|error| error.to_string());
    Timed { value, took }.verify(|error| {
        error
            .as_ref()
            .is_some_and(|it| it.contains("has been compacted"))
    })
}

fn connect(trial: &mut Trial<'_>) -> Result<Duration> {
    let request = prefix_range(&trial.prefix);
    trial.time_callers(|caller| {
        time(|| Ok(caller.another().range(&request)?.value))?.verify(|it| it.header.is_some())
    })
}
