//! Copies and compares data directories.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// Maps each path to its mode and, for files, length and checksum. Used to show that a directory is
/// unchanged.
pub type DirectoryFingerprint = BTreeMap<PathBuf, (u32, Option<(usize, u32)>)>;

/// Fingerprints everything under `folder`.
///
/// # Panics
/// If an entry cannot be read.
pub fn fingerprint_directory(folder: &Path) -> DirectoryFingerprint {
    let mut fingerprint = DirectoryFingerprint::new();
    walk_directory_tree(folder, &mut |path, is_file| {
        let mode = fs::metadata(path)?.permissions().mode();
        let content = match is_file {
            true => {
                let bytes = fs::read(path)?;
                Some((bytes.len(), crc32c::crc32c(&bytes)))
            }
            false => None,
        };
        fingerprint.insert(path.to_owned(), (mode, content));
        Ok(())
    })
    .unwrap_or_else(|error| panic!("cannot fingerprint directory {}: {error}", folder.display()));
    fingerprint
}

/// Copies `from` recursively to `to`, creating it if necessary.
///
/// # Panics
/// On an I/O error.
pub fn copy_recursively(from: &Path, to: &Path) {
    let copy_all = || {
        create_dir_with_same_mode(from, to)?;
        walk_directory_tree(from, &mut |path, is_file| {
            let target = to.join(path.strip_prefix(from).map_err(io::Error::other)?);
            match is_file {
                true => fs::copy(path, target).map(|_| ()),
                false => create_dir_with_same_mode(path, &target),
            }
        })
    };
    copy_all().unwrap_or_else(|error: io::Error| {
        panic!("failed to copy directory {}: {error}", from.display())
    });
}

fn create_dir_with_same_mode(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    fs::set_permissions(to, fs::metadata(from)?.permissions())
}

fn walk_directory_tree(
    folder: &Path,
    visit: &mut impl FnMut(&Path, bool) -> io::Result<()>,
) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let is_folder = entry.file_type()?.is_dir();
        visit(&entry.path(), !is_folder)?;
        if is_folder {
            walk_directory_tree(&entry.path(), visit)?;
        }
    }
    Ok(())
}
