//! A map for the keys of a whole database file.
//!
//! The file is ordered by revision, so its keys come in any order. A tree would miss the CPU's cache several times for
//! each, and a standard map would need an allocation for each. This one keeps all keys in one buffer.

use std::hash::{BuildHasher as _, RandomState};

use hashbrown::HashTable;

/// Maps keys to values. A removed key keeps its memory, as it does in the index of a store with that history.
#[derive(Debug, Default)]
pub struct KeyMap<V> {
    /// Each key's hash, which saves reading the key when the table grows, and its number.
    table: HashTable<(u32, u32)>,
    /// Clients choose the keys, so they must not be able to predict the hashes.
    hasher: RandomState,
    keys: Vec<u8>,
    /// Where each key ends in `keys`.
    ends: Vec<usize>,
    values: Vec<Option<V>>,
}

impl<V> KeyMap<V> {
    /// Sets the value of `key`, or removes it for `None`.
    pub fn set(&mut self, key: &[u8], value: Option<V>) {
        let hash = self.hasher.hash_one(key) as u32;
        let is_key =
            |&(other, number): &(u32, u32)| other == hash && self.key(number as usize) == key;
        if let Some(&(_, number)) = self.table.find(widen(hash), is_key) {
            self.values[number as usize] = value;
        } else if value.is_some() {
            let number = u32::try_from(self.values.len()).expect("no memory holds 2^32 keys");
            self.table
                .insert_unique(widen(hash), (hash, number), |it| widen(it.0));
            self.keys.extend_from_slice(key);
            self.ends.push(self.keys.len());
            self.values.push(value);
        }
    }

    /// Removes `key`, if it is there.
    pub fn remove(&mut self, key: &[u8]) {
        self.set(key, None);
    }

    /// The values, in no useful order.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.values.iter().flatten()
    }

    /// Counts the keys.
    pub fn len(&self) -> usize {
        self.values().count()
    }

    /// Whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.values().next().is_none()
    }

    fn key(&self, number: usize) -> &[u8] {
        let start = number.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.keys[start..self.ends[number]]
    }
}

/// The table takes its position from the lowest bits, and a tag from the highest.
fn widen(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::KeyMap;

    /// So many keys include some with the same hash.
    #[test]
    fn map_has_the_same_values_as_a_standard_one() {
        let (mut map, mut model) = (KeyMap::default(), BTreeMap::new());
        for step in 0..300_000_u32 {
            let key = match step % 100 {
                0 => String::new(),
                _ => (step.wrapping_mul(step) / 7 % 1_000_003).to_string(),
            };
            let value = (step % 5 != 3).then_some(step);
            map.set(key.as_bytes(), value);
            model.insert(key, value);
        }
        let mut expected = Vec::from_iter(model.values().flatten());
        let mut found = Vec::from_iter(map.values());
        expected.sort_unstable();
        found.sort_unstable();
        assert!(found == expected);
        assert_eq!((map.len(), map.is_empty()), (expected.len(), false));
    }
}
