//! Limits on the bytes and keys below a prefix, for `--kvorum-quota-file`.
//!
//! Official members know no such limits, so they are checked before the log, by the member that a client calls. It
//! compares a write with the last [`PrefixUse`] that was measured, plus what it has admitted since. An admitted write
//! may fail or be undone, so before a refusal the prefix is measured again. Writes in flight make the limit soft.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Add;

use bytes::Bytes;
use kvorum_mvcc::{Interval, KvRecord, RECORD_OVERHEAD_BYTES, Revision, View};
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use kvorum_proto::kvorumpb::PrefixQuota;
use kvorum_proto::prefix_end;
use kvorum_storage::segment::SegmentDamage;

/// About what a stored pair has beyond its key and value: revisions, version and lease.
const PAIR_OVERHEAD_BYTES: u64 = 20;

/// An amount of data below a prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrefixUse {
    /// Counted as for the store's quota, history included.
    pub bytes: u64,
    /// The number of existing keys.
    pub keys: u64,
}

impl Add for PrefixUse {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            bytes: self.bytes + other.bytes,
            keys: self.keys + other.keys,
        }
    }
}

/// The rows of the file, with their use. A key counts for all prefixes that it has.
#[derive(Clone, Debug, Default)]
pub struct PrefixQuotas {
    /// In the order of their prefixes.
    rows: Vec<Row>,
    /// The compacted and the current revision of the last measurement.
    measured: Option<(i64, i64)>,
}

#[derive(Clone, Debug)]
struct Row {
    quota: PrefixQuota,
    /// The row with the longest prefix that this one's starts with.
    parent: Option<usize>,
    /// A revision, and the row's bytes at it. `quota` also counts the writes that were admitted since.
    settled: (i64, u64),
    /// Admitted since the last [`Row::settle`]. A measurement lacks any of it that was still in flight.
    unconfirmed: PrefixUse,
}

impl Row {
    fn check(&self, added: PrefixUse) -> Result<(), PrefixQuotaExceeded> {
        let exceeds = |used: u64, added: u64, limit: Option<u64>| {
            // A write that adds nothing must pass even if the prefix is already over its limit.
            added > 0 && limit.is_some_and(|it| used + added > it)
        };
        match &self.quota {
            it if exceeds(it.bytes, added.bytes, it.bytes_max) => {
                Err(PrefixQuotaExceeded::Bytes(it.clone()))
            }
            it if exceeds(it.keys, added.keys, it.keys_max) => {
                Err(PrefixQuotaExceeded::Keys(it.clone()))
            }
            _ => Ok(()),
        }
    }

    /// Replaces the estimate with what `view` has.
    fn settle(&mut self, view: &View) {
        let ((revision, bytes), prefix) = (self.settled, &self.quota.prefix);
        self.quota.keys = view.count_live_keys(&interval_of(prefix));
        // This view does not have all changes since that revision, so the estimate of the bytes has to stay.
        if !(view.compact_revision()..=view.current_revision()).contains(&revision) {
            return;
        }
        // The next measurement reports a damaged record.
        let records = view
            .records_from(Revision::start_of(revision + 1))
            .map_while(Result::ok);
        let own = records.filter(|it| it.key().starts_with(prefix));
        self.quota.bytes = bytes + own.map(|it| record_bytes(&it)).sum::<u64>();
        self.settled = (view.current_revision(), self.quota.bytes);
        self.unconfirmed = PrefixUse::default();
    }
}

fn record_bytes(record: &KvRecord) -> u64 {
    record.storage_encoding().len() as u64 + RECORD_OVERHEAD_BYTES
}

/// A write was refused. Holds the row with its use before the write.
#[derive(Clone, Debug, PartialEq)]
pub enum PrefixQuotaExceeded {
    /// Too many bytes.
    Bytes(PrefixQuota),
    /// Too many keys.
    Keys(PrefixQuota),
}

impl fmt::Display for PrefixQuotaExceeded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (row, used, limit, unit) = match self {
            Self::Bytes(row) => (
                row,
                row.bytes,
                row.bytes_max,
                "bytes in use, history included; deleting keys frees nothing until the history is compacted",
            ),
            Self::Keys(row) => (row, row.keys, row.keys_max, "keys in use"),
        };
        let (prefix, limit) = (row.prefix.escape_ascii(), limit.unwrap_or(u64::MAX));
        write!(
            f,
            "etcdserver: quota of prefix \"{prefix}\" exceeded: {used} of {limit} {unit}"
        )
    }
}

impl PrefixQuotas {
    /// Takes rows with distinct prefixes. Their use counts as 0 until it is measured.
    pub fn new(mut quotas: Vec<PrefixQuota>) -> Self {
        quotas.sort_by(|one, other| one.prefix.cmp(&other.prefix));
        let mut all = Self::default();
        for quota in quotas {
            let parent = all.rows_of(&quota.prefix).next();
            all.rows.push(Row {
                quota,
                parent,
                settled: (0, 0),
                unconfirmed: PrefixUse::default(),
            });
        }
        all
    }

    /// The rows, in the order of their prefixes.
    pub fn rows(&self) -> impl Iterator<Item = &PrefixQuota> {
        self.rows.iter().map(|row| &row.quota)
    }

