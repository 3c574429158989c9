//! Directories that are reached through their descriptors, and not through their paths.
//!
//! A path can come to lead elsewhere: a volume is mounted late, or a directory is moved and another takes its place.
//! Files that were opened by path would then mix two members' data. So a path below a held directory is resolved
//! relative to that directory's descriptor. Each directory that may be a mount point or a link is held separately.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::fs::{CWD, Mode, OFlags, Stat, fstat, openat, stat};
use rustix::io::Errno;

/// `O_PATH` needs no permission to list the directory.
#[cfg(target_os = "linux")]
pub(super) const HOLD_FLAGS: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
#[cfg(not(target_os = "linux"))]
pub(super) const HOLD_FLAGS: OFlags = OFlags::DIRECTORY.union(OFlags::CLOEXEC);

/// A set of directories, each held from the first time that it exists and is used.
#[derive(Debug, Default)]
pub(super) struct HeldDirectories {
    /// Sorted, so a directory comes before those inside it.
    slots: Vec<Slot>,
    /// The path of the working directory. A relative path alone would not show a volume that is mounted over it.
    base: PathBuf,
    /// The directories above them, as they were at first.
    parents: Vec<(PathBuf, Stat)>,
}

#[derive(Debug)]
struct Slot {
    path: PathBuf,
    descriptor: Mutex<Option<Arc<OwnedFd>>>,
}

/// The arguments of a system call such as `openat`.
pub(super) struct Location<'a> {
    held: Option<Arc<OwnedFd>>,
    pub(super) path: &'a Path,
}

impl Location<'_> {
    pub(super) fn directory(&self) -> BorrowedFd<'_> {
        self.held.as_deref().map_or(CWD, AsFd::as_fd)
    }

    /// The descriptor, if the path is that of a held directory.
    pub(super) fn as_held(&self) -> Option<&OwnedFd> {
        self.held.as_deref().filter(|_| self.path == Path::new("."))
    }
}

impl HeldDirectories {
    /// Holds those of the `paths` that exist at once, and the others when they do.
    pub(super) fn open(mut paths: Vec<PathBuf>) -> io::Result<Self> {
        paths.sort();
        paths.dedup();
        let slots = paths.into_iter().map(|path| Slot {
            path,
            descriptor: Mutex::default(),
        });
        let is_current =
            |path: &PathBuf| matches!((stat(path), stat(".")), (Ok(a), Ok(b)) if is_same(&a, &b));
        let base = (std::env::current_dir().ok().filter(is_current)).unwrap_or_default();
        let slots = Vec::from_iter(slots);
        let full_paths = Vec::from_iter(slots.iter().map(|slot| base.join(&slot.path)));
        let parents = full_paths.iter().flat_map(|path| path.ancestors().skip(1));
        let parents = parents
            .filter_map(|path| Some((path.to_owned(), stat(path).ok()?)))
            .collect();
        let held = Self {
            slots,
            base,
            parents,
        };
        for slot in &held.slots {
            held.hold(slot)?;
        }
        Ok(held)
    }

    /// Locates the file or directory that `path` names.
    pub(super) fn locate<'a>(&self, path: &'a Path) -> io::Result<Location<'a>> {
        let slot = self.slots.iter().find(|slot| slot.path == path);
        match slot.map(|slot| self.hold(slot)).transpose()?.flatten() {
            None => self.locate_entry(path),
            held => Ok(Location {
                held,
                path: Path::new("."),
            }),
        }
    }

    /// Locates `path` as an entry of its parent, to create, rename or remove it.
    pub(super) fn locate_entry<'a>(&self, path: &'a Path) -> io::Result<Location<'a>> {
        // In reverse order, the innermost held directory is found first. A directory's own slot is
        // skipped, because its entry is in its parent.
        for slot in self.slots.iter().rev().filter(|slot| slot.path != path) {
            if let Ok(path) = path.strip_prefix(&slot.path)
                && let held @ Some(_) = self.hold(slot)?
            {
                return Ok(Location { held, path });
            }
        }
        Ok(Location { held: None, path })
    }

    /// Lets go of a directory that its owner is about to rename, replace or remove. The next one at that path is held.
    pub(super) fn release(&self, path: &Path) {
        for slot in self.slots.iter().filter(|slot| slot.path.starts_with(path)) {
            *slot.lock() = None;
        }
    }

    /// The outermost path that no longer leads to the directory that is held for it.
    pub(super) fn find_swapped(&self) -> Option<PathBuf> {
        let is_swapped = |slot: &&Slot| {
            let Some(held) = slot.lock().clone() else {
                return false;
            };
            let path = self.base.join(&slot.path);
            let differs = match (stat(&path), fstat(&*held)) {
                (Ok(found), Ok(own)) => !is_same(&found, &own),
                (Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP), _) => true,
                // A parent's mode may have changed, or a volume has arrived that this user may not enter.
                (Err(Errno::ACCESS), _) => self.has_swapped_parent(&path),
                // A failing disk proves nothing.
                _ => false,
            };
            // The owner may have released and renamed it meanwhile.
            differs
                && slot
                    .lock()
                    .as_ref()
                    .is_some_and(|it| Arc::ptr_eq(it, &held))
        };
        Some(self.base.join(&self.slots.iter().find(is_swapped)?.path))
    }

    fn has_swapped_parent(&self, path: &Path) -> bool {
        let mut parents = self
            .parents
            .iter()
            .filter(|(parent, _)| path.starts_with(parent));
        parents.any(|(parent, first)| stat(parent).is_ok_and(|found| !is_same(&found, first)))
    }

    /// Returns `None` while there is no such directory.
    fn hold(&self, slot: &Slot) -> io::Result<Option<Arc<OwnedFd>>> {
        let mut descriptor = slot.lock();
        if descriptor.is_none() {
            // This locks only the slots of parents, so no two threads can wait for each other.
            let entry = self.locate_entry(&slot.path)?;
            match openat(entry.directory(), entry.path, HOLD_FLAGS, Mode::empty()) {
                Err(Errno::NOENT | Errno::NOTDIR) => {}
                opened => *descriptor = Some(Arc::new(opened?)),
            }
        }
        Ok(descriptor.clone())
    }
}

