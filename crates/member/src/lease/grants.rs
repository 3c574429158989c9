//! The replicated lease state: which leases exist and which keys are attached to them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvorum_proto::ids::LeaseId;

use super::messages::{LeaseInput, RestoredLease};

/// A granted lease and its attached keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredLease {
    /// The granted TTL.
    pub ttl_seconds: i64,
    /// The last checkpointed remaining TTL; 0 means no checkpoint, so the full TTL applies.
    pub remaining_seconds: i64,
    keys: BTreeSet<Bytes>,
}

impl StoredLease {
    /// The attached keys, in ascending order.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter()
    }
}

/// All leases and their attached keys.
///
/// Invariant: `lease_by_key` is the exact inverse of the leases' key sets, so a key has at most one lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseTable {
    leases: BTreeMap<LeaseId, StoredLease>,
    lease_by_key: BTreeMap<Bytes, LeaseId>,
}

impl LeaseTable {
    /// Creates an empty lease table.
    pub fn new() -> Self {
        Self::default()
    }

    /// The lease with this id.
    pub fn lease(&self, id: LeaseId) -> Option<&StoredLease> {
        self.leases.get(&id)
    }

    /// All leases by ascending id.
    pub fn iter(&self) -> impl Iterator<Item = (LeaseId, &StoredLease)> {
        self.leases.iter().map(|(id, grant)| (*id, grant))
    }

    /// The input that loads all leases into the lease expiry state machine.
    pub fn to_restore_input(&self) -> LeaseInput {
        let restored = |(id, grant): (LeaseId, &StoredLease)| RestoredLease {
            id,
            ttl_seconds: grant.ttl_seconds,
            remaining_seconds: grant.remaining_seconds,
        };
        LeaseInput::Restored(self.iter().map(restored).collect())
    }

    /// How many leases there are.
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Whether there is no lease.
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// Creates a lease. Returns false if the ID is in use.
    pub fn grant(&mut self, id: LeaseId, ttl_seconds: i64) -> bool {
        if self.leases.contains_key(&id) {
            return false;
        }
        self.leases.insert(
            id,
            StoredLease {
                ttl_seconds,
                ..StoredLease::default()
            },
        );
        true
    }

    /// Records a lease checkpoint. Returns false if the lease does not exist.
    pub fn set_remaining_ttl(&mut self, id: LeaseId, remaining_seconds: i64) -> bool {
        let grant = self.leases.get_mut(&id);
        grant
            .map(|grant| grant.remaining_seconds = remaining_seconds)
            .is_some()
    }

    /// Removes a lease and returns its keys, which the caller must delete.
    pub fn revoke(&mut self, id: LeaseId) -> Option<BTreeSet<Bytes>> {
        let keys = self.leases.remove(&id)?.keys;
        for key in &keys {
            self.lease_by_key.remove(key);
        }
        Some(keys)
    }

    /// Attaches a key to a lease (0 for none), detaching it from its previous one.
    pub fn attach(&mut self, key: &[u8], id: LeaseId) {
        if self.lease_by_key.get(key) == Some(&id) {
            return;
        }
        self.detach(key);
        if let Some(grant) = self.leases.get_mut(&id) {
            // Copy, because a slice would keep the whole log entry alive.
            let key = Bytes::copy_from_slice(key);
            grant.keys.insert(key.clone());
            self.lease_by_key.insert(key, id);
        }
    }

    /// Detaches a key from its lease, if any.
    pub fn detach(&mut self, key: &[u8]) {
        let grant = self
            .lease_by_key
            .remove(key)
            .and_then(|id| self.leases.get_mut(&id));
        if let Some(grant) = grant {
            grant.keys.remove(key);
        }
    }

    /// Panics when the invariant of this type is broken.
    pub fn check_invariants(&self) {
        let held = self
            .iter()
            .flat_map(|(id, grant)| grant.keys().map(move |key| (key, id)));
        let mut held: Vec<_> = held.collect();
        held.sort_unstable();
        let holders: Vec<_> = self
            .lease_by_key
            .iter()
            .map(|(key, id)| (key, *id))
            .collect();
        assert_eq!(held, holders, "key-to-lease index is out of sync");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn key_is_attached_to_lease_of_last_write() {
        let mut grants = LeaseTable::new();
        let (a, b, none) = (LeaseId(1), LeaseId(-2), LeaseId(0));
        assert!(grants.grant(a, 10) && grants.grant(b, 10) && !grants.grant(a, 20));
        for (lease, on_a, on_b) in [(a, 1, 0), (a, 1, 0), (b, 0, 1), (none, 0, 0), (b, 0, 1)] {
            grants.attach(&key("k"), lease);
            grants.check_invariants();
            let count = |id| grants.lease(id).unwrap().keys().count();
            assert_eq!((count(a), count(b)), (on_a, on_b));
        }
        grants.detach(&key("k"));
        grants.detach(&key("unknown"));
        grants.check_invariants();
        assert_eq!(grants.revoke(b), Some(BTreeSet::new()));
    }

    #[test]
    fn lease_revoke_returns_sorted_keys_and_detaches_them() {
        let mut grants = LeaseTable::new();
        grants.grant(LeaseId(7), 5);
        for text in ["b", "a", "c"] {
            grants.attach(&key(text), LeaseId(7));
        }
        let keys: Vec<_> = grants.revoke(LeaseId(7)).unwrap().into_iter().collect();
        assert_eq!(keys, [key("a"), key("b"), key("c")]);
        grants.check_invariants();
        assert_eq!(grants.revoke(LeaseId(7)), None);
        assert!(!grants.set_remaining_ttl(LeaseId(7), 1));
        assert!(grants.is_empty());
    }
}
