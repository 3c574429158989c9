//! The floor of a restore or a conversion: reading, hashing and durably writing its bytes.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use aws_lc_rs::digest;

const CHUNK_BYTES: usize = 1 << 20;

/// Writes all sources into one file, and syncs it. Avoids `fs::copy`, which may only share the blocks.
pub(crate) fn copy_durably(sources: &[PathBuf], destination: &Path) -> Result<()> {
    let mut output = File::create(destination)
        .with_context(|| format!("cannot create {}", destination.display()))?;
    read_in_chunks(sources, |chunk| Ok(output.write_all(chunk)?))?;
    Ok(output.sync_all()?)
}

/// Like [`copy_durably`], while a second thread computes their [`hash`].
pub(crate) fn hash_and_copy_durably(sources: &[PathBuf], destination: &Path) -> Result<()> {
    std::thread::scope(|scope| {
        let copier = scope.spawn(|| copy_durably(sources, destination));
        hash(sources)?;
        copier.join().expect("the copier does not panic")
    })
}

/// Reads the sources, and computes the SHA-256 that a snapshot carries.
pub(crate) fn hash(sources: &[PathBuf]) -> Result<()> {
    let mut hash = digest::Context::new(&digest::SHA256);
    read_in_chunks(sources, |chunk| {
        hash.update(chunk);
        Ok(())
    })?;
    std::hint::black_box(hash.finish());
    Ok(())
}

pub(crate) fn read_in_chunks(
    sources: &[PathBuf],
    mut consume: impl FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    for source in sources {
        let mut file =
            File::open(source).with_context(|| format!("cannot open {}", source.display()))?;
        loop {
            let bytes = file.read(&mut buffer)?;
            if bytes == 0 {
                break;
            }
            consume(&buffer[..bytes])?;
        }
    }
    Ok(())
}
