//! What a member remembers of restores, and tells its peers. `docs/formats/restores.md` has the format.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use sha1::{Digest as _, Sha1};

use crate::history::HistoryStamp;

pub(super) const FORMAT: &str = "kvorum-restores 1";

/// A hash of the settings that ask for a restore. The snapshot's content is no part of it, because a backup job may
/// overwrite the file that a forgotten setting names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreId(u64);

impl RestoreId {
    /// Hashes the values of the settings.
    pub fn of<'a>(values: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut hash = Sha1::new();
        for value in values {
            hash.update((value.len() as u64).to_be_bytes());
            hash.update(value);
        }
        let bytes = hash.finalize().into_iter().take(8);
        Self(bytes.fold(0, |id, byte| id << 8 | u64::from(byte)))
    }
}

impl fmt::Display for RestoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The state that one founder is ready to restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The ID of the cluster that its settings describe.
    pub cluster: u64,
    /// The SHA-256 of the snapshot, in hexadecimal.
    pub checksum: String,
    /// The newest revision in the snapshot.
    pub snapshot_revision: i64,
    /// The lowest revision that the restored cluster may start with, by this founder's clock.
    pub revision_min: i64,
    /// Differs between any two proposals.
    pub nonce: u64,
}

/// The decision of all founders to restore the state of their proposals.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Agreement {
    /// The revision that the restored cluster starts with.
    pub revision: i64,
    /// The nonce of each founder's proposal, by name.
    pub founders: BTreeMap<String, u64>,
}

/// How far a founder has come after the agreement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreStage {
    /// The old data is untouched, but other founders may have set theirs aside.
    Agreed,
    /// The new data is complete, and some of the old may have been moved.
    Staged,
    /// The old data is out of the way, and some of the new may have been moved.
    SetAside,
}

/// A restore that this member has begun as a founder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRestore {
    /// Its settings.
    pub id: RestoreId,
    /// This member's proposal.
    pub proposal: Proposal,
    /// `None` until all founders have made theirs.
    pub progress: Option<(Agreement, RestoreStage)>,
}

/// A restore that this member will never carry out again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishedRestore {
    /// Its settings.
    pub id: RestoreId,
    /// `None` if the member knows only that the settings have been used.
    pub agreement: Option<Agreement>,
}

/// The content of `member/restores`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRecord {
    pub(super) format: String,
    /// Oldest first. All are kept, because a rollback of the settings may bring any of them back.
    pub finished: Vec<FinishedRestore>,
    /// The restore that is under way.
    pub pending: Option<PendingRestore>,
}

impl Default for RestoreRecord {
    fn default() -> Self {
        Self {
            format: FORMAT.to_owned(),
            finished: Vec::new(),
            pending: None,
        }
    }
}

impl RestoreRecord {
    /// Looks up a finished restore.
    pub fn find_finished(&self, id: RestoreId) -> Option<&FinishedRestore> {
        self.finished.iter().find(|it| it.id == id)
    }

    pub(super) fn agreements(&self) -> impl Iterator<Item = &Agreement> {
        let pending = self.pending.iter().filter_map(|it| it.progress.as_ref());
        let finished = self.finished.iter().filter_map(|it| it.agreement.as_ref());
        finished.chain(pending.map(|(agreement, _)| agreement))
    }
}

/// A member's answer to one that is restoring. The default stands for etcd and older releases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreReport {
    /// The member's name, if it has stopped for a restore. Otherwise it runs.
    pub restoring: Option<String>,
    /// The cluster of a running member.
    pub cluster: Option<u64>,
    /// The history of a running member.
    pub history: HistoryStamp,
    /// What the member remembers.
    pub record: RestoreRecord,
}
