//! Holds a member's new files until they are installed, and installs them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, chown, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use super::folders::{HOME, contents, create_public};
use super::system::{
    Account, Outcome, command, failed, ignore_missing, read_if_present, run, say, sync,
};
use super::unit::DROP_IN;
use super::volumes::NOTED_MOUNTS;
use crate::files::create_directories;
use crate::run::deploy::digest::fingerprint;
use crate::run::deploy::ledger::Ledger;
use crate::run::deploy::protocol::{FileName, LEDGER, ONCE, SERVICE_LINES, Setup};
use crate::run::init::instructions::MEMBER_SETTINGS;

pub(super) const STAGE: &str = "/run/kvorum-deploy";
pub(super) const FILES: &str = "/run/kvorum-deploy/files";
/// The member's directory as it will be, for the check.
pub(super) const VIEW: &str = "/run/kvorum-deploy/view";
/// The next content of [`ONCE`]. A snapshot may not fit into `/run`.
pub(super) const NEW_ONCE: &str = "/var/lib/kvorum/once.new";

pub(super) struct Stage {
    account: Account,
    /// Where the member's files are installed.
    pub(super) directory: PathBuf,
    /// The service's environment file.
    pub(super) settings_path: &'static str,
    /// The new text of [`DROP_IN`]. If it is empty, that file goes.
    pub(super) drop_in: String,
    /// The same for [`NOTED_MOUNTS`].
    pub(super) mounts: String,
    pub(super) has_once: bool,
    /// The files that earlier runs have installed, if this one is to remove those that it lacks.
    installed: BTreeSet<String>,
}

/// Removes what a session has staged, or one that was killed.
pub(super) fn clear(account: &Account) {
    let _ = fs::remove_dir_all(STAGE);
    let _ = account.act(|| fs::remove_dir_all(NEW_ONCE));
    // If it is empty, systemd has created it as a mount point for the check.
    let _ = account.act(|| fs::remove_dir(ONCE));
}

impl Stage {
    pub(super) fn open(account: &Account, setup: &Setup) -> Outcome<Self> {
        clear(account);
        create_directories(FILES.as_ref()).map_err(failed("create", FILES))?;
        let directory = PathBuf::from(&setup.directory);
        let ledger = read_if_present(directory.join(LEDGER))?.filter(|_| setup.removes_files);
        let rpm_settings = "/etc/sysconfig/kvorum";
        Ok(Self {
            account: account.clone(),
            directory,
            settings_path: if Path::new(rpm_settings).exists() {
                rpm_settings
            } else {
                "/etc/default/kvorum"
            },
            drop_in: String::new(),
            mounts: String::new(),
            has_once: false,
            installed: Ledger::parse(&ledger.unwrap_or_default()).files,
        })
    }

    pub(super) fn receive(
        &mut self,
        name: &FileName,
        content: impl Read,
        bytes: u64,
        modified: Option<i64>,
    ) -> Outcome {
        let (path, created);
        match name {
            FileName::Installed(name) => {
                path = Path::new(FILES).join(name);
                created = File::create(&path)
                    .and_then(|it| fchown(&it, None, Some(self.account.group)).map(|()| it));
            }
            FileName::Once(name) => {
                (path, self.has_once) = (Path::new(NEW_ONCE).join(name), true);
                created = self.account.act(|| File::create(&path));
            }
        }
        let mut file = created.map_err(failed("create", &path))?;
        if io::copy(&mut content.take(bytes), &mut file).map_err(failed("write", &path))? != bytes {
            return Err(format!("the copy of {} is incomplete", path.display()));
        }
        // An installed file is written anew, so only those for one use keep their time.
        let modified = modified.filter(|_| matches!(name, FileName::Once(_)));
        match modified.and_then(|it| u64::try_from(it).ok()) {
            Some(seconds) => {
                let dated = self
                    .account
                    .act(|| file.set_modified(UNIX_EPOCH + Duration::from_secs(seconds)));
                dated.map_err(failed("write", &path))
            }
            None => Ok(()),
        }
    }

    /// The names of the files to install beside the settings. `service.conf` is always one, because a missing one is
    /// removed.
    fn names(&self) -> Outcome<Vec<PathBuf>> {
        let staged = contents(FILES.as_ref()).map_err(failed("open", FILES))?;
        let names = staged.iter().filter_map(|it| it.file_name());
        let names = names.filter(|it| {
            ![MEMBER_SETTINGS, SERVICE_LINES, LEDGER]
                .iter()
                .any(|own| it == own)
        });
        Ok(names
            .map(PathBuf::from)
            .chain([SERVICE_LINES.into()])
            .collect())
    }

    /// The installed files that have been deleted from the cluster's directory.
    fn retired(&self) -> impl Iterator<Item = &String> {
        (self.installed.iter())
            .filter(|it| *it != SERVICE_LINES && !Path::new(FILES).join(it).exists())
    }

    /// The old and the new fingerprint of each file that would change.
    pub(super) fn file_changes(&self) -> Outcome<BTreeMap<String, [Option<String>; 2]>> {
        let mut changes = BTreeMap::new();
        for name in self
            .names()?
            .into_iter()
            .chain(self.retired().map(PathBuf::from))
        {
            let old = read_if_present(self.directory.join(&name))?;
            let new = read_if_present(Path::new(FILES).join(&name))?;
            if old != new {
                changes.insert(
                    name.display().to_string(),
                    [old, new].map(|it| it.map(fingerprint)),
                );
            }
        }
        Ok(changes)
    }

