//! A role: its permissions as they were granted, and the key ranges that they add up to.

use bytes::Bytes;
use kvorum_proto::authpb::{Permission, permission};

/// The `range_end` that means "to the end of the key space".
pub(super) const UNBOUNDED: &[u8] = &[0];

/// The kind of access (read or write) that a request needs to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AccessKind {
    Read,
    Write,
}

/// The exclusive end of a key range.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RangeEnd {
    Before(Bytes),
    Unbounded,
}

/// A half-open range of keys, ordered by start and then by end.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GrantedRange {
    pub(super) start: Bytes,
    pub(super) end: RangeEnd,
}

impl GrantedRange {
    /// The key range of a permission; `None` for the empty keys and ranges that etcd accepted before 3.5.8,
    /// which grant nothing.
    pub(super) fn from_permission(permission: &Permission) -> Option<Self> {
        let start = permission.key.clone();
        let end = match &permission.range_end[..] {
            [] => RangeEnd::Before([&start[..], &[0]].concat().into()),
            UNBOUNDED => RangeEnd::Unbounded,
            _ => RangeEnd::Before(permission.range_end.clone()),
        };
        let range = Self { start, end };
        (!range.start.is_empty() && range.contains(&range.start)).then_some(range)
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.start[..] <= *key
            && match &self.end {
                RangeEnd::Before(end) => *key < end[..],
                RangeEnd::Unbounded => true,
            }
    }
}

/// A role in the auth store. Immutable: a change builds a new one.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct StoredRole {
    permissions: Vec<Permission>,
    /// The readable key ranges, sorted; no two overlap or touch.
    readable: Vec<GrantedRange>,
    writable: Vec<GrantedRange>,
}

impl StoredRole {
    pub(super) fn new(permissions: Vec<Permission>) -> Self {
        let mut role = Self {
            permissions,
            ..Self::default()
        };
        role.readable = merge_ranges(role.granted_ranges(AccessKind::Read).collect());
        role.writable = merge_ranges(role.granted_ranges(AccessKind::Write).collect());
        role
    }

    /// The permissions, sorted by key.
    pub(super) fn permissions(&self) -> &[Permission] {
        &self.permissions
    }

    /// The range of each permission that includes `right`, in stored order.
    pub(super) fn granted_ranges(&self, right: AccessKind) -> impl Iterator<Item = GrantedRange> {
        let exact = match right {
            AccessKind::Read => permission::Type::Read,
            AccessKind::Write => permission::Type::Write,
        };
        let types = [exact as i32, permission::Type::Readwrite as i32];
        self.permissions
            .iter()
            .filter(move |permission| types.contains(&permission.perm_type))
            .filter_map(GrantedRange::from_permission)
    }

    /// Returns the end of the contiguous range from `key` on which the role grants `right`, or `None` if it
    /// does not cover `key`.
    pub(super) fn granted_range_end(&self, right: AccessKind, key: &[u8]) -> Option<&RangeEnd> {
        let ranges = match right {
            AccessKind::Read => &self.readable,
            AccessKind::Write => &self.writable,
        };
        let after = ranges.partition_point(|range| range.start[..] <= *key);
        let range = ranges[..after].last()?;
        range.contains(key).then_some(&range.end)
    }
}

fn merge_ranges(mut ranges: Vec<GrantedRange>) -> Vec<GrantedRange> {
    ranges.sort();
    ranges.dedup_by(|next, kept| {
        let touches = RangeEnd::Before(next.start.clone()) <= kept.end;
        if touches && next.end > kept.end {
            kept.end = next.end.clone();
        }
        touches
    });
    ranges
}
