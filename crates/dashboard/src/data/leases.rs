//! Leases, and the locks and elections that are built on them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvorum_insight::KeyInterval;
use kvorum_member::lease::LeaseTable;
use kvorum_proto::etcdserverpb::{
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use kvorum_proto::ids::LeaseId;
use kvorum_transport::Status;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::encoding::{Base64Bytes, EXCERPT_BYTES_MAX, format_lease_id, record_to_json, to_base64};
use super::workers::SerialReadWorker;
use crate::viewer::{DashboardUserContext, LEADER_TIMEOUT, to_dashboard_status};

const PAGE_LEASES_MAX: usize = 100;

/// Maximum number of keys per lease that are listed or searched for locks.
const LEASE_KEYS_MAX: usize = 10;

/// Maximum number of leases that are searched for locks, and of keys that are searched for the holder of one
/// lock.
const LOCK_SEARCH_MAX: usize = 10_000;

const LOCKS_MAX: usize = 50;
const LOCK_QUEUE_MAX: usize = 20;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct LeaseQuery {
    offset: usize,
    /// The lock to look for; empty for all.
    name: Base64Bytes,
}

#[derive(Default)]
struct FoundLocks {
    /// Each lock's queue as JSON, with the lease of its holder.
    locks: Vec<(LeaseId, Value)>,
    /// Number of locks beyond [`LOCKS_MAX`].
    unlisted: usize,
    /// The names, in Base64, that have too many keys to find the holder.
    oversized: Vec<String>,
}

pub(crate) async fn list(
    viewer: &DashboardUserContext,
    query: LeaseQuery,
) -> Result<Value, Status> {
    let all: LeaseLeasesResponse = viewer
        .call_grpc("/etcdserverpb.Lease/LeaseLeases", LeaseLeasesRequest {})
        .await?;
    // Sort the leases by ID, so that renewals do not move rows between pages.
    let mut ids: Vec<LeaseId> = all.leases.iter().map(|lease| LeaseId(lease.id)).collect();
    ids.sort_unstable();
    let page: Vec<LeaseId> = ids
        .into_iter()
        .skip(query.offset)
        .take(PAGE_LEASES_MAX)
        .collect();
    let remaining = fetch_remaining_ttls(viewer, page.clone()).await;
    let grants: Vec<_> = read_lease_table_on_core_thread(viewer, move |grants| {
        let found = page.into_iter().filter_map(|id| {
            let grant = grants.lease(id)?;
            let keys: Vec<Bytes> = grant
                .keys()
                .take(LEASE_KEYS_MAX + 1)
                .map(Bytes::copy_from_slice)
                .collect();
            Some((id, grant.ttl_seconds, keys))
        });
        found.collect()
    })
    .await?;
    let readable = viewer.readable_under(b"").ok();
    let rows = grants.into_iter().map(|(id, granted, mut keys)| {
        keys.retain(|key| readable.as_ref().is_some_and(|spans| spans.contains(key)));
        json!({
            "id": format_lease_id(id),
            "granted": granted,
            "remaining": remaining.get(&id),
            "keys": keys.iter().take(LEASE_KEYS_MAX).map(to_base64).collect::<Value>(),
            "hasMoreKeys": keys.len() > LEASE_KEYS_MAX,
        })
    });
    Ok(
        json!({ "leases": rows.collect::<Value>(), "total": all.leases.len(), "pageSize": PAGE_LEASES_MAX }),
    )
}

/// Finds locks by their keys, `NAME/LEASE`. The oldest key holds the lock and the others wait.
pub(crate) async fn list_locks(
    viewer: &DashboardUserContext,
    worker: &SerialReadWorker,
    query: LeaseQuery,
) -> Result<Value, Status> {
    viewer.check_identified()?;
    let name = &query.name.0[..];
    let (prefixes, is_search_partial) = if name.is_empty() {
        let (leased, is_partial) =
            read_lease_table_on_core_thread(viewer, leased_keys_up_to_search_limit).await?;
        let prefixes = leased
            .iter()
            .filter_map(|(lease, key)| prefix_if_lock_key(key, *lease))
            .map(<[u8]>::to_vec);
        (prefixes.collect(), is_partial)
    } else {
        // People type a lock name with or without the slash that clients append.
        let spellings = [name.to_vec(), [name, b"/"].concat()].into_iter();
        (spellings.filter(|it| it.ends_with(b"/")).collect(), false)
    };
    let found = worker.run(read_lock_queues, viewer, prefixes).await?;
    let holders = found.locks.iter().map(|(lease, _)| *lease).collect();
    let remaining = fetch_remaining_ttls(viewer, holders).await;
    let rows = found.locks.into_iter().map(|(lease, mut lock)| {
        lock["remaining"] = json!(remaining.get(&lease));
        lock
    });
    Ok(json!({
        "locks": rows.collect::<Value>(),
        "unlisted": found.unlisted,
        "oversized": found.oversized,
        "isSearchPartial": is_search_partial,
    }))
}

/// Also returns whether the limits have left out any key.
fn leased_keys_up_to_search_limit(grants: &LeaseTable) -> (Vec<(LeaseId, Bytes)>, bool) {
    let (mut leased, mut is_partial) = (Vec::new(), grants.len() > LOCK_SEARCH_MAX);
    for (id, grant) in grants.iter().take(LOCK_SEARCH_MAX) {
        let mut keys = grant.keys();
        let searched = keys.by_ref().take(LEASE_KEYS_MAX);
        leased.extend(searched.map(|key| (id, Bytes::copy_from_slice(key))));
        is_partial |= keys.next().is_some();
    }
    (leased, is_partial)
}

fn prefix_if_lock_key(key: &[u8], lease: LeaseId) -> Option<&[u8]> {
    key.strip_suffix(format_lease_id(lease).as_bytes())
        .filter(|prefix| lease.0 != 0 && prefix.ends_with(b"/"))
}

fn read_lock_queues(
    viewer: &DashboardUserContext,
    prefixes: &BTreeSet<Vec<u8>>,
) -> Result<FoundLocks, Status> {
    let (view, readable) = (&viewer.view.keys, viewer.readable_under(b"")?);
    // A partially readable lock queue could show the wrong holder.
    let mut spans = prefixes
        .iter()
        .map(|prefix| KeyInterval::prefix(prefix))
        .filter(|span| readable.intersect(span).ranges().first() == Some(span));
    let mut found = FoundLocks::default();
    for span in spans.by_ref().take(LOCKS_MAX) {
        let name = to_base64(&span.start[..span.start.len() - 1]);
        let interval = span.interval();
        let mut keys = view.live_keys(&interval);
        let mut queue: Vec<_> = keys
            .by_ref()
            .take(LOCK_SEARCH_MAX)
            .filter(|(key, change)| {
                prefix_if_lock_key(&key.to_slice(), change.lease()) == Some(&span.start[..])
            })
            .collect();
        queue.sort_by_key(|(_, change)| change.create_revision());
        if keys.next().is_some() {
            found.oversized.push(name);
            continue;
        }
        let Some((_, holder)) = queue.first() else {
            continue;
        };
        let mut shown = Vec::new();
        for (key, _) in queue.iter().take(LOCK_QUEUE_MAX) {
            let record = view
                .get_at(&key.to_slice(), 0)
                .map_err(to_dashboard_status)?;
            shown.extend(record.map(|record| record_to_json(&record, EXCERPT_BYTES_MAX)));
        }
        found.locks.push((
            holder.lease(),
            json!({ "name": name, "queue": shown, "waiters": queue.len() - 1 }),
        ));
    }
    found.unlisted = spans.count();
    Ok(found)
}

/// Only the leader knows the remaining TTLs. Leases whose request times out are omitted.
async fn fetch_remaining_ttls(
    viewer: &DashboardUserContext,
    leases: Vec<LeaseId>,
) -> BTreeMap<LeaseId, i64> {
    if !viewer.member.has_leader() {
        return BTreeMap::new();
    }
    let mut calls = JoinSet::new();
    for id in leases {
        let viewer = viewer.clone();
        calls.spawn(async move {
            let request = LeaseTimeToLiveRequest {
                id: id.0,
                keys: false,
            };
            let call = viewer.call_grpc("/etcdserverpb.Lease/LeaseTimeToLive", request);
            let reply: LeaseTimeToLiveResponse = timeout(LEADER_TIMEOUT, call).await.ok()?.ok()?;
            Some((id, reply.ttl.max(0)))
        });
    }
    let mut remaining = BTreeMap::new();
    while let Some(Ok(found)) = calls.join_next().await {
        remaining.extend(found);
    }
    remaining
}

/// Views have no leases, so `read` runs on the core thread and must be short.
async fn read_lease_table_on_core_thread<T: Send + 'static>(
    viewer: &DashboardUserContext,
    read: impl FnOnce(&LeaseTable) -> T + Send + 'static,
) -> Result<T, Status> {
    let query = viewer
        .member
        .query_core(|core| read(core.applied_state().grants()));
    query.await.ok_or_else(Status::canceled)
}