    /// Whether `path` is in the member's directory, and will not be there.
    pub(super) fn will_lack(&self, path: &str) -> bool {
        let name = Path::new(path).strip_prefix(&self.directory);
        name.is_ok_and(|name| {
            self.retired().any(|it| name == it)
                || !Path::new(path).exists() && !Path::new(FILES).join(name).exists()
        })
    }

    /// Creates [`VIEW`] and [`NEW_ONCE`].
    pub(super) fn prepare(&self) -> Outcome {
        self.account
            .act(|| DirBuilder::new().mode(0o700).create(NEW_ONCE))
            .map_err(failed("create", NEW_ONCE))?;
        if !self.directory.is_dir() {
            create_public(&self.directory)?;
            self.protect(&self.directory)?;
        }
        for source in [&*self.directory.join("."), Path::new(FILES)] {
            run(command("cp")
                .args(["--archive", "--remove-destination", "-T"])
                .arg(source)
                .arg(VIEW))?;
        }
        for path in self.retired().map(|it| Path::new(VIEW).join(it)) {
            ignore_missing(fs::remove_file(&path)).map_err(failed("remove", &path))?;
        }
        self.protect(VIEW.as_ref())
    }

    /// Lets the service read a folder, but not change its own settings and CAs there.
    fn protect(&self, folder: &Path) -> Outcome {
        chown(folder, Some(0), Some(self.account.group)).map_err(failed("chown", folder))?;
        fs::set_permissions(folder, Permissions::from_mode(0o750)).map_err(failed("chmod", folder))
    }

    /// Returns whether any file has changed.
    pub(super) fn install(&self) -> Outcome<bool> {
        if self
            .directory
            .metadata()
            .map_err(failed("open", &self.directory))?
            .uid()
            == self.account.user
        {
            self.protect(&self.directory)?;
        }
        let staged = |name: &Path| read_if_present(Path::new(FILES).join(name));
        let mut has_changed = false;
        for name in self.names()? {
            has_changed |=
                self.put(staged(&name)?.as_deref(), &self.directory.join(name), 0o640)?;
        }
        for (text, target) in [(&self.mounts, NOTED_MOUNTS), (&self.drop_in, DROP_IN)] {
            has_changed |= self.put(
                Some(text.as_bytes()).filter(|it| !it.is_empty()),
                target.as_ref(),
                0o644,
            )?;
        }
        // In this order, so that an interrupted run does not look like an edit.
        let settings = staged(MEMBER_SETTINGS.as_ref())?;
        for target in [
            Path::new(self.settings_path),
            &self.directory.join(MEMBER_SETTINGS),
        ] {
            has_changed |= self.put(settings.as_deref(), target, 0o640)?;
        }
        // The old settings may need these files, and the old ledger names them until they are gone.
        for name in self.retired() {
            if self.put(None, &self.directory.join(name), 0o640)? {
                say(format!("removed {name}"));
                has_changed = true;
            }
        }
        if let Some(ledger) = staged(LEDGER.as_ref())? {
            self.put(Some(&ledger), &self.directory.join(LEDGER), 0o640)?;
        }
        // `cp -b` and editors leave this copy, with the same secrets.
        let copy = format!("{}~", self.settings_path);
        ignore_missing(fs::set_permissions(&copy, Permissions::from_mode(0o600)))
            .map_err(failed("chmod", &copy))?;
        Ok(has_changed)
    }

    /// Puts the new settings for one use in the place of the old ones. If there are none, only removes the old.
    pub(super) fn install_once(&self) -> Outcome {
        let install = || {
            ignore_missing(fs::remove_dir_all(ONCE))?;
            if self.has_once {
                contents(NEW_ONCE.as_ref())?.iter().try_for_each(sync)?;
                sync(NEW_ONCE)?;
                fs::rename(NEW_ONCE, ONCE)?;
            }
            sync(HOME)
        };
        self.account.act(install).map_err(failed("write", ONCE))
    }

    /// Replaces a file at once, because a member may be reading it, or removes it. Returns whether it has changed.
    fn put(&self, content: Option<&[u8]>, target: &Path, mode: u32) -> Outcome<bool> {
        let (old, folder) = (read_if_present(target)?, target.parent().unwrap_or(target));
        let has_rights = |it: fs::Metadata| {
            (it.uid(), it.gid(), it.mode() & 0o7777) == (0, self.account.group, mode)
        };
        if old.as_deref() == content && target.symlink_metadata().map_or(true, has_rights) {
            return Ok(false);
        }
        create_public(folder)?;
        let replace = || {
            let Some(content) = content else {
                return fs::remove_file(target);
            };
            let new = target.with_added_extension("new");
            ignore_missing(fs::remove_file(&new))?;
            let mut file = File::create_new(&new)?;
            fchown(&file, Some(0), Some(self.account.group))?;
            file.set_permissions(Permissions::from_mode(mode))?;
            file.write_all(content)?;
            file.sync_all()?;
            fs::rename(new, target)
        };
        replace()
            .and_then(|()| sync(folder))
            .map_err(failed("write", target))?;
        Ok(true)
    }
}
