//! Finds out whether the server will take all writes of a queue.
//!
//! A server checks the size of a transaction and the permissions for both branches, but never runs the second branch
//! of one without comparisons. So a request in that branch is judged by the server's own rules, and changes nothing.

use kvorum_proto::etcdserverpb::{PutRequest, RangeRequest, TxnRequest};
use kvorum_proto::kvorumpb::{QuotasRequest, QuotasResponse};
use prost::Message as _;

use super::queue::{KeyWrite, WriteQueue};
use super::send::{BulkError, Oversized, send_front};
use super::space::SpaceNeeds;
use crate::client::Client;
use crate::error::{Code, Error};
use crate::kv::prefix_end;
use crate::txn::Txn;

/// A probe never cuts a shorter key, which might take it out of the user's permissions.
const LONG_KEY_BYTES: usize = 4096;

/// Checks permissions, the quotas that the user may see, and the size of the largest put. Changes no key.
///
/// # Errors
/// [`BulkError::Refused`] or [`BulkError::NoSpace`], or a call or the temporary file fails.
pub async fn check(client: &Client, queue: &mut WriteQueue) -> Result<(), BulkError> {
    if queue.batches() == 0 {
        return Ok(());
    }
    if unless_refused(client.auth_status().await)?.is_none_or(|it| it.enabled) {
        check_permissions(client, queue).await?;
    }
    let request = QuotasRequest::default();
    let quotas = client
        .call_method::<QuotasResponse>("/kvorumpb.Insight/Quotas", &request)
        .await;
    let mut needs = SpaceNeeds::new(unless_refused(quotas)?.unwrap_or_default().quotas);
    let mut largest = None;
    for number in 0..queue.batches() {
        let batch = queue.read_batch(number)?;
        needs.add_batch(&batch);
        let puts = batch.iter().filter_map(KeyWrite::to_put);
        largest = puts.chain(largest).max_by_key(PutRequest::encoded_len);
    }
    // Space comes first, because a probe that exceeds the store's quota raises the alarm.
    check_space(client, needs).await?;
    match largest {
        Some(put) => check_size(client, put).await,
        None => Ok(()),
    }
}

async fn check_permissions(client: &Client, queue: &mut WriteQueue) -> Result<(), BulkError> {
    // A delete needs the same permission as a put, but carries no value and counts against no quota.
    let never_delete = |write: &KeyWrite, txn: Txn| txn.or_else(write.to_delete());
    while let Some((batch, result)) =
        send_front(client, queue, Oversized::Split, never_delete).await?
    {
        match result {
            Err(error)
                if error
                    .status()
                    .is_some_and(|it| it.code == Code::PERMISSION_DENIED) =>
            {
                match &batch[..] {
                    [write] => return Err(BulkError::Refused(write.key.clone(), error)),
                    _ => queue.halve_front(),
                }
            }
            // A key that is too long for this probe may still fit into a put.
            Err(error) if !error.is_too_large() => return Err(error.into()),
            _ => queue.pop_front(),
        }
    }
    queue.rewind();
    Ok(())
}

async fn check_space(client: &Client, needs: SpaceNeeds) -> Result<(), BulkError> {
    if let Some(status) = unless_refused(client.status().await)? {
        needs.check_store(&status)?;
    }
    for mut row in needs.into_growing_prefixes() {
        // The member's figure lags, so it may still count keys that were just deleted.
        let count = RangeRequest {
            key: row.quota.prefix.clone(),
            range_end: prefix_end(&row.quota.prefix),
            count_only: true,
            ..RangeRequest::default()
        };
        if let Some(counted) = unless_refused(client.range(&count).await)? {
            row.quota.keys = counted.count as u64;
        }
        row.check()?;
    }
    Ok(())
}

async fn check_size(client: &Client, put: PutRequest) -> Result<(), BulkError> {
    match client.txn(&probe_as_large_as(&put)).await {
        Err(error) if error.is_too_large() => Err(BulkError::Refused(put.key, error)),
        // The prefix is full now, but `check_space` has found that earlier deletes make space for the key.
        Err(Error::Status(status)) if status.message.ends_with("keys in use") => Ok(()),
        result => Ok(result.map(drop)?),
    }
}

/// A transaction without effect, with `put` shortened by what the transaction adds to it.
fn probe_as_large_as(put: &PutRequest) -> TxnRequest {
    let wrap = |put: &PutRequest| Txn::new().or_else(put.clone()).build();
    let mut probe = put.clone();
    loop {
        let mut shorter = probe.clone();
        match (probe.value.len(), probe.key.len()) {
            (length @ 2.., _) => shorter.value.truncate(length - 1),
            (_, length @ LONG_KEY_BYTES..) => shorter.key.truncate(length - 1),
            _ => return wrap(&probe),
        }
        if wrap(&shorter).encoded_len() < put.encoded_len() {
            return wrap(&probe);
        }
        probe = shorter;
    }
}

/// Older servers lack some calls, or keep them for root.
fn unless_refused<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Status(status)) if status.code != Code::UNAVAILABLE => Ok(None),
        result => result.map(Some),
    }
}
