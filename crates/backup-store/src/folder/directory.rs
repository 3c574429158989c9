//! Files below an open directory. They stay there, whatever is mounted or moved to its path meanwhile.

use std::fs::{File, Metadata};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::fs::{Access, AtFlags, CWD, Dir, Mode, OFlags, Stat, Uid, fchown};
use rustix::io::{Errno, retry_on_intr};
use rustix::process::geteuid;

use super::sharing::{PRIVATE_DIRECTORY, PRIVATE_FILE, Writers};
use crate::failure::describe_file_error;

/// Unlike reading, this needs no permission to list the directory.
const HOLD: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// Who may use a new directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Privacy {
    /// Those who may use a chain; see [`Writers`].
    Chain,
    /// As open as a shared folder that it is in, because other members may run under another user ID.
    Inherited,
}

/// Except for [`Self::write`], its methods return the system's errors; see [`Self::describe`].
#[derive(Debug)]
pub(super) struct Directory {
    file: File,
    /// Only for messages.
    path: PathBuf,
}

impl Directory {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = rustix::fs::openat(CWD, path, HOLD, Mode::empty())?.into();
        let path = path.to_owned();
        Ok(Self { file, path })
    }

    /// Like `mkdir -p`, but durable.
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        match (Self::open(path), path.parent().zip(path.file_name())) {
            (Err(error), Some((parent, name))) if error.kind() == io::ErrorKind::NotFound => {
                let parent = Self::create(parent)?;
                parent.create_directory(Path::new(name), Privacy::Inherited)?;
                let file = parent.open_with(Path::new(name), HOLD)?;
                let path = path.to_owned();
                Ok(Self { file, path })
            }
            (opened, _) => opened,
        }
    }

    /// Adds the path and the likely cause to an error.
    pub(super) fn describe(&self, relative: &str, error: &io::Error) -> io::Error {
        describe_file_error(&self.path.join(relative), error)
    }

    pub(super) fn metadata(&self) -> io::Result<Metadata> {
        self.file.metadata()
    }

    pub(super) fn writers(&self) -> io::Result<Writers> {
        Ok(Writers::of(&self.metadata()?))
    }

    /// Whether the modes of a directory keep this user from changing it.
    pub(super) fn denies_writing(&self, relative: &str) -> bool {
        let wanted = Access::WRITE_OK | Access::EXEC_OK;
        rustix::fs::accessat(&self.file, relative, wanted, AtFlags::empty()) == Err(Errno::ACCESS)
    }

    /// Makes a directory in this one as open as this one.
    pub(super) fn pass_on_mode(&self, relative: &Path) -> io::Result<()> {
        let own = self.metadata()?;
        let open = || self.open_with(relative, OFlags::DIRECTORY | OFlags::NOFOLLOW);
        match Writers::of(&own) {
            // A rehearsal by root must not lock the folder's owner out of the receipts, or out of a cluster's folder.
            Writers::Owner if geteuid().is_root() => {
                Ok(fchown(open()?, Some(Uid::from_raw(own.uid())), None)?)
            }
            Writers::Owner => Ok(()),
            writers => {
                let directory = open()?;
                writers.set_mode(&directory, own.mode() | PRIVATE_DIRECTORY)
            }
        }
    }

    pub(super) fn stat(&self, relative: &str) -> io::Result<Stat> {
        Ok(rustix::fs::statat(&self.file, relative, AtFlags::empty())?)
    }

    /// Calls `visit` with each name in a directory until it returns false.
    pub(super) fn list(
        &self,
        relative: &str,
        mut visit: impl FnMut(&str) -> bool,
    ) -> io::Result<()> {
        let directory = self.open_with(&Path::new(".").join(relative), OFlags::DIRECTORY)?;
        for entry in Dir::new(directory)? {
            // Our names are ASCII.
            match entry?.file_name().to_str() {
                Ok("." | "..") | Err(_) => {}
                Ok(name) if visit(name) => {}
                Ok(_) => break,
            }
        }
        Ok(())
    }

    /// Durably creates one directory. Returns `false` if the name is taken.
    pub(super) fn create_directory(&self, relative: &Path, privacy: Privacy) -> io::Result<bool> {
        let mode = Mode::from_raw_mode(PRIVATE_DIRECTORY);
        match rustix::fs::mkdirat(&self.file, relative, mode) {
            Err(Errno::EXIST) => return Ok(false),
            created => created?,
        }
        // Some network disks have no modes. Elsewhere the directory stays private, which the others' surveys report.
        let _ = match privacy {
            Privacy::Inherited => self.pass_on_mode(relative),
            Privacy::Chain => (self.open_with(relative, OFlags::DIRECTORY | OFlags::NOFOLLOW))
                .and_then(|directory| self.writers()?.open_directory(&directory)),
        };
        self.open_parent(relative)?.sync_all().map(|()| true)
    }

    /// Writes a file as `NAME#1`, which listings do not show, and names it once it is durable. Creates the directory that
    /// holds it, but none above that.
    pub(super) fn write(
        &self,
        name: &str,
        privacy: Privacy,
        mut parts: impl Iterator<Item = io::Result<Bytes>>,
    ) -> io::Result<()> {
        let failed = |error| self.describe(name, &error);
        let (parent, _) = name.rsplit_once('/').expect("no object is in the root");
        self.create_directory(Path::new(parent), privacy)
            .map_err(failed)?;
        let (unfinished, mut file) = self.create_unfinished_file(name).map_err(failed)?;
        let publish = |file: &File| {
            // As for a directory.
            let _ = self.writers().and_then(|it| it.open_file(file));
            file.sync_all()?;
            rustix::fs::renameat(&self.file, &unfinished, &self.file, name)?;
            self.open_parent(Path::new(name))?.sync_all()
        };
        let written = parts.try_for_each(|part| file.write_all(&part?).map_err(failed));
        written
            .and_then(|()| publish(&file).map_err(failed))
            .inspect_err(|_| {
                // The next base or cleanup removes a file that stays.
                let _ = self.remove_file(&unfinished);
            })
    }

    pub(super) fn remove_file(&self, relative: &str) -> io::Result<()> {
        Ok(rustix::fs::unlinkat(
            &self.file,
            relative,
            AtFlags::empty(),
        )?)
    }

    pub(super) fn remove_directory(&self, relative: &str) -> io::Result<()> {
        Ok(rustix::fs::unlinkat(
            &self.file,
            relative,
            AtFlags::REMOVEDIR,
        )?)
    }

    fn create_unfinished_file(&self, name: &str) -> io::Result<(String, File)> {
        let (flags, mut number) = (OFlags::RDWR | OFlags::CREATE | OFlags::EXCL, 1);
        loop {
            let unfinished = format!("{name}#{number}");
            match self.open_with(Path::new(&unfinished), flags) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
                created => return Ok((unfinished, created?)),
            }
        }
    }

    fn open_parent(&self, relative: &Path) -> io::Result<File> {
        let parent = Path::new(".").join(relative.with_file_name(""));
        self.open_with(&parent, OFlags::DIRECTORY)
    }

    pub(super) fn open_with(&self, relative: &Path, flags: OFlags) -> io::Result<File> {
        let (flags, mode) = (flags | OFlags::CLOEXEC, Mode::from_raw_mode(PRIVATE_FILE));
        Ok(retry_on_intr(|| rustix::fs::openat(&self.file, relative, flags, mode))?.into())
    }
}
