//! Applied entries that wait for their upload. They are copied, because an entry can pin a much larger buffer.

use std::collections::VecDeque;

use bytes::{Buf as _, Bytes};
use kvorum_member::apply::AppliedEntry;
use kvorum_proto::ids::{LogIndex, Moment};

use crate::format::{Record, VERSION, decode_records, encode_record, position_after};
use crate::name::{LogRange, Position, WallTime};
use crate::stamps::Stamp;

#[derive(Debug, Default)]
pub(crate) struct LogQueue {
    sealed: VecDeque<(LogRange, Bytes)>,
    open: Option<OpenObject>,
    bytes: usize,
    /// Sizes the next buffer, so that the core thread rarely has to grow one.
    last_object_bytes: usize,
}

#[derive(Debug)]
struct OpenObject {
    since: Moment,
    first: LogIndex,
    last: Position,
    last_data_bytes: usize,
    records: Vec<u8>,
}

impl LogQueue {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends an entry, and seals its object if that has reached `object_bytes`.
    pub(crate) fn push(
        &mut self,
        entry: &AppliedEntry,
        (now, stamp): (Moment, Stamp),
        object_bytes: usize,
    ) {
        let last = position_after(entry, stamp.time);
        let open = self.open.get_or_insert_with(|| OpenObject {
            since: now,
            first: last.index,
            last,
            last_data_bytes: 0,
            records: Vec::with_capacity(self.last_object_bytes / 4 * 5),
        });
        let before = open.records.len();
        encode_record(entry, stamp, &mut open.records);
        (open.last, open.last_data_bytes) = (last, entry.entry.data().len());
        self.bytes += open.records.len() - before;
        if open.records.len() >= object_bytes {
            self.seal();
        }
    }

    pub(crate) fn seal(&mut self) {
        if let Some(OpenObject {
            first,
            last,
            last_data_bytes,
            records,
            ..
        }) = self.open.take()
        {
            // A record ends with the entry's data.
            let sum = crc32c::crc32c(&records[records.len() - last_data_bytes..]);
            self.last_object_bytes = records.len();
            self.sealed
                .push_back((LogRange { last, first, sum }, records.into()));
        }
    }

    /// The next object to upload. The open one keeps growing while others wait, so an outage leaves few objects.
    pub(crate) fn next_object(
        &mut self,
        is_due: impl Fn(Moment) -> bool,
    ) -> Option<(LogRange, Bytes)> {
        if self.sealed.is_empty() && is_due(self.open.as_ref()?.since) {
            self.seal();
        }
        self.sealed.front().cloned()
    }

    /// Drops the sealed objects that have no entry after `index`.
    pub(crate) fn remove_through(&mut self, index: LogIndex) {
        while let Some((_, records)) = self
            .sealed
            .pop_front_if(|(range, _)| range.last.index <= index)
        {
            self.bytes -= records.len();
        }
    }

    /// Changes the times in the sealed objects, up to the first object whose first time stays.
    pub(crate) fn restamp_sealed(&mut self, stamp: impl Fn(WallTime) -> WallTime) {
        for (range, records) in &mut self.sealed {
            // A record begins with its time. Usually that stays, and nothing has to be decoded.
            let first = WallTime(records.clone().get_u64_le());
            if stamp(first) == first {
                return;
            }
            let mut changed = Vec::with_capacity(records.len());
            for record in decode_records(records.clone(), VERSION).expect("push encoded them") {
                let time = stamp(record.stamp.time);
                encode_record(
                    &record.applied,
                    Stamp {
                        time,
                        ..record.stamp
                    },
                    &mut changed,
                );
            }
            range.last.time = stamp(range.last.time);
            *records = changed.into();
        }
    }

    /// Looks for an entry in the sealed objects.
    pub(crate) fn find(&self, index: LogIndex) -> Option<Record> {
        let (range, records) = self
            .sealed
            .iter()
            .find(|(range, _)| range.contains(index))?;
        decode_records(records.clone(), VERSION)?
            .into_iter()
            .nth((index.0 - range.first.0) as usize)
    }
}
