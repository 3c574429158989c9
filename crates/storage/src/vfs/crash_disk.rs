//! An in-memory disk that simulates power loss, for this crate's tests.
//!
//! Each sector and each file length is a list of versions, of which the first is durable. A crash picks one
//! version of each. A directory logs its changes since the last sync, and a crash keeps any subset. Renames
//! are atomic.

use std::collections::BTreeMap;
use std::io;
use std::path::{Component, Path};
use std::sync::{Arc, Mutex, MutexGuard};

use super::{OpenMode, SECTOR_BYTES, Vfs, VfsFile};

type Sector = [u8; SECTOR_BYTES];

/// What happens to unsynced writes in a crash.
#[derive(Clone, Copy, Debug)]
pub(crate) enum UnsyncedWrites {
    Lost,
    Kept,
    /// Each sector, length and directory entry is kept or lost independently.
    Torn {
        seed: u64,
    },
}

/// A deterministic random number generator (splitmix64).
#[derive(Clone, Debug)]
pub(crate) struct CrashTestRng(pub(crate) u64);

impl CrashTestRng {
    /// Returns a random number below `bound`, which must not be zero.
    pub(crate) fn next_below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ mixed >> 31) % bound as u64) as usize
    }
}

#[derive(Clone, Debug)]
enum CrashDiskInode {
    File {
        sectors: Vec<Vec<Sector>>,
        lengths: Vec<u64>,
    },
    Directory {
        durable: BTreeMap<String, usize>,
        changes: Vec<UnsyncedDirChange>,
    },
}

#[derive(Clone, Debug)]
enum UnsyncedDirChange {
    Add(String, usize),
    Remove(String),
    Rename(String, String),
}

impl UnsyncedDirChange {
    fn apply(&self, names: &mut BTreeMap<String, usize>) {
        match self {
            Self::Add(name, node) => {
                names.insert(name.clone(), *node);
            }
            Self::Remove(name) => {
                names.remove(name);
            }
            Self::Rename(from, to) => {
                if let Some(node) = names.remove(from) {
                    names.insert(to.clone(), node);
                }
            }
        }
    }
}

#[derive(Debug, Default)]
struct CrashDiskState {
    nodes: Vec<CrashDiskInode>,
    locks: BTreeMap<usize, u64>,
    handles: u64,
    calls: u64,
    /// The number of the disk call during which the simulated power loss occurs.
    crash_at: Option<u64>,
    /// Whether the simulated disk is full, so that preallocation fails with `StorageFull`.
    full: bool,
}

/// An in-memory disk that can lose power. Clones share the same disk.
#[derive(Clone, Debug)]
pub(crate) struct CrashDisk {
    state: Arc<Mutex<CrashDiskState>>,
}

/// An open file of the disk.
#[derive(Debug)]
pub(crate) struct CrashFile {
    state: Arc<Mutex<CrashDiskState>>,
    node: usize,
    handle: u64,
}

const ROOT: usize = 0;

fn power_loss_error() -> io::Error {
    io::Error::other("simulated power loss")
}

impl CrashDiskState {
    /// Counts a mutating disk call. Returns `true` if the simulated power loss occurs during it.
    fn count_call_and_check_crash(&mut self) -> io::Result<bool> {
        self.calls += 1;
        match self.crash_at {
            Some(at) if self.calls > at => Err(power_loss_error()),
            at => Ok(at == Some(self.calls)),
        }
    }

    fn check_not_crashed(&self) -> io::Result<()> {
        match self.crash_at {
            Some(at) if self.calls >= at => Err(power_loss_error()),
            Some(_) | None => Ok(()),
        }
    }

    fn directory_entries(&self, node: usize) -> io::Result<BTreeMap<String, usize>> {
        let CrashDiskInode::Directory { durable, changes } = &self.nodes[node] else {
            return Err(io::ErrorKind::NotADirectory.into());
        };
        let mut names = durable.clone();
        changes.iter().for_each(|change| change.apply(&mut names));
        Ok(names)
    }