    /// The rows whose prefix `key` has, longest first.
    fn rows_of<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = usize> {
        // Any prefix of the key is also one of the last row that sorts before the key.
        let last = self
            .rows
            .partition_point(|row| row.quota.prefix[..] <= *key)
            .checked_sub(1);
        let candidates = std::iter::successors(last, |row| self.rows[*row].parent);
        candidates.filter(move |row| key.starts_with(&self.rows[*row].quota.prefix))
    }

    /// Brings the use up to `view`. Returns false if nothing has changed.
    ///
    /// It reads the changes since the last call. Only after a compaction it visits all keys below the prefixes.
    ///
    /// # Errors
    /// [`SegmentDamage`] if a segment is corrupt.
    pub fn measure(&mut self, view: &View) -> Result<bool, SegmentDamage> {
        let now = (view.compact_revision(), view.current_revision());
        match self.measured.replace(now) {
            Some(before) if before == now => return Ok(false),
            Some((compacted, current)) if compacted == now.0 && current < now.1 => {
                for record in view.records_from(Revision::start_of(current + 1)) {
                    let record = record?;
                    for row in Vec::from_iter(self.rows_of(record.key())) {
                        self.rows[row].quota.bytes += record_bytes(&record);
                    }
                }
            }
            _ => {
                for Row { quota, .. } in &mut self.rows {
                    let keys = interval_of(&quota.prefix);
                    let changes = view
                        .kept_changes(&keys, i64::MAX)
                        .flat_map(|(_, changes)| changes);
                    quota.bytes = changes.map(|change| change.quota_bytes()).sum();
                }
            }
        }
        for Row { quota, settled, .. } in &mut self.rows {
            quota.keys = view.count_live_keys(&interval_of(&quota.prefix));
            *settled = (now.1, quota.bytes);
        }
        Ok(true)
    }

    /// Takes the rows and their use from a copy that was measured meanwhile.
    pub fn adopt(&mut self, measured: &Self) {
        for old in std::mem::replace(self, measured.clone()).rows {
            let by_prefix = |it: &Row| it.quota.prefix.cmp(&old.quota.prefix);
            if let Ok(row) = self.rows.binary_search_by(by_prefix) {
                self.rows[row].unconfirmed = old.unconfirmed;
            }
        }
    }

    /// Counts a request as if it were applied, unless it would exceed a limit. One without puts always passes.
    ///
    /// # Errors
    /// The first limit that either branch of a transaction would exceed.
    pub fn admit(&mut self, request: &Payload, view: &View) -> Result<(), PrefixQuotaExceeded> {
        let mut growth = Growth::new();
        match request {
            Payload::Put(put) => self.add_put(put, view, &mut growth),
            Payload::Txn(txn) => self.add_txn(txn, view, &mut growth),
            _ => {}
        }
        for (row, added) in &growth {
            let row = &mut self.rows[*row];
            if row.check(*added + row.unconfirmed).is_err() {
                row.settle(view);
                row.check(*added)?;
            }
        }
        // Nothing is counted until every row has passed, so that a refused request uses up no quota.
        for (row, added) in growth {
            let Row {
                quota, unconfirmed, ..
            } = &mut self.rows[row];
            *unconfirmed = *unconfirmed + added;
            (quota.bytes, quota.keys) = (quota.bytes + added.bytes, quota.keys + added.keys);
        }
        Ok(())
    }

    fn add_put(&self, put: &PutRequest, view: &View, growth: &mut Growth) {
        for row in self.rows_of(&put.key) {
            // Looking up the key is needed only to count new keys, or to learn the size of a value that is kept.
            let is_key_needed = put.ignore_value || self.rows[row].quota.keys_max.is_some();
            let existing = is_key_needed.then(|| view.key_metadata(&put.key));
            let added = growth.entry(row).or_default();
            added.keys += u64::from(existing == Some(None));
            added.bytes += match existing.flatten().filter(|_| put.ignore_value) {
                Some(kept) => kept.quota_bytes(),
                None => {
                    (put.key.len() + put.value.len()) as u64
                        + PAIR_OVERHEAD_BYTES
                        + RECORD_OVERHEAD_BYTES
                }
            };
        }
    }

    fn add_txn(&self, txn: &TxnRequest, view: &View, growth: &mut Growth) {
        let [mut larger, other] = [&txn.success, &txn.failure].map(|branch| {
            let mut growth = Growth::new();
            for RequestOp { request } in branch {
                match request {
                    Some(Request::RequestPut(put)) => self.add_put(put, view, &mut growth),
                    Some(Request::RequestTxn(nested)) => self.add_txn(nested, view, &mut growth),
                    _ => {}
                }
            }
            growth
        });
        // Only one branch will run, and it is not known yet which, so each row counts the larger growth.
        for (row, added) in other {
            let most = larger.entry(row).or_default();
            (most.bytes, most.keys) = (most.bytes.max(added.bytes), most.keys.max(added.keys));
        }
        for (row, added) in larger {
            let sum = growth.entry(row).or_default();
            *sum = *sum + added;
        }
    }
}

/// What a request adds, by row.
type Growth = BTreeMap<usize, PrefixUse>;

fn interval_of(prefix: &Bytes) -> Interval {
    Interval::from_wire(prefix.clone(), prefix_end(prefix))
}

#[cfg(test)]
mod tests;
