//! Collects the records of a range response.
//!
//! The first records are read at once, and the next are located and queued. A list in key order that is longer still
//! keeps its view and a cursor, from which it refills the queue, so its memory does not depend on its length.

use bytes::{BufMut as _, Bytes, BytesMut};
use kvorum_proto::FieldBuffer;
use kvorum_storage::segment::SegmentDamage;
use prost::encoding::encoded_len_varint;

use super::plan::{KeyAndChange, RangePlan, ReturnedFields};
use crate::btree::KeyRef;
use crate::record_log::{LocatedRecord, RecordQueue};
use crate::{Interval, IntervalEnd, KvRecord, Revision, SmallList, View};

/// Records are read at once until a response has this many bytes, or [`QUEUED_RECORDS_MAX`] records.
const READ_AT_ONCE_BYTES_MAX: usize = 256 << 10;

/// Maximum number of queued records of a list in key order. Tiny in tests, so that short lists use cursors.
pub(super) const QUEUED_RECORDS_MAX: usize = if cfg!(test) { 2 } else { 2048 };

/// All field numbers of responses are below 16, so tags take one byte.
pub(super) const TAG_BYTES: usize = 1;

/// Size of a length-delimited field, including tag and length.
pub(super) fn encoded_field_len(length: usize) -> usize {
    TAG_BYTES + encoded_len_varint(length as u64) + length
}

impl ReturnedFields {
    /// A pair's size in the response.
    pub(super) fn response_bytes(self, (key, change): &KeyAndChange<'_>) -> usize {
        encoded_field_len(match self {
            Self::Full => change.stored_bytes() as usize,
            Self::WithoutValue => KvRecord::len_without_value(*key, change),
        })
    }

    /// Builds a pair from the index, unless the response includes its value.
    fn build_from_index(self, (key, change): &KeyAndChange<'_>) -> Option<KvRecord> {
        (self != Self::Full).then(|| KvRecord::without_value(*key, change))
    }
}

/// The records of a response: first those that have been read, then the others.
#[derive(Debug, Default)]
pub(super) struct RangeRecords {
    pub(super) read: SmallList<KvRecord>,
    pub(super) unread: UnreadRecords,
    /// Size of all pairs in the response.
    pub(super) bytes: usize,
    /// Size of the pairs in `read` that share no memory with the store.
    built_bytes: usize,
}

impl RangeRecords {
    pub(super) fn collect<'a, 'v: 'a>(
        view: &View,
        fields: ReturnedFields,
        found: impl IntoIterator<Item = &'a KeyAndChange<'v>>,
    ) -> Result<Self, SegmentDamage> {
        let mut records = Self::default();
        for pair in found {
            records.push(view, fields, pair)?;
        }
        Ok(records)
    }

    /// Returns the records of a range sorted by key, and the number of pairs fetched before applying the limit.
    pub(super) fn in_key_order(
        view: &View,
        plan: &RangePlan,
        interval: &Interval,
        at: Revision,
    ) -> Result<(Self, usize), SegmentDamage> {
        let (mut records, mut fetched) = (Self::default(), 0);
        plan.for_each_match(view, interval, at, |pair| {
            fetched += 1;
            if fetched > plan.limit {
                return Ok(());
            }
            let can_queue = plan.content == ReturnedFields::Full
                && records.unread.queue.len() < QUEUED_RECORDS_MAX;
            if can_queue || records.reads_at_once() || !plan.allows_cursor {
                return records.push(view, plan.content, &pair);
            }
            records.bytes += plan.content.response_bytes(&pair);
            let cursor = records.unread.cursor.get_or_insert_with(|| {
                Box::new(ListCursor {
                    view: view.clone(),
                    plan: plan.clone(),
                    interval: interval_from_key(pair.0, interval, plan.descending),
                    at,
                    remaining: 0,
                })
            });
            cursor.remaining += 1;
            Ok(())
        })?;
        Ok((records, fetched))
    }

    fn reads_at_once(&self) -> bool {
        self.bytes < READ_AT_ONCE_BYTES_MAX && self.read.len() < QUEUED_RECORDS_MAX
    }

    fn push(
        &mut self,
        view: &View,
        fields: ReturnedFields,
        pair: &KeyAndChange<'_>,
    ) -> Result<(), SegmentDamage> {
        if let Some(record) = fields.build_from_index(pair) {
            self.built_bytes += record.encoded().len();
            self.read.push(record);
        } else if self.reads_at_once() {
            self.read.push(view.log.read(&pair.1)?);
        } else {
            self.unread.queue.push(view.log.locate(&pair.1));
        }
        self.bytes += fields.response_bytes(pair);
        Ok(())
    }

    pub(super) fn read_all(self) -> Result<SmallList<KvRecord>, SegmentDamage> {
        let mut records = self.read;
        for record in self.unread {
            records.push(record?);
        }
        Ok(records)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        (self.read.len() + self.unread.queue.len()) * size_of::<LocatedRecord>() + self.built_bytes
    }
}

