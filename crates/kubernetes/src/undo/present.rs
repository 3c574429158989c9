//! What the cluster has now, as far as it matters to a loss.

use std::collections::{BTreeSet, HashMap};

use super::addresses::{AddressBook, Bitmap};
use super::census::Loss;
use super::facts::Facts;
use crate::keys::Root;

/// The current objects at the [keys of a loss](Loss::keys), and the addresses that are in use.
#[derive(Debug, Default)]
pub struct Present {
    pub(super) objects: HashMap<Vec<u8>, Facts>,
    /// It may stay empty unless the loss [needs it](Loss::needs_addresses).
    pub addresses: AddressBook,
}

impl Loss {
    /// The root of the cluster's keys.
    pub fn root(&self) -> &Root {
        &self.root
    }

    /// Whether an object with an address is missing from the `present`.
    pub fn needs_addresses(&self, present: &Present) -> bool {
        self.selected()
            .any(|(_, it)| !it.facts.addresses.is_empty() && !present.is_healthy(&it.key))
    }

    /// The bitmaps that must be written before the objects at `keys`, so that no new Service gets their addresses.
    pub fn reservations(&self, present: &Present, keys: &[&[u8]]) -> Vec<Bitmap> {
        let keys = BTreeSet::from_iter(keys.iter().copied());
        let objects = self.nodes.iter().filter(|it| keys.contains(&it.key[..]));
        present
            .addresses
            .reservations(objects.flat_map(|it| &it.facts.addresses))
    }
}

impl Present {
    /// Adds the object at one of the keys of the loss.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        self.objects.insert(key.to_vec(), Facts::of(value));
    }

    /// Whether the key holds an object that is not known to be terminating.
    pub fn is_healthy(&self, key: &[u8]) -> bool {
        self.objects.get(key).is_some_and(|it| !it.is_terminating)
    }
}
