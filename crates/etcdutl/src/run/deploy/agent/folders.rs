//! The folders that the member writes to: creates them, watches their space, and copies or sets aside its data.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, lchown};
use std::path::{Path, PathBuf};

use chrono::Utc;
use kvorum_storage::vfs::mounts::ExpectedMounts;
use rustix::fs::{Access, access};

use super::system::{Account, Outcome, command, failed, run, say, sync, text_of};
use super::unit::{self, Values};
use super::volumes::{self, NOTED_MOUNTS, volume_of};
use crate::files::create_directories;

/// The service's home, which has the settings for one use.
pub(super) const HOME: &str = "/var/lib/kvorum";
/// `ProtectSystem=full` makes these read-only for the member.
const PROTECTED: [&str; 4] = ["/usr", "/etc", "/boot", "/efi"];
/// The member gives this prefix to the data that it sets aside itself (`docs/formats/start.md`).
const ARCHIVE_PREFIX: &str = "replaced-";
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

struct Folder {
    path: String,
    /// The path without links, or why its volume cannot be used.
    real: Outcome<PathBuf>,
}

#[derive(Default)]
pub(super) struct Folders {
    pub(super) data: String,
    /// Empty if the WAL is in the data directory.
    wal: String,
    /// Those that the member cannot run without.
    needed: Vec<Folder>,
    backup: Option<Folder>,
}

impl Folders {
    /// Finds the folders that these `variables` name, and creates none.
    pub(super) fn locate(variables: &Values) -> Outcome<Self> {
        let mounts = ExpectedMounts::of_host();
        let locate = |path: &str| {
            let is_folder =
                path.len() > 1 && path.starts_with('/') && !Path::new(path).starts_with("/dev");
            is_folder.then(|| Folder {
                path: path.to_owned(),
                real: volumes::locate(path, &mounts),
            })
        };
        let (data, wal) = (variables.of("ETCD_DATA_DIR"), variables.of("ETCD_WAL_DIR"));
        let logs = variables
            .of("ETCD_LOG_OUTPUTS")
            .split(',')
            .chain([variables.of("ETCD_KVORUM_AUDIT_LOG")]);
        let logs = logs.filter_map(|it| Some(it.rsplit_once('/')?.0));
        Ok(Self {
            data: data.to_owned(),
            wal: wal.to_owned(),
            needed: [HOME, data, wal]
                .into_iter()
                .chain(logs)
                .filter_map(locate)
                .collect(),
            backup: locate(
                variables
                    .of("ETCD_KVORUM_BACKUP_URL")
                    .trim_start_matches("file://"),
            ),
        })
    }

    fn data_and_wal(&self) -> impl Iterator<Item = &String> {
        [&self.data, &self.wal]
            .into_iter()
            .filter(|it| !it.is_empty())
    }

    pub(super) fn temporary(&self) -> Vec<String> {
        let is_temporary = |path: &&String| {
            ["/tmp", "/var/tmp"]
                .iter()
                .any(|it| Path::new(path).starts_with(it))
        };
        let backup = self.backup.iter().map(|it| &it.path);
        self.data_and_wal()
            .chain(backup)
            .filter(is_temporary)
            .cloned()
            .collect()
    }

    /// The lines that open the sandbox. Only folders that need one get one, because with it a share that hangs would
    /// block the start.
    pub(super) fn sandbox_lines(&self) -> String {
        let is_protected = |real: &PathBuf| PROTECTED.iter().any(|it| real.starts_with(it));
        let line = |folder: &Folder| {
            let path = folder
                .path
                .replace('\\', r"\\")
                .replace('"', "\\\"")
                .replace('%', "%%");
            format!("[Service]\nReadWritePaths=\"-{path}\"\n")
        };
        let all = self.needed.iter().chain(&self.backup);
        all.filter(|it| it.real.as_ref().is_ok_and(is_protected))
            .map(line)
            .collect()
    }

    /// Lets the member write to its folders. Returns the new text of [`NOTED_MOUNTS`].
    pub(super) fn provide(&self, account: &Account, may_lack_backup: bool) -> Outcome<String> {
        let mut lines = BTreeSet::new();
        for folder in &self.needed {
            lines.extend(folder.provide(account)?);
        }
        match self.backup.as_ref().map(|it| it.provide(account)) {
            Some(Err(problem)) if may_lack_backup => {
                say(format!("warning: {problem}"));
                // The member must still know the share when it comes back.
                lines.extend(text_of(NOTED_MOUNTS)?.lines().map(|it| format!("{it}\n")));
            }
            provided => lines.extend(provided.transpose()?.flatten()),
        }
        Ok(lines.into_iter().collect())
    }

    /// A mistyped path to a share is just a new folder, and the backup there looks healthy.
    pub(super) fn warn_of_local_backup(&self) -> Outcome {
        if let Some(Folder { path, real: Ok(_) }) = &self.backup
            && [volume_of("/")?.pool, volume_of(&self.data)?.pool].contains(&volume_of(path)?.pool)
        {
            say(format!(
                "warning: {path} is on this host's own disk, so the backup would be lost with the host. Is the path right, and the share mounted?"
            ));
        }
        Ok(())
    }

