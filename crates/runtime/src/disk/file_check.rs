//! Reports files that a running member has lost, and damage that it has started with.
//!
//! A member reads its finished files through mappings or not at all, so it runs on when another program deletes one. Its
//! next start refuses the directory. Stopping would throw away what may be the last copy of the data, so the member goes
//! on, and tells the operator while a snapshot can still be taken.

use std::collections::BTreeSet;

use kvorum_member::core::CoreInput;
use kvorum_member::history::HistoryFiles;
use kvorum_member::repair::UNREPAIRED_MARKER;
use kvorum_storage::segment::SegmentId;
use kvorum_storage::vfs::{OsVfs, Vfs as _};
use kvorum_storage::wal::{self, WalError};
use tracing::error;

use crate::MemberHandle;

/// Looks at the names in the state and WAL directories.
pub(crate) struct FileCheck {
    files: HistoryFiles<OsVfs>,
    /// The names at the last check. The manifest may be large, so it is read only when they have changed.
    names: BTreeSet<String>,
    is_file_missing: bool,
}

impl FileCheck {
    pub(crate) fn new(files: HistoryFiles<OsVfs>) -> Self {
        Self {
            files,
            names: BTreeSet::new(),
            is_file_missing: false,
        }
    }

    /// Updates the metric `kvorum_data_defect`. A directory that cannot be read proves nothing, and changes nothing.
    pub(super) fn run(&mut self, member: &MemberHandle) {
        let (vfs, state) = (&self.files.vfs, self.files.state_directory());
        let (Ok(in_state), Ok(in_wal)) = (vfs.list(state.path()), vfs.list(&self.files.wal)) else {
            return;
        };
        let names = BTreeSet::from_iter(in_state.into_iter().chain(in_wal));
        member.report_data_defect("damaged", names.contains(UNREPAIRED_MARKER));
        if self.is_file_missing || self.names != names {
            let missing = self.find_missing_file();
            if let (Some(missing), false) = (&missing, self.is_file_missing) {
                error!(
                    missing,
                    "a file that this member needs for its next start has been deleted; save a snapshot from it before \
                     it stops, unless other members have the data"
                );
                // A new checkpoint replaces the manifest, and needs no older WAL file.
                member.send_core_input(CoreInput::Checkpoint);
            }
            self.is_file_missing = missing.is_some();
            member.report_data_defect("missing", self.is_file_missing);
        }
        self.names = names;
    }

    /// Call it when a whole scrub has found no damage.
    pub(super) fn forget_damage(&self) {
        let state = self.files.state_directory();
        // Usually there is no such file.
        let _ = self.files.vfs.remove(&state.path().join(UNREPAIRED_MARKER));
    }

    /// The member deletes a file only once a new manifest has made it needless. So the manifest is read after the list of
    /// WAL files, and again after a segment has turned out to be missing.
    fn find_missing_file(&self) -> Option<String> {
        let (vfs, state) = (&self.files.vfs, self.files.state_directory());
        let oldest = match wal::list_wal_files(vfs, &self.files.wal) {
            Err(gap @ WalError::SequenceGap { .. }) => return Some(gap.to_string()),
            listed => listed.ok()?[0],
        };
        // The WAL may already continue a snapshot that is about to replace the manifest.
        if state.load_received_manifest().ok()?.is_some() {
            return None;
        }
        let Some(manifest) = state.load_manifest().ok()? else {
            let had_manifest = self.names.contains("manifest") || self.is_file_missing;
            return had_manifest.then(|| state.manifest_path().display().to_string());
        };
        if oldest.first_index.0 > manifest.index.0 + 1 {
            return Some(format!("the WAL file before {oldest}"));
        }
        let path = |id: SegmentId| state.path().join(id.file_name());
        let mut listed = manifest.segments.iter().map(|it| it.id);
        let missing = listed.find(|id| matches!(vfs.exists(&path(*id)), Ok(false)))?;
        let newest = state.load_manifest().ok()??;
        let is_needed = newest.segments.iter().any(|it| it.id == missing);
        is_needed.then(|| path(missing).display().to_string())
    }
}
