//! `snapshot save --data-dir`: takes a snapshot from the directory of a stopped member.

use std::path::Path;

use kvorum_cli::{CommandError, ParsedArgs, input, print_text};
use kvorum_member::official;
use kvorum_member::recovery::{Purpose, RecoveryError, Survivor};
use kvorum_storage::vfs::OsVfs;
use kvorum_storage::wal;

use crate::files;
use crate::scratch::SnapshotOutput;

/// Saves the whole log's state, as a recovery would keep it: a follower learns late which writes were acknowledged.
pub(super) fn run_save(output: &Path, line: &ParsedArgs) -> Result<(), CommandError> {
    let data = line.path_flag("data-dir");
    files::require_exists(&data)?;
    // A restore or a replacement sets the contents of `member` aside, in a folder of another name.
    let is_set_aside = !data.join("member").exists() && data.join("snap").is_dir();
    let member = match is_set_aside {
        true => data.clone(),
        false => data.join("member"),
    };
    let vfs = OsVfs::default();
    if !official::has_own_state(&vfs, &member).unwrap_or(false)
        && official::has_etcd_database(&vfs, &member).unwrap_or(true)
    {
        let problem =
            "etcd wrote this directory; its member/snap/db is a snapshot without a checksum";
        return Err(files::file_error(&data, &problem));
    }
    if !member.exists() {
        return Err(files::file_error(
            &data,
            &"no data directory: it has no folder named member",
        ));
    }
    let wal = files::wal_directory(line, "wal-dir", &member);
    let (directories, _lock) = files::lock_member_directory(&member, &wal)?;
    if !wal::exists(&directories.vfs, &directories.wal).map_err(files::error_with_causes)? {
        return Err(files::file_error(
            &directories.wal,
            &"no write-ahead log; check --data-dir and --wal-dir",
        ));
    }
    let log = wal::read(&directories.vfs, &directories.wal).map_err(files::error_with_causes)?;
    let last_term = log
        .entries
        .last()
        .map_or(log.snapshot.term(), |it| it.term());
    let file = SnapshotOutput::open(output)?;
    // The data directory may be read-only or full.
    let segments = file.scratch.clone();
    let state = match Survivor::load(&directories, log, Purpose::Inspect(Some(segments))) {
        Err(RecoveryError::NoData) => {
            return Err(files::file_error(
                &data,
                &"this member has no data; mount its volume",
            ));
        }
        loaded => loaded.map_err(files::error_with_causes)?.into_state(),
    };
    file.save(&state)?;
    print_text(&format!(
        "Snapshot saved at {}\nIt has revision {}. Other members may have later ones.\n",
        input::display_path(output),
        state.read_view().keys.current_revision()
    ));
    if is_set_aside {
        print_text(&format!(
            "Its log ends in term {last_term}. Of those with the highest term, take the highest revision.\n"
        ));
    }
    Ok(())
}
