//! Keeps a data directory usable for its server when root changes it.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{io, thread};

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{capabilities, set_capabilities, set_thread_res_gid, set_thread_res_uid};

/// Does `work` so that the files which it creates belong to the owner of `path`. Only root needs that, and can do it.
pub(crate) fn create_as_owner_of<T: Send>(
    path: &Path,
    work: impl FnOnce() -> T + Send,
) -> io::Result<T> {
    let model = path.metadata()?;
    if !geteuid().is_root() || model.uid() == 0 {
        return Ok(work());
    }
    let (user, group) = (Uid::from_raw(model.uid()), Gid::from_raw(model.gid()));
    let as_owner = || become_owner(user, group).map(|()| work());
    // To the kernel, each thread has its own user.
    thread::scope(|scope| scope.spawn(as_owner).join())
        .unwrap_or_else(|cause| std::panic::resume_unwind(cause))
}

/// Keeps root's rights, because the volume of a container lies in a folder that only root may enter.
fn become_owner(user: Uid, group: Gid) -> io::Result<()> {
    let rights = capabilities(None)?;
    set_thread_res_gid(None, group, None)?;
    set_thread_res_uid(None, user, None)?;
    Ok(set_capabilities(None, rights)?)
}
