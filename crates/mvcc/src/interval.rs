//! The key range of a request.

use std::ops::Bound;

use bytes::Bytes;

/// The `range_end` that means "no upper bound".
const WIRE_UNBOUNDED: &[u8] = &[0];

/// Where an [`Interval`] ends.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum IntervalEnd {
    /// The interval is the start key alone.
    Single,
    /// The interval has no upper bound.
    Unbounded,
    /// Exclusive upper bound. The interval is empty if this is at or below the start.
    Before(Bytes),
}

/// A key or a half-open range of keys, in byte order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Interval {
    /// The first key of the interval.
    pub start: Bytes,
    /// The interval's upper bound.
    pub end: IntervalEnd,
}

impl Interval {
    /// An interval that contains only `key`.
    pub fn single(key: Bytes) -> Self {
        Interval {
            start: key,
            end: IntervalEnd::Single,
        }
    }

    /// The whole key space.
    pub fn all() -> Self {
        Interval {
            start: Bytes::new(),
            end: IntervalEnd::Unbounded,
        }
    }

    /// Converts a request's `key` and `range_end`. An empty `range_end` selects a single key, and one zero
    /// byte means no upper bound.
    ///
    /// Source: etcd v3.7.1, `server/etcdserver/txn/range.go` (`mkGteRange`).
    pub fn from_wire(key: Bytes, range_end: Bytes) -> Self {
        let end = match range_end.as_ref() {
            [] => IntervalEnd::Single,
            WIRE_UNBOUNDED => IntervalEnd::Unbounded,
            _ => IntervalEnd::Before(range_end),
        };
        Interval { start: key, end }
    }

    /// The `range_end` of a request for these keys.
    pub fn range_end(&self) -> &[u8] {
        match &self.end {
            IntervalEnd::Single => &[],
            IntervalEnd::Unbounded => WIRE_UNBOUNDED,
            IntervalEnd::Before(end) => end,
        }
    }

    /// Whether the interval contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            IntervalEnd::Single => key == self.start.as_ref(),
            IntervalEnd::Unbounded => key >= self.start.as_ref(),
            IntervalEnd::Before(end) => key >= self.start.as_ref() && key < end.as_ref(),
        }
    }

    /// Whether the interval contains no possible key.
    pub fn is_empty(&self) -> bool {
        matches!(&self.end, IntervalEnd::Before(end) if *end <= self.start)
    }

    pub(crate) fn upper_bound(&self) -> Bound<&[u8]> {
        match &self.end {
            IntervalEnd::Single => Bound::Included(self.start.as_ref()),
            IntervalEnd::Unbounded => Bound::Unbounded,
            IntervalEnd::Before(end) => Bound::Excluded(end.as_ref()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_and_range_end_select_expected_keys() {
        assert_selects_keys(b"b", b"", &[b"b"]);
        assert_selects_keys(b"b", b"c", &[b"b", b"ba"]);
        assert_selects_keys(b"b", b"\0", &[b"b", b"ba", b"c"]);
        assert_selects_keys(b"\0", b"\0", &[b"a", b"b", b"ba", b"c"]);
        assert_selects_keys(b"c", b"b", &[]);
        assert_selects_keys(b"b", b"b", &[]);
    }

    fn assert_selects_keys(key: &'static [u8], end: &'static [u8], selected: &[&[u8]]) {
        let interval = Interval::from_wire(Bytes::from_static(key), Bytes::from_static(end));
        let keys: [&[u8]; 4] = [b"a", b"b", b"ba", b"c"];
        let inside: Vec<_> = keys
            .into_iter()
            .filter(|key| interval.contains(key))
            .collect();
        assert_eq!(inside, selected, "{interval:?}");
        assert_eq!(interval.is_empty(), selected.is_empty(), "{interval:?}");
    }
}
