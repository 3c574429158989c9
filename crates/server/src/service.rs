//! What the server does only under its own unit, `deploy/linux/kvorum.service`: it waits for its volumes, takes the
//! settings for one use, and tells a wrong setting from a failure that may pass.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;
use std::{env, fs};

use kvorum_cli::environment_file;
use kvorum_config::{BootstrapError, Config, STATUS_OK, parse_initial_cluster};
use kvorum_embed::binary::UnusableSetting;
use kvorum_logging::LogLine;
use kvorum_runtime::bootstrap::MemberStartError;
use kvorum_storage::vfs::mounts::{ExpectedMount, ExpectedMounts};

/// `EX_CONFIG` of sysexits.h, after which the unit does not restart the member.
const STATUS_WRONG_SETTING: u8 = 78;
/// `etcdutl deploy` puts the settings and files of a restore, recovery or replacement here. They outlast a power cut.
pub(crate) const ONE_USE_DIRECTORY: &str = "/var/lib/kvorum/once";
const MOUNT_POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn is_service() -> bool {
    env::var_os("KVORUM_SERVICE").is_some()
}

/// Names a volume that one of `paths` is meant to be on, but that is not mounted.
fn find_missing_volume(paths: &[impl AsRef<OsStr>]) -> Option<ExpectedMount> {
    let mounts = ExpectedMounts::of_host();
    let mut paths = paths.iter().map(Path::new).filter(|it| it.is_absolute());
    paths.find_map(|it| mounts.find_missing(it)).cloned()
}

/// Names a missing volume that any setting leads to. The backup does not count, because a member runs without it.
pub(crate) fn find_missing_volume_of_settings() -> Option<ExpectedMount> {
    let is_needed =
        |name: &OsStr| name.as_bytes().starts_with(b"ETCD_") && name != "ETCD_KVORUM_BACKUP_URL";
    let values = env::vars_os().filter(|it| is_needed(&it.0)).map(|it| it.1);
    find_missing_volume(&Vec::from_iter(values.chain(env::args_os().skip(1))))
}

/// Blocks until `paths` are on their volumes. Outside the unit, the planner refuses a start on a bare mount point.
pub(crate) fn wait_for_volumes(paths: &[impl AsRef<OsStr>]) {
    let mut reported = String::new();
    while is_service()
        && let Some(missing) = find_missing_volume(paths)
    {
        if missing.to_string() != reported {
            reported = missing.to_string();
            LogLine::warn("waiting for a volume")
                .field("reason", &*reported)
                .write();
        }
        std::thread::sleep(MOUNT_POLL_INTERVAL);
    }
}

/// Adds the settings for one use to `variables`, and returns their names.
pub(crate) fn add_one_use_settings(variables: &mut Vec<(OsString, OsString)>) -> Vec<OsString> {
    let path = format!("{ONE_USE_DIRECTORY}/kvorum.env");
    let text = is_service()
        .then(|| environment_file::read(&path).ok())
        .flatten();
    let lines = environment_file::parse(&path, &text.unwrap_or_default());
    let names = Vec::from_iter(environment_file::variables(&lines).map(|it| it.0));
    variables.retain(|(name, _)| !names.contains(name));
    variables.extend(environment_file::variables(&lines));
    names
}

/// Deletes the settings for one use, with the copy of a snapshot or a key. Call it once the member has fully joined.
pub(crate) fn remove_one_use_settings(config: &Config) {
    if !config.one_use_variables.is_empty()
        && let Err(error) = fs::remove_dir_all(ONE_USE_DIRECTORY)
    {
        tracing::warn!(%error, "cannot remove {ONE_USE_DIRECTORY}; the next start will try again");
    }
}

/// Whether a start has failed for a reason that only the operator can cure. Addresses and names may just be late.
pub(crate) fn is_wrong_setting(config: &Config, error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        // URLs that differ may yet resolve to the same address.
        Some(MemberStartError::Flags(
            BootstrapError::NotAdvertised { .. } | BootstrapError::NotInCluster { .. },
        )) => {
            let cluster = parse_initial_cluster(&config.initial_cluster).unwrap_or_default();
            let mut urls = cluster
                .values()
                .flatten()
                .chain(&config.initial_advertise_peer_urls);
            urls.all(|it| it.host() == "localhost" || it.host().parse::<std::net::IpAddr>().is_ok())
        }
        Some(MemberStartError::Flags(_)) => true,
        // The source of a restore may be on a server that is down, and the other founders wait for this one.
        _ => {
            error.is::<UnusableSetting>()
                && !config.kvorum_restore.to_string_lossy().contains("://")
        }
    }
}

/// The exit code after a setting was refused, where etcd exits with `status`.
pub(crate) fn status_for_wrong_setting(status: u8) -> u8 {
    // A file that is missing now may come with its volume.
    match status != STATUS_OK && is_service() && find_missing_volume_of_settings().is_none() {
        true => STATUS_WRONG_SETTING,
        false => status,
    }
}
