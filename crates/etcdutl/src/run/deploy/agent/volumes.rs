//! Finds out which volume a folder is on, and which folders share their free space.

use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use kvorum_storage::vfs::mounts::{ExpectedMounts, resolve};

use super::system::{Outcome, failed, text_of};

/// Lists the volumes that the member's folders were on, so that it waits for them however they are mounted.
pub(super) const NOTED_MOUNTS: &str = "/etc/kvorum-mounts";
/// A share that is silent for this long counts as missing.
const SHARE_TIMEOUT: Duration = Duration::from_secs(10);
/// Twice the free space below which a member compacts its history, and then refuses writes (`member::disk_space`).
const MARGIN_BYTES_MAX: u64 = 192 << 20;

#[derive(Debug, PartialEq)]
pub(super) struct Volume {
    /// As in `/etc/fstab`, with `\040` for a blank.
    pub(super) mount_point: String,
    /// Volumes with the same one draw on the same free space.
    pub(super) pool: String,
}

pub(super) fn volume_of(path: impl AsRef<Path>) -> Outcome<Volume> {
    let (table, path) = (text_of("/proc/self/mountinfo")?, resolve(path.as_ref()));
    find_volume(&table, &path)
        .ok_or_else(|| format!("cannot find the volume of {}", path.display()))
}

/// A file's device number will not do: each subvolume of btrfs has its own, and so does each dataset of ZFS. In
/// `table`, which is `/proc/self/mountinfo`, subvolumes have that of their file system, and datasets name their pool.
fn find_volume(table: &str, real_path: &Path) -> Option<Volume> {
    let volumes = table.lines().filter_map(|line| {
        let (mount, source) = line.split_once(" - ")?;
        let (mount, mut source) = (Vec::from_iter(mount.split(' ')), source.split(' '));
        let pool = match source.next()? {
            "zfs" => source.next()?.split('/').next()?,
            _ => mount.get(2)?,
        };
        Some(Volume {
            mount_point: (*mount.get(4)?).to_owned(),
            pool: pool.to_owned(),
        })
    });
    let above = volumes.filter(|it| real_path.starts_with(it.mount_point.replace(r"\040", " ")));
    // Of several at one place, this takes the last, which covers the others.
    above.max_by_key(|it| it.mount_point.len())
}

/// Returns the real path of `folder`, or fails if the volume that it is meant to be on is missing or hangs.
pub(super) fn locate(folder: &str, mounts: &ExpectedMounts) -> Outcome<PathBuf> {
    let (path, mounts, (sender, receiver)) =
        (PathBuf::from(folder), mounts.clone(), mpsc::channel());
    std::thread::spawn(move || {
        let missing = mounts.find_missing(&path).map(ToString::to_string);
        sender.send(missing.map_or_else(|| Ok(resolve(&path)), Err))
    });
    let found = receiver.recv_timeout(SHARE_TIMEOUT);
    let found = found.map_err(|_| format!("the volume of {folder} does not answer"))?;
    found.map_err(|error| format!("{error}. If that volume is gone for good, remove that entry."))
}

/// How much more free space `folder` needs for two copies of a store, beside a member that must not run short.
pub(super) fn missing_bytes(folder: &str, store_bytes: u64) -> Outcome<u64> {
    let space = rustix::fs::statvfs(folder)
        .map_err(|it| failed("read the free space of", folder)(it.into()))?;
    let margin = MARGIN_BYTES_MAX.min(space.f_blocks * space.f_frsize / 2);
    Ok((2 * store_bytes + margin).saturating_sub(space.f_bavail * space.f_frsize))
}

#[cfg(test)]
mod tests {
    use super::find_volume;

    #[test]
    fn subvolumes_and_datasets_share_the_space_of_their_pool() {
        let table = r"1 0 0:30 /@ / rw shared:1 - btrfs /dev/sda2 rw,subvol=/@
2 1 0:30 /@var /var rw - btrfs /dev/sda2 rw,subvol=/@var
3 1 0:41 / /srv/data rw - zfs tank/etcd/data rw
4 1 0:42 / /tmp rw - zfs tank/tmp rw
5 1 0:43 / /srv/my\040disk rw - zfs other rw
6 1 0:44 / /mnt rw - autofs systemd-1 rw
7 6 8:17 / /mnt rw - ext4 /dev/sdb1 rw";
        for (path, mount_point, pool) in [
            ("/var/lib/kvorum", "/var", "0:30"),
            ("/srv/database", "/", "0:30"),
            ("/srv/data/member", "/srv/data", "tank"),
            ("/tmp", "/tmp", "tank"),
            ("/srv/my disk/wal", r"/srv/my\040disk", "other"),
            ("/mnt/backup", "/mnt", "8:17"),
        ] {
            let found = find_volume(table, path.as_ref()).unwrap();
            assert_eq!(
                (&*found.mount_point, &*found.pool),
                (mount_point, pool),
                "{path}"
            );
        }
    }
}
