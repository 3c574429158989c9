//! The keys attached to one lease.

use std::collections::BTreeSet;

type Key = Box<[u8]>;

/// A sorted set of keys. Most leases have one key, for which a tree node would waste 200 bytes.
#[derive(Clone, Debug)]
pub(super) enum AttachedKeys {
    One(Key),
    /// Any number of keys; `None` for no key.
    #[expect(clippy::box_collection, reason = "keeps the enum at two words")]
    Set(Option<Box<BTreeSet<Key>>>),
}

impl Default for AttachedKeys {
    fn default() -> Self {
        Self::Set(None)
    }
}

impl PartialEq for AttachedKeys {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for AttachedKeys {}

impl AttachedKeys {
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        let (one, set) = match self {
            Self::One(key) => (Some(key), None),
            Self::Set(set) => (None, set.as_deref()),
        };
        one.into_iter()
            .chain(set.into_iter().flatten())
            .map(AsRef::as_ref)
    }

    /// Returns whether the key is new.
    pub(super) fn insert(&mut self, key: &[u8]) -> bool {
        match self {
            Self::Set(None) => *self = Self::One(key.into()),
            Self::One(only) if **only != *key => {
                let both = BTreeSet::from([std::mem::take(only), key.into()]);
                *self = Self::Set(Some(Box::new(both)));
            }
            Self::Set(Some(set)) if !set.contains(key) => _ = set.insert(key.into()),
            Self::One(_) | Self::Set(Some(_)) => return false,
        }
        true
    }

    /// Returns whether the key was attached.
    pub(super) fn remove(&mut self, key: &[u8]) -> bool {
        match self {
            Self::One(only) if **only == *key => *self = Self::default(),
            Self::Set(Some(set)) => return set.remove(key),
            Self::One(_) | Self::Set(None) => return false,
        }
        true
    }
}
