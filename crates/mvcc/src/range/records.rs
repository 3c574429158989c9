//! Collects the records of a range response.

use kvorum_storage::segment::SegmentDamage;

use super::KeyAndChange;
use super::reply::encoded_field_len;
use crate::record_log::RecordQueue;
use crate::{ChangeMeta, KvRecord, SmallList, View};

/// Values are read at once until a response has this many bytes. The others are queued.
const READ_AT_ONCE_BYTES_MAX: usize = 256 << 10;

/// The fields of each pair that the response includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReturnedFields {
    Full,
    WithoutValue,
    /// Key, revisions and version, as if read from the index alone.
    KeyOnly,
}

impl ReturnedFields {
    /// A pair's size in the response; 0 if values are omitted.
    pub(super) fn response_bytes(self, change: &ChangeMeta) -> usize {
        match self {
            ReturnedFields::Full => encoded_field_len(change.stored_bytes() as usize),
            ReturnedFields::WithoutValue | ReturnedFields::KeyOnly => 0,
        }
    }
}

/// The records of a response: first those that have been read, then those that are queued.
#[derive(Debug, Default)]
pub(super) struct RangeRecords {
    pub(super) read: SmallList<KvRecord>,
    pub(super) queued: RecordQueue,
    /// Size of the queued pairs in the response.
    pub(super) queued_bytes: usize,
    read_bytes: usize,
}

impl RangeRecords {
    pub(super) fn collect(
        view: &View,
        fields: ReturnedFields,
        found: &[KeyAndChange<'_>],
    ) -> Result<Self, SegmentDamage> {
        let mut records = Self::default();
        for pair in found {
            records.push(view, fields, pair)?;
        }
        Ok(records)
    }

    pub(super) fn push(
        &mut self,
        view: &View,
        fields: ReturnedFields,
        (key, change): &KeyAndChange<'_>,
    ) -> Result<(), SegmentDamage> {
        if fields != ReturnedFields::Full {
            let with_lease = fields == ReturnedFields::WithoutValue;
            self.read
                .push(KvRecord::without_value(*key, change, with_lease));
        } else if self.read_bytes < READ_AT_ONCE_BYTES_MAX {
            self.read_bytes += fields.response_bytes(change);
            self.read.push(view.log.read(change)?);
        } else {
            self.queued_bytes += fields.response_bytes(change);
            self.queued.push(view.log.locate(change));
        }
        Ok(())
    }

    pub(super) fn read_all(self) -> Result<SmallList<KvRecord>, SegmentDamage> {
        let mut records = self.read;
        for record in self.queued {
            records.push(record?);
        }
        Ok(records)
    }
}

impl From<SmallList<KvRecord>> for RangeRecords {
    fn from(read: SmallList<KvRecord>) -> Self {
        Self {
            read,
            ..Self::default()
        }
    }
}
