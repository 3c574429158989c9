//! Compares a key range at two revisions, with etcd's API alone.
//!
//! Both sides are listed in pages without values, and merged. Values are fetched only for keys whose mod
//! revisions differ. Every read names its revision, so concurrent writes do not affect the result.

use std::cmp::Ordering;
use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};
use kvorum_proto::mvccpb::KeyValue;

use crate::error::Error;
use crate::range_at::{RangeAt, RangePages};

/// The number of keys whose values are fetched at once. Their sizes are unknown, and each side may have 1.5 MiB.
const FETCHED_KEYS_MAX: usize = 16;

/// A key that exists on one side only, or whose value or lease differs.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyChange {
    /// The key.
    pub key: Bytes,
    /// The old side, or `None` if the key was added.
    pub old: Option<KeyValue>,
    /// The new side, or `None` if the key was deleted.
    pub new: Option<KeyValue>,
}

/// The differences between two states of a key range, in key order.
pub struct Diff {
    old: Listing,
    new: Listing,
    is_keys_only: bool,
    /// Keys that may differ. They stay here during the fetch, so that a dropped future loses none.
    candidates: Vec<KeyChange>,
}

impl Diff {
    /// Compares `old` with `new`. Unless they use clones of one client, they count as different clusters, and all
    /// values are fetched.
    pub fn new(old: RangeAt, new: RangeAt) -> Self {
        Self {
            old: Listing::new(old),
            new: Listing::new(new),
            is_keys_only: false,
            candidates: Vec::new(),
        }
    }

    /// Does not fetch the values and leases of added and deleted keys.
    #[must_use]
    pub fn keys_only(mut self) -> Self {
        self.is_keys_only = true;
        self
    }

    /// Returns the next changes, at least one, or `None` at the end. Cancel safe.
    ///
    /// # Errors
    /// A revision was compacted meanwhile, or a call fails.
    pub async fn next(&mut self) -> Result<Option<Vec<KeyChange>>, Error> {
        loop {
            self.find_candidates().await?;
            if self.candidates.is_empty() {
                return Ok(None);
            }
            let fetches = self.candidates.iter().map(|listed| self.fetch(listed));
            let mut changes = try_join_all(fetches).await?;
            self.candidates.clear();
            changes.retain(|change| !has_same_content(&change.old, &change.new));
            if !changes.is_empty() {
                return Ok(Some(changes));
            }
        }
    }

    async fn find_candidates(&mut self) -> Result<(), Error> {
        let is_one_cluster = self
            .old
            .pages
            .source
            .has_same_origin_as(&self.new.pages.source);
        while self.candidates.len() < FETCHED_KEYS_MAX {
            let (key, order) = match try_join(self.old.peek(), self.new.peek()).await? {
                (None, None) => break,
                (Some(old), None) => (old.clone(), Ordering::Less),
                (None, Some(new)) => (new.clone(), Ordering::Greater),
                (Some(old), Some(new)) => (old.min(new).clone(), old.cmp(new)),
            };
            let old = self.old.page.pop_front_if(|_| order.is_le());
            let new = self.new.page.pop_front_if(|_| order.is_ge());
            let is_untouched = is_one_cluster && mod_revision(&old) == mod_revision(&new);
            if !is_untouched {
                self.candidates.push(KeyChange { key, old, new });
            }
        }
        Ok(())
    }

    async fn fetch(&self, listed: &KeyChange) -> Result<KeyChange, Error> {
        let key = listed.key.clone();
        let (old, new) = (
            self.old.pages.source.get(&listed.key),
            self.new.pages.source.get(&listed.key),
        );
        let (old, new) = match (&listed.old, &listed.new) {
            (Some(_), Some(_)) => try_join(old, new).await?,
            _ if self.is_keys_only => return Ok(listed.clone()),
            (Some(_), None) => (old.await?, None),
            // Even an undo, which only deletes this key, needs the fetch: etcd 3.7 lists keys without their leases.
            (None, _) => (None, new.await?),
        };
        Ok(KeyChange { key, old, new })
    }
}

/// Returns zero for a missing key, as the comparisons of a transaction do.
pub(crate) fn mod_revision(pair: &Option<KeyValue>) -> i64 {
    pair.as_ref().map_or(0, |pair| pair.mod_revision)
}

pub(crate) fn has_same_content(one: &Option<KeyValue>, other: &Option<KeyValue>) -> bool {
    let [one, other] = [one, other].map(|pair| pair.as_ref().map(|pair| (&pair.value, pair.lease)));
    one == other
}

/// The keys of one side that have yet to be merged.
struct Listing {
    pages: RangePages,
    page: VecDeque<KeyValue>,
}

impl Listing {
    fn new(source: RangeAt) -> Self {
        let mut pages = source.into_pages();
        pages.is_keys_only = true;
        Self {
            pages,
            page: VecDeque::new(),
        }
    }

    async fn peek(&mut self) -> Result<Option<&Bytes>, Error> {
        while self.page.is_empty()
            && let Some(page) = self.pages.next().await?
        {
            self.page = page.into();
        }
        Ok(self.page.front().map(|pair| &pair.key))
    }
}
