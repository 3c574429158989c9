//! Sends the front batch of a queue, in requests of a size that the server takes.

use std::io;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnResponse};
use kvorum_proto::mvccpb::KeyValue;

use super::queue::{KeyWrite, WriteQueue};
use crate::client::Client;
use crate::diff::mod_revision;
use crate::error::Error;
use crate::txn::Txn;

/// An error message shows this much of a key, which may have megabytes.
const SHOWN_KEY_BYTES_MAX: usize = 256;
/// Each further attempt takes another concurrent write within one round trip.
const PUT_BACK_ATTEMPTS_MAX: usize = 4;

/// Why a queue cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum BulkError {
    /// The temporary file failed.
    #[error("cannot keep the keys in a temporary file (check TMPDIR): {0}")]
    TemporaryFile(#[from] io::Error),
    /// A call failed.
    #[error(transparent)]
    Client(#[from] Error),
    /// This key is too large, or the user lacks permission for it.
    #[error("key {key}: {1}", key = quote(.0))]
    Refused(Bytes, Error),
    /// The writes would exceed a quota.
    #[error("{0}")]
    NoSpace(String),
    /// A write without a guard replaced a change, which could not be put back. This revision still has it.
    #[error("key {key} is too large for a transaction, and its write replaced a concurrent change; `get --rev {1}` shows that", key = quote(.0))]
    Overwritten(Bytes, i64),
}

/// What to do with a batch that the server finds too large.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Oversized {
    /// Sends it in parts.
    Split,
    /// Fails, because the batch must be atomic.
    Fail,
}

/// The result of [`write_front`].
pub enum WriteOutcome {
    /// The batch has left the queue.
    Written {
        /// The number of keys.
        keys: usize,
        /// The revision of the write.
        revision: i64,
    },
    /// A guard failed, so the batch has changed no value and is still the front one.
    Conflict,
}

/// Sends the transaction that `add` builds from the front batch. Returns the batch, which stays in the queue,
/// and the result. `None` means that the queue is empty.
///
/// # Errors
/// The temporary file fails.
pub async fn send_front(
    client: &Client,
    queue: &mut WriteQueue,
    oversized: Oversized,
    add: impl Fn(&KeyWrite, Txn) -> Txn,
) -> io::Result<Option<(Vec<KeyWrite>, Result<TxnResponse, Error>)>> {
    while let Some(batch) = queue.front()? {
        let txn = batch.iter().fold(Txn::new(), |txn, write| add(write, txn));
        match client.txn(&txn.build()).await {
            Err(error)
                if error.is_too_large() && batch.len() > 1 && oversized == Oversized::Split =>
            {
                queue.halve_front();
            }
            result => return Ok(Some((batch, result))),
        }
    }
    Ok(None)
}

/// Writes the front batch. `None` means that the queue is empty.
///
/// # Errors
/// A call or the temporary file fails, or [`BulkError::Overwritten`].
pub async fn write_front(
    client: &Client,
    queue: &mut WriteQueue,
    oversized: Oversized,
) -> Result<Option<WriteOutcome>, BulkError> {
    let Some((batch, result)) = send_front(client, queue, oversized, KeyWrite::add_to).await?
    else {
        return Ok(None);
    };
    let revision = match result {
        Ok(response) if response.succeeded => Some(response.header.unwrap_or_default().revision),
        Ok(_) => None,
        Err(error) if error.is_too_large() && batch.len() == 1 => {
            write_alone(client, &batch[0]).await?
        }
        Err(error) => return Err(error.into()),
    };
    let Some(revision) = revision else {
        return Ok(Some(WriteOutcome::Conflict));
    };
    queue.pop_front();
    Ok(Some(WriteOutcome::Written {
        keys: batch.len(),
        revision,
    }))
}

/// Writes a key that leaves no space for a transaction around it. Returns the revision, or `None` if the guard fails.
///
/// A read takes the place of the guard. It cannot keep out a concurrent writer, so a second read looks for one, whose
/// change is then put back. The key ends up as if the guard had failed.
async fn write_alone(client: &Client, write: &KeyWrite) -> Result<Option<i64>, BulkError> {
    let (key, put) = (&write.key, write.to_put());
    let mut replaced = match write_if_unchanged(client, key, put, write.guard).await? {
        PlainWrite::Skipped => return Ok(None),
        PlainWrite::Done(revision) => return Ok(Some(revision)),
        PlainWrite::Replaced(change) => change,
    };
    for _ in 0..PUT_BACK_ATTEMPTS_MAX {
        let put = replaced.pair.take().map(|pair| PutRequest {
            lease: pair.lease,
            ..PutRequest::for_key(pair.key, pair.value)
        });
        match write_if_unchanged(client, key, put, Some(replaced.own_mod_revision)).await {
            Ok(PlainWrite::Skipped | PlainWrite::Done(_)) => return Ok(None),
            Ok(PlainWrite::Replaced(change)) => replaced = change,
            Err(_) => break,
        }
    }
    Err(BulkError::Overwritten(key.clone(), replaced.revision))
}

/// The result of a write outside a transaction.
enum PlainWrite {
    /// The key had changed before.
    Skipped,
    /// It has created this revision.
    Done(i64),
    Replaced(ReplacedChange),
}

/// Another client's change between a check and its write.
struct ReplacedChange {
    /// The last revision that has it.
    revision: i64,
    /// `None` for a delete.
    pair: Option<KeyValue>,
    /// The mod revision that our write has left the key with.
    own_mod_revision: i64,
}

/// Carries out `put`, or else a delete, if a read shows that the key has the mod revision `guard`.
async fn write_if_unchanged(
    client: &Client,
    key: &Bytes,
    put: Option<PutRequest>,
    guard: Option<i64>,
) -> Result<PlainWrite, Error> {
    let find_change = async |revision| {
        let Some(expected) = guard else {
            return Ok::<_, Error>(None);
        };
        let get = RangeRequest {
            revision,
            ..RangeRequest::for_key(key.clone())
        };
        let pair = client.range(&get).await?.kvs.pop();
        Ok((mod_revision(&pair) != expected).then_some(pair))
    };
    if find_change(0).await?.is_some() {
        return Ok(PlainWrite::Skipped);
    }
    let header = match &put {
        Some(put) => client.put(put).await?.header,
        None => match client
            .delete(&DeleteRangeRequest::for_key(key.clone()))
            .await?
        {
            // Another client was faster, and the revision is not ours.
            reply if reply.deleted == 0 && guard > Some(0) => return Ok(PlainWrite::Skipped),
            reply => reply.header,
        },
    };
    let revision = header.unwrap_or_default().revision;
    Ok(match find_change(revision - 1).await? {
        None => PlainWrite::Done(revision),
        Some(pair) => PlainWrite::Replaced(ReplacedChange {
            revision: revision - 1,
            pair,
            own_mod_revision: put.map_or(0, |_| revision),
        }),
    })
}

pub(super) fn quote(key: &[u8]) -> String {
    let (shown, rest) = key.split_at(key.len().min(SHOWN_KEY_BYTES_MAX));
    let dots = if rest.is_empty() { "" } else { "..." };
    match str::from_utf8(shown) {
        Ok(text) => format!("{text:?}{dots}"),
        Err(_) => format!("\"{}\"{dots}", shown.escape_ascii()),
    }
}
