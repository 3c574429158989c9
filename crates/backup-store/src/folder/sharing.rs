//! Decides who may read a chain in a folder, and gives its files those modes.
//!
//! Members write to one share under different user IDs, and each must be able to restore from any chain. So the chains are
//! open to the class of users that may write to the backup's folder. The exception is a folder that everyone may write to,
//! such as one below `/tmp`: an object that is not encrypted has all values and password hashes, and stays private.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use kvorum_backup::ChainId;
use rustix::fs::{Gid, Mode, OFlags, fchmod, fchown};

use super::directory::Directory;
use crate::codec::is_encrypted;

pub(super) const PRIVATE_DIRECTORY: u32 = 0o700;
pub(super) const PRIVATE_FILE: u32 = 0o600;

/// What members with other user IDs can do with a folder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FolderAccess {
    /// Everyone may write to it, so objects that are not encrypted stay private.
    pub is_open_to_everyone: bool,
    /// The number of chains that this user cannot read.
    pub unreadable_chains: usize,
}

/// The users who may write to the backup's folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writers {
    Owner,
    Group(u32),
    Everyone,
}

impl Writers {
    pub(super) fn of(folder: &Metadata) -> Self {
        match folder.mode() {
            mode if mode & 0o002 != 0 => Self::Everyone,
            mode if mode & 0o020 != 0 => Self::Group(folder.gid()),
            _ => Self::Owner,
        }
    }

    /// The group may also mark a chain, and delete it when it has expired. Names show only times and revisions.
    fn directory_mode(self) -> u32 {
        match self {
            Self::Owner => PRIVATE_DIRECTORY,
            Self::Group(_) => 0o770,
            Self::Everyone => 0o755,
        }
    }

    fn file_mode(self, is_encrypted: bool) -> u32 {
        match self {
            Self::Group(_) => 0o640,
            Self::Everyone if is_encrypted => 0o644,
            Self::Everyone | Self::Owner => PRIVATE_FILE,
        }
    }

    pub(super) fn open_directory(self, directory: &File) -> io::Result<()> {
        self.set_mode(directory, self.directory_mode())
    }

    /// The file must be open for reading.
    pub(super) fn open_file(self, file: &File) -> io::Result<()> {
        let mut head = [0; 4];
        let is_encrypted = self == Self::Everyone
            && file.read_exact_at(&mut head, 0).is_ok()
            && is_encrypted(&head);
        self.set_mode(file, self.file_mode(is_encrypted))
    }

    /// Fails before it opens anything to this user's own group in place of the folder's.
    pub(super) fn set_mode(self, file: &File, mode: u32) -> io::Result<()> {
        if let Self::Group(group) = self {
            fchown(file, None, Some(Gid::from_raw(group)))?;
        }
        Ok(fchmod(file, Mode::from_raw_mode(mode))?)
    }

    fn has_opened(self, directory: &File) -> io::Result<bool> {
        let found = directory.metadata()?;
        let has_group = !matches!(self, Self::Group(group) if group != found.gid());
        Ok(has_group && found.mode() & 0o777 == self.directory_mode())
    }
}

/// Brings a chain in line with its folder, whose permissions may have changed since the chain was written. Fails for the
/// chains of other users.
pub(super) fn open_chain(root: &Directory, chain: ChainId) -> io::Result<()> {
    let open = |path: &str, flags| root.open_with(Path::new(path), flags | OFlags::NOFOLLOW);
    let (writers, top) = (root.writers()?, open(&chain.folder(), OFlags::DIRECTORY)?);
    if writers == Writers::Owner || writers.has_opened(&top)? {
        return Ok(());
    }
    for folder in [chain.base_folder(), chain.log_folder()] {
        let Some(directory) = ignore_absent(open(&folder, OFlags::DIRECTORY))? else {
            continue;
        };
        writers.open_directory(&directory)?;
        // Some network disks have no modes, and every survey would go through all files again.
        if !writers.has_opened(&directory)? {
            return Ok(());
        }
        let mut result = Ok(());
        root.list(&folder, |name| {
            let file = open(&format!("{folder}/{name}"), OFlags::NONBLOCK);
            result = ignore_absent(file.and_then(|it| writers.open_file(&it))).map(drop);
            result.is_ok()
        })?;
        result?;
    }
    // Last, because until now it has protected files that were readable for everyone.
    writers.open_directory(&top)
}

/// Whether this user is denied the chain's bases.
pub(super) fn is_unreadable(root: &Directory, chain: ChainId) -> bool {
    let (folder, mut opened) = (chain.base_folder(), Ok(()));
    let listed = root.list(&folder, |name| {
        let path = format!("{folder}/{name}");
        if kvorum_backup::ObjectName::parse(&path).is_some() {
            opened = (root.open_with(Path::new(&path), OFlags::NONBLOCK)).map(drop);
        }
        opened.is_ok()
    });
    (listed.and(opened)).is_err_and(|it| it.kind() == io::ErrorKind::PermissionDenied)
}

/// Retention may delete a file at any time.
fn ignore_absent<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
