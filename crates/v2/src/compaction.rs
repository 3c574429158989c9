//! Compacts the v3 history created by v2 writes. v2 clients never compact, so they would otherwise fill the
//! quota.
//!
//! A compaction discards the history of all keys, which etcd's v2 writes never did. So a store that has v3 keys is compacted
//! only when the history of the v2 keys is about to stop writes.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_member::auth::Principal;
use kvorum_member::quota::{QUOTA_BYTES_DEFAULT, Quota};
use kvorum_mvcc::{Interval, View};
use kvorum_proto::etcdserverpb::CompactionRequest;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::prefix_end;
use kvorum_runtime::MemberHandle;
use kvorum_v2_store::layout;
use tracing::{info, warn};

use crate::txn;

/// How long v3 history is retained unless space is low.
const RETENTION: Duration = Duration::from_secs(300);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The compaction loop runs on followers too, because the leader may not serve v2.
pub(crate) async fn run_compaction_loop(member: MemberHandle) {
    let (mut marked_at, mut marked_revision) = (Instant::now(), member.current_revision());
    // The newest revision that is known to be older than the retention.
    let mut old_revision = 0;
    // The store's size from which the v2 history may be too large. Measuring that visits all of it.
    let (mut compacted, mut measure_at_bytes) = (0, 0);
    while !member.is_stopping() {
        let recent_revision = member.current_revision();
        tokio::time::sleep(CHECK_INTERVAL).await;
        let view = member.keys_view();
        if marked_at.elapsed() >= RETENTION {
            old_revision = marked_revision;
            (marked_at, marked_revision) = (Instant::now(), view.current_revision());
        }
        if compacted != view.compact_revision() {
            (compacted, measure_at_bytes) = (view.compact_revision(), 0);
        }
        let has_v2_history =
            |revision: i64| revision.min(txn::last_write_revision(&view)) > compacted.max(1);
        let mut is_short = false;
        if has_v2_history(recent_revision) && view.quota_bytes() >= measure_at_bytes {
            let limits = (member.quota(), member.settings().memory.percent(25));
            let allowed = history_bytes_max(limits, view.quota_bytes());
            let spare_bytes = allowed.saturating_sub(v2_history_bytes(&view));
            // Each further byte adds to the history, and takes from the free space.
            (is_short, measure_at_bytes) = (spare_bytes == 0, view.quota_bytes() + spare_bytes / 2);
        }
        if has_v2_history(old_revision) && (is_short || !has_v3_keys(&view)) {
            compact(&member, old_revision).await;
        } else if is_short {
            compact(&member, recent_revision).await;
        }
    }
}

/// The history of the v2 keys may be as large as the free space, so that a store with much live data is not compacted all
/// the time. A small one is not what has filled the store.
fn history_bytes_max((quota, memory_bytes): (Quota, u64), stored_bytes: u64) -> u64 {
    let quota_bytes = match quota {
        Quota::Bytes(bytes) => bytes,
        Quota::Unlimited => stored_bytes.saturating_add(QUOTA_BYTES_DEFAULT),
    };
    let free_bytes = quota_bytes.saturating_sub(stored_bytes);
    free_bytes.max(quota_bytes / 50).min(memory_bytes)
}

fn v2_history_bytes(view: &View) -> u64 {
    let keys = Interval::from_wire(
        Bytes::from_static(layout::PREFIX),
        prefix_end(layout::PREFIX),
    );
    let changes = view.kept_changes(&keys, i64::MAX).flat_map(|(_, it)| it);
    let live: u64 = view.live_keys(&keys).map(|(_, it)| it.quota_bytes()).sum();
    changes
        .map(|it| it.quota_bytes())
        .sum::<u64>()
        .saturating_sub(live)
}

/// Also counts deleted keys whose history is left.
fn has_v3_keys(view: &View) -> bool {
    let keys = Interval::from_wire(Bytes::from_static(&[0]), Bytes::from_static(layout::PREFIX));
    view.kept_changes(&keys, i64::MAX).next().is_some()
}

async fn compact(member: &MemberHandle, revision: i64) {
    let request = CompactionRequest {
        revision,
        physical: false,
    };
    match member
        .propose_as(Principal::SERVER, Payload::Compaction(request))
        .await
    {
        Ok(_) => info!(
            revision,
            "automatically compacted the v3 key history, which v2 writes add to"
        ),
        // Another member compacted first.
        Err(RequestError::Compacted { .. }) => {}
        Err(error) => {
            warn!(revision, %error, "cannot automatically compact the v3 key history, which v2 writes add to");
        }
    }
}
