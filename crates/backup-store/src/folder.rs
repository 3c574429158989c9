//! A backup in a folder. Every method blocks, perhaps for as long as a network disk hangs.
//!
//! Each request opens the folder, makes sure which directory that is, and then works only in it. No descriptor is kept
//! between requests, because it would keep the disk from being unmounted.

mod directory;
mod identity;
mod sharing;

use std::fs::File;
use std::num::NonZero;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{io, iter, mem};

use bytes::Bytes;
use kvorum_backup::{Chain, ChainId, Object, ObjectName};
use kvorum_storage::vfs::mounts::ExpectedMounts;
use kvorum_threads::Mutex;
use rustix::fs::{Access, Advice, OFlags, access, fadvise};
use rustix::io::Errno;

use crate::codec::are_valid_ends;
use crate::digest::Digest;
use crate::failure::{FailureCause, describe_file_error};
use crate::uploads::Uploads;
use directory::{Directory, Privacy};
use identity::KnownDirectory;
pub use sharing::FolderAccess;
use sharing::Writers;

const READ_BUFFER_BYTES: u64 = 256 << 10;
const USED_MOUNT_POINT: &str = "the backup was on a disk there; if that is gone for good, stop this member and \
                                delete member/state/backup-uploads";

#[derive(Debug)]
pub(crate) struct Folder {
    root: PathBuf,
    /// Locked from the opening of the folder until the request is judged, so that both concern the same directory.
    known: Mutex<KnownDirectory>,
    uploads: Arc<Uploads>,
    is_open_to_everyone: AtomicBool,
    /// The chains that the last survey has found unreadable, until a check can read them.
    unreadable_chains: Mutex<Vec<ChainId>>,
}

impl Folder {
    pub(crate) fn new(root: PathBuf, uploads: Arc<Uploads>) -> Self {
        let known = Mutex::default();
        Self {
            root,
            known,
            uploads,
            is_open_to_everyone: AtomicBool::default(),
            unreadable_chains: Mutex::default(),
        }
    }

