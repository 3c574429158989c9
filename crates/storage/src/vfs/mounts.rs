//! Tells a mounted volume from its bare mount point, which is on the disk above it.

use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use std::{fmt, fs, io};

/// The second file has the volumes that `etcdutl deploy` has seen, however they are mounted.
const TABLES: [(&str, &str); 2] = [
    ("/etc/fstab", "/etc/fstab lists it"),
    ("/etc/kvorum-mounts", "/etc/kvorum-mounts lists it"),
];
const UNIT_DIRECTORY: &str = "/etc/systemd/system";
/// Linux follows this many links in one path.
const LINKS_MAX: usize = 40;

/// A path at which a volume should be mounted. Its `Display` says that it is not.
#[derive(Clone, Debug)]
pub struct ExpectedMount {
    path: PathBuf,
    /// The device, directory or share, as in the first field of `/etc/fstab`.
    source: String,
    reason: &'static str,
}

impl ExpectedMount {
    /// Whether this host has the volume's device or directory. That is unknown for a network share.
    #[must_use]
    pub fn is_attached(&self) -> bool {
        let device = match self.source.split_once('=') {
            Some((tag @ ("UUID" | "LABEL" | "PARTUUID" | "PARTLABEL"), name)) => {
                let (tag, name) = (tag.to_ascii_lowercase(), name.trim_matches('"'));
                PathBuf::from(format!("/dev/disk/by-{tag}/{name}"))
            }
            _ => PathBuf::from(&self.source),
        };
        device.is_absolute() && device.exists()
    }
}

impl fmt::Display for ExpectedMount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (path, reason) = (self.path.display(), self.reason);
        write!(f, "{path} is not mounted, but {reason}")
    }
}

/// The paths at which a volume should be mounted.
#[derive(Clone, Debug, Default)]
pub struct ExpectedMounts(Vec<ExpectedMount>);

impl ExpectedMounts {
    /// Reads the host's tables and mount units. Files that cannot be read list nothing.
    #[must_use]
    pub fn of_host() -> Self {
        let read =
            |path: &Path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
        let mut mounts = Self::default();
        for (file, reason) in TABLES {
            mounts.add_table(&read(file.as_ref()), reason);
        }
        let units = fs::read_dir(UNIT_DIRECTORY).into_iter().flatten().flatten();
        for unit in units.map(|it| it.path()) {
            if unit.extension() == Some(OsStr::new("mount")) {
                mounts.add_unit(&read(&unit));
            }
        }
        mounts
    }

    fn add_table(&mut self, table: &str, reason: &'static str) {
        for line in table.lines().filter(|it| !it.trim_start().starts_with('#')) {
            let mut fields = line.split_whitespace().map(|it| it.replace(r"\040", " "));
            if let Some((source, path)) = fields.next().zip(fields.next()) {
                self.add(path.into(), source, reason);
            }
        }
    }

    fn add_unit(&mut self, unit: &str) {
        let value = |key: &str| {
            let mut settings = unit.lines().filter_map(|it| it.split_once('='));
            Some(settings.rfind(|it| it.0.trim() == key)?.1.trim().to_owned())
        };
        if let Some(path) = value("Where") {
            let source = value("What").unwrap_or_default();
            self.add(path.into(), source, "a mount unit names it");
        }
    }

    /// Adds one mount point. `source` may be empty.
    pub fn add(&mut self, path: PathBuf, source: String, reason: &'static str) {
        self.0.push(ExpectedMount {
            path,
            source,
            reason,
        });
    }

    /// Finds a volume that `root` is meant to be on, if `root` is on a disk that is mounted above it.
    #[must_use]
    pub fn find_missing(&self, root: &Path) -> Option<&ExpectedMount> {
        let root = &std::path::absolute(root).ok()?;
        let (real, actual) = (resolve(root), mount_point_of(root));
        let is_bare = |path: &Path| {
            let path = match root.starts_with(path) {
                true => Some(resolve(path)).filter(|it| real.starts_with(it)),
                false => resolve_towards(path, &real, LINKS_MAX),
            };
            path.is_some_and(|it| !actual.starts_with(&it))
        };
        self.0.iter().find(|it| is_bare(&it.path))
    }
}

/// Follows up to `links` links in `path`, and returns the result if that is the link-free path `real` or lies above it.
/// It only lists the directories above `real`, because a look at any other may hang with a network share.
fn resolve_towards(path: &Path, real: &Path, links: usize) -> Option<PathBuf> {
    let (mut reached, mut parts) = (PathBuf::new(), path.components());
    while let Some(part) = parts.next() {
        let next = reached.join(part);
        if part == Component::ParentDir {
            reached.pop();
        } else if real.starts_with(&next) {
            reached = next;
        } else {
            let mut entries = fs::read_dir(&reached).ok()?.flatten();
            let entry = entries.find(|it| it.file_name() == part.as_os_str())?;
            let target =
                (entry.file_type().ok()?.is_symlink()).then(|| next.read_link().ok())??;
            let rest = reached.join(target).join(parts.as_path());
            return resolve_towards(&rest, real, links.checked_sub(1)?);
        }
    }
    Some(reached)
}

