//! Decides whether the API server can read old values.
//!
//! One value that it cannot decrypt breaks every list of its kind, and `kubectl` cannot even delete it. That includes a
//! plain value, if the configuration lacks the provider `identity`. The configuration is not in etcd, but a current value
//! of the same kind that is stored in the same way proves that it is known.

use std::collections::BTreeMap;

use crate::keys::Root;
use crate::object::{Stored, decode_as_stored};

/// The ways in which the values to restore are stored, by the prefix of their kind.
#[derive(Debug, Default)]
pub struct Readability(BTreeMap<Vec<u8>, KindStorage>);

/// What is known of one kind.
#[derive(Debug, Default)]
pub struct KindStorage {
    /// Each way that no current value has shown yet, with the first key that needs it.
    unproven: BTreeMap<String, Vec<u8>>,
    /// The way of some current value.
    current: Option<String>,
}

/// A value that may be unreadable. Others of its kind may be too.
#[derive(Debug, PartialEq, Eq)]
pub struct Unreadable<'a> {
    /// Its key.
    pub key: &'a [u8],
    /// How it is stored, such as `not encrypted`.
    pub old: &'a str,
    /// How another one of its kind is stored now.
    pub current: &'a str,
}

impl Readability {
    /// Adds a value to restore. It ignores those that are not Kubernetes'.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        let root = Root::of_prefix(key);
        if let Some(location) = root.locate(key)
            && let Some(way) = way_of(value)
        {
            let kind = self.0.entry(root.folder_prefix(location.folder));
            let unproven = &mut kind.or_default().unproven;
            unproven.entry(way).or_insert_with(|| key.to_vec());
        }
    }

    /// The kinds, each with the prefix of the current values that it must [see](KindStorage::see).
    pub fn into_kinds(self) -> impl Iterator<Item = (Vec<u8>, KindStorage)> {
        self.0.into_iter()
    }
}

impl KindStorage {
    /// Takes a current value. Returns whether more are needed.
    pub fn see(&mut self, value: &[u8]) -> bool {
        if let Some(way) = way_of(value) {
            self.unproven.remove(&way);
            self.current = Some(way);
        }
        !self.unproven.is_empty()
    }

    /// A kind without current values gives no reason to think that its encryption has changed.
    pub fn unreadable(&self) -> Option<Unreadable<'_>> {
        let (old, key) = self.unproven.first_key_value()?;
        let current = self.current.as_deref()?;
        Some(Unreadable { key, old, current })
    }
}

fn way_of(value: &[u8]) -> Option<String> {
    match decode_as_stored(value, 0).ok()? {
        Stored::Object(_) => Some("not encrypted".to_owned()),
        Stored::Encrypted(encryption) => Some(encryption.to_string()),
        Stored::Other => None,
    }
}
