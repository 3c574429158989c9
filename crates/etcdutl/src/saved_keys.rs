//! Opens the keys in a snapshot or a continuous backup for reading, without a server.

use std::path::Path;

use chrono::{DateTime, FixedOffset};
use kvorum_backup::{Target, TimeDoubt, WallTime};
use kvorum_cli::{CommandError, ParsedArgs, input};
use kvorum_member::official;
use kvorum_mvcc::View;
use kvorum_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use kvorum_storage::vfs::{OsVfs, SyncMode};

use crate::files;
use crate::run::restore_backup;
use crate::scratch::ScratchDirectory;

const PAGE_BYTES_MAX: usize = 8 << 20;

/// The state to read.
#[derive(Clone, Copy, Debug)]
pub enum SavedMoment {
    /// The newest.
    Latest,
    /// One that has this revision.
    Revision(i64),
    /// That of a continuous backup at this time.
    Time(DateTime<FixedOffset>),
}

/// The keys of a saved state, with their history. The values are in files that have no name any more.
pub struct SavedKeys(View);

impl SavedKeys {
    /// Loads a snapshot file, or the backup at a URL or in a folder. `line` has `--identity` and `--chain`. Needs as
    /// much space in `$TMPDIR` as the state takes.
    ///
    /// # Errors
    /// The source is unusable, or does not have that state.
    pub fn load(
        source: &[u8],
        moment: SavedMoment,
        line: &ParsedArgs,
    ) -> Result<Self, CommandError> {
        let scratch = ScratchDirectory::create(&std::env::temp_dir())?;
        let path = input::bytes_to_path(source.strip_prefix(b"file://").unwrap_or(source));
        let is_url = source.windows(3).any(|it| it == b"://");
        if path.is_file() || (!is_url && !path.is_dir()) {
            return Self::load_snapshot(path, moment, scratch.path());
        }
        let target = match moment {
            SavedMoment::Latest => Target::Latest,
            SavedMoment::Revision(revision) => Target::Revision(revision),
            SavedMoment::Time(time) => {
                Target::Time(WallTime(time.timestamp_millis().max(0) as u64))
            }
        };
        let (restored, ..) = restore_backup(source, target, line, scratch.path(), refuse_doubt)?;
        Ok(Self(restored.state.read_view().keys))
    }

    fn load_snapshot(
        path: &Path,
        moment: SavedMoment,
        scratch: &Path,
    ) -> Result<Self, CommandError> {
        files::require_exists(path)?;
        if matches!(moment, SavedMoment::Time(_)) {
            return Err(files::file_error(
                path,
                &"a snapshot has no times; leave the time out, or give a revision",
            ));
        }
        let vfs = OsVfs::new(SyncMode::Never);
        let version = kvorum_snapshot::FileVersion::of(&vfs, path);
        files::verify_checksum(path).map_err(|error| files::file_error(path, &error))?;
        let view = official::import_keys(&vfs, path, files::open_database(path)?, scratch);
        let unchanged = version.check_unchanged(&vfs, path);
        unchanged.map_err(|error| files::file_error(path, &error))?;
        view.map(Self).map_err(files::error_with_causes)
    }

    /// Answers as a member would, except that a page of large values may end before its limit.
    ///
    /// # Errors
    /// The state does not have the revision, or a file is damaged.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, String> {
        let (first, revision) = (self.0.compact_revision().max(1), self.0.current_revision());
        if request.revision > 0 && !(first..=revision).contains(&request.revision) {
            return Err(format!(
                "the saved state has revisions {first} to {revision}, but not {}",
                request.revision
            ));
        }
        let mut request = request.clone();
        let reply = loop {
            let reply = self.0.range_with_byte_limit(&request, usize::MAX);
            let reply = reply.map_err(|error| error.to_string())?;
            // The caller has chosen the limit by the sizes of earlier values.
            if request.limit <= 1 || request.keys_only || reply.pairs_len() <= PAGE_BYTES_MAX {
                break reply.read_all().map_err(|error| error.to_string())?;
            }
            request.limit /= 2;
        };
        Ok(reply.to_message(Some(ResponseHeader {
            revision,
            ..ResponseHeader::default()
        })))
    }
}

/// An undo to a state that is too early would delete good keys.
fn refuse_doubt(doubt: TimeDoubt, revision: i64) -> Result<(), CommandError> {
    Err(CommandError::error(format!(
        "the backup cannot vouch for that time: {doubt}\nName a revision instead. Its stamps point to {revision}."
    )))
}
