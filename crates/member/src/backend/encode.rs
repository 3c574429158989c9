//! Encodes a bolt database file in two incremental passes.

use bytes::Bytes;
use kvorum_proto::progress::Progress;
use kvorum_storage::bolt::{BoltWriteError, BoltWriter, FileLayout, LayoutPlanner};
use kvorum_storage::segment::SegmentDamage;
use thiserror::Error;

use super::{BackendExport, BackendItem, BorrowedItem, ItemLength};

type BorrowedItemIter<'a> =
    Box<dyn Iterator<Item = Result<BorrowedItem<'a>, SegmentDamage>> + Send + 'a>;
type ItemLengthIter<'a> = Box<dyn Iterator<Item = Result<ItemLength, SegmentDamage>> + Send + 'a>;

/// Extra buffer capacity for the pages that overshoot the end of a chunk.
const SPARE_BYTES: usize = 16 * 1024;

const STEP_ITEMS: usize = 10_000;

/// Reasons a database file cannot be encoded.
#[derive(Debug, Error)]
pub enum BackendError {
    /// The replicated state does not fit the bolt file format.
    #[error(transparent)]
    Write(#[from] BoltWriteError),
    /// A segment is corrupt. The process must stop.
    #[error("{0}; check the disk, and use the data of another member, a snapshot or a backup")]
    Damaged(SegmentDamage),
}

impl From<SegmentDamage> for BackendError {
    fn from(damage: SegmentDamage) -> Self {
        Self::Damaged(damage)
    }
}

/// The first pass of a database export, which computes the page layout and file size.
pub struct BackendSizer<'a> {
    lengths: ItemLengthIter<'a>,
    sizer: LayoutPlanner,
    progress: Progress,
}

impl<'a> BackendSizer<'a> {
    /// Starts computing the size of the database file for `backend`.
    pub fn new(backend: &'a BackendExport) -> Self {
        Self {
            lengths: Box::new(backend.item_lengths()),
            sizer: LayoutPlanner::new(),
            progress: Progress::items("Planning the database", "records", 0),
        }
    }

    /// Adds up to `items_max` database items to the size computation. Returns false when none are left.
    ///
    /// # Errors
    ///
    /// [`BackendError`] when a pair does not fit the format or cannot be read.
    pub fn step(&mut self, items_max: usize) -> Result<bool, BackendError> {
        for _ in 0..items_max {
            match self.lengths.next().transpose()? {
                Some(ItemLength::Bucket(name)) => self.sizer.begin_bucket(name)?,
                Some(ItemLength::Pair { key, value }) => self.sizer.add_pair(key, value)?,
                None => return Ok(false),
            }
        }
        self.progress.add(items_max);
        Ok(true)
    }

    /// Takes the remaining steps, and returns the file layout.
    ///
    /// # Errors
    ///
    /// As for [`BackendSizer::step`].
    pub fn finish(mut self) -> Result<FileLayout, BackendError> {
        while self.step(STEP_ITEMS)? {}
        Ok(self.sizer.finish()?)
    }
}

/// The second pass of a database export, which produces the file in chunks.
///
/// Buffers one chunk, plus one page per tree level. A page grows to fit its largest pair.
pub struct BackendEncoder<'a> {
    items: BorrowedItemIter<'a>,
    /// `None` once the whole database is encoded.
    writer: Option<BoltWriter<Vec<u8>>>,
    /// Bytes at the start of the output buffer that earlier chunks have returned. Large values span several
    /// chunks.
    returned_bytes: usize,
    /// The last bytes of the database file, set once all items are encoded.
    tail: Vec<u8>,
}

impl<'a> BackendEncoder<'a> {
    /// Starts encoding the database file. `layout` must have been computed from the same backend.
    ///
    /// # Errors
    ///
    /// Never in practice, because the output is in memory.
    pub fn new(backend: &'a BackendExport, layout: FileLayout) -> Result<Self, BackendError> {
        Ok(Self {
            items: Box::new(backend.items()),
            writer: Some(BoltWriter::new(Vec::new(), layout)?),
            returned_bytes: 0,
            tail: Vec::new(),
        })
    }

    /// Returns the next `bytes` bytes (fewer for the last chunk), or `None` at the end of the file.
    ///
    /// # Errors
    ///
    /// [`BoltWriteError::Layout`] if the layout belongs to another backend, or corruption. Earlier chunks must
    /// then be discarded.
    pub fn next_chunk(&mut self, bytes: usize) -> Result<Option<Bytes>, BackendError> {
        let blob = self.next_chunk_with_buffer(bytes, Vec::new())?;
        Ok(blob.map(Bytes::from))
    }

    /// Like [`BackendEncoder::next_chunk`], but reuses the allocation of `buffer`.
    ///
    /// # Errors
    ///
    /// As [`BackendEncoder::next_chunk`].
    pub fn next_chunk_with_buffer(
        &mut self,
        bytes: usize,
        mut buffer: Vec<u8>,
    ) -> Result<Option<Vec<u8>>, BackendError> {
        while let Some(writer) = &mut self.writer {
            let written = writer.output_mut();
            let (start, end) = (self.returned_bytes, self.returned_bytes + bytes);
            if written.len() >= end {
                buffer.clear();
                // Handing over the writer's buffer saves a copy of the chunk. That works only if the chunk is at its
                // start, and pays only if little follows, because the rest has to be copied instead.
                if start > 0 || written.len() - end > SPARE_BYTES {
                    buffer.extend_from_slice(&written[start..end]);
                    self.returned_bytes = end;
                    return Ok(Some(buffer));
                }
                buffer.reserve(bytes + SPARE_BYTES);
                buffer.extend_from_slice(&written[end..]);
                written.truncate(end);
                return Ok(Some(std::mem::replace(written, buffer)));
            }
            // Returned bytes are dropped only now, so that the rest of a large value is not moved for each chunk.
            written.drain(..std::mem::take(&mut self.returned_bytes));
            match self.items.next().transpose()? {
                Some(BorrowedItem::Change { key, pair }) => {
                    let (key, length) = key.encode_to_array();
                    writer.add_pair(&key[..length], pair)?;
                }
                Some(BorrowedItem::Item(BackendItem::Bucket(name))) => writer.begin_bucket(name)?,
                Some(BorrowedItem::Item(BackendItem::Pair { key, value })) => {
                    writer.add_pair(&key, &value)?;
                }
                None => {
                    if let Some(writer) = self.writer.take() {
                        self.tail = writer.finish()?;
                    }
                }
            }
        }
        assert_eq!(
            self.returned_bytes, 0,
            "the tail of the file must not repeat bytes of an earlier chunk"
        );
        let remaining = self.tail.split_off(bytes.min(self.tail.len()));
        let last = std::mem::replace(&mut self.tail, remaining);
        Ok((!last.is_empty()).then_some(last))
    }
}
