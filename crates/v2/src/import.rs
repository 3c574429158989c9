//! Moves the data that came from etcd 3.4 or 3.5 into the reserved keys.
//!
//! Any member may run the import, concurrently with others or again after a crash. All write the same sealed
//! store, and each transaction's condition makes it a no-op if it arrives late.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_member::apply::{ReadView, RequestError};
use kvorum_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use kvorum_proto::etcdserverpb::{Compare, TxnRequest};
use kvorum_runtime::MemberHandle;
use kvorum_v2_store::{KeyChange, LegacyStore, V2Tree as _, layout};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::txn;

const CHUNK_BYTES: usize = 1 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a follower waits for the leader to import, and the delay after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Whether the cluster may have members with a v2 store of their own.
pub(crate) fn may_have_etcd_3_4_or_3_5_members(view: &ReadView) -> bool {
    view.cluster
        .version
        .is_some_and(|version| matches!((version.major, version.minor), (3, 4 | 5)))
}

/// Whether the cluster's v2 data has yet to move into the reserved v3 keys.
pub(crate) fn is_pending(view: &ReadView) -> bool {
    may_have_etcd_3_4_or_3_5_members(view) || view.unimported_v2().is_some()
}

/// Waits until all etcd 3.4 and 3.5 members are gone and their v2 data is imported.
pub(crate) async fn run_until_imported(member: &MemberHandle) {
    let mut sealed_since = None;
    while member.with_read_view(is_pending) {
        if let Some(store) = member.with_read_view(|view| view.unimported_v2().cloned())
            && let Some(id) = store.import_id()
            && (member.is_leader()
                || sealed_since.get_or_insert_with(Instant::now).elapsed() > RETRY_INTERVAL)
        {
            match import_store(member, &store, id).await {
                Ok(()) => info!(
                    index = store.pairs().index(),
                    "imported v2 data from etcd's v2 store"
                ),
                Err(error) => {
                    warn!(%error, "cannot import v2 data from etcd's v2 store; trying again");
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn import_store(
    member: &MemberHandle,
    store: &LegacyStore,
    id: Bytes,
) -> Result<(), RequestError> {
    txn::commit(member, build_clear_stale_v2_keys_txn(id)).await?;
    let (mut chunk, mut bytes) = (Vec::new(), 0);
    for (key, value) in store.pairs() {
        if bytes >= CHUNK_BYTES {
            txn::commit(
                member,
                txn::if_unchanged_since(0, std::mem::take(&mut chunk)),
            )
            .await?;
            bytes = 0;
        }
        if *key != layout::INDEX {
            bytes += key.len() + value.len();
            chunk.push(KeyChange::Put(key.clone(), value.clone()));
        }
    }
    let index = store.pairs().value(layout::INDEX);
    chunk.extend(index.map(|index| KeyChange::Put(layout::INDEX.into(), index)));
    txn::commit(member, txn::if_unchanged_since(0, chunk))
        .await
        .map(drop)
}

/// Builds the transaction that clears v2 keys left by an earlier export, unless this import has already
/// begun.
fn build_clear_stale_v2_keys_txn(id: Bytes) -> TxnRequest {
    let clear = [
        KeyChange::Delete(layout::INDEX.into()),
        KeyChange::DeletePrefix(layout::NODES.into()),
        KeyChange::DeletePrefix(layout::EVENTS.into()),
        KeyChange::Put(layout::IMPORT.into(), id.clone()),
    ];
    TxnRequest {
        compare: vec![Compare {
            key: layout::IMPORT.into(),
            target: CompareTarget::Value.into(),
            target_union: Some(TargetUnion::Value(id)),
            ..Compare::default()
        }],
        success: Vec::new(),
        failure: clear.map(txn::to_txn_op).into(),
    }
}
