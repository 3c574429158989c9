//! A role: its permissions as they were granted, and the key ranges that they add up to.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_mvcc::SharedMap;
use kvorum_proto::authpb::{Permission, permission};

use super::permission_order;

/// The `range_end` that means "to the end of the key space".
pub(super) const UNBOUNDED: &[u8] = &[0];

/// The kind of access (read or write) that a request needs to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AccessKind {
    Read,
    Write,
}

impl AccessKind {
    const ALL: [Self; 2] = [Self::Read, Self::Write];

    fn range_granted_by(self, permission: &Permission) -> Option<GrantedRange> {
        let exact = match self {
            Self::Read => permission::Type::Read,
            Self::Write => permission::Type::Write,
        };
        let types = [exact as i32, permission::Type::Readwrite as i32];
        GrantedRange::from_permission(permission).filter(|_| types.contains(&permission.perm_type))
    }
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

/// A role in the auth store. A clone shares its contents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StoredRole {
    /// The permissions with each key, in stored order.
    permissions: SharedMap<Arc<[Permission]>>,
    /// The covered key ranges for each [`AccessKind`].
    covered: [MergedRanges; 2],
}

impl StoredRole {
    pub(super) fn new(mut permissions: Vec<Permission>) -> Self {
        permissions.sort_by(|a, b| a.key.cmp(&b.key));
        let mut role = Self::default();
        for group in permissions.chunk_by(|a, b| a.key == b.key) {
            role.permissions.insert(&group[0].key, group.into());
            group.iter().for_each(|permission| role.cover(permission));
        }
        role
    }

    /// The permissions, sorted by key.
    pub(super) fn permissions(&self) -> impl Iterator<Item = &Permission> {
        self.permissions.iter().flat_map(|(_, group)| group.iter())
    }

    pub(super) fn grant(&mut self, new: Permission) {
        let mut group = self
            .permissions
            .get(&new.key)
            .map_or_else(Vec::new, |it| it.to_vec());
        // Like etcd, compare only the first permission with this key. A later one with the same range stays.
        let replaced = match group.first_mut() {
            Some(old) if old.range_end == new.range_end => {
                Some(std::mem::replace(old, new.clone()))
            }
            // In a short list, a grant can reorder the permissions of other keys too.
            _ if self
                .permissions()
                .nth(permission_order::UNSTABLE_LENGTHS.end)
                .is_none() =>
            {
                let mut all = self.permissions().cloned().collect();
                permission_order::insert_sorted(&mut all, new);
                return *self = Self::new(all);
            }
            _ => {
                group.push(new.clone());
                None
            }
        };
        self.permissions.insert(&new.key, group.into());
        // The new permission may grant less than the one it replaces, and `cover` can only add ranges.
        if replaced.is_some_and(|old| old != new) {
            self.rebuild_coverage_around(&new.key);
        }
        self.cover(&new);
    }

    /// Removes the permissions with exactly this range. Returns false if there is none.
    pub(super) fn revoke(&mut self, key: &[u8], range_end: &[u8]) -> bool {
        let old = self.permissions.remove(key).unwrap_or_default();
        let kept = old.iter().filter(|it| it.range_end != range_end);
        let kept: Arc<[_]> = kept.cloned().collect();
        let has_removed = kept.len() < old.len();
        if !kept.is_empty() {
            self.permissions.insert(key, kept);
        }
        self.rebuild_coverage_around(key);
        has_removed
    }

    /// The range of each permission that includes `right`, in stored order.
    pub(super) fn granted_ranges(&self, right: AccessKind) -> impl Iterator<Item = GrantedRange> {
        self.permissions()
            .filter_map(move |it| right.range_granted_by(it))
    }

    /// Returns the end of the contiguous range from `key` on which the role grants `right`, or `None` if it
    /// does not cover `key`.
    pub(super) fn granted_range_end(&self, right: AccessKind, key: &[u8]) -> Option<&RangeEnd> {
        Some(&self.covered[right as usize].range_containing(key)?.end)
    }

    fn cover(&mut self, permission: &Permission) {
        for right in AccessKind::ALL {
            if let Some(range) = right.range_granted_by(permission) {
                self.covered[right as usize].add(range);
            }
        }
    }

    /// Recomputes the merged ranges that contain `key` from the permissions that start in them.
    fn rebuild_coverage_around(&mut self, key: &[u8]) {
        for right in AccessKind::ALL {
            let covered = &mut self.covered[right as usize];
            let Some(old) = covered.range_containing(key).cloned() else {
                continue;
            };
            covered.0.remove(&old.start);
            self.permissions
                .iter_from(&old.start)
                .flat_map(|(_, group)| group.iter())
                .take_while(|it| old.contains(&it.key))
                .filter_map(|it| right.range_granted_by(it))
                .for_each(|range| covered.add(range));
        }
    }
}

/// Key ranges by their start; no two overlap or touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct MergedRanges(SharedMap<Arc<GrantedRange>>);

impl MergedRanges {
    fn range_containing(&self, key: &[u8]) -> Option<&GrantedRange> {
        let range = self.0.floor(key)?;
        range.contains(key).then_some(range)
    }

    fn add(&mut self, mut new: GrantedRange) {
        let reaches = |range: &GrantedRange, later: &GrantedRange| {
            RangeEnd::Before(later.start.clone()) <= range.end
        };
        if let Some(before) = self.0.floor(&new.start).filter(|it| reaches(it, &new)) {
            if new.end <= before.end {
                return;
            }
            new.start = before.start.clone();
        }
        let later = self.0.iter_from(&new.start).map(|(_, range)| range);
        let absorbed: Vec<_> = later.take_while(|it| reaches(&new, it)).cloned().collect();
        for range in absorbed {
            self.0.remove(&range.start);
            new.end = new.end.max(range.end.clone());
        }
        self.0.insert(new.start.clone(), Arc::new(new));
    }
}
