//! Prefix-compressed byte keys in a single buffer.
//!
//! The common prefix is stored once, followed by each key's suffix:
//!
//! ```text
//! keys    pods/default/a  pods/default/bc  pods/kube/a
//! bytes   pods/  default/a  default/bc  kube/a
//! ends                    ^           ^       ^
//! ```
//!
//! Neighbouring keys usually share most of their bytes, so a key costs a few bytes instead of an allocation,
//! and a search compares the prefix only once.
//!
//! Invariants:
//! - `ends` never decreases (a suffix may be empty), and the last is the length of `bytes`;
//! - every key starts with the first `prefix_len` bytes. This need not be the longest common prefix, which is
//!   recomputed on a split.

use std::borrow::Cow;
use std::hint::select_unpredictable;

use bytes::Bytes;
use kvorum_storage::cpu_cache;
use kvorum_storage::segment::common_prefix_len;

use super::keys::{GROWTH_STEP, KeyList, insert_at, to_vec_with_capacity};

/// A leaf splits above this many key bytes, even if it has few keys.
const KEY_BYTES_MAX: usize = 8 * 1024;

/// Loading more of a list costs more than the few misses of a binary search.
const PREFETCHED_BYTES_MAX: usize = 256;

/// A borrowed key, split into prefix and suffix.
#[derive(Clone, Copy, Debug)]
pub struct KeyRef<'a> {
    prefix: &'a [u8],
    suffix: &'a [u8],
}

impl<'a> KeyRef<'a> {
    /// Creates a `KeyRef` from a key that is stored in one slice.
    pub fn from_slice(key: &'a [u8]) -> Self {
        KeyRef {
            prefix: &[],
            suffix: key,
        }
    }

    /// Returns the key's prefix and suffix. Either may be empty.
    pub fn parts(&self) -> [&'a [u8]; 2] {
        [self.prefix, self.suffix]
    }

    /// The key's length in bytes.
    #[expect(clippy::len_without_is_empty, reason = "no key in the store is empty")]
    pub fn len(&self) -> usize {
        self.prefix.len() + self.suffix.len()
    }

    /// Returns the key as one slice, copying if necessary.
    pub fn to_slice(&self) -> Cow<'a, [u8]> {
        if self.prefix.is_empty() {
            return Cow::Borrowed(self.suffix);
        }
        Cow::Owned(self.parts().concat())
    }

    /// Copies the key.
    pub fn to_bytes(&self) -> Bytes {
        Bytes::from(self.parts().concat())
    }
}

/// Strictly ascending, prefix-compressed byte keys.
#[derive(Clone, Debug, Default)]
pub(crate) struct PackedKeys {
    prefix_len: u32,
    ends: Vec<u32>,
    bytes: Vec<u8>,
}

impl PackedKeys {
    /// Packs sorted keys, which must all share their first `prefix_len` bytes.
    fn from_sorted<'a>(prefix_len: usize, keys: impl Iterator<Item = KeyRef<'a>> + Clone) -> Self {
        let mut first = None;
        let (mut count, mut length) = (0, prefix_len);
        for key in keys.clone() {
            first.get_or_insert(key);
            count += 1;
            length += key.len() - prefix_len;
        }
        let mut packed = PackedKeys {
            prefix_len: to_u32_offset(prefix_len),
            ends: Vec::with_capacity(count),
            bytes: Vec::with_capacity(length),
        };
        if let Some(first) = first {
            packed.append_key_bytes(first, 0..prefix_len);
        }
        for key in keys {
            packed.append_key_bytes(key, prefix_len..key.len());
            packed.ends.push(to_u32_offset(packed.bytes.len()));
        }
        packed
    }

    fn append_key_bytes(&mut self, key: KeyRef<'_>, range: std::ops::Range<usize>) {
        let middle = key.prefix.len();
        let front = range.start.min(middle)..range.end.min(middle);
        let back = range.start.max(middle) - middle..range.end.max(middle) - middle;
        self.bytes.extend_from_slice(&key.prefix[front]);
        self.bytes.extend_from_slice(&key.suffix[back]);
    }

    /// Starts loading the keys into the CPU cache.
    pub(super) fn prefetch(&self) {
        cpu_cache::prefetch_slice(&self.ends, PREFETCHED_BYTES_MAX);
        cpu_cache::prefetch_slice(&self.bytes, PREFETCHED_BYTES_MAX);
        // A search starts in the middle, which long keys push beyond the limit.
        if let Some(middle) = self.bytes.get(self.bytes.len() / 2) {
            cpu_cache::prefetch(middle);
        }
    }

    /// Whether the key at index `at` equals `key`.
    pub(super) fn is_at(&self, at: usize, key: &[u8]) -> bool {
        let (prefix, suffix) = (self.common_prefix(), self.suffix(at));
        key.len() == prefix.len() + suffix.len()
            && are_equal(&key[..prefix.len()], prefix)
            && are_equal(&key[prefix.len()..], suffix)
    }

    fn common_prefix(&self) -> &[u8] {
        &self.bytes[..self.prefix_len as usize]
    }

    /// Returns the offset at which the suffix of key `at` starts. `at` may be one past the last key.
    fn suffix_start(&self, at: usize) -> usize {
        let before = at.checked_sub(1).map(|before| self.ends[before]);
        before.unwrap_or(self.prefix_len) as usize
    }

    fn suffix(&self, at: usize) -> &[u8] {
        &self.bytes[self.suffix_start(at)..self.ends[at] as usize]
    }

    /// The first word of a suffix, without the bytes of the next key; see [`word_at`].
    fn first_word_of_suffix(&self, at: usize) -> u64 {
        let (start, end) = (self.suffix_start(at), self.ends[at] as usize);
        let bits = 8 * (end - start).min(8) as u32;
        word_at(&self.bytes, start) & !u64::MAX.unbounded_shr(bits)
    }

    fn keys(&self, range: std::ops::Range<usize>) -> impl Iterator<Item = KeyRef<'_>> + Clone {
        range.map(|at| self.key_at(at))
    }

    /// Copies a range of keys and recomputes their common prefix.
    fn repack_range(&self, range: std::ops::Range<usize>) -> Self {
        if range.is_empty() {
            return PackedKeys::default();
        }
        let (first, last) = (self.suffix(range.start), self.suffix(range.end - 1));
        // The keys are sorted, so all share the common prefix of the first and the last.
        let common = self.prefix_len as usize + common_prefix_len(first, last);
        PackedKeys::from_sorted(common, self.keys(range))
    }
}