    pub(crate) fn expect_mounts(&self) {
        let mut mounts = ExpectedMounts::of_host();
        if let Some(path) = self.uploads.mount_point() {
            mounts.add(path, String::new(), USED_MOUNT_POINT);
        }
        self.known.lock().expected_mounts = mounts;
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

    /// Stores a base, which may bring the chain's directory back.
    pub(crate) fn put_base(
        &self,
        name: ObjectName,
        parts: impl Iterator<Item = io::Result<Bytes>>,
    ) -> io::Result<()> {
        let (directory, is_own) = self.prepare_chain(name.chain, true)?;
        if is_own {
            remove_unfinished_files(&directory, &name.chain.base_folder())?;
        }
        self.put_in_chain(&directory, name.to_string(), parts)
    }

    /// Stores a log object or a claim in the member's chain.
    pub(crate) fn put(&self, chain: ChainId, name: String, content: Bytes) -> io::Result<()> {
        let (directory, is_own) = self.prepare_chain(chain, false)?;
        // The base that the previous process was writing may fill the disk, and no base is stored before the claim.
        if is_own && name.starts_with(&chain.base_folder()) {
            remove_unfinished_files(&directory, &chain.base_folder())?;
        }
        self.put_in_chain(&directory, name, iter::once(Ok(content)))
    }

    /// Stores a file that only has to exist: a receipt, or a marker on anyone's chain.
    pub(crate) fn put_unless_present(&self, name: &str, content: Bytes) -> io::Result<()> {
        let directory = self.open(&mut self.known.lock(), Directory::create)?;
        match directory.stat(name) {
            Ok(_) => Ok(()),
            Err(_) => directory.write(name, Privacy::Inherited, iter::once(Ok(content))),
        }
    }

    /// Stores a marker on the member's chain, unless the path has come to lead to a copy of that.
    pub(crate) fn put_if_owned(
        &self,
        chain: ChainId,
        name: &str,
        content: Bytes,
    ) -> io::Result<()> {
        let mut known = self.known.lock();
        let directory = self.open(&mut known, Directory::open)?;
        let is_owned = known.owns(chain);
        drop(known);
        match is_owned && directory.stat(name).is_err() {
            true => directory.write(name, Privacy::Inherited, iter::once(Ok(content))),
            false => Ok(()),
        }
    }

    /// Calls `visit` with the path of each entry until it returns false. A missing directory is empty.
    pub(crate) fn list(
        &self,
        relative: &str,
        mut visit: impl FnMut(String) -> bool,
    ) -> io::Result<()> {
        let Some(directory) = self.open_if_present(&mut self.known.lock())? else {
            return Ok(());
        };
        let path = |name: &str| {
            format!("{relative}/{name}")
                .trim_start_matches('/')
                .to_owned()
        };
        let listed = directory.list(relative, |name| visit(path(name)));
        allow_absent(&directory, relative, listed).map(drop)
    }

    /// Looks for the bases and markers of the member's chain, and for these `logs`. A directory can only be listed whole.
    pub(crate) fn check(&self, id: ChainId, logs: Vec<Object>) -> io::Result<Chain> {
        let (mut found, mut known) = (Chain::default(), self.known.lock());
        known.checked_chain = Some(id);
        // A copy of the chain counts as a loss, so that the member starts a new one.
        let Some(directory) = self.open_if_present(&mut known)?.filter(|_| known.owns(id)) else {
            return Ok(found);
        };
        drop(known);
        // The other members open their chains at their own surveys, and the next one of this member may be an hour away.
        let mut opened = self.unreadable_chains.lock().clone();
        opened.retain(|chain| !sharing::is_unreadable(&directory, *chain));
        self.unreadable_chains
            .lock()
            .retain(|it| !opened.contains(it));
        let bases = id.base_folder();
        let listed = directory.list(&bases, |name| {
            found.add_path(id, &format!("{bases}/{name}"));
            true
        });
        allow_absent(&directory, &bases, listed)?;
        found.extend(logs);
        self.keep_intact_in(&directory, id, found)
    }

    /// Leaves out the objects that are gone, or have lost their content.
    pub(crate) fn keep_intact(&self, id: ChainId, chain: Chain) -> io::Result<Chain> {
        let directory = self.open_if_present(&mut self.known.lock())?;
        directory.map_or(Ok(Chain::default()), |it| {
            self.keep_intact_in(&it, id, chain)
        })
    }

    fn keep_intact_in(
        &self,
        directory: &Directory,
        id: ChainId,
        mut chain: Chain,
    ) -> io::Result<Chain> {
        let bases = mem::take(&mut chain.bases).into_iter().map(Object::Base);
        for object in bases.chain(mem::take(&mut chain.logs).into_iter().map(Object::Log)) {
            let name = id.name(object);
            let found = allow_absent(
                directory,
                &name.to_string(),
                self.is_intact(directory, name),
            )?;
            chain.extend((found == Some(true)).then_some(object));
        }
        Ok(chain)
    }

    fn is_intact(&self, directory: &Directory, name: ObjectName) -> io::Result<bool> {
        let file = directory.open_with(Path::new(&name.to_string()), OFlags::NONBLOCK)?;
        let (bytes, mut head, mut tail) = (file.metadata()?.len(), [0; 4], [0; 32]);
        let Some(offset) = bytes.checked_sub(tail.len() as u64) else {
            return Ok(false);
        };
        file.read_exact_at(&mut head, 0)?;
        file.read_exact_at(&mut tail, offset)?;
        Ok(self.uploads.accepts(name, bytes) && are_valid_ends(head, tail))
    }

    /// Adds the next range of an object to `digest`. Returns `None` if the object is gone, or the disk cannot read it.
    pub(crate) fn read_range(
        &self,
        name: ObjectName,
        digest: Digest,
    ) -> io::Result<Option<Digest>> {
        let Some(directory) = self.open_if_present(&mut self.known.lock())? else {
            return Ok(None);
        };
        let path = name.to_string();
        let file = directory.open_with(Path::new(&path), OFlags::NONBLOCK);
        match file.and_then(|it| read_from_disk(&it, digest)) {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => Ok(None),
            read => allow_absent(&directory, &path, read),
        }
    }

    /// Opens this user's `chains` to the folder's other writers, and notes those that this user cannot read.
    pub(crate) fn share_chains(&self, chains: &[ChainId]) -> io::Result<()> {
        let mut known = self.known.lock();
        let Some(directory) = self.open_if_present(&mut known)? else {
            return Ok(());
        };
        let owned = Vec::from_iter(chains.iter().copied().filter(|it| known.owns(*it)));
        drop(known);
        for chain in owned {
            // Both fail for another user's directory, which that user's survey opens.
            let _ = directory.pass_on_mode(Path::new(&ChainId::cluster_folder(chain.cluster)));
            let _ = sharing::open_chain(&directory, chain);
        }
        let writers = directory
            .writers()
            .map_err(|it| directory.describe("", &it))?;
        (self.is_open_to_everyone).store(writers == Writers::Everyone, Ordering::Relaxed);
        let mut unreadable = chains.to_vec();
        unreadable.retain(|chain| sharing::is_unreadable(&directory, *chain));
        *self.unreadable_chains.lock() = unreadable;
        Ok(())
    }

    pub(crate) fn access(&self) -> FolderAccess {
        FolderAccess {
            is_open_to_everyone: self.is_open_to_everyone.load(Ordering::Relaxed),
            unreadable_chains: self.unreadable_chains.lock().len(),
        }
    }

    pub(crate) fn is_other_users_chain(&self, chain: ChainId) -> io::Result<bool> {
        let directory = self.open_if_present(&mut self.known.lock())?;
        Ok(directory.is_some_and(|it| it.denies_writing(&chain.folder())))
    }

    /// Deletes objects of a chain. Accepts that another member was faster.
    pub(crate) fn delete(&self, chain: ChainId, names: &[String]) -> io::Result<()> {
        let directory = self.open_to_delete(chain)?;
        for name in names {
            allow_absent(&directory, name, directory.remove_file(name))?;
        }
        Ok(())
    }

    /// Removes the directories of a deleted chain, unless they have other programs' files.
    pub(crate) fn remove_chain(&self, chain: ChainId) -> io::Result<()> {
        let directory = self.open_to_delete(chain)?;
        for folder in [chain.base_folder(), chain.log_folder(), chain.folder()] {
            remove_unfinished_files(&directory, &folder)?;
            let _ = directory.remove_directory(&folder);
        }
        Ok(())
    }

    fn put_in_chain(
        &self,
        directory: &Directory,
        name: String,
        parts: impl Iterator<Item = io::Result<Bytes>>,
    ) -> io::Result<()> {
        directory.write(&name, Privacy::Chain, parts)?;
        let stored = directory.stat(&name).ok();
        self.known.lock().newest_object = stored.map(|file| (name, file));
        Ok(())
    }

    /// Makes sure that the chain's directory exists, and says whether the member owns it. Only a base may bring it back:
    /// a log object alone restores nothing.
    fn prepare_chain(&self, chain: ChainId, is_base: bool) -> io::Result<(Directory, bool)> {
        let (mut known, folder) = (self.known.lock(), chain.folder());
        let may_create = is_base || known.current_chain != Some(chain);
        let open = if may_create {
            Directory::create
        } else {
            Directory::open
        };
        let directory = self.open(&mut known, open)?;
        // A chain's first base goes through anywhere, because the member would repeat it forever.
        let has_ended = !known.owns(chain) && (!may_create || known.checked_chain == Some(chain));
        let prepared = if has_ended {
            Err(io::Error::other(
                "the path now leads to another directory, so this chain ends",
            ))
        } else if may_create {
            let cluster = ChainId::cluster_folder(chain.cluster);
            (directory.create_directory(Path::new(&cluster), Privacy::Inherited))
                .and_then(|_| directory.create_directory(Path::new(&folder), Privacy::Chain))
        } else {
            directory.stat(&folder).map(|_| false)
        };
        let is_new = prepared.map_err(|error| directory.describe(&folder, &error))?;
        let mount_point = known.note_chain(&self.root, chain, is_new);
        self.uploads.note_mount_point(mount_point);
        Ok((directory, known.owns(chain)))
    }

    fn open_to_delete(&self, chain: ChainId) -> io::Result<Directory> {
        let mut known = self.known.lock();
        let directory = self.open(&mut known, Directory::open)?;
        match known.owns(chain) {
            true => Ok(directory),
            false => Err(FailureCause::Folder.error(format!(
                "{} has come to lead to another directory; if that is the right one, restart this member to let it \
                 delete the old chains there",
                self.root.display()
            ))),
        }
    }

    fn open_if_present(&self, known: &mut KnownDirectory) -> io::Result<Option<Directory>> {
        match self.root.try_exists() {
            // A disk that is not mounted does not prove that anything is missing.
            Ok(false) => known.check_mounted(&self.root).map(|()| None),
            _ => self.open(known, Directory::open).map(Some),
        }
    }

    fn open(
        &self,
        known: &mut KnownDirectory,
        open: fn(&Path) -> io::Result<Directory>,
    ) -> io::Result<Directory> {
        let failed = |error| describe_file_error(&self.root, &error);
        // Before, so that nothing is created in a bare mount point; and after, so that it was not opened either.
        known.check_mounted(&self.root)?;
        let directory = open(&self.root).map_err(failed)?;
        known.check_mounted(&self.root)?;
        known.recognize(&self.root, &directory).map_err(failed)?;
        Ok(directory)
    }
}

/// The page cache would answer in place of the disk, and would count against the member's memory afterwards.
fn read_from_disk(file: &File, mut digest: Digest) -> io::Result<Digest> {
    let range = digest.next_range();
    let length = NonZero::new(range.end - range.start);
    // It is only advice, which not every file system takes.
    let drop_cache = || _ = fadvise(file, range.start, length, Advice::DontNeed);
    drop_cache();
    digest.size = file.metadata()?.len();
    let end = range.end.min(digest.size);
    let mut buffer = vec![0; READ_BUFFER_BYTES.min(end.saturating_sub(range.start)) as usize];
    while digest.bytes < end {
        let wanted = buffer.len().min((end - digest.bytes) as usize);
        match file.read_at(&mut buffer[..wanted], digest.bytes)? {
            0 => break,
            count => digest.append(&buffer[..count]),
        }
    }
    drop_cache();
    Ok(digest)
}

/// A killed member leaves its upload behind.
fn remove_unfinished_files(directory: &Directory, relative: &str) -> io::Result<()> {
    let listed = directory.list(relative, |name| {
        let path = format!("{relative}/{name}");
        if path
            .split_once('#')
            .is_some_and(|(name, _)| ObjectName::parse(name).is_some())
        {
            let _ = directory.remove_file(&path);
        }
        true
    });
    allow_absent(directory, relative, listed).map(drop)
}

/// Returns `None` if there is no such file, and describes other errors.
fn allow_absent<T>(
    directory: &Directory,
    relative: &str,
    result: io::Result<T>,
) -> io::Result<Option<T>> {
    match result {
        // Another program's file, directory or link may have a name like one of ours.
        Err(error)
            if matches!(
                Errno::from_io_error(&error),
                Some(Errno::NOENT | Errno::NOTDIR | Errno::ISDIR | Errno::LOOP)
            ) =>
        {
            Ok(None)
        }
        result => result
            .map(Some)
            .map_err(|error| directory.describe(relative, &error)),
    }
}
