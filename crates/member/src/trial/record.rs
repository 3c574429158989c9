//! The file `member/trial`. `docs/formats/start.md` has the format.

use std::io;

use kvorum_proto::ids::MemberId;
use kvorum_storage::vfs::Vfs;
use serde::{Deserialize, Serialize};

use crate::history::HistoryFiles;
use crate::small_file;

const FILE_NAME: &str = "trial";
const FORMAT_LINE: &[u8] = b"kvorum-trial 1\n";

/// What a trial has shown so far. Times are Unix seconds. Only matches with etcd add to the counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialRecord {
    /// The ID of the member on trial.
    pub member: u64,
    /// The time of the first match with etcd.
    pub first_match: Option<u64>,
    /// The time of the last match with any voter; 0 without one.
    pub last_match: u64,
    /// The number of matches.
    pub comparisons: u64,
    /// The number of entries that this member has applied itself, and that a match covers.
    pub entries: u64,
    /// The last entry that was counted or passed over.
    pub index: u64,
    /// The last compaction that was compared or given up.
    pub compaction: i64,
    /// The newest revision that has matched.
    pub revision: i64,
    /// The revision at which the hashes have differed.
    pub mismatch: Option<i64>,
    // Release 0.4.0 ignores the following fields, and leaves them out. With a new format line it would forget a mismatch.
    /// The number of revisions that this member has written itself, and that a match covers.
    #[serde(default)]
    pub writes: u64,
    /// The last revision that was counted or passed over; `None` until the member has looked at its store.
    #[serde(default)]
    pub counted_revision: Option<i64>,
    /// The time between matches that followed each other on schedule.
    #[serde(default)]
    pub matched_seconds: u64,
}

impl TrialRecord {
    /// A trial that has shown nothing yet.
    pub fn new(member: MemberId) -> Self {
        Self {
            member: member.0,
            ..Self::default()
        }
    }

    /// Decides whether a starting learner is on trial. `answers` says of each voter whether it runs Kvorum.
    pub fn at_start(
        saved: Option<Self>,
        member: MemberId,
        answers: &[Option<bool>],
    ) -> Option<Self> {
        let [etcd, kvorum, silent] =
            [Some(false), Some(true), None].map(|it| answers.contains(&it));
        match (etcd, kvorum, silent) {
            (true, false, _) => saved.or(Some(Self::new(member))),
            // Wrong data must never serve clients.
            (false, true, false) => saved.filter(|it| it.mismatch.is_some()),
            _ => saved,
        }
    }
}

impl<V: Vfs> HistoryFiles<V> {
    /// Reads the record, unless a predecessor of `member` has left it.
    ///
    /// # Errors
    /// The file is unreadable, damaged, or of another format.
    pub fn load_trial(&self, member: MemberId) -> io::Result<Option<TrialRecord>> {
        let Some(bytes) = small_file::read(&self.vfs, &self.member.join(FILE_NAME))? else {
            return Ok(None);
        };
        let json = bytes.strip_prefix(FORMAT_LINE);
        let record: TrialRecord = serde_json::from_slice(json.ok_or(io::ErrorKind::InvalidData)?)?;
        Ok((record.member == member.0).then_some(record))
    }

    /// Durably replaces the record. `None` removes it.
    ///
    /// # Errors
    /// The disk has failed.
    pub fn save_trial(&self, record: Option<TrialRecord>) -> io::Result<()> {
        let Some(record) = record else {
            return small_file::remove_if_present(&self.vfs, &self.member.join(FILE_NAME));
        };
        let bytes = [FORMAT_LINE, &serde_json::to_vec(&record)?, b"\n"].concat();
        self.write_record((FILE_NAME, "trial.tmp"), &bytes)
    }
}
