//! Estimates what writes add to the store, and to each prefix that has a quota.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvorum_proto::etcdserverpb::StatusResponse;
use kvorum_proto::kvorumpb::PrefixQuota;

use super::queue::KeyWrite;
use super::send::{BulkError, quote};

/// What a member expects a stored pair to take beyond its key and value.
const PAIR_OVERHEAD_BYTES: u64 = 100;
/// The same while the store's quota admits its request. Source: etcd v3.7.1, `server/storage/quota.go` (`kvOverhead`).
const REQUEST_OVERHEAD_BYTES: u64 = 256;

pub(super) struct SpaceNeeds {
    bytes: u64,
    bytes_peak: u64,
    prefixes: BTreeMap<Bytes, PrefixNeeds>,
    prefix_lengths: BTreeSet<usize>,
}

#[derive(Default)]
pub(super) struct PrefixNeeds {
    pub(super) quota: PrefixQuota,
    bytes: u64,
    /// Created less deleted keys.
    keys: i64,
    /// The highest value of `keys` right after a key was created.
    keys_peak: Option<i64>,
}

impl SpaceNeeds {
    pub(super) fn new(quotas: Vec<PrefixQuota>) -> Self {
        let row = |quota: PrefixQuota| {
            (
                quota.prefix.clone(),
                PrefixNeeds {
                    quota,
                    ..PrefixNeeds::default()
                },
            )
        };
        Self {
            bytes: 0,
            bytes_peak: 0,
            prefix_lengths: quotas.iter().map(|it| it.prefix.len()).collect(),
            prefixes: quotas.into_iter().map(row).collect(),
        }
    }

    pub(super) fn add_batch(&mut self, batch: &[KeyWrite]) {
        // A transaction gets no credit for its own deletes, so they count last.
        let (puts, deletes): (Vec<_>, Vec<_>) = batch.iter().partition(|it| it.value.is_some());
        let mut admitted = self.bytes;
        for write in puts {
            let bytes = (write.key.len() + write.value.as_ref().map_or(0, Bytes::len)) as u64;
            self.bytes += bytes + PAIR_OVERHEAD_BYTES;
            admitted += bytes + REQUEST_OVERHEAD_BYTES;
            self.update_prefixes_of(&write.key, |row| {
                row.bytes += bytes + PAIR_OVERHEAD_BYTES;
                if write.is_new {
                    row.keys += 1;
                    row.keys_peak = row.keys_peak.max(Some(row.keys));
                }
            });
        }
        self.bytes_peak = self.bytes_peak.max(admitted);
        for write in deletes {
            self.update_prefixes_of(&write.key, |row| row.keys -= 1);
        }
    }

    pub(super) fn check_store(&self, status: &StatusResponse) -> Result<(), BulkError> {
        // etcd before 3.6 reports no quota.
        let limit = u64::try_from(status.db_size_quota)
            .ok()
            .filter(|it| *it > 0);
        let added = (self.bytes > 0).then_some(self.bytes_peak as i64);
        check_limit(
            "the store",
            "bytes",
            status.db_size_in_use as u64,
            added,
            limit,
        )
    }

    pub(super) fn into_growing_prefixes(self) -> Vec<PrefixNeeds> {
        self.prefixes
            .into_values()
            .filter(|it| it.bytes > 0)
            .collect()
    }

    fn update_prefixes_of(&mut self, key: &[u8], update: impl Fn(&mut PrefixNeeds)) {
        for length in self.prefix_lengths.range(..=key.len()) {
            if let Some(row) = self.prefixes.get_mut(&key[..*length]) {
                update(row);
            }
        }
    }
}

impl PrefixNeeds {
    pub(super) fn check(&self) -> Result<(), BulkError> {
        let (quota, name) = (&self.quota, format!("prefix {}", quote(&self.quota.prefix)));
        check_limit(&name, "keys", quota.keys, self.keys_peak, quota.keys_max)?;
        check_limit(
            &name,
            "bytes",
            quota.bytes,
            Some(self.bytes as i64),
            quota.bytes_max,
        )
    }
}

fn check_limit(
    name: &str,
    unit: &str,
    used: u64,
    added: Option<i64>,
    limit: Option<u64>,
) -> Result<(), BulkError> {
    match added.map(|it| used.saturating_add_signed(it)).zip(limit) {
        Some((needed, limit)) if needed > limit => Err(BulkError::NoSpace(format!(
            "the quota of {name} is {limit} {unit}, but its use would go from {used} to {needed}; raise it, select fewer keys, \
             or compact the history (deleted keys count until a revision after their delete is compacted)"
        ))),
        _ => Ok(()),
    }
}
