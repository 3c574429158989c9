//! Finds the volumes that a member's directories should be on, and are not.

use kvorum_config::Config;
use kvorum_member::start::MissingVolume;
use kvorum_storage::vfs::mounts::{ExpectedMounts, is_in_application_container};
use kvorum_storage::wal;

use crate::disk::data_directory::unlocked_files;

/// The input of [`check_volumes`](kvorum_member::start::check_volumes).
#[must_use]
pub fn find_missing_volumes(config: &Config) -> Vec<MissingVolume> {
    let files = unlocked_files(config);
    let (member, log) = (files.member, files.wal);
    // Both etcd and Kvorum keep a file there.
    let has_state = (member.join("snap").read_dir()).is_ok_and(|mut it| it.next().is_some());
    let has_log = wal::exists(&files.vfs, &log).unwrap_or(false);
    let mounts = ExpectedMounts::of_host();
    let directories = [(member.join("state"), has_state), (log, has_log)];
    let missing = directories
        .into_iter()
        .filter_map(|(path, has_data_beneath)| {
            let mount = mounts.find_missing(&path)?;
            Some(MissingVolume {
                description: mount.to_string(),
                is_attached: mount.is_attached(),
                has_data_beneath,
                is_in_container: is_in_application_container(),
            })
        });
    missing.collect()
}
