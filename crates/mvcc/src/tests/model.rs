//! A reference model of the store: a list of changes, searched linearly.

use kvorum_proto::etcdserverpb::RangeRequest;

use crate::{HashKv, Interval};

/// One change of a key in the reference model; no value means a delete.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ModelChange {
    pub(super) main: i64,
    pub(super) sub: i64,
    pub(super) key: Vec<u8>,
    pub(super) value: Option<Vec<u8>>,
    pub(super) lease: i64,
    pub(super) create: i64,
    pub(super) version: i64,
    /// The record's encoding, copied from the real store, since other tests cover it.
    pub(super) stored: Vec<u8>,
}

impl ModelChange {
    fn has_same_revision(&self, other: &ModelChange) -> bool {
        (self.main, self.sub) == (other.main, other.sub)
    }
}

/// All changes ever made, and the rows that an etcd database would still contain.
#[derive(Clone, Debug)]
pub(super) struct StoreModel {
    pub(super) changes: Vec<ModelChange>,
    pub(super) rows: Vec<ModelChange>,
    pub(super) current: i64,
    pub(super) compacted: i64,
    pub(super) hashes: Vec<HashKv>,
}

#[derive(Debug, PartialEq)]
pub(super) struct ExpectedRange {
    pub(super) pairs: Vec<ModelChange>,
    pub(super) more: bool,
    pub(super) count: i64,
}

impl StoreModel {
    pub(super) fn new() -> Self {
        StoreModel {
            changes: vec![],
            rows: vec![],
            current: 1,
            compacted: -1,
            hashes: vec![],
        }
    }

    pub(super) fn push(&mut self, change: ModelChange) {
        self.current = change.main;
        self.changes.push(change.clone());
        self.rows.push(change);
    }

    fn newest_change_at(&self, key: &[u8], revision: i64) -> Option<&ModelChange> {
        self.changes
            .iter()
            .rev()
            .find(|c| c.key == key && c.main <= revision)
    }

    pub(super) fn pair_at(&self, key: &[u8], revision: i64) -> Option<&ModelChange> {
        self.newest_change_at(key, revision)
            .filter(|change| change.value.is_some())
    }

    pub(super) fn live_pairs_at(&self, interval: &Interval, revision: i64) -> Vec<ModelChange> {
        let mut keys: Vec<_> = self.changes.iter().map(|change| &change.key).collect();
        keys.sort();
        keys.dedup();
        let inside = keys.into_iter().filter(|key| interval.contains(key));
        inside
            .filter_map(|key| self.pair_at(key, revision).cloned())
            .collect()
    }

    /// Computes the expected range result, following etcd's evaluation order literally.
    pub(super) fn range(&self, request: &RangeRequest, revision: i64) -> ExpectedRange {
        let interval = Interval::from_wire(request.key.clone(), request.range_end.clone());
        let mut pairs = self.live_pairs_at(&interval, revision);
        let count = pairs.len() as i64;
        if request.count_only {
            return ExpectedRange {
                pairs: vec![],
                more: false,
                count,
            };
        }
        let filters = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ];
        let limit = if request.limit > 0 {
            request.limit as usize
        } else {
            usize::MAX
        };
        if request.sort_order == 0 && filters == [0; 4] {
            pairs.truncate(limit.saturating_add(1));
        }
        pairs.retain(|p| filters[0] == 0 || p.main >= filters[0]);
        pairs.retain(|p| filters[1] == 0 || p.main <= filters[1]);
        pairs.retain(|p| filters[2] == 0 || p.create >= filters[2]);
        pairs.retain(|p| filters[3] == 0 || p.create <= filters[3]);
        let by = |a: &ModelChange, b: &ModelChange| match request.sort_target {
            0 => a.key.cmp(&b.key),
            1 => a.version.cmp(&b.version),
            2 => a.create.cmp(&b.create),
            3 => a.main.cmp(&b.main),
            _ => a.value.cmp(&b.value),
        };
        if request.sort_order == 2 {
            pairs.sort_by(|a, b| by(b, a));
        } else {
            pairs.sort_by(by);
        }
        let more = pairs.len() > limit;
        pairs.truncate(limit);
        ExpectedRange { pairs, more, count }
    }

    /// The pair before a change: what a read one revision earlier sees.
    pub(super) fn previous_pair(&self, change: &ModelChange) -> Option<&ModelChange> {
        let created = change.value.is_some() && change.create == change.main;
        if created || change.main - 1 < self.compacted {
            return None;
        }
        self.pair_at(&change.key, change.main - 1)
    }

    pub(super) fn compact(&mut self, revision: i64) {
        let keep: Vec<ModelChange> = self
            .rows
            .iter()
            .filter(|row| {
                let newest = self
                    .newest_change_at(&row.key, revision)
                    .is_some_and(|n| n.has_same_revision(row));
                newest && (row.value.is_some() || row.main == revision)
            })
            .cloned()
            .collect();
        self.hashes.push(self.hash_rows(revision, &keep));
        if self.hashes.len() > 10 {
            self.hashes.remove(0);
        }
        self.rows.retain(|row| {
            row.main > revision || keep.iter().any(|kept| kept.has_same_revision(row))
        });
        self.compacted = revision;
    }

    pub(super) fn hash_kv(&self, revision: i64) -> HashKv {
        if let Some(hash) = self.hashes.iter().find(|hash| hash.revision == revision) {
            return *hash;
        }
        self.hash_rows(revision, &self.live_pairs_at(&Interval::all(), revision))
    }

    fn hash_rows(&self, revision: i64, keep: &[ModelChange]) -> HashKv {
        let mut bytes = b"key".to_vec();
        for row in self.rows.iter().filter(|row| row.main <= revision) {
            let old = row.main <= self.compacted;
            if old && !keep.is_empty() && !keep.iter().any(|kept| kept.has_same_revision(row)) {
                continue;
            }
            if row.main == self.compacted && row.value.is_none() {
                continue;
            }
            bytes.extend(row.main.to_be_bytes());
            bytes.push(b'_');
            bytes.extend(row.sub.to_be_bytes());
            bytes.extend(row.value.is_none().then_some(b't'));
            bytes.extend(&row.stored);
        }
        HashKv {
            hash: crc32c::crc32c(&bytes),
            revision,
            compact_revision: self.compacted,
        }
    }
}
