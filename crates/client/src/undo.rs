//! Reverts a [`Diff`] with ordinary writes, so watchers, permissions and quotas work as usual.
//!
//! A plan is made for a *base* revision. Each write compares the key's mod revision at the base, or its absence, so
//! it never overwrites a later value. The plan holds all old values before the first write, so a compaction
//! cannot strand it. Versions and create revisions are not restored.
//!
//! A pair that fills a whole request leaves no space for the comparison. It is checked by a read instead, and a
//! change that slips in after that is put back; see [`UndoError::Overwritten`].

use std::io;

use kvorum_proto::mvccpb::KeyValue;

use crate::bulk::{self, BulkError, KeyWrite, Oversized, WriteOutcome, WriteQueue};
use crate::client::Client;
use crate::diff::{Diff, KeyChange, has_same_content, mod_revision};
use crate::error::Error;
use crate::range_at::RangeAt;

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

impl UndoOptions {
    /// An empty queue whose batches keep these limits.
    pub fn new_queue(&self) -> WriteQueue {
        let bytes_max = self.request_bytes_max.saturating_sub(REQUEST_HEADER_BYTES);
        WriteQueue::new(self.txn_ops_max, bytes_max)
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
    /// A value exceeds the server's request limit, or the plan exceeds a quota. Nothing was written.
    #[error("{0}")]
    DoesNotFit(String),
    /// A key that is too large for a transaction changed between its check and its write, and the change could not
    /// be put back. The text names the revision that has it.
    #[error("{0}")]
    Overwritten(String),
}

impl From<BulkError> for UndoError {
    fn from(error: BulkError) -> Self {
        let text = error.to_string();
        match error {
            BulkError::TemporaryFile(error) => Self::TemporaryFile(error),
            BulkError::Refused(_, error) if error.is_too_large() => Self::DoesNotFit(text),
            BulkError::Client(error) | BulkError::Refused(_, error) => Self::Client(error),
            BulkError::NoSpace(_) => Self::DoesNotFit(text),
            BulkError::Overwritten(..) => Self::Overwritten(text),
        }
    }
}

/// Knows what the values mean, and so what reverts a change of them.
pub trait UndoRules {
    /// May replace either side of a change. `at_base` is the key at the base revision.
    fn review(
        &mut self,
        change: &mut KeyChange,
        at_base: Option<&KeyValue>,
    ) -> impl Future<Output = Result<UndoReview, Error>> + Send;

    /// Learns of each write of the plan. A delete has no value.
    fn note_write(&mut self, key: &[u8], value: Option<&[u8]>);
}

/// What [`UndoRules`] make of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum UndoReview {
    /// It is what it looks like.
    Plain,
    /// It counts as a delete, even if the key still exists.
    Deletion,
    /// It cannot be reverted, and is not reported.
    Skip,
}

/// Takes all values for plain bytes.
struct NoRules;

impl UndoRules for NoRules {
    async fn review(
        &mut self,
        _: &mut KeyChange,
        _: Option<&KeyValue>,
    ) -> Result<UndoReview, Error> {
        Ok(UndoReview::Plain)
    }

    fn note_write(&mut self, _: &[u8], _: Option<&[u8]>) {}
}

/// The transactions that revert a set of changes. Plans above 4 MiB use a temporary file, with blocking calls.
pub struct UndoPlan {
    client: Client,
    base_revision: i64,
    writes: WriteQueue,
    keys_written: usize,
    revision: i64,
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
        report: impl FnMut(&[u8], UndoAction),
    ) -> Result<Self, UndoError> {
        Self::prepare_with_rules([old, new, base], options, &mut NoRules, report).await
    }

    /// Like [`UndoPlan::prepare`], but `rules` review each change first.
    ///
    /// # Errors
    /// A read or the temporary file fails.
    pub async fn prepare_with_rules(
        [old, new, base]: [RangeAt; 3],
        options: UndoOptions,
        rules: &mut impl UndoRules,
        mut report: impl FnMut(&[u8], UndoAction),
    ) -> Result<Self, UndoError> {
        let mut plan = Self {
            client: base
                .client()
                .cloned()
                .ok_or(Error::Protocol("the base of an undo must be a cluster"))?,
            base_revision: base.revision(),
            writes: options.new_queue(),
            keys_written: 0,
            revision: base.revision(),
        };
        let ends_at_base = new.revision() == base.revision() && new.client().is_some();
        let mut diff = Diff::new(old, new);
        while let Some((changes, runs)) = diff.next_with_runs().await? {
            let runs = if ends_at_base { &[] } else { &runs[..] };
            let is_changed = |key: &_| changes.binary_search_by(|it| it.key.cmp(key)).is_ok();
            let (mut in_base, _) = base.read_runs(runs, is_changed).await?;
            for mut change in changes {
                let at_base = match ends_at_base {
                    true => change.new.clone(),
                    false => in_base.remove(&change.key),
                };
                let is_wanted = match rules.review(&mut change, at_base.as_ref()).await? {
                    UndoReview::Plain => change.new.is_none() || !options.only_deletes,
                    UndoReview::Deletion => true,
                    UndoReview::Skip => false,
                };
                // It may already be reverted, for example by an undo in batches that was interrupted.
                if !is_wanted || has_same_content(&change.old, &at_base) {
                    continue;
                }
                let action = choose_action(&change, &at_base, options.drop_leases);
                report(&change.key, action);
                if !matches!(action, UndoAction::SkipLeased | UndoAction::SkipChanged) {
                    let write = reverting_write(change);
                    rules.note_write(&write.key, write.value.as_deref());
                    plan.writes.push(&write)?;
                }
            }
        }
        Ok(plan)
    }

    /// The number of transactions; zero if there is nothing to write.
    pub fn transactions(&self) -> usize {
        self.writes.batches()
    }

    /// The number of keys whose writes the server has confirmed.
    pub fn keys_written(&self) -> usize {
        self.keys_written
    }

    /// Applies the plan atomically. Returns the new revision, or the base if there is nothing to write.
    ///
    /// # Errors
    /// The plan is too large, a key has changed, or the call fails.
    pub async fn apply(&mut self) -> Result<i64, UndoError> {
        if self.transactions() > 1 {
            return Err(UndoError::NeedsBatches);
        }
        self.write(Oversized::Fail).await
    }

    /// Like [`UndoPlan::apply`] for any size, but not atomic. Checks permissions, sizes and quotas first. Then it writes
    /// in key order, splits the transactions that the server finds too large, and stops at the first failure.
    ///
    /// # Errors
    /// The check fails, a key has changed, or a call or the temporary file fails.
    pub async fn apply_in_batches(&mut self) -> Result<i64, UndoError> {
        self.write(Oversized::Split).await
    }

    async fn write(&mut self, oversized: Oversized) -> Result<i64, UndoError> {
        if self.keys_written == 0 {
            // An earlier attempt may have ended in the middle of its check.
            self.writes.rewind();
            if oversized == Oversized::Split {
                bulk::check(&self.client, &mut self.writes).await?;
            }
        }
        while let Some(outcome) =
            bulk::write_front(&self.client, &mut self.writes, oversized).await?
        {
            let WriteOutcome::Written { keys, revision } = outcome else {
                return Err(UndoError::Conflict(self.base_revision));
            };
            self.keys_written += keys;
            self.revision = revision;
        }
        Ok(self.revision)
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

fn reverting_write(KeyChange { key, old, new }: KeyChange) -> KeyWrite {
    KeyWrite {
        key,
        value: old.map(|pair| pair.value),
        guard: Some(mod_revision(&new)),
        is_new: new.is_none(),
    }
}
