//! Checks that this process may use the files of a data directory.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use kvorum_config::{Config, Problem};
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid};

const DIRECTORY_ACCESS: Access = Access::READ_OK
    .union(Access::WRITE_OK)
    .union(Access::EXEC_OK);

/// Returns at most one problem for the data directory and one for a separate WAL directory, because one command
/// repairs a whole tree.
#[must_use]
pub fn find_access_problems(config: &Config) -> Vec<Problem> {
    let (data, wal) = (Path::new(&config.data_dir), &*config.wal_directory());
    let member = data.join("member");
    let own = [data, &member].map(|path| (path.to_owned(), DIRECTORY_ACCESS));
    let mut in_data = own.to_vec();
    in_data.extend(needed_access(&member.join("snap")));
    in_data.extend(needed_access(&member.join("state")));
    let mut in_wal = needed_access(wal);
    // Only the last file of the WAL is written.
    let is_log = |path: &Path| path.extension().is_some_and(|it| it == "wal");
    if let Some((_, access)) = in_wal.iter_mut().rfind(|(path, _)| is_log(path)) {
        *access |= Access::WRITE_OK;
    }
    // The command that repairs the data directory is recursive, so it also covers a WAL inside it.
    if wal.starts_with(data) {
        in_data.append(&mut in_wal);
    }
    let trees = [(data, in_data), (wal, in_wal)];
    let trees = trees.iter().filter(|(_, needed)| !needed.is_empty());
    trees
        .filter_map(|(root, needed)| check_tree(root, needed))
        .collect()
}

/// A directory and its files, sorted, with the access that each needs.
fn needed_access(directory: &Path) -> Vec<(PathBuf, Access)> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    files.retain(|path| path.is_file());
    files.sort();
    let files = files.into_iter().map(|path| (path, Access::READ_OK));
    std::iter::once((directory.to_owned(), DIRECTORY_ACCESS))
        .chain(files)
        .collect()
}

fn check_tree(root: &Path, needed: &[(PathBuf, Access)]) -> Option<Problem> {
    let (user, group) = (geteuid().as_raw(), getegid().as_raw());
    // The member would have to create the directory, so the nearest existing parent decides.
    if !root.exists() {
        let absolute = std::path::absolute(root).ok()?;
        let parent = absolute.ancestors().find(|path| path.exists())?;
        return Some(Problem {
            description: find_denial(parent, Access::WRITE_OK | Access::EXEC_OK)?.0,
            remedy: match root.try_exists() {
                // In a new directory, the member would found an empty store beside its real data.
                Ok(_) => format!(
                    "{root:?} does not exist, so mount its volume or correct the path; only a new member starts in an \
                     empty directory, which user {user} must own"
                ),
                Err(_) => format!("let user {user} enter the directories above {root:?}"),
            },
        });
    }
    let (path, (problem, error)) = needed
        .iter()
        .find_map(|(path, access)| Some((path, find_denial(path, *access)?)))?;
    let remedy = match error {
        Errno::ROFS => "mount its file system for writing".to_owned(),
        Errno::NOTDIR => "move that file away, or use another directory".to_owned(),
        // This user already owns the path, so `chown` would change nothing.
        _ if fs::metadata(path).is_ok_and(|it| it.uid() == user) => {
            format!("run `chmod -R u+rwX {root:?}`")
        }
        _ => format!("run `chown -R {user}:{group} {root:?}`, or start the member as the owner"),
    };
    // An empty directory that the member may not use is what a mount point looks like without its volume.
    let remedy = match fs::read_dir(root).is_ok_and(|mut names| names.next().is_none()) {
        true => format!(
            "{root:?} is empty, so check that its volume is mounted; for a new member, {remedy}"
        ),
        false => remedy,
    };
    Some(Problem::new(problem, remedy))
}

/// Describes why `path` cannot be used. A path that does not exist is created when it is needed.
fn find_denial(path: &Path, access: Access) -> Option<(String, Errno)> {
    let metadata = fs::metadata(path).ok()?;
    let error = if access.contains(Access::EXEC_OK) && !metadata.is_dir() {
        Errno::NOTDIR
    } else {
        accessat(CWD, path, access, AtFlags::EACCESS).err()?
    };
    let problem = format!(
        "user {} cannot use {}, which has owner {} and mode {:04o}: {}",
        geteuid().as_raw(),
        path.display(),
        metadata.uid(),
        metadata.mode() & 0o7777,
        io::Error::from(error),
    );
    Some((problem, error))
}
