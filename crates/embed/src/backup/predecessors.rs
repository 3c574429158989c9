//! The file `member/state/backup-predecessors`. It names the histories that a restore or a recovery has replaced, until
//! the bucket has the record. If it is lost, an export asks for a chain.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use kvorum_backup::{ChainId, Predecessors};
use kvorum_backup_store::Bucket;
use kvorum_backup_store::predecessors::{FILE_NAME, decode, encode};
use kvorum_member::history::{HistoryFiles, HistoryRecord, HistoryStamp};
use kvorum_proto::ids::LogIndex;
use kvorum_runtime::bootstrap::BootstrappedMember;
use kvorum_storage::vfs::{OpenMode, OsVfs, Vfs as _};
use tracing::warn;

use super::uploads::UploadsFile;

pub(crate) struct PredecessorsFile {
    vfs: OsVfs,
    path: PathBuf,
}

impl PredecessorsFile {
    pub(super) fn of_member(files: &HistoryFiles<OsVfs>) -> Self {
        Self::new(&files.vfs, &files.member.join("state"))
    }

    /// The note of the backup that a restore has read.
    pub(crate) fn of_source(files: &HistoryFiles<OsVfs>) -> Self {
        Self::new(&files.vfs, &files.restore_scratch())
    }

    fn new(vfs: &OsVfs, directory: &Path) -> Self {
        let (vfs, path) = (vfs.clone(), directory.join(FILE_NAME));
        Self { vfs, path }
    }

    pub(crate) fn write(&self, note: &Predecessors) -> io::Result<()> {
        let mut file = self.vfs.create_file(&self.path)?;
        file.write_all(encode(note).as_bytes())?;
        file.sync_all()
    }

    fn read(&self) -> Predecessors {
        let file = self.vfs.open_file(&self.path, OpenMode::Read);
        let note = decode(&file.and_then(io::read_to_string).unwrap_or_default());
        let warn = |error: &_| warn!(%error, "ignoring the note of a restore or a recovery");
        note.inspect_err(warn).unwrap_or_default()
    }

    /// Moves the note into the bucket, if there is one.
    pub(super) async fn record(&self, bucket: &Bucket, by: ChainId) -> io::Result<()> {
        let note = self.read();
        if note.is_empty() {
            return Ok(());
        }
        bucket.record_succession(&note, by).await?;
        self.vfs.remove(&self.path)
    }
}

/// Adds the note to a staged restore: its source, and the data that it sets aside if the member `has_backup`.
pub(crate) fn note_restore(files: &HistoryFiles<OsVfs>, has_backup: bool) -> io::Result<()> {
    if has_backup {
        let staged = UploadsFile::new(&files.restore_scratch().join("member"));
        UploadsFile::new(&files.member).copy_mount_point(&files.vfs, &staged)?;
    }
    let mut note = PredecessorsFile::of_source(files).read();
    // Nothing says where this history has ended, so its note must not wait for a backup that is turned on later.
    if has_backup && let Some(former) = files.load().ok().and_then(|it| it.best()) {
        note.extend(note_for_data(files, former));
    }
    if note.is_empty() {
        return Ok(());
    }
    PredecessorsFile::new(&files.vfs, &files.restore_scratch().join("member/state")).write(&note)
}

/// Leaves the note if the member has just recovered its cluster.
pub(super) fn note_recovery(member: &BootstrappedMember) -> io::Result<()> {
    let is_named = |it: &HistoryRecord| !matches!(it.stamp, HistoryStamp::Provisional(_));
    let Some(former) = member.recovered_from.filter(is_named) else {
        return Ok(());
    };
    PredecessorsFile::of_member(&member.files).write(&note_for_data(&member.files, former))
}

/// Names the `former` history, and those of its own predecessors that it has not recorded yet.
fn note_for_data(files: &HistoryFiles<OsVfs>, former: HistoryRecord) -> Predecessors {
    let mut chain = ChainId {
        cluster: former.owner.cluster,
        ..ChainId::default()
    };
    if let Some(history) = former.stamp.id() {
        chain.name_history(history);
    }
    let mut note = vec![(chain, LogIndex(u64::MAX))];
    note.extend(PredecessorsFile::of_member(files).read());
    note
}
