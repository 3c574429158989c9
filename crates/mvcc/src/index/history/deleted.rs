//! A key history of one put and its tombstone, small enough for an index leaf.

use kvorum_proto::ids::LeaseId;

use crate::{ChangeMeta, Revision};

/// A put without a lease, and the delete of its key.
#[derive(Clone, Copy, Debug)]
// Without padding, there is space for the tag of a `KeyHistory`.
#[repr(C, packed(2))]
pub(crate) struct DeletedPut {
    main: i64,
    revisions_since_create: u32,
    stored_bytes: u32,
    revisions_until_delete: u32,
    delete_sub: u32,
    version: u16,
    sub: u16,
    tombstone_bytes: u16,
}

impl DeletedPut {
    /// Returns `None` if these are other changes, or a number does not fit.
    pub(super) fn try_new(changes @ [put, tombstone]: [ChangeMeta; 2]) -> Option<Self> {
        let (at, deleted_at) = (put.mod_revision(), tombstone.mod_revision());
        let deleted = Self {
            main: at.main,
            revisions_since_create: at
                .main
                .checked_sub(put.create_revision())?
                .try_into()
                .ok()?,
            stored_bytes: put.stored_bytes().try_into().ok()?,
            revisions_until_delete: (deleted_at.main - at.main).try_into().ok()?,
            delete_sub: deleted_at.sub.try_into().ok()?,
            version: put.version().try_into().ok()?,
            sub: at.sub.try_into().ok()?,
            tombstone_bytes: tombstone.stored_bytes().try_into().ok()?,
        };
        (deleted.changes() == changes).then_some(deleted)
    }

    pub(super) fn changes(self) -> [ChangeMeta; 2] {
        let at = Revision {
            main: self.main,
            sub: self.sub.into(),
        };
        let deleted_at = Revision {
            main: self.main + i64::from(self.revisions_until_delete),
            sub: self.delete_sub.into(),
        };
        let created = self.main - i64::from(self.revisions_since_create);
        [
            ChangeMeta::new(
                at,
                created,
                self.version.into(),
                LeaseId(0),
                self.stored_bytes,
            ),
            ChangeMeta::new(deleted_at, 0, 0, LeaseId(0), self.tombstone_bytes.into()),
        ]
    }
}
