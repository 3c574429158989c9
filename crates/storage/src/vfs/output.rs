//! Buffered sequential writes to a new file.

use std::io::{self, Write};

use super::VfsFile;

const BUFFER_BYTES: usize = 1 << 20;
/// A writer that is faster than the disk would report its progress too early, and then wait in one long, silent sync.
const UNSYNCED_BYTES_MAX: u64 = 64 << 20;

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
            let syncs = self.offset / UNSYNCED_BYTES_MAX;
            self.offset += self.buffer.len() as u64;
            self.buffer.clear();
            if self.offset / UNSYNCED_BYTES_MAX > syncs {
                self.file.sync()?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::path::Path;

    use super::{BUFFER_BYTES, BufferedFileWriter, UNSYNCED_BYTES_MAX};
    use crate::vfs::crash_disk::{CrashDisk, UnsyncedWrites};
    use crate::vfs::{FILE_MODE, OpenMode, Vfs as _};

    #[test]
    fn large_file_leaves_little_to_the_last_sync() {
        let (disk, path) = (CrashDisk::new(), Path::new("/file"));
        let file = disk.open(path, OpenMode::CreateNew { mode: FILE_MODE });
        let mut output = BufferedFileWriter::new(file.unwrap());
        disk.sync_directory(Path::new("/")).unwrap();
        let bytes = vec![7; UNSYNCED_BYTES_MAX as usize + 3 * BUFFER_BYTES];
        output.write_all(&bytes).unwrap();
        let durable = disk.after_crash(UnsyncedWrites::Lost).read_file(path);
        assert_eq!(durable.len() as u64, UNSYNCED_BYTES_MAX);
    }
}
