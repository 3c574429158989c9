//! Writes a state as `snapshot save` does: etcd's database file, followed by its SHA-256.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use aws_lc_rs::digest;
use kvorum_cli::progress::{ProgressBar, ProgressUnit};
use kvorum_member::apply::Apply;
use kvorum_member::backend::{BackendEncoder, BackendExport, BackendSizer};
use kvorum_storage::vfs::FILE_MODE;

const CHUNK_BYTES: usize = 1 << 20;

/// Writes `unfinished`, and renames it to `path` once it is durable.
pub(super) fn save(state: &Apply, unfinished: &Path, path: &Path) -> io::Result<()> {
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(FILE_MODE)
        .open(unfinished)?;
    write("Writing the snapshot", state, &file)?;
    file.sync_all()?;
    fs::rename(unfinished, path)?;
    File::open(path.with_file_name("."))?.sync_all()
}

pub(super) fn write(label: &'static str, state: &Apply, mut output: impl Write) -> io::Result<()> {
    let backend = BackendExport::new(state)
        .with_cluster_format_version()
        .without_alarms();
    let mut sizer = BackendSizer::new(&backend);
    while sizer.step(usize::MAX).map_err(io::Error::other)? {}
    let layout = sizer.finish().map_err(io::Error::other)?;
    let mut bar = ProgressBar::start(label, ProgressUnit::Bytes, layout.file_bytes());
    let mut encoder = BackendEncoder::new(&backend, layout).map_err(io::Error::other)?;
    let (mut hash, mut written) = (digest::Context::new(&digest::SHA256), 0);
    while let Some(chunk) = encoder.next_chunk(CHUNK_BYTES).map_err(io::Error::other)? {
        hash.update(&chunk);
        output.write_all(&chunk)?;
        written += chunk.len() as u64;
        bar.set_position(written);
    }
    output.write_all(hash.finish().as_ref())
}