impl KeyList for PackedKeys {
    type Key = [u8];
    type Ref<'a> = KeyRef<'a>;
    type Owned = Vec<u8>;

    fn len(&self) -> usize {
        self.ends.len()
    }

    fn key_at(&self, at: usize) -> KeyRef<'_> {
        KeyRef {
            prefix: self.common_prefix(),
            suffix: self.suffix(at),
        }
    }

    fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let prefix = self.common_prefix();
        let split = key.split_at_checked(prefix.len());
        let Some((_, suffix)) = split.filter(|(start, _)| are_equal(start, prefix)) else {
            return Err(if key < prefix { 0 } else { self.len() });
        };
        let head = word_at(key, prefix.len());
        let compare = |at| {
            let by_head = self.first_word_of_suffix(at).cmp(&head);
            by_head.then_with(|| match self.suffix(at) {
                // The word covers the shorter suffix, so the longer one starts with it.
                stored if stored.len().min(suffix.len()) <= 8 => stored.len().cmp(&suffix.len()),
                stored => stored.cmp(suffix),
            })
        };
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            let order = compare(middle);
            if order.is_eq() {
                return Ok(middle);
            }
            low = select_unpredictable(order.is_lt(), middle + 1, low);
            high = select_unpredictable(order.is_lt(), high, middle);
        }
        Err(low)
    }

    fn insert(&mut self, at: usize, key: &[u8]) {
        if self.ends.is_empty() {
            *self = PackedKeys::from_sorted(key.len(), [KeyRef::from_slice(key)].into_iter());
            return;
        }
        if !key.starts_with(self.common_prefix()) {
            let common = common_prefix_len(self.common_prefix(), key);
            *self = PackedKeys::from_sorted(common, self.keys(0..self.len()));
        }
        let suffix = &key[self.prefix_len as usize..];
        if self.bytes.capacity() - self.bytes.len() < suffix.len() {
            self.bytes.reserve_exact(suffix.len() * GROWTH_STEP);
        }
        let (start, end) = (self.suffix_start(at), self.bytes.len());
        self.bytes.extend_from_slice(suffix);
        if start < end {
            self.bytes.copy_within(start..end, start + suffix.len());
            self.bytes[start..start + suffix.len()].copy_from_slice(suffix);
        }
        insert_at(&mut self.ends, at, to_u32_offset(start));
        for end in &mut self.ends[at..] {
            *end += to_u32_offset(suffix.len());
        }
    }

    fn remove(&mut self, at: usize) {
        let suffix = self.suffix_start(at)..self.ends[at] as usize;
        let length = to_u32_offset(suffix.len());
        self.bytes.drain(suffix);
        self.ends.remove(at);
        for end in &mut self.ends[at..] {
            *end -= length;
        }
    }

    fn split_off(&mut self, at: usize, _: usize) -> Self {
        let right = self.repack_range(at..self.len());
        *self = self.repack_range(0..at);
        right
    }

    fn append(&mut self, right: &Self) {
        for at in 0..right.len() {
            self.insert(self.len(), &right.key_at(at).to_slice());
        }
    }

    fn push(&mut self, key: &[u8]) {
        if self.ends.is_empty() {
            // The keys' common prefix is computed only once, in `take_exact_size`.
            self.prefix_len = 0;
            self.bytes.clear();
        }
        assert_eq!(
            self.prefix_len, 0,
            "cannot append to a prefix-compressed key list"
        );
        self.bytes.extend_from_slice(key);
        self.ends.push(to_u32_offset(self.bytes.len()));
    }

    fn take_exact_size(&mut self) -> Self {
        let fitted = self.repack_range(0..self.len());
        self.ends.clear();
        self.bytes.clear();
        self.prefix_len = 0;
        fitted
    }

    fn clone_with_capacity(&self, _: usize) -> Self {
        // A copy is made for one insert, and the new key is probably about as long as its neighbours.
        let usual_bytes = self.bytes.len() / self.len().max(1);
        PackedKeys {
            prefix_len: self.prefix_len,
            ends: to_vec_with_capacity(&self.ends, self.len() + 1),
            bytes: to_vec_with_capacity(&self.bytes, self.bytes.len() + usual_bytes + 8),
        }
    }

    fn exceeds_percent_of_byte_limit(&self, percent: usize) -> bool {
        self.bytes.len() > KEY_BYTES_MAX * percent / 100
    }

    fn owned_key_at(&self, at: usize) -> Vec<u8> {
        self.key_at(at).parts().concat()
    }

    fn separator_before(&self, right: &Self) -> Vec<u8> {
        let (last, mut first) = (self.owned_key_at(self.len() - 1), right.owned_key_at(0));
        // The shortest separator is the common prefix plus one byte.
        first.truncate(common_prefix_len(&last, &first) + 1);
        first
    }
}

