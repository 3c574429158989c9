//! Keeps an undo from giving one cluster IP or node port to two Services.

use std::collections::{BTreeMap, HashMap};

use super::allocation::reserve;
use super::facts::{Address, Facts};
use crate::keys::Root;
use crate::object::{Stored, decode};

const SERVICES_FOLDER: &str = "services/specs";
/// From Kubernetes 1.33 on, each allocated cluster IP is an object.
const ADDRESSES_FOLDER: &str = "ipaddresses";
const BITMAPS_FOLDER: &str = "ranges";

/// The addresses that are in use in a cluster.
#[derive(Debug, Default)]
pub struct AddressBook {
    /// The keys of the Services that have each address.
    holders: HashMap<Address, Vec<Vec<u8>>>,
    pub(super) has_opaque_service: bool,
    bitmaps: Vec<Bitmap>,
}

/// One of the API server's bitmaps of addresses.
#[derive(Debug, PartialEq, Eq)]
pub struct Bitmap {
    /// Its key.
    pub key: Vec<u8>,
    /// Its value.
    pub value: Vec<u8>,
    /// The mod revision that the key had when it was read.
    pub revision: i64,
}

/// The Services that a plain undo writes or deletes, with their addresses afterwards, by the root of their cluster.
#[derive(Debug, Default)]
pub struct WrittenServices(BTreeMap<Root, BTreeMap<Vec<u8>, Vec<Address>>>);

pub(super) fn is_service(root: &Root, key: &[u8]) -> bool {
    key.starts_with(&root.key(SERVICES_FOLDER, b""))
}

impl AddressBook {
    /// The prefixes of the keys that [`add`](Self::add) needs.
    pub fn prefixes(root: &Root) -> [Vec<u8>; 3] {
        [SERVICES_FOLDER, ADDRESSES_FOLDER, BITMAPS_FOLDER].map(|it| root.key(it, b""))
    }

    /// Adds a pair with its mod revision.
    pub fn add(&mut self, root: &Root, key: &[u8], value: &[u8], revision: i64) {
        if is_service(root, key) {
            let facts = Facts::of(value);
            self.has_opaque_service |= facts.is_opaque();
            for address in facts.addresses {
                self.holders.entry(address).or_default().push(key.to_vec());
            }
        } else if key.starts_with(&root.key(BITMAPS_FOLDER, b"")) {
            let (key, value) = (key.to_vec(), value.to_vec());
            self.bitmaps.push(Bitmap {
                key,
                value,
                revision,
            });
        } else if let Ok(Stored::Object(object)) = decode(value, 0) {
            // The API server allocates an address before it stores the Service.
            let parent = ["namespace", "name"].map(|it| object.text(&["spec", "parentRef", it]));
            let holder = root.key(SERVICES_FOLDER, parent.join("/").as_bytes());
            let address = Address::Ip(object.text(&["metadata", "name"]).to_owned());
            self.holders.entry(address).or_default().push(holder);
        }
    }

    /// The key of a Service that has the address, and that the undo does not overwrite.
    pub(super) fn rival(
        &self,
        address: &Address,
        is_written: impl Fn(&[u8]) -> bool,
    ) -> Option<&[u8]> {
        let holders = self.holders.get(address)?.iter();
        holders.map(Vec::as_slice).find(|it| !is_written(it))
    }

    /// The bitmaps that lack any of the `addresses`, with their new values.
    pub(super) fn reservations<'a>(
        &self,
        addresses: impl Iterator<Item = &'a Address> + Clone,
    ) -> Vec<Bitmap> {
        let reserved = |bitmap: &Bitmap| {
            Some(Bitmap {
                value: reserve(&bitmap.value, addresses.clone())?,
                key: bitmap.key.clone(),
                ..*bitmap
            })
        };
        self.bitmaps.iter().filter_map(reserved).collect()
    }
}

impl WrittenServices {
    /// Adds a write, which has no value if it is a delete. It ignores other keys than those of Services.
    pub fn add(&mut self, key: &[u8], value: Option<&[u8]>) {
        let root = Root::of_prefix(key);
        if is_service(&root, key) {
            let addresses = value.map(|it| Facts::of(it).addresses).unwrap_or_default();
            self.0
                .entry(root)
                .or_default()
                .insert(key.to_vec(), addresses);
        }
    }

    /// The clusters in which the undo gives out addresses.
    pub fn roots(&self) -> impl Iterator<Item = &Root> {
        self.0
            .keys()
            .filter(|root| self.addresses(root).next().is_some())
    }

    /// The key of a Service that must not be written, its address, and the key of the Service that has that now.
    pub fn conflict<'a>(
        &'a self,
        root: &Root,
        book: &'a AddressBook,
    ) -> Option<(&'a [u8], String, &'a [u8])> {
        let services = self.0.get(root)?;
        self.addresses(root).find_map(|(key, address)| {
            let rival = book.rival(address, |it| services.contains_key(it))?;
            Some((key, address.to_string(), rival))
        })
    }

    /// The bitmaps to write, so that no new Service gets these addresses.
    pub fn reservations(&self, root: &Root, book: &AddressBook) -> Vec<Bitmap> {
        book.reservations(self.addresses(root).map(|it| it.1))
    }

    fn addresses(&self, root: &Root) -> impl Iterator<Item = (&[u8], &Address)> + Clone + use<'_> {
        let services = self.0.get(root).into_iter().flatten();
        services.flat_map(|(key, addresses)| addresses.iter().map(|it| (&key[..], it)))
    }
}
