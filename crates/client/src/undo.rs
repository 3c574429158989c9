//! Reverts a [`Diff`] with ordinary writes, so watchers, permissions and quotas work as usual.
//!
//! A plan is made for a *base* revision. Each write compares the key's mod revision at the base, or its absence, so
//! it never overwrites a later value. The plan holds all old values before the first write, so a compaction
//! cannot strand it. Versions and create revisions are not restored.

use std::io::{self, Read as _, Seek as _, Write as _};

use futures_util::future::try_join_all;
use kvorum_proto::etcdserverpb::compare::CompareResult;
use kvorum_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};
use kvorum_proto::mvccpb::KeyValue;
use prost::Message as _;
use tempfile::SpooledTempFile;

use crate::client::Client;
use crate::diff::{Diff, KeyChange, has_same_content, mod_revision};
use crate::error::Error;
use crate::range_at::RangeAt;
use crate::txn::{Txn, compare_mod_revision};

/// A larger plan moves to a temporary file that has no name.
const PLAN_MEMORY_BYTES_MAX: usize = 4 << 20;
/// The server's request limit also covers the header that it adds, with the user's name.
const REQUEST_HEADER_BYTES: usize = 1024;

/// How to plan an undo. The default limits are those of the server.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct UndoOptions {
    /// Restores deleted keys that had a lease, without one. They never expire, even if they are locks.
    pub drop_leases: bool,
    /// Only creates deleted keys again, and keeps all other changes.
    pub only_deletes: bool,
    /// The server's `--max-txn-ops`.
    pub txn_ops_max: usize,
    /// The server's `--max-request-bytes`.
    pub request_bytes_max: usize,
}

impl Default for UndoOptions {
    fn default() -> Self {
        Self {
            drop_leases: false,
            only_deletes: false,
            txn_ops_max: 128,
            request_bytes_max: 1536 << 10,
        }
    }
}

/// What an undo does with one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UndoAction {
    /// Creates a deleted key again.
    Restore,
    /// Puts the old value back.
    Change,
    /// Deletes an added key.
    Delete,
    /// Skips a key that has a lease on either side, because a write could revive or break a lock.
    SkipLeased,
    /// Skips a key that was written again between the reverted changes and the base revision.
    SkipChanged,
}

