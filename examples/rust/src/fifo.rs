//! A FIFO queue, ordered by the revision that created each item.
//!
//! When a connection breaks, the client cannot tell whether its write was executed. So each push and pop also writes
//! a receipt in the same transaction, and a retry that finds the receipt does nothing.

use anyhow::{Result, ensure};
use kvorum_client::CompareResult::Equal;
use kvorum_client::{FluentClient, LeaseId, SortOrder, SortTarget, compare_version};

use crate::{text, wait_for_change};

/// The prefix of the queued items.
pub const ITEMS: &str = "queue/items/";
/// A push or pop that takes longer fails, with an unknown outcome.
const RECEIPT_TTL_SECONDS: i64 = 600;

/// Appends an item.
pub async fn push(client: &FluentClient, item: &str) -> Result<()> {
    let (receipt, lease) = new_receipt(client).await?;
    client
        .txn()
        .when(compare_version(receipt.clone(), Equal, 0))
        .and_then(client.put(format!("{ITEMS}{lease}"), item))
        .and_then(client.put(receipt, "").lease(lease))
        .await?;
    Ok(())
}

/// Removes the oldest item. Waits if the queue is empty.
pub async fn pop(client: &FluentClient) -> Result<String> {
    loop {
        let first = client.get(ITEMS).prefix().limit(1);
        let response = first.sort(SortTarget::Create, SortOrder::Ascend).await?;
        let Some(item) = response.kvs.first() else {
            wait_for_change(client, ITEMS, response.header.unwrap_or_default().revision).await;
            continue;
        };
        let (receipt, lease) = new_receipt(client).await?;
        client
            .txn()
            .when(compare_version(item.key.clone(), Equal, item.version))
            .and_then(client.delete(&item.key))
            .and_then(client.put(&receipt, "").lease(lease))
            .await?;
        if client.get(&receipt).value().await?.is_some() {
            return Ok(text(&item.value));
        }
        // Another consumer was faster, unless the receipt has expired.
        let remaining = client.lease_time_to_live(lease, false).await?;
        ensure!(
            remaining.ttl > 0,
            "the receipt key's lease expired: cannot tell whether this consumer popped the item"
        );
    }
}

/// Returns a unique key, and the lease that will clean it up.
async fn new_receipt(client: &FluentClient) -> Result<(String, LeaseId)> {
    let lease = LeaseId(client.lease_grant(RECEIPT_TTL_SECONDS).await?.id);
    Ok((format!("queue/receipts/{lease}"), lease))
}