    /// A restore that is only shown must not make the running member short of space.
    pub(super) fn require_space(&self, folder: &str, store_bytes: u64) -> Outcome {
        let pools = self.data_and_wal().map(|it| Ok(volume_of(it)?.pool));
        if !unit::is_running()?
            || !pools
                .collect::<Outcome<Vec<_>>>()?
                .contains(&volume_of(folder)?.pool)
        {
            return Ok(());
        }
        match volumes::missing_bytes(folder, store_bytes)? {
            0 => Ok(()),
            missing => Err(format!(
                "has too little disk space in {folder} to prepare the restore beside the running member.\n\
                 Free another {} MB. If that member need not serve meanwhile, you can stop it instead.",
                missing.div_ceil(1_000_000)
            )),
        }
    }

    /// The size of the member's store, or `None` if it has none.
    pub(super) fn store_bytes(&self, account: &Account) -> Option<u64> {
        let files = account
            .act(|| contents(&Path::new(&self.data).join("member/state")))
            .ok()?;
        let files = files.iter().filter(|it| !it.ends_with("reserve"));
        // The member may remove a file while it is counted.
        account
            .act(|| {
                Ok(files
                    .filter_map(|it| it.metadata().ok())
                    .map(|it| it.len())
                    .sum())
            })
            .ok()
    }

    /// Uses the place and the prefix that the member uses itself, which keeps it from ever founding an empty cluster.
    pub(super) fn set_data_aside(&self, account: &Account) -> Outcome {
        let name = format!(
            "{ARCHIVE_PREFIX}by-deploy-{}",
            Utc::now().format(TIME_FORMAT)
        );
        let wal = (!self.wal.is_empty()).then(|| PathBuf::from(&self.wal));
        let mut has_moved = false;
        for folder in wal
            .into_iter()
            .chain([Path::new(&self.data).join("member")])
        {
            let archive = folder.join(&name);
            if account
                .act(|| move_contents(&folder, &archive))
                .map_err(failed("move the old data to", &archive))?
            {
                say(format!("moved the old data to {}", archive.display()));
                has_moved = true;
            }
        }
        if has_moved {
            say(
                "Keep its old data if it was left out of a recovery or has another history than the cluster, which may then lack some of its writes.",
            );
        }
        Ok(())
    }

    /// Keeps a copy beside each folder, which is the only way back from a recovery.
    pub(super) fn copy_data(&self, account: &Account) -> Outcome {
        for folder in self.data_and_wal() {
            let time = Utc::now().format(TIME_FORMAT);
            let copy = format!("{}-before-recovery-{time}", folder.trim_end_matches('/'));
            let created = DirBuilder::new().mode(0o700).create(&copy);
            created
                .and_then(|()| lchown(&copy, Some(account.user), Some(account.group)))
                .map_err(failed("create", &copy))?;
            let copied = account.act(|| {
                let sources = contents(folder.as_ref())?;
                run(command("cp")
                    .args(["--archive", "--target-directory", &copy])
                    .args(sources))
                .map_err(io::Error::other)?;
                Ok(rustix::fs::syncfs(File::open(&copy)?)?)
            });
            if let Err(error) = copied {
                let _ = fs::remove_dir_all(&copy);
                return Err(format!(
                    "{error}\ncannot keep a copy of {folder}; make room beside it"
                ));
            }
            say(format!("kept a copy of the data in {copy}"));
        }
        Ok(())
    }
}

impl Folder {
    /// A folder that has someone else's files is left to the check. Returns its line for [`NOTED_MOUNTS`].
    fn provide(&self, account: &Account) -> Outcome<Option<String>> {
        self.real.as_ref()?;
        let path = Path::new(&self.path);
        let create_as_user =
            || create_directories(path).and_then(|()| Ok(access(path, Access::WRITE_OK)?));
        if account.act(create_as_user).is_err() {
            create_public(path)?;
            if contents(path).map_err(failed("open", path))?.is_empty() {
                lchown(path, Some(account.user), Some(account.group))
                    .map_err(failed("chown", path))?;
                account
                    .act(|| fs::set_permissions(path, Permissions::from_mode(0o700)))
                    .map_err(failed("chmod", path))?;
            }
        }
        let mount_point = volume_of(path)?.mount_point;
        Ok((mount_point != "/").then(|| format!("volume {mount_point}\n")))
    }
}

/// Creates a folder and its missing parents, which every user may enter.
pub(super) fn create_public(path: &Path) -> Outcome {
    let missing = Vec::from_iter(path.ancestors().take_while(|it| !it.exists()));
    fs::create_dir_all(path).map_err(failed("create", path))?;
    let open_up = |it: &Path| {
        fs::set_permissions(it, Permissions::from_mode(0o755)).map_err(failed("chmod", it))
    };
    missing.into_iter().try_for_each(open_up)
}

/// Lists a folder, which may be the root of a volume.
pub(super) fn contents(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(folder)?
        .map(|it| Ok(it?.path()))
        .collect::<io::Result<Vec<_>>>()?;
    paths.retain(|it| !it.ends_with("lost+found"));
    paths.sort();
    Ok(paths)
}

/// Moves everything but earlier archives. Returns false if there is nothing to move.
fn move_contents(folder: &Path, archive: &Path) -> io::Result<bool> {
    let paths = if folder.try_exists()? {
        contents(folder)?
    } else {
        Vec::new()
    };
    let names = paths.iter().filter_map(|it| it.file_name());
    let names =
        Vec::from_iter(names.filter(|it| !it.to_string_lossy().starts_with(ARCHIVE_PREFIX)));
    if names.is_empty() {
        return Ok(false);
    }
    DirBuilder::new().mode(0o700).create(archive)?;
    for name in names {
        fs::rename(folder.join(name), archive.join(name))?;
    }
    sync(archive)?;
    sync(folder).map(|()| true)
}
