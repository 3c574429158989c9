//! Compacts the v3 history created by v2 writes. v2 clients never compact, so they would otherwise fill the
//! quota.

use std::time::{Duration, Instant};

use kvorum_member::apply::RequestError;
use kvorum_member::auth::Principal;
use kvorum_member::quota::Quota;
use kvorum_proto::etcdserverpb::CompactionRequest;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_runtime::MemberHandle;
use tracing::{info, warn};

use crate::txn;

/// How long v3 history is retained unless quota space is low.
const RETENTION: Duration = Duration::from_secs(300);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The compaction loop runs on followers too, because the leader may not serve v2.
pub(crate) async fn run_compaction_loop(member: MemberHandle) {
    let (mut marked_at, mut marked_revision) = (Instant::now(), member.current_revision());
    let (mut compacted, mut bytes_after_compaction) = (member.keys_view().compact_revision(), 0);
    while !member.is_stopping() {
        let recent_revision = member.current_revision();
        tokio::time::sleep(CHECK_INTERVAL).await;
        let view = member.keys_view();
        let bytes = view.sizes().in_use_bytes;
        if compacted != view.compact_revision() {
            (compacted, bytes_after_compaction) = (view.compact_revision(), bytes);
        }
        // Compact early once half of the remaining quota is used, so that a store with much live data is not
        // compacted all the time.
        let is_short = matches!(member.quota(), Quota::Bytes(quota) if bytes > quota.midpoint(bytes_after_compaction));
        if !is_short && marked_at.elapsed() < RETENTION {
            continue;
        }
        let revision = if is_short {
            recent_revision
        } else {
            marked_revision
        };
        (marked_at, marked_revision) = (Instant::now(), view.current_revision());
        if revision.min(txn::last_write_revision(&view)) > compacted.max(1) {
            compact(&member, revision).await;
        }
    }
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
