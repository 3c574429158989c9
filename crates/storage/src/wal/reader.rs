//! Reads applied entries back from the WAL of a running member, for a follower that lacks them.
//!
//! A file may have several entries with one index, because a new leader overwrites the tail. Index and term together
//! identify an entry, so the caller states the terms, and no table of offsets is needed.

use std::path::PathBuf;

use kvorum_proto::ids::{LogIndex, Term};
use kvorum_proto::raftpb::Entry;

use super::error::{WalDamage, WalError};
use super::file_name::WalFileName;
use super::frame::{self, FrameReadResult, WalRecordType};
use super::list_wal_files;
use crate::vfs::{OpenMode, Vfs, VfsFile};

const READ_BYTES: usize = 256 << 10;

/// A record boundary. The entry `next` and all later ones follow it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalPosition {
    /// The first entry that can be read from here.
    pub next: LogIndex,
    file: WalFileName,
    offset: u64,
    crc: u32,
}

/// A request for consecutive entries, all of them durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalRead {
    /// The first entry.
    pub first: LogIndex,
    /// The last index of each term from `first` on, ascending. Reading ends at the last of them.
    pub terms: Vec<(LogIndex, Term)>,
    /// Reading also ends with the entry that reaches this many bytes of the file.
    pub bytes_max: u64,
    /// Where to start. Without it, the file that has `first` is searched from its beginning.
    pub resume: Option<WalPosition>,
}

/// The result of a [`WalRead`].
#[derive(Clone, Debug, PartialEq)]
pub struct WalBatch {
    /// At least one.
    pub entries: Vec<Entry>,
    /// The positions before the first entry and after the last.
    pub bounds: [WalPosition; 2],
}

/// Runs [`WalRead`]s on any thread.
#[derive(Clone, Debug)]
pub struct WalReader<V> {
    pub(super) vfs: V,
    pub(super) directory: PathBuf,
}

impl<V: Vfs> WalReader<V> {
    /// Reads the entries.
    ///
    /// # Errors
    /// Their file has been removed, is damaged or cannot be read. The member itself does not depend on it.
    pub fn read(&self, request: &WalRead) -> Result<WalBatch, WalError> {
        let files = list_wal_files(&self.vfs, &self.directory)?;
        let missing = || WalError::Missing {
            directory: self.directory.clone(),
        };
        let start_of = |file: WalFileName, crc| WalPosition {
            next: request.first,
            file,
            offset: 0,
            crc,
        };
        // When a file was created, the log ended before its first index. So each later entry was written afterwards.
        let searched = files
            .iter()
            .rfind(|it| it.first_index <= request.first)
            .map(|&it| start_of(it, 0));
        // A saved position is of no use if it lies beyond the first wanted entry, or if its file has been removed.
        let resume = request
            .resume
            .filter(|it| it.next <= request.first && files.contains(&it.file));
        let mut at = resume.or(searched).ok_or_else(missing)?;
        let mut scan = Scan {
            request,
            entries: Vec::new(),
            bytes: 0,
            start: at,
        };
        while !self.scan_file(&mut at, &mut scan)? {
            let next = files.iter().find(|it| it.sequence == at.file.sequence + 1);
            at = start_of(*next.ok_or_else(missing)?, at.crc);
        }
        at.next = scan.wanted();
        Ok(WalBatch {
            bounds: [scan.start, at],
            entries: scan.entries,
        })
    }

    /// Returns whether the scan is complete. Otherwise the file has ended.
    fn scan_file(&self, at: &mut WalPosition, scan: &mut Scan<'_>) -> Result<bool, WalError> {
        let path = self.directory.join(at.file.to_string());
        let failed = WalError::during(&path, "reading the WAL");
        let file = self.vfs.open(&path, OpenMode::Read).map_err(failed)?;
        let length = file.length().map_err(failed)?;
        let (mut buffer, mut used) = (Vec::new(), 0);
        while !scan.is_complete() {
            let left = usize::try_from(length.saturating_sub(at.offset)).unwrap_or(usize::MAX);
            let needed = frame::frame_len_at_start(&buffer[used..]).min(left);
            if buffer.len() - used < needed {
                buffer.resize(needed.max(READ_BYTES).min(left), 0);
                let read = file.read_at(at.offset, &mut buffer).map_err(failed)?;
                // A rotation has truncated the file since. The next attempt sees its new length.
                if read < buffer.len() {
                    return self.scan_file(at, scan);
                }
                used = 0;
                continue;
            }
            let damaged = |damage| WalError::Damaged {
                file: path.clone(),
                offset: at.offset,
                damage,
            };
            let (record, end) = match frame::read_frame(&buffer, used) {
                FrameReadResult::Record { record, end } => (record, end),
                FrameReadResult::End => return Ok(false),
                FrameReadResult::Damaged(damage) => return Err(damaged(damage)),
            };
            let (crc, bytes) = (
                record.continue_checksum(at.crc).map_err(damaged)?,
                (end - used) as u64,
            );
            if record.kind == WalRecordType::Entry {
                scan.offer(record.data, bytes, *at).map_err(damaged)?;
            }
            (at.offset, at.crc, used) = (at.offset + bytes, crc, end);
        }
        Ok(true)
    }
}

struct Scan<'a> {
    request: &'a WalRead,
    entries: Vec<Entry>,
    bytes: u64,
    start: WalPosition,
}

impl Scan<'_> {
    fn wanted(&self) -> LogIndex {
        LogIndex(self.request.first.0 + self.entries.len() as u64)
    }

    fn wanted_term(&self) -> Option<Term> {
        let run = self
            .request
            .terms
            .iter()
            .find(|(last, _)| self.wanted() <= *last);
        run.map(|&(_, term)| term)
    }

    fn is_complete(&self) -> bool {
        self.bytes >= self.request.bytes_max.max(1) || self.wanted_term().is_none()
    }

    fn offer(&mut self, data: &[u8], bytes: u64, at: WalPosition) -> Result<(), WalDamage> {
        let entry = frame::decode_entry(data)?;
        // An entry with the right index and another term was replaced later, and its successor follows in the file.
        if entry.index() == self.wanted().0 && Some(Term(entry.term())) == self.wanted_term() {
            if self.entries.is_empty() {
                self.start = WalPosition {
                    next: self.request.first,
                    ..at
                };
            }
            self.entries.push(entry);
            self.bytes += bytes;
        }
        Ok(())
    }
}
