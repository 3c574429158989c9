//! The directories of a backup in a folder. Every method blocks, perhaps for as long as a network disk hangs.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock, PoisonError};

use kvorum_backup::{ChainId, ObjectName};
use rustix::fs::{Access, AtFlags, CWD, StatxAttributes, StatxFlags, access, statx};

use crate::failure::{FailureCause, describe_file_error};

/// Objects have all values and password hashes, but their files are created readable for everyone.
const PRIVATE: u32 = 0o700;
const SHARED_WRITE: u32 = 0o022;

#[derive(Debug)]
pub(crate) struct Folder {
    root: PathBuf,
    /// The chain whose directory has existed.
    known_chain: Mutex<Option<ChainId>>,
    /// The mount point that the first upload went to.
    mount_point: OnceLock<PathBuf>,
}

impl Folder {
    pub(crate) fn new(root: PathBuf) -> Self {
        Self {
            root,
            known_chain: Mutex::default(),
            mount_point: OnceLock::new(),
        }
    }

    /// Fails if an upload would, as far as that shows without one.
    pub(crate) fn check_access(&self) -> io::Result<()> {
        let existing = self.root.ancestors().find(|it| it.exists());
        let existing = existing.unwrap_or(&self.root);
        let checked = match existing.is_dir() {
            true => access(existing, Access::WRITE_OK | Access::EXEC_OK).map_err(io::Error::from),
            false => Err(io::ErrorKind::NotADirectory.into()),
        };
        checked.map_err(|error| describe_file_error(existing, &error))
    }

    /// Makes sure that the chain's directory exists. Only a base may bring it back: a log object alone restores nothing.
    pub(crate) fn prepare_chain(&self, chain: ChainId, is_base: bool) -> io::Result<()> {
        let path = self.root.join(chain.folder());
        if let Some(mount_point) = self.mount_point.get().filter(|it| !is_mount_point(it)) {
            let text = format!("{} is no longer mounted", mount_point.display());
            return Err(FailureCause::Folder.error(text));
        }
        let known = || (self.known_chain.lock()).unwrap_or_else(PoisonError::into_inner);
        let may_create = is_base || *known() != Some(chain);
        let prepared = match may_create {
            true => create_chain_directory(&path),
            false => fs::metadata(&path).map(drop),
        };
        prepared.map_err(|error| describe_file_error(&path, &error))?;
        *known() = Some(chain);
        self.mount_point.get_or_init(|| {
            let real = path.canonicalize().unwrap_or_default();
            let found = real.ancestors().find(|it| is_mount_point(it));
            found.unwrap_or(Path::new("/")).to_owned()
        });
        Ok(())
    }

    /// Calls `visit` with the path of each entry until it returns false. A missing directory is empty.
    pub(crate) fn list(
        &self,
        relative: &str,
        mut visit: impl FnMut(String) -> bool,
    ) -> io::Result<()> {
        let path = self.root.join(relative);
        let mut read = || {
            for entry in fs::read_dir(&path)? {
                // Our names are ASCII.
                let name = entry?.file_name().into_string().unwrap_or_default();
                if !visit(
                    format!("{relative}/{name}")
                        .trim_start_matches('/')
                        .to_owned(),
                ) {
                    break;
                }
            }
            io::Result::Ok(())
        };
        match read() {
            Err(error) if !self.is_absent(&error) => Err(describe_file_error(&path, &error)),
            _ => Ok(()),
        }
    }

    pub(crate) fn has(&self, name: ObjectName) -> io::Result<bool> {
        let path = self.root.join(name.to_string());
        match fs::metadata(&path) {
            Err(error) if !self.is_absent(&error) => Err(describe_file_error(&path, &error)),
            found => Ok(found.is_ok()),
        }
    }

    /// A killed member leaves its upload behind as `NAME#1`, which listings do not show.
    pub(crate) fn remove_unfinished_files(&self, relative: &str) -> io::Result<()> {
        self.list(relative, |path| {
            let is_ours = |(name, _)| ObjectName::parse(name).is_some();
            if path.split_once('#').is_some_and(is_ours) {
                let _ = fs::remove_file(self.root.join(path));
            }
            true
        })
    }

    /// Removes the directories of a deleted chain, unless they have other programs' files.
    pub(crate) fn remove_chain(&self, chain: ChainId) -> io::Result<()> {
        for folder in [chain.base_folder(), chain.log_folder(), chain.folder()] {
            self.remove_unfinished_files(&folder)?;
            let _ = fs::remove_dir(self.root.join(folder));
        }
        Ok(())
    }

    /// Whether the error proves that there is no such file. A disk that is not mounted proves nothing.
    fn is_absent(&self, error: &io::Error) -> bool {
        let is_missing = match error.kind() {
            io::ErrorKind::NotFound => true,
            // Another program's file has a name like that of a folder.
            io::ErrorKind::NotADirectory => self.root.is_dir(),
            _ => false,
        };
        is_missing && self.mount_point.get().is_none_or(|it| is_mount_point(it))
    }
}

fn is_mount_point(path: &Path) -> bool {
    // A bind mount may have the device of its parent. Linux knows this attribute since 5.8.
    let found = statx(CWD, path, AtFlags::empty(), StatxFlags::empty());
    // The root of a chroot is none, but cannot go away.
    if let Some(found) = found.ok().filter(|_| path.parent().is_some())
        && (found.stx_attributes_mask).contains(StatxAttributes::MOUNT_ROOT)
    {
        return found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT);
    }
    let device = |path: &Path| fs::metadata(path).map(|it| it.dev()).ok();
    (path.parent()).is_none_or(|parent| device(path).is_some_and(|it| Some(it) != device(parent)))
}

/// The chain's directory is private. Those above it are as open as a shared folder that they are in, because
/// other members may run under another user ID.
fn create_chain_directory(chain: &Path) -> io::Result<()> {
    let missing: Vec<_> = chain.ancestors().take_while(|it| !it.exists()).collect();
    for path in missing.into_iter().rev() {
        let parent = path.parent().unwrap_or(path);
        match DirBuilder::new().mode(PRIVATE).create(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
            created => created?,
        }
        let mode = fs::metadata(parent)?.mode();
        if path != chain && mode & SHARED_WRITE != 0 {
            // Some network disks have no modes.
            let _ = fs::set_permissions(path, Permissions::from_mode(mode | PRIVATE));
        }
        File::open(parent)?.sync_all()?;
    }
    Ok(())
}
