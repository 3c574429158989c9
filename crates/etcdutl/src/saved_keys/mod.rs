//! Reads the keys in a snapshot, a stopped member's data directory or a continuous backup, without a server.
//!
//! A database file is read in place ([`database`]). Everything else has a log to apply, and becomes a state of our own,
//! whose new values are in a scratch directory. No source is ever changed.

mod backup_changes;
mod changes;
mod database;
mod directory;
mod origin;
mod source;

use std::collections::BTreeMap;

use bytes::Bytes;
use chrono::{DateTime, FixedOffset};
use kvorum_backup::{Target, WallTime, heirs_of};
use kvorum_cli::{CommandError, ParsedArgs};
use kvorum_mvcc::{Interval, View};
use kvorum_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};

use crate::files;
use crate::run::{open_and_list, read_identities, replay, select_history};
use crate::scratch::temporary_scratch;
pub use changes::{ChangeQuery, ChangeSink, SavedChange, SavedReach, list_saved_changes};
use database::DatabaseKeys;
pub use origin::LiveCluster;
use origin::Origin;
use source::Source;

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

/// The keys of a saved state, with their history.
pub struct SavedKeys(Keys);

enum Keys {
    Database(DatabaseKeys),
    /// The values are in files that may have no name any more.
    State(View),
}

impl SavedKeys {
    /// Opens a snapshot file, a data directory, or the backup at a URL or in a folder. `line` has `--identity` and
    /// `--chain`. Only the keys from `key` to `range_end` can be read afterwards. If they are to stand for the past of a
    /// `live` cluster, they must not be another's.
    ///
    /// A backup needs as much space in `$TMPDIR` as its state takes, and so does the directory of an etcd that was killed.
    ///
    /// # Errors
    /// The source is unusable, or does not have that state.
    pub fn load(
        source: &[u8],
        (key, range_end): (Bytes, Bytes),
        moment: SavedMoment,
        line: &ParsedArgs,
        live: Option<&LiveCluster>,
    ) -> Result<Self, CommandError> {
        let wanted = Interval::from_wire(key, range_end);
        let keys = match (Source::find(source)?, moment) {
            (Source::Backup, _) => load_backup(source, moment, line, live)?,
            (Source::Database(path) | Source::Member(path), SavedMoment::Time(_)) => {
                let problem =
                    "only a continuous backup has times; leave the time out, or give a revision";
                return Err(files::file_error(&path, &problem));
            }
            (Source::Database(path), _) => {
                let keys = DatabaseKeys::open(&path, &wanted)?;
                Origin::Members(keys.members.clone()).check(live)?;
                Keys::Database(keys)
            }
            (Source::Member(path), _) => directory::load(&path, &wanted, live)?,
        };
        Ok(Self(keys))
    }

    /// Answers a request for keys in their order, without bounds on their revisions. Unlike a member's, a page of large
    /// values may end before its limit, and its count may leave out the keys after it.
    ///
    /// # Errors
    /// The state does not have the revision, or a file is damaged.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, String> {
        let (first, (_, revision)) = (self.oldest_revision(), self.revisions());
        if request.revision > 0 && !(first..=revision).contains(&request.revision) {
            return Err(format!(
                "the saved state has revisions {first} to {revision}, but not {}",
                request.revision
            ));
        }
        let response = match &self.0 {
            Keys::Database(keys) => keys.range(request, PAGE_BYTES_MAX)?,
            Keys::State(view) => read_page(view, request.clone())?,
        };
        let header = Some(ResponseHeader {
            revision,
            ..ResponseHeader::default()
        });
        Ok(RangeResponse { header, ..response })
    }

    /// The oldest revision that can be read.
    pub fn oldest_revision(&self) -> i64 {
        self.revisions().0.max(1)
    }

    /// The compacted revision, which is negative before the first compaction, and the newest one.
    fn revisions(&self) -> (i64, i64) {
        match &self.0 {
            Keys::Database(keys) => (keys.compacted, keys.revision),
            Keys::State(view) => (view.compact_revision(), view.current_revision()),
        }
    }
}

fn load_backup(
    url: &[u8],
    moment: SavedMoment,
    line: &ParsedArgs,
    live: Option<&LiveCluster>,
) -> Result<Keys, CommandError> {
    let target = match moment {
        SavedMoment::Latest => Target::Latest,
        SavedMoment::Revision(revision) => Target::Revision(revision),
        SavedMoment::Time(time) => Target::Time(wall_time(time)),
    };
    let (reader, mut catalog) = open_and_list(url, read_identities(line)?)?;
    // The selection drops the chains of other histories, whose records may lead on to the live cluster.
    let clusters = catalog.keys().map(|it| it.cluster);
    let mut heirs = BTreeMap::from_iter(clusters.map(|it| (it, heirs_of(it, &catalog))));
    select_history(&mut catalog, &reader, target, line)?;
    // The chains that are left and have a base belong to one cluster.
    if let Some((id, _)) = catalog.iter().find(|(_, chain)| !chain.bases.is_empty()) {
        Origin::Cluster(id.cluster, heirs.remove(&id.cluster).unwrap_or_default()).check(live)?;
    }
    let restored = replay(&catalog, &reader, target, &temporary_scratch()?, None)?;
    Ok(Keys::State(restored.state.read_view().keys))
}

fn wall_time(time: DateTime<FixedOffset>) -> WallTime {
    WallTime(time.timestamp_millis().max(0) as u64)
}

fn read_page(view: &View, mut request: RangeRequest) -> Result<RangeResponse, String> {
    loop {
        let reply = view.range_with_byte_limit(&request, usize::MAX);
        let reply = reply.map_err(|error| error.to_string())?;
        // The caller has chosen the limit by the sizes of earlier values.
        if request.limit <= 1 || request.keys_only || reply.pairs_len() <= PAGE_BYTES_MAX {
            let reply = reply.read_all().map_err(|error| error.to_string())?;
            return Ok(reply.to_message(None));
        }
        request.limit /= 2;
    }
}
