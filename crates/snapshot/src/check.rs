//! Finds out whether a file can be restored.

use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use kvorum_member::backend::import::{BackendImportError, KeyBucketReader};
use kvorum_member::official::MARKER_FIRST_LINE;
use kvorum_mvcc::KeyMap;
use kvorum_proto::progress::Progress;
use kvorum_storage::bolt::{BoltReader, ReadAt};
use kvorum_storage::vfs::{OpenMode, OsVfs};

/// Database sizes are multiples of this, so a file's length shows whether a checksum is appended.
const SECTOR_BYTES: u64 = 512;
const READ_BYTES: usize = 1 << 20;
/// The offset and bytes that mark a format, its name, and the program that unpacks it. A database begins with zeros.
const ARCHIVES: [(usize, &[u8], &str, &str); 8] = [
    (0, b"\x1f\x8b", "gzip", "gunzip"),
    (0, b"\x28\xb5\x2f\xfd", "zstd", "unzstd"),
    (0, b"\xfd7zXZ\0", "xz", "unxz"),
    (0, b"BZh", "bzip2", "bunzip2"),
    (0, b"\x04\x22\x4d\x18", "lz4", "unlz4"),
    (0, b"PK\x03\x04", "zip", "unzip"),
    (0, b"age-encryption.org/", "age", "age --decrypt"),
    (257, b"ustar", "tar", "tar -xf"),
];

/// The SHA-256 of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checksum {
    /// The computed value.
    pub bytes: [u8; SHA256_OUTPUT_LEN],
    /// Whether the file ends with it. A copy of `member/snap/db` does not.
    pub is_appended: bool,
}

/// Reasons a file is no usable snapshot.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// The file cannot be read.
    #[error(transparent)]
    Read(#[from] io::Error),
    /// The file is compressed, encrypted or an archive.
    #[error(
        "invalid database: the file is packed with {format}; unpack it first, with `{program}`"
    )]
    Packed {
        /// The name of its format.
        format: &'static str,
        /// The program that unpacks it.
        program: &'static str,
    },
    /// The file is what `--kvorum-db-marker` puts in place of a database.
    #[error(
        "invalid database: the file is only the marker of --kvorum-db-marker, and holds no data; \
         take backups with `etcdctl snapshot save`, or with `etcdutl snapshot save --data-dir`"
    )]
    Marker,
    /// Its length is that of no database, with or without a checksum.
    #[error("invalid database: the file is cut short, or is no snapshot")]
    Length,
    /// The content has changed since it was saved.
    #[error("the snapshot is damaged: its sha256 checksum does not match")]
    Mismatch {
        /// The checksum in the file.
        expected: [u8; SHA256_OUTPUT_LEN],
        /// That of its content.
        found: [u8; SHA256_OUTPUT_LEN],
    },
}

/// Recognizes the files that backup jobs make of a snapshot, or take for one.
///
/// # Errors
/// The file is one of them, or unreadable.
pub fn check_format(path: &Path) -> Result<(), CheckError> {
    check_head(&File::open(path)?)
}

fn check_head(file: &File) -> Result<(), CheckError> {
    let mut head = Vec::new();
    file.take(SECTOR_BYTES).read_to_end(&mut head)?;
    if head.starts_with(MARKER_FIRST_LINE.as_bytes()) {
        return Err(CheckError::Marker);
    }
    let has_mark = |offset: usize, mark| head.get(offset..).is_some_and(|it| it.starts_with(mark));
    match ARCHIVES.iter().find(|it| has_mark(it.0, it.1)) {
        Some(&(_, _, format, program)) => Err(CheckError::Packed { format, program }),
        None => Ok(()),
    }
}

/// Hashes the database, and compares the result with the appended checksum if there is one.
///
/// # Errors
/// See [`CheckError`].
pub fn verify_checksum(vfs: &OsVfs, path: &Path) -> Result<Checksum, CheckError> {
    let mut file = vfs.open_file(path, OpenMode::Read)?;
    check_head(&file)?;
    file.rewind()?;
    let length = file.metadata()?.len();
    let is_appended = has_appended_checksum(length);
    let total = length - u64::from(is_appended) * SHA256_OUTPUT_LEN as u64;
    let (mut hash, mut buffer) = (Context::new(&SHA256), vec![0; READ_BYTES]);
    let mut progress = Progress::bytes("Checking the snapshot", total);
    while progress.done < total {
        let chunk = &mut buffer[..(total - progress.done).min(READ_BYTES as u64) as usize];
        file.read_exact(chunk)?;
        hash.update(chunk);
        progress.add(chunk.len());
    }
    let mut found = [0; SHA256_OUTPUT_LEN];
    found.copy_from_slice(hash.finish().as_ref());
    let mut expected = found;
    if is_appended {
        file.read_exact(&mut expected)?;
    }
    if expected != found {
        return Err(CheckError::Mismatch { expected, found });
    }
    Ok(Checksum {
        bytes: found,
        is_appended,
    })
}

/// Like [`verify_checksum`], but does not hash a file that has no checksum to compare with.
///
/// # Errors
/// See [`CheckError`].
fn verify_appended_checksum(path: &Path) -> Result<(), CheckError> {
    let length = std::fs::metadata(path)?.len();
    if has_appended_checksum(length) {
        return verify_checksum(&OsVfs::default(), path).map(drop);
    }
    check_format(path)?;
    // A shorter file is no database at all, which its reader says.
    match length < SECTOR_BYTES || length.is_multiple_of(SECTOR_BYTES) {
        true => Ok(()),
        false => Err(CheckError::Length),
    }
}

/// Calls `read` while another thread verifies the checksum of the file, if it has one. Returns both results.
pub fn verify_while_reading<T>(
    path: &Path,
    read: impl FnOnce() -> T,
) -> (Result<(), CheckError>, T) {
    std::thread::scope(|scope| {
        let checking = scope.spawn(|| verify_appended_checksum(path));
        let result = read();
        (
            checking
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            result,
        )
    })
}

fn has_appended_checksum(file_bytes: u64) -> bool {
    file_bytes % SECTOR_BYTES == SHA256_OUTPUT_LEN as u64
}

/// The revision of the last change, or 0 without one. Reads all of them.
///
/// # Errors
/// The database is damaged.
pub fn newest_revision<S: ReadAt>(file: &BoltReader<S>) -> Result<i64, BackendImportError> {
    let (mut changes, mut newest) = (KeyBucketReader::new(file, "Checking the records")?, 0);
    while let Some(change) = changes.next()? {
        newest = change.revision.main;
    }
    Ok(newest)
}

/// The keys that exist at a snapshot's newest revision, each with the size of its record in bytes.
type Keys = KeyMap<u32>;

/// The revision of the last change, or 0 without one, and the keys that exist then.
///
/// # Errors
/// The database is damaged.
pub fn read_keys<S: ReadAt>(file: &BoltReader<S>) -> Result<(i64, Keys), BackendImportError> {
    let (mut changes, mut keys) = (
        KeyBucketReader::new(file, "Reading the keys")?,
        Keys::default(),
    );
    while let Some(change) = changes.next()? {
        keys.set(
            change.pair.key,
            (!change.is_tombstone).then_some(change.stored.len() as u32),
        );
    }
    Ok((changes.last_revision(), keys))
}
