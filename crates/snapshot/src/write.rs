//! Writes a state as `snapshot save` does.

use std::io::{self, Write};
use std::path::Path;

use aws_lc_rs::digest;
use kvorum_member::backend::{BackendEncoder, BackendExport, BackendSizer};
use kvorum_proto::progress::Progress;
use kvorum_storage::vfs::{BufferedFileWriter, FILE_MODE, OpenMode, OsVfs, Vfs as _};

const CHUNK_BYTES: usize = 1 << 20;

/// Writes `unfinished`, and renames it to `path` once it is durable.
///
/// # Errors
/// The state is damaged, or the disk fails.
pub fn save(
    vfs: &OsVfs,
    state: impl Into<BackendExport>,
    unfinished: &Path,
    path: &Path,
) -> io::Result<()> {
    let file = vfs.open(unfinished, OpenMode::CreateNew { mode: FILE_MODE })?;
    let mut output = BufferedFileWriter::new(file);
    write(state, &mut output)?;
    output.finish()?;
    vfs.rename(unfinished, path)?;
    vfs.sync_directory(&path.with_file_name("."))
}

/// Writes the state without its alarms. A second thread hashes it, at most two chunks behind.
///
/// # Errors
/// The state is damaged, or the output fails.
pub fn write(state: impl Into<BackendExport>, output: &mut dyn Write) -> io::Result<()> {
    let backend = state.into().with_cluster_format_version().without_alarms();
    let layout = BackendSizer::new(&backend).finish();
    let layout = layout.map_err(io::Error::other)?;
    let mut progress = Progress::bytes("Writing the snapshot", layout.file_bytes());
    let mut encoder = BackendEncoder::new(&backend, layout).map_err(io::Error::other)?;
    std::thread::scope(|scope| {
        let (sender, chunks) = std::sync::mpsc::sync_channel::<Vec<u8>>(1);
        let hasher = std::thread::Builder::new().spawn_scoped(scope, move || {
            let mut hash = digest::Context::new(&digest::SHA256);
            chunks.iter().for_each(|chunk| hash.update(&chunk));
            hash.finish()
        })?;
        let mut next = || encoder.next_chunk_with_buffer(CHUNK_BYTES, Vec::new());
        while let Some(chunk) = next().map_err(io::Error::other)? {
            output.write_all(&chunk)?;
            progress.add(chunk.len());
            sender.send(chunk).map_err(io::Error::other)?;
        }
        drop(sender);
        output.write_all(hasher.join().expect("hashing cannot fail").as_ref())
    })
}