/// Why an undo failed. [`UndoPlan::keys_written`] tells how far it got, and a new plan covers the rest.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UndoError {
    /// The plan is too large for [`UndoPlan::apply`].
    #[error("the undo does not fit into one transaction")]
    NeedsBatches,
    /// A key changed after this base revision, so its transaction wrote nothing.
    #[error("a key changed after revision {0}")]
    Conflict(i64),
    /// The temporary file failed.
    #[error("cannot keep the old values in a temporary file (check TMPDIR): {0}")]
    TemporaryFile(#[from] io::Error),
    /// A call failed. After a timeout or a broken connection, one more transaction may have been applied.
    #[error(transparent)]
    Client(#[from] Error),
}

/// The transactions that revert a set of changes. Plans above 4 MiB use a temporary file, with blocking calls.
pub struct UndoPlan {
    client: Client,
    base_revision: i64,
    /// Encoded transactions of one key each. In protobuf, their concatenation is one larger transaction.
    writes: SpooledTempFile,
    batches: Vec<Batch>,
    batches_applied: usize,
    revision: i64,
}

/// A part of [`UndoPlan::writes`] that is sent as one transaction.
#[derive(Clone, Copy)]
struct Batch {
    offset: u64,
    bytes: usize,
    keys: usize,
}

impl UndoPlan {
    /// Plans to revert the changes from `old` to `new`, and reports each affected key. Writes nothing.
    ///
    /// `base` is `new` or a later revision of the same cluster, which the plan writes to. `old` may be in another
    /// cluster, such as a restored backup.
    ///
    /// # Errors
    /// A read or the temporary file fails.
    pub async fn prepare(
        old: RangeAt,
        new: RangeAt,
        base: RangeAt,
        options: UndoOptions,
        mut report: impl FnMut(&[u8], UndoAction),
    ) -> Result<Self, UndoError> {
        let mut plan = Self {
            client: base
                .client()
                .cloned()
                .ok_or(Error::Protocol("the base of an undo must be a cluster"))?,
            base_revision: base.revision(),
            writes: SpooledTempFile::new(PLAN_MEMORY_BYTES_MAX),
            batches: Vec::new(),
            batches_applied: 0,
            revision: base.revision(),
        };
        let ends_at_base = new.revision() == base.revision() && new.client().is_some();
        let mut diff = Diff::new(old, new);
        while let Some(changes) = diff.next().await? {
            let at_base = match ends_at_base {
                true => changes.iter().map(|change| change.new.clone()).collect(),
                false => try_join_all(changes.iter().map(|change| base.get(&change.key))).await?,
            };
            for (change, at_base) in changes.into_iter().zip(at_base) {
                // Already reverted, for example by an undo in batches that was interrupted.
                if has_same_content(&change.old, &at_base)
                    || (options.only_deletes && change.new.is_some())
                {
                    continue;
                }
                let action = choose_action(&change, &at_base, options.drop_leases);
                report(&change.key, action);
                if !matches!(action, UndoAction::SkipLeased | UndoAction::SkipChanged) {
                    plan.push(&reverting_txn(change), options)?;
                }
            }
        }
        Ok(plan)
    }

    /// The number of transactions; zero if there is nothing to write.
    pub fn transactions(&self) -> usize {
        self.batches.len()
    }

    /// The number of keys whose writes the server has confirmed.
    pub fn keys_written(&self) -> usize {
        self.batches[..self.batches_applied]
            .iter()
            .map(|batch| batch.keys)
            .sum()
    }

    /// Applies the plan atomically. Returns the new revision, or the base if there is nothing to write.
    ///
    /// # Errors
    /// The plan is too large, a key has changed, or the call fails.
    pub async fn apply(&mut self) -> Result<i64, UndoError> {
        if self.transactions() > 1 {
            return Err(UndoError::NeedsBatches);
        }
        self.apply_in_batches().await
    }

    /// Like [`UndoPlan::apply`] for any size, but not atomic. Writes in key order and stops at the first failure.
    ///
    /// # Errors
    /// A key has changed, or a call or the temporary file fails.
    pub async fn apply_in_batches(&mut self) -> Result<i64, UndoError> {
        while let Some(&batch) = self.batches.get(self.batches_applied) {
            let txn = self.read_batch(batch)?;
            let response = self.client.txn(&txn).await?;
            if !response.succeeded {
                return Err(UndoError::Conflict(self.base_revision));
            }
            self.batches_applied += 1;
            self.revision = response.header.unwrap_or_default().revision;
        }
        Ok(self.revision)
    }

    fn push(&mut self, write: &TxnRequest, options: UndoOptions) -> io::Result<()> {
        let encoded = write.encode_to_vec();
        let bytes = encoded.len();
        let bytes_max = options
            .request_bytes_max
            .saturating_sub(REQUEST_HEADER_BYTES);
        match self.batches.last_mut() {
            Some(last) if last.keys < options.txn_ops_max && last.bytes + bytes <= bytes_max => {
                last.keys += 1;
                last.bytes += bytes;
            }
            _ => {
                let offset = self.writes.stream_position()?;
                self.batches.push(Batch {
                    offset,
                    bytes,
                    keys: 1,
                });
            }
        }
        self.writes.write_all(&encoded)
    }

    fn read_batch(&mut self, batch: Batch) -> io::Result<TxnRequest> {
        let mut encoded = vec![0; batch.bytes];
        self.writes.seek(io::SeekFrom::Start(batch.offset))?;
        self.writes.read_exact(&mut encoded)?;
        TxnRequest::decode(encoded.as_slice()).map_err(io::Error::other)
    }
}

fn choose_action(change: &KeyChange, at_base: &Option<KeyValue>, drop_leases: bool) -> UndoAction {
    if mod_revision(at_base) != mod_revision(&change.new) {
        return UndoAction::SkipChanged;
    }
    let lease = |pair: &Option<KeyValue>| pair.as_ref().map(|pair| pair.lease);
    match (lease(&change.old), lease(&change.new)) {
        (Some(lease), None) if lease == 0 || drop_leases => UndoAction::Restore,
        (Some(0), Some(0)) => UndoAction::Change,
        (None, Some(0)) => UndoAction::Delete,
        _ => UndoAction::SkipLeased,
    }
}

fn reverting_txn(KeyChange { key, old, new }: KeyChange) -> TxnRequest {
    let unchanged = compare_mod_revision(key.clone(), CompareResult::Equal, mod_revision(&new));
    let txn = Txn::new().when(unchanged);
    let txn = match old {
        Some(KeyValue { value, .. }) => txn.and_then(PutRequest {
            key,
            value,
            ..PutRequest::default()
        }),
        None => txn.and_then(DeleteRangeRequest {
            key,
            ..DeleteRangeRequest::default()
        }),
    };
    txn.build()
}