/// The eight bytes from `start` as a number, padded with zeros. Unequal words order like their slices, which
/// decides most comparisons without a call to `memcmp`.
fn word_at(bytes: &[u8], start: usize) -> u64 {
    // Near the end, load the last word and shift out the bytes before `start`.
    let from = start.min(bytes.len().saturating_sub(8));
    if let Some(word) = bytes[from..].first_chunk() {
        return u64::from_be_bytes(*word).unbounded_shl(8 * (start - from) as u32);
    }
    let shifted = bytes[start..].iter().enumerate();
    shifted.fold(0, |word, (at, byte)| {
        word | u64::from(*byte) << (56 - 8 * at)
    })
}

/// Compares slices of the same length. Short ones take two overlapping words instead of a call to `memcmp`.
fn are_equal(a: &[u8], b: &[u8]) -> bool {
    match a.len() {
        8..=16 => a.first_chunk::<8>() == b.first_chunk() && a.last_chunk::<8>() == b.last_chunk(),
        17..=32 => {
            a.first_chunk::<16>() == b.first_chunk() && a.last_chunk::<16>() == b.last_chunk()
        }
        _ => a == b,
    }
}

fn to_u32_offset(at: usize) -> u32 {
    u32::try_from(at).expect("key offsets must fit in u32, given the request size limit")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key_strategy() -> impl Strategy<Value = Vec<u8>> {
        let front = prop_oneof![Just(""), Just("pods/"), Just("pods/default/"), Just("z")];
        (front, prop::collection::vec(0..3u8, 0..5)).prop_map(|(front, rest)| {
            let mut key = front.as_bytes().to_vec();
            key.extend(rest);
            key
        })
    }

    fn assert_matches_model(packed: &PackedKeys, model: &[Vec<u8>], search_key: &[u8]) {
        assert_eq!(packed.len(), model.len());
        for (at, key) in model.iter().enumerate() {
            let actual = packed.key_at(at);
            assert_eq!(
                (actual.to_bytes(), actual.len()),
                (Bytes::from(key.clone()), key.len())
            );
            assert_eq!(&*actual.to_slice(), key.as_slice());
        }
        let found = model.binary_search_by(|key| key.as_slice().cmp(search_key));
        assert_eq!(packed.search(search_key), found);
    }

    proptest! {
        #[test]
        fn packed_keys_behave_like_sorted_vec(keys in prop::collection::vec((key_strategy(), any::<bool>()), 1..60), at in any::<prop::sample::Index>()) {
            let (mut packed, mut model) = (PackedKeys::default(), Vec::new());
            for (key, removes) in keys {
                match model.binary_search(&key) {
                    Ok(at) if removes => {
                        packed.remove(at);
                        model.remove(at);
                    }
                    Ok(_) => {}
                    Err(at) => {
                        packed.insert(at, &key);
                        model.insert(at, key.clone());
                    }
                }
                assert_matches_model(&packed, &model, &key);
            }
            prop_assume!(model.len() > 1);
            let at = 1 + at.index(model.len() - 1);
            let right = packed.split_off(at, 0);
            let above = model.split_off(at);
            assert_matches_model(&packed, &model, &above[0]);
            assert_matches_model(&right, &above, &model[0]);
            let separator = packed.separator_before(&right);
            prop_assert!(model.last() < Some(&separator) && separator <= above[0]);
            packed.append(&right);
            let mut scratch = PackedKeys::default();
            model.extend(above);
            assert_matches_model(&packed, &model, &separator);
            for _ in 0..2 {
                model.iter().for_each(|key| scratch.push(key));
                assert_matches_model(&scratch, &model, &separator);
                assert_matches_model(&scratch.take_exact_size(), &model, &separator);
            }
        }
    }
}
