//! Backs up a member's state and restores it into a new member.

use std::error::Error;
use std::path::Path;

use kvorum_member::apply::{Apply, LocalIdentity};
use kvorum_member::backend::{BackendEncoder, BackendExport, BackendSizer};
use kvorum_member::checkpoint;
use kvorum_member::official::{self, RestoreClusterConfig, RestorePaths};
use kvorum_proto::ids::{MemberId, RequestId};
use kvorum_storage::bolt::BoltReader;
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::vfs::{FILE_MODE, OpenMode, Vfs as _, VfsFile as _};
use kvorum_storage::wal::{self, WalOptions};

use super::process::member_record;
use crate::disk::Disk;
use crate::random::SimRng;

/// Records measured, or bytes encoded, per step of exporting a backup.
const STEP: usize = 1 << 16;
/// The only member of the restored cluster.
const MEMBER: MemberId = MemberId(1);

/// Restores a backup of `apply` onto a new disk, cuts the power, and returns the recovered state.
pub(super) fn backup_and_restore(apply: &Apply, crash_random: SimRng) -> Result<Apply, String> {
    restore_backup_then_crash_and_recover(apply, crash_random).map_err(|error| error.to_string())
}

fn restore_backup_then_crash_and_recover(
    apply: &Apply,
    crash_random: SimRng,
) -> Result<Apply, Box<dyn Error>> {
    let disk = Disk::new(crash_random);
    let path = Path::new("/backup");
    export_backup_file(&disk, path, apply)?;
    let founding = RestoreClusterConfig {
        members: vec![member_record(MEMBER, false)],
        local_id: MEMBER,
        bump_revision: 0,
    };
    let site = RestorePaths {
        data: Path::new("/"),
        log: None,
    };
    let reader = BoltReader::open(disk.open(path, OpenMode::Read)?)?;
    official::restore_member(&disk, path, reader, &founding, site)?;
    disk.crash();
    disk.restart();
    let recovered = wal::open(&disk, Path::new("/member/wal"), WalOptions::default())?.recovered;
    let local = LocalIdentity {
        member: MEMBER,
        first_request: RequestId(0),
    };
    let state = CheckpointDir::new(disk, "/member/state".into());
    Ok(checkpoint::open(&state, recovered, local)?.apply)
}

pub(crate) fn export_backup_file(
    disk: &Disk,
    path: &Path,
    apply: &Apply,
) -> Result<(), Box<dyn Error>> {
    let backend = BackendExport::new(apply);
    let sizing = BackendSizer::new(&backend);
    let mut encoding = BackendEncoder::new(&backend, sizing.finish()?)?;
    let mut file = disk.open(path, OpenMode::CreateNew { mode: FILE_MODE })?;
    let mut offset = 0;
    while let Some(blob) = encoding.next_chunk(STEP)? {
        file.write_at(offset, &blob)?;
        offset += blob.len() as u64;
    }
    file.sync()?;
    Ok(disk.sync_directory(Path::new("/"))?)
}