/// Whether this process runs in a container without a systemd of its own. Nothing acts on the tables there, which come with
/// the image or from another machine.
#[must_use]
pub fn is_in_application_container() -> bool {
    // Linux gives the host's namespace of process IDs this fixed number.
    const HOST_NAMESPACE: u64 = 0xefff_fffc;
    fs::metadata("/proc/self/ns/pid").is_ok_and(|it| it.ino() != HOST_NAMESPACE)
        && !Path::new("/run/systemd/system").exists()
}

/// The mount point of the volume that `path` is on, or would be created on.
#[must_use]
pub fn mount_point_of(path: &Path) -> PathBuf {
    let real = resolve(path);
    let found = real.ancestors().find(|it| is_mount_point(it));
    found.unwrap_or(Path::new("/")).to_owned()
}

/// Follows the links in the part of `path` that exists, even one whose target is missing with its volume.
#[must_use]
pub fn resolve(path: &Path) -> PathBuf {
    match (path.canonicalize(), path.parent().zip(path.file_name())) {
        (Ok(real), _) => real,
        // A loop of links gives another error.
        (Err(error), Some((parent, name))) => match path.read_link() {
            Ok(target) if error.kind() == io::ErrorKind::NotFound => resolve(&parent.join(target)),
            _ => resolve(parent).join(name),
        },
        (Err(_), None) => path.to_owned(),
    }
}

/// Whether a volume is mounted at `path`.
#[must_use]
pub fn is_mount_point(path: &Path) -> bool {
    // A bind mount may have the device of its parent. Linux knows this attribute since 5.8.
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
        let found = statx(CWD, path, AtFlags::empty(), StatxFlags::empty());
        // The root of a chroot is none, but cannot go away.
        if let Some(found) = found.ok().filter(|_| path.parent().is_some())
            && (found.stx_attributes_mask).contains(StatxAttributes::MOUNT_ROOT)
        {
            return found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT);
        }
    }
    let device = |path: &Path| path.metadata().map(|it| it.dev()).ok();
    (path.parent()).is_none_or(|parent| device(path).is_some_and(|it| Some(it) != device(parent)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(table: &str) -> ExpectedMounts {
        let mut mounts = ExpectedMounts::default();
        mounts.add_table(table, "");
        mounts
    }

    #[test]
    fn broken_link_leads_to_its_volume_and_a_loop_to_none() {
        let (folder, mounts) = (tempfile::tempdir().unwrap(), listed("a /no-such-disk ext4"));
        for (name, target, is_missing) in
            [("wal", "/no-such-disk/wal", true), ("loop", "loop", false)]
        {
            let link = folder.path().join(name);
            std::os::unix::fs::symlink(target, &link).unwrap();
            assert_eq!(mounts.find_missing(&link.join("a")).is_some(), is_missing);
        }
    }

    #[test]
    fn volume_is_attached_only_if_its_source_is_there() {
        for (source, is_attached) in [
            ("/dev/null", true),
            ("/dev/no-such-disk", false),
            ("UUID=no-such-disk", false),
            ("server:/", false),
            (".", false),
        ] {
            let mut mounts = listed(&format!("{source} /a"));
            mounts.add_unit(&format!("[Mount]\n What = {source}\r\nWhere=/a\n"));
            let found = Vec::from_iter(mounts.0.iter().map(ExpectedMount::is_attached));
            assert_eq!(found, [is_attached; 2], "{source}");
        }
    }

    #[test]
    fn entry_of_fstab_may_lead_through_a_link() {
        let path = "/proc/self/root/no-such-share";
        let mounts = listed(&format!("c:/x {path} nfs"));
        assert!(mounts.find_missing(Path::new(path)).is_some());
    }

    #[test]
    fn entry_of_fstab_may_name_the_volume_by_another_path_than_the_folder() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        fs::create_dir_all(root.join("disks/volume")).unwrap();
        let links = [
            ("link", "disks/volume"),
            ("disks/up", "../disks"),
            ("loop", "loop"),
        ];
        for (name, target) in links {
            std::os::unix::fs::symlink(target, root.join(name)).unwrap();
        }
        for (entry, is_missing) in [
            ("link", true),
            ("disks/up/volume", true),
            ("link/other", false),
            ("loop", false),
        ] {
            let mounts = listed(&format!("a {}", root.join(entry).display()));
            let found = mounts.find_missing(&root.join("disks/volume/etcd"));
            assert_eq!(found.is_some(), is_missing, "{entry}");
        }
    }

    #[test]
    fn folder_below_a_bare_entry_of_fstab_is_refused() {
        let fstab = "a / ext4\n #b /no-such-old nfs\n\nc:/x\t/no-such\\040share/  nfs\nd none swap\nproc /proc proc";
        let mounts = listed(fstab);
        for (root, is_usable) in [
            ("/no-such share", false),
            ("/no-such share/prod", false),
            ("/no-such share2", true),
            ("/no-such-old", true),
            ("/proc/prod", true),
        ] {
            assert_eq!(
                mounts.find_missing(Path::new(root)).is_none(),
                is_usable,
                "{root}"
            );
        }
    }
}
