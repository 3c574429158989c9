//! Ranges of keys.

use bytes::Bytes;
use kvorum_member::auth::{AuthStore, Principal};
use kvorum_mvcc::{Interval, IntervalEnd};
use kvorum_proto::prefix_end;

/// Keys from here on are reserved for the server's own data and never shown.
pub(crate) const RESERVED: &[u8] = &[0xff; 16];

/// A half-open range of keys that ends before the reserved ones.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyInterval {
    /// The first key.
    pub start: Bytes,
    /// The first key after the range.
    pub end: Bytes,
}

impl KeyInterval {
    /// Interprets `key` and `range_end` as in a request or permission.
    pub fn from_wire(key: &[u8], range_end: &[u8]) -> Self {
        let end: Bytes = match range_end {
            [] => [key, &[0]].concat().into(),
            [0] => RESERVED.into(),
            _ => Bytes::copy_from_slice(range_end),
        };
        Self {
            start: Bytes::copy_from_slice(key),
            end: end.min(RESERVED.into()),
        }
    }

    /// Only this key.
    pub fn single_key(key: &[u8]) -> Self {
        Self::from_wire(key, &[])
    }

    /// The keys with this prefix.
    pub fn prefix(prefix: &[u8]) -> Self {
        Self::from_wire(prefix, &prefix_end(prefix))
    }

    /// This key and all after it.
    pub fn starting_at(key: &[u8]) -> Self {
        Self::from_wire(key, &[0])
    }

    /// The `range_end` as a client would write it.
    pub fn range_end(&self) -> &[u8] {
        if self.end == RESERVED {
            &[0]
        } else {
            &self.end
        }
    }

    /// The same range for the store.
    pub fn interval(&self) -> Interval {
        Interval {
            start: self.start.clone(),
            end: IntervalEnd::Before(self.end.clone()),
        }
    }
}

/// A set of keys: ascending, non-empty ranges that neither overlap nor touch.
#[derive(Clone, Debug)]
pub struct KeySpanSet(Vec<KeyInterval>);

impl KeySpanSet {
    /// The union of `spans`.
    pub fn new(spans: impl IntoIterator<Item = KeyInterval>) -> Self {
        let mut sorted: Vec<KeyInterval> = spans
            .into_iter()
            .filter(|span| span.start < span.end)
            .collect();
        sorted.sort();
        let mut merged: Vec<KeyInterval> = Vec::new();
        for span in sorted {
            match merged.last_mut() {
                Some(last) if span.start <= last.end => last.end = span.end.max(last.end.clone()),
                _ => merged.push(span),
            }
        }
        Self(merged)
    }

    /// The ranges, in key order.
    pub fn ranges(&self) -> &[KeyInterval] {
        &self.0
    }

    /// Whether a range has this key.
    pub fn contains(&self, key: &[u8]) -> bool {
        let index = self.0.partition_point(|span| span.end[..] <= *key);
        self.0.get(index).is_some_and(|span| span.start[..] <= *key)
    }

    /// The part of this key set inside `bounds`.
    pub fn intersect(&self, bounds: &KeyInterval) -> Self {
        Self::new(self.0.iter().map(|span| KeyInterval {
            start: span.start.clone().max(bounds.start.clone()),
            end: span.end.clone().min(bounds.end.clone()),
        }))
    }
}

/// All keys that a user may read. The user's roles only suggest ranges; the permission check decides on each.
pub fn key_spans_readable_by(store: &AuthStore, principal: Principal<'_>) -> KeySpanSet {
    let roles = store
        .user(principal.name)
        .into_iter()
        .flat_map(|user| &user.roles);
    let granted = roles
        .flat_map(|role| {
            store
                .permissions(&String::from_utf8_lossy(role))
                .unwrap_or_default()
        })
        .map(|permission| KeyInterval::from_wire(&permission.key, &permission.range_end));
    let access = store.permission_checker(principal);
    KeySpanSet::new(
        granted
            .chain([KeyInterval::prefix(b"")])
            .filter(|span| access.check_read(&span.start, &span.end).is_ok()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_spans_never_include_reserved_keys() {
        let reserved = [0xff; 17];
        let all = KeySpanSet::new([
            KeyInterval::prefix(b""),
            KeyInterval::single_key(&reserved),
            KeyInterval::prefix(&reserved),
        ]);
        assert!(all.contains(&[0xff; 15]));
        assert!(!all.contains(&[0xff; 16]) && !all.contains(&reserved));
    }

    #[test]
    fn key_spans_are_merged_and_clipped_to_bounds() {
        let spans = KeySpanSet::new([
            KeyInterval::single_key(b"x"),
            KeyInterval::prefix(b"b"),
            KeyInterval::prefix(b"a"),
            KeyInterval::single_key(b"aa"),
        ]);
        let clipped = spans.intersect(&KeyInterval::starting_at(b"ab"));
        assert_eq!(
            clipped.ranges(),
            [
                KeyInterval::from_wire(b"ab", b"c"),
                KeyInterval::single_key(b"x")
            ]
        );
    }
}
