//! A map for the keys of a whole database file.
//!
//! The file is ordered by revision, so its keys come in any order. A tree would miss the CPU's cache several times for
//! each, and a copy of the keys would take more memory than their index. This map keeps only a fingerprint of 96 bits.
//!
//! Clients choose the keys, so the fingerprints depend on a random secret. Among a billion keys, two then have the same
//! one with a probability below 10^-11. Nothing that the map returns depends on the secret, except for the order of
//! [`KeyMap::values`].

use std::hash::{BuildHasher as _, Hasher as _, RandomState};

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

/// Stands for a key in the map that has computed it.
pub(crate) type Fingerprint = [u32; 3];

/// Maps keys to values, but cannot list the keys.
#[derive(Debug)]
pub struct KeyMap<V> {
    table: HashTable<(Fingerprint, V)>,
    secret: RandomState,
}

impl<V> Default for KeyMap<V> {
    fn default() -> Self {
        Self {
            table: HashTable::new(),
            secret: RandomState::new(),
        }
    }
}

impl<V> KeyMap<V> {
    /// Sets the value of `key`, or removes it for `None`. Returns the value before.
    pub fn set(&mut self, key: &[u8], value: Option<V>) -> Option<V> {
        self.set_by_fingerprint(self.fingerprint(key), value)
    }

    /// Like [`Self::set`]. In a loop that does nothing else, the cache misses of several calls overlap.
    #[inline]
    pub(crate) fn set_by_fingerprint(
        &mut self,
        wanted: Fingerprint,
        value: Option<V>,
    ) -> Option<V> {
        let entry = self.table.entry(
            position(wanted),
            |(other, _)| *other == wanted,
            |(other, _)| position(*other),
        );
        match (entry, value) {
            (Entry::Occupied(mut entry), Some(value)) => {
                Some(std::mem::replace(&mut entry.get_mut().1, value))
            }
            (Entry::Occupied(entry), None) => Some(entry.remove().0.1),
            (Entry::Vacant(entry), Some(value)) => {
                entry.insert((wanted, value));
                None
            }
            (Entry::Vacant(_), None) => None,
        }
    }

    /// Removes `key`, if it is there.
    pub fn remove(&mut self, key: &[u8]) {
        self.set(key, None);
    }

    /// The values, in random order.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.table.iter().map(|(_, value)| value)
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Hashes the key, and then the key with one more byte. That reads it only once.
    pub(crate) fn fingerprint(&self, key: &[u8]) -> Fingerprint {
        let mut hasher = self.secret.build_hasher();
        hasher.write(key);
        let first = hasher.finish();
        hasher.write_u8(0);
        [first as u32, (first >> 32) as u32, hasher.finish() as u32]
    }
}

fn position([low, high, _]: Fingerprint) -> u64 {
    u64::from(high) << 32 | u64::from(low)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::KeyMap;

    #[test]
    fn map_has_the_same_values_as_a_standard_one() {
        let (mut map, mut model) = (KeyMap::default(), BTreeMap::new());
        for step in 0..300_000_u32 {
            let key = match step % 100 {
                0..3 => "\0".repeat(step as usize % 100),
                _ => (step.wrapping_mul(step) / 7 % 1_000_003).to_string(),
            };
            let value = (step % 5 != 3).then_some(step);
            let before = map.set(key.as_bytes(), value);
            assert_eq!(before, model.insert(key, value).flatten());
        }
        let mut expected = Vec::from_iter(model.values().flatten());
        let mut found = Vec::from_iter(map.values());
        expected.sort_unstable();
        found.sort_unstable();
        assert!(found == expected);
        assert_eq!((map.len(), map.is_empty()), (expected.len(), false));
    }
}