impl From<SmallList<KvRecord>> for RangeRecords {
    fn from(read: SmallList<KvRecord>) -> Self {
        let lengths = read.iter().map(|record| record.encoded().len());
        Self {
            bytes: lengths.map(encoded_field_len).sum(),
            read,
            ..Self::default()
        }
    }
}

/// The records that are read while the response is sent.
#[derive(Debug, Default)]
pub(super) struct UnreadRecords {
    queue: RecordQueue,
    cursor: Option<Box<ListCursor>>,
}

impl UnreadRecords {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.cursor.is_none()
    }

    /// If the next pairs have no values, encodes them as `field` straight from the index, until `out` has `bytes_max`.
    /// Returns false if there are no such pairs.
    pub(super) fn encode_keys(&mut self, field: u32, out: &mut BytesMut, bytes_max: usize) -> bool {
        let is_next = |it: &&mut Box<ListCursor>| {
            it.plan.content != ReturnedFields::Full && self.queue.is_empty()
        };
        let Some(cursor) = self.cursor.as_mut().filter(is_next) else {
            return false;
        };
        cursor.advance(|_, (key, change)| {
            if out.len() >= bytes_max {
                return false;
            }
            let mut prefix = FieldBuffer::default();
            prefix.put_length_prefix(field, KvRecord::len_without_value(*key, change));
            out.put_slice(&prefix);
            KvRecord::encode_without_value(*key, change, out);
            true
        });
        self.cursor.take_if(|cursor| cursor.remaining == 0);
        true
    }
}

impl Iterator for UnreadRecords {
    type Item = Result<KvRecord, SegmentDamage>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(cursor) = &mut self.cursor {
            // Values are queued early, so that the disk stays ahead.
            let has_values = cursor.plan.content == ReturnedFields::Full;
            if self.queue.is_empty() || (has_values && self.queue.len() <= QUEUED_RECORDS_MAX / 2) {
                cursor.refill(&mut self.queue);
                self.cursor.take_if(|cursor| cursor.remaining == 0);
            }
        }
        self.queue.next()
    }
}

/// The pairs of a list in key order that are not queued yet.
#[derive(Debug)]
struct ListCursor {
    view: View,
    plan: RangePlan,
    interval: Interval,
    at: Revision,
    remaining: usize,
}

impl ListCursor {
    fn refill(&mut self, queue: &mut RecordQueue) {
        let (fields, mut built_bytes) = (self.plan.content, 0);
        self.advance(|view, pair| {
            if queue.len() == QUEUED_RECORDS_MAX || built_bytes >= READ_AT_ONCE_BYTES_MAX {
                return false;
            }
            let built = fields.build_from_index(pair);
            built_bytes += built.as_ref().map_or(0, |record| record.encoded().len());
            queue.push(built.map_or_else(|| view.log.locate(&pair.1), LocatedRecord::Memory));
            true
        });
    }

    /// Offers the next pairs to `take`, and stops before the first that it declines.
    fn advance(&mut self, mut take: impl FnMut(&View, &KeyAndChange<'_>) -> bool) {
        let (view, plan) = (&self.view, &mut self.plan);
        plan.fetch_max = self.remaining;
        let stopped = plan.for_each_match(view, &self.interval, self.at, |pair| {
            if !take(view, &pair) {
                return Err(interval_from_key(pair.0, &self.interval, plan.descending));
            }
            self.remaining -= 1;
            Ok(())
        });
        match stopped {
            Err(rest) => self.interval = rest,
            Ok(()) => assert_eq!(self.remaining, 0, "a view must not lose keys"),
        }
    }
}

/// The part of `interval` that a scan visits from `key` on.
fn interval_from_key(key: KeyRef<'_>, interval: &Interval, descending: bool) -> Interval {
    let mut rest = interval.clone();
    if descending {
        let [prefix, suffix] = key.parts();
        rest.end = IntervalEnd::Before(Bytes::from([prefix, suffix, &[0]].concat()));
    } else {
        rest.start = key.to_bytes();
    }
    rest
}
