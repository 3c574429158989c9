//! What the cluster has now, as far as it matters to a loss.

use std::collections::{BTreeSet, HashMap};

use super::allocation::reserve;
use super::census::Loss;
use super::facts::{Address, Facts};
use crate::object::{Stored, decode};

const SERVICES_FOLDER: &str = "services/specs";
/// From Kubernetes 1.33 on, each allocated cluster IP is an object.
const ADDRESSES_FOLDER: &str = "ipaddresses";
const BITMAPS_FOLDER: &str = "ranges";

/// The current objects at the [keys of a loss](Loss::keys), and the addresses that are in use.
#[derive(Debug, Default)]
pub struct Present {
    pub(super) objects: HashMap<Vec<u8>, Facts>,
    /// The keys of the Services that have each address.
    pub(super) holders: HashMap<Address, Vec<Vec<u8>>>,
    pub(super) has_opaque_service: bool,
    /// The keys and values of the API server's bitmaps of addresses.
    bitmaps: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Loss {
    /// The prefixes of the keys that [`Present::add_addresses`] needs. There are none unless an object with an address
    /// is missing from the `present`.
    pub fn address_prefixes(&self, present: &Present) -> Vec<Vec<u8>> {
        let mut missing = self
            .selected()
            .filter(|(_, it)| !present.is_healthy(&it.key));
        match missing.any(|(_, it)| !it.facts.addresses.is_empty()) {
            true => [SERVICES_FOLDER, ADDRESSES_FOLDER, BITMAPS_FOLDER]
                .map(|it| self.root.key(it, b""))
                .into(),
            false => Vec::new(),
        }
    }

    /// The keys and values that must be written before the objects at `keys`, so that no new Service gets their addresses.
    pub fn reservations<'a>(
        &self,
        present: &'a Present,
        keys: &[&[u8]],
    ) -> Vec<(&'a [u8], Vec<u8>)> {
        let keys = BTreeSet::from_iter(keys.iter().copied());
        let addresses = || {
            let objects = self.nodes.iter().filter(|it| keys.contains(&it.key[..]));
            objects.flat_map(|it| &it.facts.addresses)
        };
        let bitmaps = present.bitmaps.iter();
        bitmaps
            .filter_map(|(key, value)| Some((&key[..], reserve(value, addresses())?)))
            .collect()
    }

    pub(super) fn is_service(&self, key: &[u8]) -> bool {
        key.starts_with(&self.root.key(SERVICES_FOLDER, b""))
    }
}

impl Present {
    /// Adds the object at one of the keys of the loss.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        self.objects.insert(key.to_vec(), Facts::of(value));
    }

    /// Adds an object with one of the [address prefixes](Loss::address_prefixes).
    pub fn add_addresses(&mut self, loss: &Loss, key: &[u8], value: &[u8]) {
        if loss.is_service(key) {
            let facts = Facts::of(value);
            self.has_opaque_service |= facts.is_opaque();
            for address in facts.addresses {
                self.holders.entry(address).or_default().push(key.to_vec());
            }
        } else if key.starts_with(&loss.root.key(BITMAPS_FOLDER, b"")) {
            self.bitmaps.push((key.to_vec(), value.to_vec()));
        } else if let Ok(Stored::Object(object)) = decode(value, 0) {
            // The API server allocates an address before it stores the Service.
            let parent = ["namespace", "name"].map(|it| object.text(&["spec", "parentRef", it]));
            let holder = loss.root.key(SERVICES_FOLDER, parent.join("/").as_bytes());
            let address = Address::Ip(object.text(&["metadata", "name"]).to_owned());
            self.holders.entry(address).or_default().push(holder);
        }
    }

    /// Whether the key holds an object that is not known to be terminating.
    pub fn is_healthy(&self, key: &[u8]) -> bool {
        self.objects.get(key).is_some_and(|it| !it.is_terminating)
    }
}
