//! Compares a key range at two revisions, with etcd's API alone.
//!
//! Both sides are listed in pages without values, and merged. Values are fetched only for keys whose mod
//! revisions differ, in runs of neighbouring keys. Every read names its revision, so concurrent writes do not affect the result.

use std::cmp::Ordering;
use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::future::try_join;
use kvorum_proto::mvccpb::KeyValue;

use crate::error::Error;
use crate::page_cursor::{FIRST_PAGE_KEYS, PAGE_BYTES};
use crate::range_at::{KeyRun, RangeAt, RangePages};

/// The values of a batch are fetched in one round trip. Their sizes are unknown, so the first batch is small, and the
/// next ones follow the sizes seen so far, up to this many keys.
const BATCH_KEYS_MAX: usize = 1024;
/// The requests that a batch of scattered keys sends to each side at once.
const BATCH_RUNS_MAX: usize = 64;
/// A run includes this many unchanged keys in a row, because they cost less than another request.
const GAP_KEYS_MAX: usize = 8;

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
    /// It stays here during the fetch, so that a dropped future loses no key.
    batch: Batch,
    batch_keys: usize,
}

/// Keys that may differ, in order.
#[derive(Default)]
struct Batch {
    candidates: Vec<KeyChange>,
    /// They cover the candidates whose values are needed.
    runs: Vec<KeyRun>,
    /// The keys of all runs.
    keys: usize,
    /// The keys since the end of the last run.
    gap: usize,
}

impl Batch {
    fn add_to_runs(&mut self, key: &Bytes) {
        let gap = std::mem::take(&mut self.gap);
        match self.runs.last_mut().filter(|_| gap <= GAP_KEYS_MAX) {
            Some(run) => {
                (run.last, run.keys) = (key.clone(), run.keys + gap + 1);
                self.keys += gap + 1;
            }
            None => {
                self.runs.push(KeyRun {
                    first: key.clone(),
                    last: key.clone(),
                    keys: 1,
                });
                self.keys += 1;
            }
        }
    }
}

impl Diff {
    /// Compares `old` with `new`. Unless they use clones of one client, they count as different clusters, and all
    /// values are fetched.
    pub fn new(old: RangeAt, new: RangeAt) -> Self {
        Self {
            old: Listing::new(old),
            new: Listing::new(new),
            is_keys_only: false,
            batch: Batch::default(),
            batch_keys: FIRST_PAGE_KEYS,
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
        Ok(self.next_with_runs().await?.map(|(changes, _)| changes))
    }

    /// Also returns runs that cover the changes, unless they are [keys only](Self::keys_only).
    pub(crate) async fn next_with_runs(
        &mut self,
    ) -> Result<Option<(Vec<KeyChange>, Vec<KeyRun>)>, Error> {
        loop {
            self.find_candidates().await?;
            if self.batch.candidates.is_empty() {
                return Ok(None);
            }
            let (mut changes, bytes) = self.fetch().await?;
            let batch = std::mem::take(&mut self.batch);
            if let Some(fitting) = (batch.keys * PAGE_BYTES).checked_div(bytes) {
                self.batch_keys = fitting.min(4 * self.batch_keys).clamp(1, BATCH_KEYS_MAX);
            }
            changes.retain(|change| !has_same_content(&change.old, &change.new));
            if !changes.is_empty() {
                return Ok(Some((changes, batch.runs)));
            }
        }
    }

    async fn find_candidates(&mut self) -> Result<(), Error> {
        let is_one_cluster = self
            .old
            .pages
            .source
            .has_same_origin_as(&self.new.pages.source);
        while self.batch.keys < self.batch_keys
            && self.batch.runs.len() < BATCH_RUNS_MAX
            && self.batch.candidates.len() < BATCH_KEYS_MAX
        {
            // These futures are large, and take longer to make than a key takes to merge.
            if self.old.needs_page() || self.new.needs_page() {
                try_join(self.old.fill(), self.new.fill()).await?;
            }
            let (key, order) = match (self.old.peek(), self.new.peek()) {
                (None, None) => break,
                (Some(old), None) => (old.clone(), Ordering::Less),
                (None, Some(new)) => (new.clone(), Ordering::Greater),
                (Some(old), Some(new)) => (old.min(new).clone(), old.cmp(new)),
            };
            let old = self.old.page.pop_front_if(|_| order.is_le());
            let new = self.new.page.pop_front_if(|_| order.is_ge());
            let is_untouched = is_one_cluster && mod_revision(&old) == mod_revision(&new);
            let change = KeyChange { key, old, new };
            match !is_untouched && self.needs_values(&change) {
                true => self.batch.add_to_runs(&change.key),
                false => self.batch.gap += 1,
            }
            if !is_untouched {
                self.batch.candidates.push(change);
            }
        }
        Ok(())
    }

    /// Even an undo, which only deletes an added key, needs its pair: etcd 3.7 lists keys without their leases.
    fn needs_values(&self, listed: &KeyChange) -> bool {
        !self.is_keys_only || (listed.old.is_some() && listed.new.is_some())
    }

    /// Returns the candidates with their values, and the bytes that the larger side has sent.
    async fn fetch(&self) -> Result<(Vec<KeyChange>, usize), Error> {
        let Batch {
            candidates, runs, ..
        } = &self.batch;
        let is_candidate = |key: &Bytes| candidates.binary_search_by(|it| it.key.cmp(key)).is_ok();
        let read = async |side: &Listing, has_key: fn(&KeyChange) -> bool| {
            // After a large delete or import, one side has none of the keys.
            let runs = if candidates.iter().any(has_key) {
                &runs[..]
            } else {
                &[]
            };
            side.pages.source.read_runs(runs, is_candidate).await
        };
        let reading_old = read(&self.old, |it| it.old.is_some());
        let reading_new = read(&self.new, |it| it.new.is_some());
        let ((mut old, old_bytes), (mut new, new_bytes)) =
            try_join(reading_old, reading_new).await?;
        let changes = candidates
            .iter()
            .map(|listed| match self.needs_values(listed) {
                true => KeyChange {
                    key: listed.key.clone(),
                    old: old.remove(&listed.key),
                    new: new.remove(&listed.key),
                },
                false => listed.clone(),
            });
        Ok((changes.collect(), old_bytes.max(new_bytes)))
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
    has_ended: bool,
}

impl Listing {
    fn new(source: RangeAt) -> Self {
        let mut pages = source.into_pages();
        pages.is_keys_only = true;
        Self {
            pages,
            page: VecDeque::new(),
            has_ended: false,
        }
    }

    fn needs_page(&self) -> bool {
        self.page.is_empty() && !self.has_ended
    }

    async fn fill(&mut self) -> Result<(), Error> {
        while self.needs_page() {
            match self.pages.next().await? {
                Some(page) => self.page = page.into(),
                None => self.has_ended = true,
            }
        }
        Ok(())
    }

    fn peek(&self) -> Option<&Bytes> {
        self.page.front().map(|pair| &pair.key)
    }
}