    fn resolve_path(&self, path: &Path) -> io::Result<usize> {
        let mut node = ROOT;
        for part in path.components() {
            if let Component::Normal(name) = part {
                let name = name.to_str().unwrap();
                node = *self
                    .directory_entries(node)?
                    .get(name)
                    .ok_or(io::ErrorKind::NotFound)?;
            }
        }
        Ok(node)
    }

    fn record_directory_change(
        &mut self,
        directory: &Path,
        change: UnsyncedDirChange,
    ) -> io::Result<()> {
        let node = self.resolve_path(directory)?;
        match &mut self.nodes[node] {
            CrashDiskInode::Directory { changes, .. } => changes.push(change),
            CrashDiskInode::File { .. } => return Err(io::ErrorKind::NotADirectory.into()),
        }
        Ok(())
    }

    fn create_inode(&mut self, path: &Path, node: CrashDiskInode) -> io::Result<usize> {
        if self.resolve_path(path).is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let id = self.nodes.len();
        self.nodes.push(node);
        self.record_directory_change(
            path.parent().unwrap(),
            UnsyncedDirChange::Add(file_name(path), id),
        )?;
        Ok(id)
    }

    fn file_versions_mut(&mut self, node: usize) -> (&mut Vec<Vec<Sector>>, &mut Vec<u64>) {
        match &mut self.nodes[node] {
            CrashDiskInode::File { sectors, lengths } => (sectors, lengths),
            CrashDiskInode::Directory { .. } => panic!("a directory was opened as a file"),
        }
    }

    /// Records a write as a new version of each affected sector. `durable` discards the older versions.
    fn write(&mut self, node: usize, offset: u64, bytes: &[u8], durable: bool) {
        let (sectors, lengths) = self.file_versions_mut(node);
        let end = offset as usize + bytes.len();
        if sectors.len() < end.div_ceil(SECTOR_BYTES) {
            sectors.resize(end.div_ceil(SECTOR_BYTES), vec![[0; SECTOR_BYTES]]);
        }
        let mut at = offset as usize;
        while at < end {
            let (number, within) = (at / SECTOR_BYTES, at % SECTOR_BYTES);
            let length = (SECTOR_BYTES - within).min(end - at);
            let mut sector = *sectors[number].last().unwrap();
            sector[within..within + length]
                .copy_from_slice(&bytes[at - offset as usize..at - offset as usize + length]);
            if durable {
                sectors[number].clear();
            }
            sectors[number].push(sector);
            at += length;
        }
        let length = (end as u64).max(*lengths.last().unwrap());
        if durable {
            lengths.clear();
        }
        lengths.push(length);
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap().to_str().unwrap().to_owned()
}

impl CrashDisk {
    /// An empty disk.
    pub(crate) fn new() -> Self {
        let root = CrashDiskInode::Directory {
            durable: BTreeMap::new(),
            changes: Vec::new(),
        };
        let state = CrashDiskState {
            nodes: vec![root],
            ..CrashDiskState::default()
        };
        Self {
            state: Arc::new(Mutex::new(state)),
        }
    }

    fn state(&self) -> MutexGuard<'_, CrashDiskState> {
        self.state.lock().unwrap()
    }

    /// Schedules a power loss during the nth mutating call from now; 1 is the next.
    pub(crate) fn crash_on_nth_call(&self, calls: u64) {
        let mut state = self.state();
        state.crash_at = Some(state.calls + calls);
    }

    pub(crate) fn mutating_call_count(&self) -> u64 {
        self.state().calls
    }

    /// Makes all further preallocation fail.
    pub(crate) fn set_full(&self) {
        self.state().full = true;
    }

    /// Simulates a process crash without power loss: unsynced data stays, still unsynced.
    pub(crate) fn restart_process(&self) {
        let mut state = self.state();
        state.crash_at = None;
        state.locks.clear();
    }

