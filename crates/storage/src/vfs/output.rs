//! Buffered sequential writes to a new file.

use std::io::{self, Write};

use super::VfsFile;

const BUFFER_BYTES: usize = 1 << 20;

/// Writes a new file sequentially. The data is durable only after [`BufferedFileWriter::finish`].
#[derive(Debug)]
pub struct BufferedFileWriter<F> {
    file: F,
    buffer: Vec<u8>,
    /// File offset of the buffer's first byte.
    offset: u64,
}

impl<F: VfsFile> BufferedFileWriter<F> {
    /// Creates a buffered writer for `file`, which must be empty.
    pub fn new(file: F) -> Self {
        Self {
            file,
            buffer: Vec::with_capacity(BUFFER_BYTES),
            offset: 0,
        }
    }

    /// Flushes and syncs. Returns the file and its length.
    ///
    /// # Errors
    ///
    /// Any I/O error.
    pub fn finish(mut self) -> io::Result<(F, u64)> {
        self.flush()?;
        self.file.sync()?;
        Ok((self.file, self.offset))
    }
}

impl<F: VfsFile> Write for BufferedFileWriter<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush()?;
        }
        let free_space = BUFFER_BYTES - self.buffer.len();
        let taken = &bytes[..bytes.len().min(free_space)];
        self.buffer.extend_from_slice(taken);
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if !self.buffer.is_empty() {
            self.file.write_at(self.offset, &self.buffer)?;
            self.file.start_writeback(self.offset);
            self.offset += self.buffer.len() as u64;
            self.buffer.clear();
        }
        Ok(())
    }
}