impl Slot {
    fn lock(&self) -> MutexGuard<'_, Option<Arc<OwnedFd>>> {
        self.descriptor
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn is_same(one: &Stat, other: &Stat) -> bool {
    (one.st_dev, one.st_ino) == (other.st_dev, other.st_ino)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::super::os::tests::TestDir;
    use crate::vfs::{DIRECTORY_MODE, FILE_MODE, OpenMode, OsVfs, SyncMode, Vfs as _};

    const CREATE: OpenMode = OpenMode::CreateNew { mode: FILE_MODE };

    fn names(directory: &Path) -> Vec<String> {
        let mut names = OsVfs::default().list(directory).unwrap();
        names.sort();
        names
    }

    #[test]
    fn every_operation_stays_in_the_held_directory_after_a_swap() {
        for swapped in ["outer", "outer/inner"] {
            let dir = TestDir::new();
            let [outer, inner, swapped, moved] =
                ["outer", "outer/inner", swapped, "moved"].map(|it| dir.0.join(it));
            let make = |file| {
                fs::create_dir_all(inner.join("empty")).unwrap();
                for name in ["renamed", "removed", file] {
                    fs::write(inner.join(name), "").unwrap();
                }
            };
            make("own");
            let vfs = OsVfs::holding(SyncMode::Dsync, vec![inner.clone(), outer]).unwrap();
            assert_eq!(vfs.find_swapped_directory(), None);
            fs::rename(&swapped, &moved).unwrap();
            assert_eq!(vfs.find_swapped_directory(), Some(swapped.clone()));
            make("other");
            assert_eq!(vfs.find_swapped_directory(), Some(swapped.clone()));

            let at = |name| inner.join(name);
            vfs.open(&at("created"), CREATE).unwrap();
            vfs.rename(&at("renamed"), &at("target")).unwrap();
            vfs.remove(&at("removed")).unwrap();
            vfs.remove_directory(&at("empty")).unwrap();
            vfs.create_directory(&at("new"), DIRECTORY_MODE).unwrap();
            assert!(vfs.exists(&at("own")).unwrap() && !vfs.exists(&at("other")).unwrap());
            let mut listed = vfs.list(&inner).unwrap();
            listed.sort();
            assert_eq!(listed, ["created", "new", "own", "target"]);
            assert_eq!(names(&inner), ["empty", "other", "removed", "renamed"]);
        }
    }

    /// A repair replaces `member/state`.
    #[test]
    fn directory_that_its_owner_creates_or_replaces_is_held_next() {
        let dir = TestDir::new();
        let [state, staged, old] = ["state", "staged", "old"].map(|it| dir.0.join(it));
        let vfs = OsVfs::holding(SyncMode::Dsync, vec![dir.0.clone(), state.clone()]).unwrap();
        vfs.create_directory(&state, DIRECTORY_MODE).unwrap();
        vfs.open(&state.join("first"), CREATE).unwrap();
        vfs.create_directory(&staged, DIRECTORY_MODE).unwrap();
        vfs.rename(&state, &old).unwrap();
        assert_eq!(vfs.find_swapped_directory(), None);
        vfs.rename(&staged, &state).unwrap();
        vfs.open(&state.join("second"), CREATE).unwrap();
        assert_eq!([names(&old), names(&state)], [["first"], ["second"]]);
        assert_eq!(vfs.find_swapped_directory(), None);
        fs::rename(&state, &staged).unwrap();
        assert_eq!(vfs.find_swapped_directory(), Some(state));
    }
}
