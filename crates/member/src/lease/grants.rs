//! The replicated lease state: which leases exist and which keys are attached to them.

use std::collections::BTreeMap;

use kvorum_proto::ids::LeaseId;

use super::attached_keys::AttachedKeys;
use super::messages::{LeaseInput, RestoredLease};

/// The memory of a lease in the table, and of its deadline.
const LEASE_BYTES: u64 = 200;

/// The memory of an attached key beyond its own bytes. It also covers the larger history of a leased key that is deleted.
const ATTACHED_KEY_BYTES: u64 = 96;

/// A granted lease and its attached keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredLease {
    /// The granted TTL.
    pub ttl_seconds: i64,
    /// The last checkpointed remaining TTL; 0 means no checkpoint, so the full TTL applies.
    pub remaining_seconds: i64,
    keys: AttachedKeys,
}

impl StoredLease {
    /// The attached keys, in ascending order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.keys.iter()
    }

    /// About the memory of the attached keys, or of a copy of them.
    pub fn key_bytes(&self) -> u64 {
        self.keys().map(attached_bytes).sum()
    }
}

/// All leases and their attached keys.
///
/// The reverse mapping is in the key index, which records each key's lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseTable {
    leases: BTreeMap<LeaseId, StoredLease>,
    /// The estimated memory of all attached keys.
    key_bytes: u64,
}

/// The size of a [`LeaseTable`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseTableSize {
    /// The number of leases.
    pub leases: usize,
    /// About the memory of the table and its deadlines.
    pub memory_bytes: u64,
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

    /// The number of leases, and their memory.
    pub fn size(&self) -> LeaseTableSize {
        LeaseTableSize {
            leases: self.len(),
            memory_bytes: self.len() as u64 * LEASE_BYTES + self.key_bytes,
        }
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

    /// Removes a lease and returns it. The caller must delete its keys.
    pub fn revoke(&mut self, id: LeaseId) -> Option<StoredLease> {
        let lease = self.leases.remove(&id)?;
        self.key_bytes -= lease.key_bytes();
        Some(lease)
    }

    /// Moves a key from its `previous` lease to the `new` one. Lease 0 means none.
    pub fn move_key(&mut self, key: &[u8], previous: LeaseId, new: LeaseId) {
        if previous != new
            && self
                .leases
                .get_mut(&previous)
                .is_some_and(|it| it.keys.remove(key))
        {
            self.key_bytes -= attached_bytes(key);
        }
        if self
            .leases
            .get_mut(&new)
            .is_some_and(|it| it.keys.insert(key))
        {
            self.key_bytes += attached_bytes(key);
        }
    }
}

fn attached_bytes(key: &[u8]) -> u64 {
    ATTACHED_KEY_BYTES + key.len() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: LeaseId = LeaseId(0);

    #[test]
    fn key_is_attached_to_lease_of_last_write() {
        let mut grants = LeaseTable::new();
        let (a, b) = (LeaseId(1), LeaseId(-2));
        assert!(grants.grant(a, 10) && grants.grant(b, 10) && !grants.grant(a, 20));
        let mut previous = NONE;
        for (lease, on_a, on_b) in [(a, 1, 0), (a, 1, 0), (b, 0, 1), (NONE, 0, 0), (b, 0, 1)] {
            grants.move_key(b"k", previous, lease);
            grants.move_key(b"unknown", lease, NONE);
            previous = lease;
            let count = |id| grants.lease(id).unwrap().keys().count();
            assert_eq!((count(a), count(b)), (on_a, on_b));
        }
    }

    #[test]
    fn lease_revoke_returns_attached_keys_in_sorted_order() {
        let mut grants = LeaseTable::new();
        grants.grant(LeaseId(7), 5);
        for key in [b"b", b"a", b"d", b"c", b"a"] {
            grants.move_key(key, NONE, LeaseId(7));
        }
        grants.move_key(b"d", LeaseId(7), NONE);
        let revoked = grants.revoke(LeaseId(7)).unwrap();
        assert_eq!(Vec::from_iter(revoked.keys()), [b"a", b"b", b"c"]);
        assert_eq!(grants.revoke(LeaseId(7)), None);
        assert!(!grants.set_remaining_ttl(LeaseId(7), 1));
        assert_eq!(grants.size(), LeaseTableSize::default());
    }
}
