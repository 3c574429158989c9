//! What a member remembers of restores, and tells its peers. `docs/formats/restores.md` has the format.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use sha1::{Digest as _, Sha1};

use crate::history::HistoryStamp;

pub(super) const FORMAT: &str = "kvorum-restores 1";

/// One of the hashes by which a restore is recognized; see [`RestoreIdentity`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RestoreId(u64);

impl RestoreId {
    /// Hashes the values of the settings.
    pub fn of<'a>(values: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut hash = Sha1::new();
        for value in values {
            // Without the length, two lists of values that join to the same bytes would get the same ID.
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

/// What the settings ask for, besides the source. Empty texts and 0 stand for flags that are not set.
#[derive(Clone, Debug, Default)]
pub struct RestoreTerms {
    /// `--kvorum-restore-to-time`.
    pub time: String,
    /// `--kvorum-restore-to-revision`.
    pub revision: i64,
    /// `--kvorum-restore-until`.
    pub deadline: String,
}

impl RestoreTerms {
    /// The IDs of restoring `source`: with the deadline, and without.
    pub fn ids(&self, source: &[u8]) -> [RestoreId; 2] {
        let (time, revision) = (self.time.as_bytes(), self.revision.to_be_bytes());
        [&self.deadline, ""].map(|it| RestoreId::of([source, time, &revision, it.as_bytes()]))
    }
}

/// Tells whether two settings ask for the same restore.
///
/// A source has several names: its path, which survives an overwrite, and its content, which survives a rename. A member
/// remembers each name both with the deadline and without, and looks only for the form that its settings have. So
/// removing the deadline asks for nothing new, and another deadline does.
#[derive(Clone, Debug)]
pub struct RestoreIdentity(Vec<[RestoreId; 2]>);

impl RestoreIdentity {
    /// The identity as far as the settings show it.
    pub fn new(path: &[u8], terms: &RestoreTerms) -> Self {
        Self(vec![terms.ids(path)])
    }

    /// Adds another name of the source.
    pub fn add_content(&mut self, content: &str, terms: &RestoreTerms) {
        self.0.push(terms.ids(content.as_bytes()));
    }

    /// Takes over the IDs under which a peer with this `record` has finished the restore.
    pub(super) fn learn_from(&mut self, record: &RestoreRecord) {
        if let Some(finished) = record.find_finished(self) {
            let (id, unknown) = (self.id(), &finished.aliases - &self.all());
            self.0.extend(unknown.into_iter().map(|alias| [id, alias]));
        }
    }

    /// The ID of exactly these settings.
    pub fn id(&self) -> RestoreId {
        self.0[0][0]
    }

    /// The IDs of which any shows that the restore has been done.
    pub fn wanted(&self) -> impl Iterator<Item = RestoreId> {
        self.0.iter().map(|it| it[0])
    }

    /// The IDs to remember once it has.
    pub fn all(&self) -> BTreeSet<RestoreId> {
        self.0.iter().flatten().copied().collect()
    }

    fn is_among(&self, id: RestoreId, aliases: &BTreeSet<RestoreId>) -> bool {
        self.wanted().any(|it| it == id || aliases.contains(&it))
    }
}

/// The state that one founder is ready to restore. The default stands for a member that restores none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// All its [IDs](RestoreIdentity::all). Release 0.3 writes none.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub aliases: BTreeSet<RestoreId>,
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
    /// All its [IDs](RestoreIdentity::all). Release 0.3 writes none.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub aliases: BTreeSet<RestoreId>,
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
    /// The last restore with this identity that the member has finished.
    pub fn find_finished(&self, identity: &RestoreIdentity) -> Option<&FinishedRestore> {
        let mut finished = self.finished.iter();
        finished.rfind(|it| identity.is_among(it.id, &it.aliases))
    }

    /// The restore that is under way, if it has this identity.
    pub fn find_pending(&self, identity: &RestoreIdentity) -> Option<&PendingRestore> {
        let pending = self.pending.as_ref();
        pending.filter(|it| identity.is_among(it.id, &it.aliases))
    }

    /// How far the restore that is under way has come, if the founders have agreed.
    pub fn stage(&self) -> Option<RestoreStage> {
        Some(self.pending.as_ref()?.progress.as_ref()?.1)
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
    /// Whether it waits to join the restored cluster, and founds none.
    pub only_joins: bool,
    /// The cluster of a running member.
    pub cluster: Option<u64>,
    /// The history of a running member.
    pub history: HistoryStamp,
    /// What the member remembers.
    pub record: RestoreRecord,
}