    /// Returns the disk's contents after a power loss.
    pub(crate) fn after_crash(&self, unsynced: UnsyncedWrites) -> Self {
        let mut rng = CrashTestRng(match unsynced {
            UnsyncedWrites::Torn { seed } => seed,
            UnsyncedWrites::Lost | UnsyncedWrites::Kept => 0,
        });
        let mut pick = |versions: usize| match unsynced {
            UnsyncedWrites::Lost => 0,
            UnsyncedWrites::Kept => versions - 1,
            UnsyncedWrites::Torn { .. } => rng.next_below(versions),
        };
        let nodes = self
            .state()
            .nodes
            .iter()
            .map(|node| inode_after_crash(node, &mut pick))
            .collect();
        Self {
            state: Arc::new(Mutex::new(CrashDiskState {
                nodes,
                ..CrashDiskState::default()
            })),
        }
    }

    pub(crate) fn read_file(&self, path: &Path) -> Vec<u8> {
        let file = self.open(path, OpenMode::Read).unwrap();
        let mut bytes = vec![0; file.length().unwrap() as usize];
        file.read_at(0, &mut bytes).unwrap();
        bytes
    }

    pub(crate) fn replace_file_durably(&self, path: &Path, bytes: &[u8]) {
        let _ = self.remove(path);
        let mut file = self
            .open(path, OpenMode::CreateNew { mode: 0o600 })
            .unwrap();
        file.write_through(0, bytes).unwrap();
        self.sync_directory(path.parent().unwrap()).unwrap();
    }
}

fn inode_after_crash(
    node: &CrashDiskInode,
    pick: &mut impl FnMut(usize) -> usize,
) -> CrashDiskInode {
    match node {
        CrashDiskInode::File { sectors, lengths } => {
            let length = lengths[pick(lengths.len())];
            let mut sectors: Vec<_> = sectors
                .iter()
                .map(|versions| vec![versions[pick(versions.len())]])
                .collect();
            sectors.resize(
                (length as usize).div_ceil(SECTOR_BYTES),
                vec![[0; SECTOR_BYTES]],
            );
            if let Some(last) = sectors.last_mut() {
                let within = length as usize % SECTOR_BYTES;
                if within != 0 {
                    last[0][within..].fill(0);
                }
            }
            CrashDiskInode::File {
                sectors,
                lengths: vec![length],
            }
        }
        CrashDiskInode::Directory { durable, changes } => {
            let mut durable = durable.clone();
            for change in changes {
                if pick(2) == 1 {
                    change.apply(&mut durable);
                }
            }
            CrashDiskInode::Directory {
                durable,
                changes: Vec::new(),
            }
        }
    }
}

