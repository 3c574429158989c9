//! A hash of the whole replicated state, for comparing members.

use std::fmt;

use sha1::{Digest as _, Sha1};

use super::state::ReplicatedState;

/// A hash of the replicated state. Equal on members that applied the same entries, regardless of compaction
/// progress.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct StateDigest([u8; 20]);

impl fmt::Display for StateDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for StateDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl ReplicatedState {
    /// Hashes the replicated state in a full scan.
    pub(super) fn digest(&self) -> StateDigest {
        let mut hash = Sha1::new();
        let mut hash_number = |hash_number: i64| hash.update(hash_number.to_be_bytes());
        hash_number(self.applied.0 as i64);
        hash_number(self.term.0 as i64);
        hash_number(self.store.current_revision());
        hash_number(self.store.compact_revision());
        for record in self.store.view().records() {
            let record =
                record.expect("cannot compute the state digest: a segment file is damaged");
            let at = record.mod_revision();
            for part in [at.main, at.sub] {
                hash.update(part.to_be_bytes());
            }
            hash_length_prefixed(&mut hash, record.encoded());
        }
        for (id, grant) in self.grants.iter() {
            for part in [id.0, grant.ttl_seconds, grant.remaining_seconds] {
                hash.update(part.to_be_bytes());
            }
            for key in grant.keys() {
                hash_length_prefixed(&mut hash, key);
            }
        }
        // The derived `Debug` output covers every field and is deterministic: all collections are ordered.
        hash_length_prefixed(&mut hash, format!("{:?}", self.cluster()).as_bytes());
        StateDigest(hash.finalize().into())
    }
}

/// Hashes `bytes` with a length prefix, which keeps adjacent fields unambiguous.
fn hash_length_prefixed(hash: &mut Sha1, bytes: &[u8]) {
    hash.update((bytes.len() as u64).to_be_bytes());
    hash.update(bytes);
}
