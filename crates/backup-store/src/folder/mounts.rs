//! Tells a mounted disk from its bare mount point, which is on the member's own disk.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

use crate::failure::FailureCause;

const LISTED: &str = "/etc/fstab lists it";
const USED: &str = "the backup was on a disk there; if that is gone for good, stop this member and delete \
                    member/state/backup-uploads";

/// The paths at which a disk should be mounted, each with the reason.
#[derive(Clone, Debug, Default)]
pub struct ExpectedMounts(Vec<(PathBuf, &'static str)>);

impl ExpectedMounts {
    pub(super) fn new(fstab: &str, used: Option<PathBuf>) -> Self {
        let mut mounts = Self::default();
        mounts.add_table(fstab, LISTED);
        mounts.0.extend(used.map(|path| (path, USED)));
        mounts
    }

    /// Adds the mount points of a `table` in the format of `/etc/fstab`.
    pub fn add_table(&mut self, table: &str, reason: &'static str) {
        let lines = table.lines().filter(|it| !it.trim_start().starts_with('#'));
        for path in lines.filter_map(|line| line.split_whitespace().nth(1)) {
            self.add(path.replace(r"\040", " ").into(), reason);
        }
    }

    /// Adds one mount point.
    pub fn add(&mut self, path: PathBuf, reason: &'static str) {
        self.0.push((path, reason));
    }

    /// Fails if `root` is at or below one of the paths, but on a disk that is mounted above it.
    ///
    /// # Errors
    /// The text names the path and the reason.
    pub fn check(&self, root: &Path) -> io::Result<()> {
        let (real, actual) = (resolve(root), mount_point_of(root));
        // Only paths above the folder are resolved: another one may be a share that hangs.
        let is_above = |path: &Path| real.starts_with(path) || root.starts_with(path);
        let is_bare = |path: &Path| {
            let path = is_above(path).then(|| resolve(path));
            path.is_some_and(|it| real.starts_with(&it) && !actual.starts_with(&it))
        };
        let Some((path, reason)) = self.0.iter().find(|it| is_bare(&it.0)) else {
            return Ok(());
        };
        Err(FailureCause::Folder.error(format!("{} is not mounted, but {reason}", path.display())))
    }
}

pub(super) fn mount_point_of(path: &Path) -> PathBuf {
    let real = resolve(path);
    let found = real.ancestors().find(|it| is_mount_point(it));
    found.unwrap_or(Path::new("/")).to_owned()
}

/// Follows the links in the part of `path` that exists.
fn resolve(path: &Path) -> PathBuf {
    match (path.canonicalize(), path.parent().zip(path.file_name())) {
        (Ok(real), _) => real,
        (Err(_), Some((parent, name))) => resolve(parent).join(name),
        (Err(_), None) => path.to_owned(),
    }
}

pub(super) fn is_mount_point(path: &Path) -> bool {
    // A bind mount may have the device of its parent. Linux knows this attribute since 5.8.
    let found = statx(CWD, path, AtFlags::empty(), StatxFlags::empty());
    // The root of a chroot is none, but cannot go away.
    if let Some(found) = found.ok().filter(|_| path.parent().is_some())
        && (found.stx_attributes_mask).contains(StatxAttributes::MOUNT_ROOT)
    {
        return found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT);
    }
    let device = |path: &Path| path.metadata().map(|it| it.dev()).ok();
    (path.parent()).is_none_or(|parent| device(path).is_some_and(|it| Some(it) != device(parent)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_of_fstab_may_lead_through_a_link() {
        let path = "/proc/self/root/no-such-share";
        let mounts = ExpectedMounts::new(&format!("c:/x {path} nfs"), None);
        assert!(mounts.check(Path::new(path)).is_err());
    }

    #[test]
    fn folder_below_a_bare_entry_of_fstab_is_refused() {
        let fstab = "a / ext4\n #b /no-such-old nfs\n\nc:/x\t/no-such\\040share/  nfs\nd none swap\nproc /proc proc";
        let mounts = ExpectedMounts::new(fstab, None);
        for (root, is_usable) in [
            ("/no-such share", false),
            ("/no-such share/prod", false),
            ("/no-such share2", true),
            ("/no-such-old", true),
            ("/proc/prod", true),
        ] {
            assert_eq!(mounts.check(Path::new(root)).is_ok(), is_usable, "{root}");
        }
    }
}
