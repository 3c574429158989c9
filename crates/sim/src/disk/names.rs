//! Directory entries. An entry is durable only once its directory is synced.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use super::FaultCounts;
use crate::random::SimRng;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DirectoryEntry {
    File(u64),
    Directory,
}

#[derive(Clone, Debug)]
enum DirectoryChange {
    Set(PathBuf, DirectoryEntry),
    Remove(PathBuf),
    /// A rename within one directory, which is atomic across a crash.
    Rename(PathBuf, PathBuf, DirectoryEntry),
}

/// Entries by path, as plain strings: comparing `Path`s parses their components each time.
type Entries = BTreeMap<OsString, DirectoryEntry>;

#[derive(Clone, Default)]
pub(super) struct DirectoryTree {
    current: Entries,
    durable: Entries,
    /// Unsynced changes of each directory, in order.
    pending: BTreeMap<PathBuf, Vec<DirectoryChange>>,
}

impl DirectoryTree {
    pub(super) fn lookup_inode(&self, path: &Path) -> io::Result<u64> {
        match self.current.get(path.as_os_str()) {
            Some(DirectoryEntry::File(inode)) => Ok(*inode),
            Some(DirectoryEntry::Directory) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    pub(super) fn files(&self) -> impl Iterator<Item = (&Path, u64)> {
        self.current.iter().filter_map(|(path, node)| match node {
            DirectoryEntry::File(inode) => Some((Path::new(path), *inode)),
            DirectoryEntry::Directory => None,
        })
    }

    pub(super) fn exists(&self, path: &Path) -> bool {
        is_root(path) || self.current.contains_key(path.as_os_str())
    }

    pub(super) fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.must_be_directory(directory)?;
        let inside = self
            .current
            .keys()
            .map(Path::new)
            .filter(|path| path.parent() == Some(directory));
        Ok(inside
            .filter_map(|path| path.file_name()?.to_str().map(str::to_owned))
            .collect())
    }

    pub(super) fn create_file(&mut self, path: &Path, inode: u64) -> io::Result<()> {
        self.create_entry(path, DirectoryEntry::File(inode))
    }

    pub(super) fn create_directory(&mut self, path: &Path) -> io::Result<()> {
        self.create_entry(path, DirectoryEntry::Directory)
    }

    fn create_entry(&mut self, path: &Path, node: DirectoryEntry) -> io::Result<()> {
        if self.exists(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.must_be_directory(parent(path))?;
        self.record_change(
            parent(path).to_owned(),
            DirectoryChange::Set(path.to_owned(), node),
        );
        Ok(())
    }

    pub(super) fn remove_file(&mut self, path: &Path) -> io::Result<()> {
        self.lookup_inode(path)?;
        self.record_change(
            parent(path).to_owned(),
            DirectoryChange::Remove(path.to_owned()),
        );
        Ok(())
    }

    pub(super) fn remove_directory(&mut self, path: &Path) -> io::Result<()> {
        if !self.list(path)?.is_empty() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        // Once its removal is durable, so is that of its entries.
        let changes = self.pending.remove(path).unwrap_or_default();
        let of_parent = self.pending.entry(parent(path).to_owned()).or_default();
        of_parent.extend(changes);
        self.record_change(
            parent(path).to_owned(),
            DirectoryChange::Remove(path.to_owned()),
        );
        Ok(())
    }

    /// Renames a file, or a directory with its contents.
    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let node = *self
            .current
            .get(from.as_os_str())
            .ok_or(io::ErrorKind::NotFound)?;
        self.must_be_directory(parent(to))?;
        let change = DirectoryChange::Rename(from.to_owned(), to.to_owned(), node);
        self.record_change(parent(from).to_owned(), change);
        Ok(())
    }

    /// Makes one directory's entries durable. A rename is covered by a sync of its source directory. Returns
    /// whether a file may have lost its last link.
    pub(super) fn sync(&mut self, directory: &Path) -> bool {
        let changes = self.pending.remove(directory).unwrap_or_default();
        for change in &changes {
            apply_change(&mut self.durable, change);
        }
        changes
            .iter()
            .any(|it| !matches!(it, DirectoryChange::Set(..)))
    }

    /// Files that have a directory entry, or may have one after a crash.
    pub(super) fn linked_inodes(&self) -> BTreeSet<u64> {
        let directory_entries = self.current.values().chain(self.durable.values());
        let pending = self.pending.values().flatten();
        let pending = pending.filter_map(|change| match change {
            DirectoryChange::Set(_, node) | DirectoryChange::Rename(_, _, node) => Some(node),
            DirectoryChange::Remove(_) => None,
        });
        let nodes = directory_entries.chain(pending);
        let inodes = nodes.filter_map(|node| match node {
            DirectoryEntry::File(inode) => Some(*inode),
            DirectoryEntry::Directory => None,
        });
        inodes.collect()
    }

    /// Keeps a random prefix of each directory's unsynced changes.
    pub(super) fn crash(&mut self, random: &mut SimRng, counts: &mut FaultCounts) {
        for (_, changes) in std::mem::take(&mut self.pending) {
            let kept = random.between(0, changes.len() as u64) as usize;
            counts.names_lost += (changes.len() - kept) as u64;
            for change in &changes[..kept] {
                apply_change(&mut self.durable, change);
            }
        }
        self.drop_orphans();
        self.current.clone_from(&self.durable);
    }

    /// Removes entries whose parent directory was lost.
    fn drop_orphans(&mut self) {
        let mut reachable = BTreeSet::new();
        // Parents sort before their children.
        for path in self.durable.keys().map(Path::new) {
            if is_root(parent(path)) || reachable.contains(parent(path)) {
                reachable.insert(path.to_owned());
            }
        }
        self.durable
            .retain(|path, _| reachable.contains(Path::new(path)));
    }

    fn record_change(&mut self, directory: PathBuf, change: DirectoryChange) {
        // Entries are kept by path, so the removal of an earlier directory would hit the entries of this one. A real
        // file system is free to write that removal now.
        if let DirectoryChange::Set(path, DirectoryEntry::Directory)
        | DirectoryChange::Rename(_, path, DirectoryEntry::Directory) = &change
        {
            let mut pending = self.pending.get(parent(path)).into_iter().flatten();
            if pending.any(|it| matches!(it, DirectoryChange::Remove(removed) if removed == path)) {
                self.sync(parent(path));
            }
        }
        apply_change(&mut self.current, &change);
        self.pending.entry(directory).or_default().push(change);
    }

    fn must_be_directory(&self, path: &Path) -> io::Result<()> {
        match self.current.get(path.as_os_str()) {
            _ if is_root(path) => Ok(()),
            Some(DirectoryEntry::Directory) => Ok(()),
            Some(DirectoryEntry::File(_)) => Err(io::ErrorKind::NotADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }
}

fn apply_change(names: &mut Entries, change: &DirectoryChange) {
    match change {
        DirectoryChange::Set(path, node) => {
            names.insert(path.into(), *node);
        }
        DirectoryChange::Remove(path) => {
            names.remove(path.as_os_str());
        }
        DirectoryChange::Rename(from, to, DirectoryEntry::File(inode)) => {
            names.remove(from.as_os_str());
            names.insert(to.into(), DirectoryEntry::File(*inode));
        }
        DirectoryChange::Rename(from, to, node @ DirectoryEntry::Directory) => {
            let inside: Vec<PathBuf> = names
                .keys()
                .map(PathBuf::from)
                .filter(|path| path.starts_with(from))
                .collect();
            names.insert(to.into(), *node);
            for path in inside {
                let moved = names
                    .remove(path.as_os_str())
                    .expect("a path that was just listed must exist on the simulated disk");
                if let Ok(rest) = path.strip_prefix(from)
                    && !rest.as_os_str().is_empty()
                {
                    names.insert(to.join(rest).into(), moved);
                }
            }
        }
    }
}

fn is_root(path: &Path) -> bool {
    path.parent().is_none() || path.as_os_str().is_empty()
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new(""))
}
