//! Notices when the backup's path leads to another directory, and decides what may be changed there.
//!
//! The other directory may hold any backup, even an old copy of this member's chain. What the member has learned about
//! its chains is no proof there. So it starts a new chain, and deletes only from chains that it has created since.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use kvorum_backup::ChainId;
use kvorum_storage::vfs::mounts::{ExpectedMounts, is_mount_point, mount_point_of};
use rustix::fs::Stat;
use tracing::warn;

use super::directory::Directory;
use crate::failure::FailureCause;

/// A file system may reuse the numbers of a directory, but not its time of birth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct DirectoryId {
    device: u64,
    inode: u64,
    born: Option<SystemTime>,
}

/// What a member knows of the directory that its path led to last.
#[derive(Clone, Debug, Default)]
pub(super) struct KnownDirectory {
    id: Option<DirectoryId>,
    /// The mount point that uploads have gone to.
    mount_point: Option<PathBuf>,
    /// They stand in for it until the first upload.
    pub(super) expected_mounts: ExpectedMounts,
    /// The name and attributes of the newest object. They show that a network disk is the same after a remount.
    pub(super) newest_object: Option<(String, Stat)>,
    /// The chains created since the path has led here; `None` for the directory that it led to first.
    created_chains: Option<BTreeSet<ChainId>>,
    /// The chain whose directory has existed.
    pub(super) current_chain: Option<ChainId>,
    /// The chain that the member checks. It will notice that this one is lost, and start another.
    pub(super) checked_chain: Option<ChainId>,
}

impl KnownDirectory {
    /// Fails while the disk is gone. Its bare mount point is on the member's own disk, where a backup is none.
    pub(super) fn check_mounted(&self, root: &Path) -> io::Result<()> {
        match &self.mount_point {
            Some(path) if is_mount_point(path) => Ok(()),
            Some(path) => {
                Err(FailureCause::Folder.error(format!("{} is no longer mounted", path.display())))
            }
            None => match self.expected_mounts.find_missing(root) {
                Some(missing) => Err(FailureCause::Folder.error(missing.to_string())),
                None => Ok(()),
            },
        }
    }

    /// Takes the directory that `root` leads to now.
    pub(super) fn recognize(&mut self, root: &Path, directory: &Directory) -> io::Result<()> {
        let found = directory.metadata()?;
        let id = DirectoryId {
            device: found.dev(),
            inode: found.ino(),
            born: found.created().ok(),
        };
        if self.id.replace(id).is_none_or(|known| known == id) || self.has_newest_object(directory)
        {
            return Ok(());
        }
        warn!(
            path = %root.display(),
            "the backup's path now leads to another directory: a disk was mounted there, or the folder was moved or \
             replaced; starting a new chain in it, and leaving its other files alone until this member restarts"
        );
        (self.created_chains, self.mount_point, self.newest_object) =
            (Some(BTreeSet::new()), None, None);
        Ok(())
    }

    /// Whether this member may continue a chain, and delete from it.
    pub(super) fn owns(&self, chain: ChainId) -> bool {
        (self.created_chains.as_ref()).is_none_or(|created| created.contains(&chain))
    }

    /// Notes that the directory of the member's chain exists below `root`. Returns its mount point.
    pub(super) fn note_chain(&mut self, root: &Path, chain: ChainId, is_new: bool) -> &Path {
        self.current_chain = Some(chain);
        if let Some(created) = &mut self.created_chains {
            created.extend(is_new.then_some(chain));
        }
        self.mount_point.get_or_insert_with(|| mount_point_of(root))
    }

    /// A copy has another time of change, even if it keeps the time of modification.
    fn has_newest_object(&self, directory: &Directory) -> bool {
        let changed = |file: &Stat| (file.st_ctime, file.st_ctime_nsec);
        let newest = self.newest_object.as_ref();
        newest.is_some_and(|(name, own)| {
            directory
                .stat(name)
                .is_ok_and(|it| changed(&it) == changed(own))
        })
    }
}
