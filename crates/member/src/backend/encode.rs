//! Encodes a bolt database file in two incremental passes.

use std::fmt;

use bytes::Bytes;
use kvorum_storage::bolt::{Layout, Sizer, WriteError, Writer};
use kvorum_storage::segment::Damage;
use thiserror::Error;

use super::{Backend, Item, Length, Piece};

type Pieces<'a> = Box<dyn Iterator<Item = Result<Piece<'a>, Damage>> + Send + 'a>;
type Lengths<'a> = Box<dyn Iterator<Item = Result<Length, Damage>> + Send + 'a>;

/// Extra buffer capacity for the pages that overshoot the end of a chunk.
const SPARE_BYTES: usize = 16 * 1024;

/// Reasons a database file cannot be encoded.
#[derive(Debug, Error)]
pub enum BackendError {
    /// The state does not fit the file format.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// A segment is corrupt. The process must stop.
    #[error(transparent)]
    Damaged(#[from] Damage),
}

/// The first pass, which computes the page layout and file size.
pub struct Sizing<'a> {
    lengths: Lengths<'a>,
    sizer: Sizer,
}

impl<'a> Sizing<'a> {
    /// Starts sizing `backend`.
    pub fn new(backend: &'a Backend) -> Self {
        Self {
            lengths: Box::new(backend.lengths()),
            sizer: Sizer::new(),
        }
    }

    /// Measures up to `items_max` items. Returns false when none are left.
    ///
    /// # Errors
    ///
    /// [`BackendError`] when a pair does not fit the format or cannot be read.
    pub fn step(&mut self, items_max: usize) -> Result<bool, BackendError> {
        for _ in 0..items_max {
            match self.lengths.next().transpose()? {
                Some(Length::Bucket(name)) => self.sizer.bucket(name)?,
                Some(Length::Pair { key, value }) => self.sizer.pair(key, value)?,
                None => return Ok(false),
            }
        }
        Ok(true)
    }

    /// The layout, after the last step.
    ///
    /// # Errors
    ///
    /// As in [`Sizer::finish`].
    pub fn finish(self) -> Result<Layout, WriteError> {
        self.sizer.finish()
    }
}

impl fmt::Debug for Sizing<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackendSizer").finish_non_exhaustive()
    }
}

/// The second pass, which produces the file in chunks.
///
/// Buffers one chunk, plus one page per tree level. A page grows to fit its largest pair.
pub struct Encoding<'a> {
    pieces: Pieces<'a>,
    /// None once all is written.
    writer: Option<Writer<Vec<u8>>>,
    /// Length of the output prefix that has been returned already. Large values span several chunks.
    given: usize,
    /// The end of the file, once all is written.
    rest: Vec<u8>,
}

impl<'a> Encoding<'a> {
    /// Starts encoding. `layout` must have been computed from the same backend.
    ///
    /// # Errors
    ///
    /// Never in practice, because the output is in memory.
    pub fn new(backend: &'a Backend, layout: Layout) -> Result<Self, WriteError> {
        Ok(Self {
            pieces: Box::new(backend.pieces()),
            writer: Some(Writer::new(Vec::new(), layout)?),
            given: 0,
            rest: Vec::new(),
        })
    }

    /// Returns the next `bytes` bytes (fewer for the last chunk), or `None` at the end of the file.
    ///
    /// # Errors
    ///
    /// [`WriteError::Layout`] if the layout belongs to another backend, or corruption. Earlier chunks must
    /// then be discarded.
    pub fn blob(&mut self, bytes: usize) -> Result<Option<Bytes>, BackendError> {
        let blob = self.blob_for(bytes, Vec::new())?;
        Ok(blob.map(Bytes::from))
    }

    /// Like [`Encoding::blob`], but reuses the allocation of `buffer`.
    ///
    /// # Errors
    ///
    /// As [`Encoding::blob`].
    pub fn blob_for(
        &mut self,
        bytes: usize,
        mut buffer: Vec<u8>,
    ) -> Result<Option<Vec<u8>>, BackendError> {
        while let Some(writer) = &mut self.writer {
            let written = writer.output_mut();
            let (start, end) = (self.given, self.given + bytes);
            if written.len() >= end {
                buffer.clear();
                if start > 0 || written.len() - end > SPARE_BYTES {
                    buffer.extend_from_slice(&written[start..end]);
                    self.given = end;
                    return Ok(Some(buffer));
                }
                buffer.reserve(bytes + SPARE_BYTES);
                buffer.extend_from_slice(&written[end..]);
                written.truncate(end);
                return Ok(Some(std::mem::replace(written, buffer)));
            }
            written.drain(..std::mem::take(&mut self.given));
            match self.pieces.next().transpose()? {
                Some(Piece::Change { key, pair }) => {
                    let (key, length) = key.encode_in_place();
                    writer.pair(&key[..length], pair)?;
                }
                Some(Piece::Item(Item::Bucket(name))) => writer.bucket(name)?,
                Some(Piece::Item(Item::Pair { key, value })) => writer.pair(&key, &value)?,
                None => {
                    if let Some(writer) = self.writer.take() {
                        self.rest = writer.finish()?;
                    }
                }
            }
        }
        let remaining = self.rest.split_off(bytes.min(self.rest.len()));
        let last = std::mem::replace(&mut self.rest, remaining);
        Ok((!last.is_empty()).then_some(last))
    }
}

impl fmt::Debug for Encoding<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackendEncoder").finish_non_exhaustive()
    }
}