impl Vfs for CrashDisk {
    type File = CrashFile;

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<CrashFile> {
        let mut state = self.state();
        state.check_not_crashed()?;
        let node = match mode {
            OpenMode::Read | OpenMode::ReadWrite => state.resolve_path(path)?,
            OpenMode::CreateNew { .. } => {
                let crash = state.count_call_and_check_crash()?;
                let node = state.create_inode(
                    path,
                    CrashDiskInode::File {
                        sectors: Vec::new(),
                        lengths: vec![0],
                    },
                )?;
                if crash {
                    return Err(power_loss_error());
                }
                node
            }
        };
        state.handles += 1;
        Ok(CrashFile {
            state: self.state.clone(),
            node,
            handle: state.handles,
        })
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let state = self.state();
        state.check_not_crashed()?;
        Ok(state
            .directory_entries(state.resolve_path(directory)?)?
            .into_keys()
            .collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.state();
        state.check_not_crashed()?;
        Ok(state.resolve_path(path).is_ok())
    }

    fn create_directory(&self, path: &Path, _mode: u32) -> io::Result<()> {
        let mut state = self.state();
        let crash = state.count_call_and_check_crash()?;
        state.create_inode(
            path,
            CrashDiskInode::Directory {
                durable: BTreeMap::new(),
                changes: Vec::new(),
            },
        )?;
        if crash {
            Err(power_loss_error())
        } else {
            Ok(())
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        assert_eq!(
            from.parent(),
            to.parent(),
            "the simulated disk does not support cross-directory renames"
        );
        let mut state = self.state();
        let crash = state.count_call_and_check_crash()?;
        state.resolve_path(from)?;
        state.record_directory_change(
            from.parent().unwrap(),
            UnsyncedDirChange::Rename(file_name(from), file_name(to)),
        )?;
        if crash {
            Err(power_loss_error())
        } else {
            Ok(())
        }
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        let crash = state.count_call_and_check_crash()?;
        state.resolve_path(path)?;
        state.record_directory_change(
            path.parent().unwrap(),
            UnsyncedDirChange::Remove(file_name(path)),
        )?;
        if crash {
            Err(power_loss_error())
        } else {
            Ok(())
        }
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.remove(path)
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        let mut state = self.state();
        if state.count_call_and_check_crash()? {
            return Err(power_loss_error());
        }
        let node = state.resolve_path(directory)?;
        let names = state.directory_entries(node)?;
        state.nodes[node] = CrashDiskInode::Directory {
            durable: names,
            changes: Vec::new(),
        };
        Ok(())
    }
}

impl CrashFile {
    fn state(&self) -> MutexGuard<'_, CrashDiskState> {
        self.state.lock().unwrap()
    }
}

impl VfsFile for CrashFile {
    fn length(&self) -> io::Result<u64> {
        let mut state = self.state();
        state.check_not_crashed()?;
        Ok(*state.file_versions_mut(self.node).1.last().unwrap())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.state();
        state.check_not_crashed()?;
        let (sectors, lengths) = state.file_versions_mut(self.node);
        let length = *lengths.last().unwrap() as usize;
        let start = (offset as usize).min(length);
        let count = buffer.len().min(length - start);
        for (position, byte) in buffer[..count].iter_mut().enumerate() {
            let at = start + position;
            *byte = sectors[at / SECTOR_BYTES].last().unwrap()[at % SECTOR_BYTES];
        }
        Ok(count)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.state();
        let crash = state.count_call_and_check_crash()?;
        state.write(self.node, offset, bytes, false);
        if crash {
            Err(power_loss_error())
        } else {
            Ok(())
        }
    }

    fn write_through(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.state();
        let crash = state.count_call_and_check_crash()?;
        state.write(self.node, offset, bytes, !crash);
        if crash {
            Err(power_loss_error())
        } else {
            Ok(())
        }
    }

    fn reserve(&mut self, _length: u64) -> io::Result<()> {
        let state = self.state();
        state.check_not_crashed()?;
        if state.full {
            Err(io::ErrorKind::StorageFull.into())
        } else {
            Ok(())
        }
    }

    fn set_length(&mut self, length: u64) -> io::Result<()> {
        let mut state = self.state();
        let crash = state.count_call_and_check_crash()?;
        let old = *state.file_versions_mut(self.node).1.last().unwrap();
        if length < old {
            // Truncated bytes must read as zeros if the file grows again.
            state.write(self.node, length, &vec![0; (old - length) as usize], false);
        } else {
            let sectors = state.file_versions_mut(self.node).0;
            sectors.resize(
                (length as usize).div_ceil(SECTOR_BYTES),
                vec![[0; SECTOR_BYTES]],
            );
        }
        state.file_versions_mut(self.node).1.push(length);
        if crash {
            Err(power_loss_error())
        } else {
            Ok(())
        }
    }

    fn sync(&mut self) -> io::Result<()> {
        let mut state = self.state();
        if state.count_call_and_check_crash()? {
            return Err(power_loss_error());
        }
        let (sectors, lengths) = state.file_versions_mut(self.node);
        for versions in sectors {
            versions.drain(..versions.len() - 1);
        }
        lengths.drain(..lengths.len() - 1);
        Ok(())
    }

    fn try_lock(&mut self) -> io::Result<bool> {
        let handle = self.handle;
        let mut state = self.state();
        state.check_not_crashed()?;
        Ok(*state.locks.entry(self.node).or_insert(handle) == handle)
    }
}

impl Drop for CrashFile {
    fn drop(&mut self) {
        let handle = self.handle;
        self.state().locks.retain(|_, holder| *holder != handle);
    }
}
