//! Decides whether a member may repair itself, and whose state it may take.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use kvorum_proto::ids::{LogIndex, MemberId, Term};
use kvorum_storage::checkpoint::{CheckpointDir, CheckpointFileError, Manifest, ManifestDamage};
use kvorum_storage::segment::SegmentDamageKind;
use kvorum_storage::vfs::Vfs;
use kvorum_storage::wal::RecoveredRaftState;

use super::RepairError;
use super::offer::{EntryFingerprint, StateOffer, StateRequest};
use super::records::{Defect, RepairRecords};
use crate::checkpoint::{self, OpenError};
use crate::cluster::MembershipChange;
use crate::history::HistoryStamp;
use crate::official::{STATE, is_used, term_at};

/// The error number of an unreadable sector.
const EIO: i32 = 5;

/// Whether a peer's state is the remedy for this error. It is not for a newer format, a permission error, a full disk,
/// or a WAL that may have lost its tail.
pub fn is_repairable(error: &OpenError) -> bool {
    use CheckpointFileError as File;
    match error {
        OpenError::State(File::Disk { source, .. }) => {
            source.kind() == io::ErrorKind::NotFound || source.raw_os_error() == Some(EIO)
        }
        OpenError::State(File::Manifest { damage, .. }) => {
            !matches!(damage, ManifestDamage::Newer { .. })
        }
        OpenError::State(File::Segment { damage, .. }) => {
            !matches!(damage.fault, SegmentDamageKind::Newer { .. })
        }
        OpenError::State(File::SegmentMismatch { .. })
        | OpenError::Store { .. }
        | OpenError::NoCheckpoint { .. }
        | OpenError::Gap { .. } => true,
        // The checksum of such a body is valid, so a newer release wrote it.
        OpenError::Body { .. } | OpenError::WalMismatch { .. } => false,
    }
}

/// A repair that may go ahead.
#[derive(Debug)]
pub struct RepairPlan<'a> {
    /// What is being repaired.
    pub defect: Defect,
    /// The members whose state is acceptable. Their peer URLs are missing if only a lost manifest had them.
    pub peers: BTreeMap<MemberId, Vec<String>>,
    pub(super) record_names: Vec<String>,
    log: &'a RecoveredRaftState,
    history: HistoryStamp,
}

impl<'a> RepairPlan<'a> {
    /// Plans the repair of the checkpoint in the directory `member` at the Unix time `now`. Changes no file.
    ///
    /// # Errors
    /// The member must not repair itself, or a file cannot be read.
    pub fn new<V: Vfs>(
        vfs: &V,
        member: &Path,
        (log, history): (&'a RecoveredRaftState, HistoryStamp),
        now: u64,
    ) -> Result<Self, RepairError> {
        let directory = CheckpointDir::new(vfs.clone(), member.join(STATE));
        let manifest = match checkpoint::current_manifest(&directory, log) {
            // The WAL cannot continue a checkpoint from before its snapshot record, so that one counts as lost.
            Ok(manifest) => manifest.filter(|it| it.index.0 >= log.snapshot.index()),
            Err(error) if is_repairable(&error) => None,
            Err(error) => return Err(error.into()),
        };
        // A peer's state cannot make up for forgotten entries and votes.
        if manifest.is_some() {
            checkpoint::check_wal_continues(&directory, manifest.as_ref(), log)?;
        }
        // Such a log may stand in for a lost one, and a repair would skip the checks of `consensus::first_start`.
        if !is_used(log) {
            return Err(RepairError::NeverJoined);
        }
        let peers = known_peers(manifest.as_ref(), log);
        if peers.is_empty() {
            return Err(RepairError::NoPeers);
        }
        let records = RepairRecords::read(vfs, directory.path())?;
        let defect = records.defect.unwrap_or(Defect::Damage);
        records.check_limits(defect, now)?;
        Ok(Self {
            defect,
            peers,
            record_names: records.names_after_repair(defect, now),
            log,
            history,
        })
    }

    /// The request to send to the peers.
    pub fn request(&self) -> StateRequest {
        // Any state that the WAL continues will do. Without a quorum, no peer may ever reach our commit index.
        let start = self.log.snapshot.index();
        let index_min = match self.defect {
            Defect::Damage => start,
            // Applying that entry here could go wrong again.
            Defect::Divergence(index) => start.max(index.0),
        };
        StateRequest {
            cluster: self.log.metadata.cluster.0,
            member: self.log.metadata.node.0,
            index_min,
            commit: self.log.hard_state.commit(),
            history: self.history,
        }
    }

    /// Checks that the offered state continues this member's log, as far as the two overlap. The sender has compared
    /// the histories.
    ///
    /// # Errors
    /// [`RepairError::UnknownSender`] or [`RepairError::OtherHistory`].
    pub fn check_offer(&self, offer: &StateOffer) -> Result<(), RepairError> {
        if !self.peers.contains_key(&MemberId(offer.member)) {
            return Err(RepairError::UnknownSender);
        }
        if let Some(theirs) = offer.witness {
            let index = LogIndex(theirs.index);
            let ours = self
                .log
                .entries
                .iter()
                .find(|entry| entry.index() == index.0);
            if term_at(self.log, index).is_some_and(|term| term.0 != theirs.term)
                || ours.is_some_and(|ours| EntryFingerprint::of(ours) != theirs)
            {
                return Err(RepairError::OtherHistory(index));
            }
        }
        let index = LogIndex(offer.index);
        match fits_committed_log(self.log, index, Term(offer.term)) {
            true => Ok(()),
            false => Err(RepairError::OtherHistory(index)),
        }
    }
}

/// Whether an entry is in the committed part of `log`, or can follow it.
pub(super) fn fits_committed_log(log: &RecoveredRaftState, index: LogIndex, term: Term) -> bool {
    let commit = LogIndex(log.hard_state.commit());
    if index <= commit {
        term_at(log, index) == Some(term)
    } else {
        // Uncommitted entries may still be replaced, so all that is certain is that terms never fall along a log.
        term_at(log, commit) <= Some(term)
    }
}

/// The other members with their URLs, as far as the manifest and the log show them.
pub(crate) fn known_peers(
    manifest: Option<&Manifest>,
    log: &RecoveredRaftState,
) -> BTreeMap<MemberId, Vec<String>> {
    let states = log.snapshot.conf_state.iter();
    let ids = states.flat_map(|state| state.voters.iter().chain(&state.learners));
    let mut peers: BTreeMap<_, _> = ids.map(|id| (MemberId(*id), Vec::new())).collect();
    if let Some(membership) = manifest.and_then(checkpoint::membership_in_manifest) {
        for member in membership.members() {
            peers.insert(member.id(), member.peer_urls.clone());
        }
    }
    for entry in &log.entries {
        match MembershipChange::from_entry(entry) {
            // The change may have been refused or never committed, so the old URLs stay.
            Some(MembershipChange::Add(member) | MembershipChange::Update(member)) => {
                let urls = peers.entry(member.id()).or_default();
                urls.extend(member.peer_urls);
            }
            Some(MembershipChange::Remove(id)) if entry.index() <= log.hard_state.commit() => {
                peers.remove(&id);
            }
            _ => {}
        }
    }
    peers.remove(&log.metadata.node);
    peers
}

#[cfg(test)]
mod tests {
    use kvorum_proto::ids::ClusterId;
    use kvorum_proto::raftpb::{ConfState, Entry, HardState};
    use kvorum_proto::walpb::Snapshot;
    use kvorum_storage::wal::WalMetadata;

    use super::*;

    fn entry(index: u64, term: u64, data: &'static str) -> Entry {
        Entry {
            index: Some(index),
            term: Some(term),
            data: Some(data.into()),
            r#type: None,
        }
    }

    #[test]
    fn offers_from_another_history_are_refused() {
        let voters = ConfState {
            voters: vec![1, 2],
            ..ConfState::default()
        };
        let log = RecoveredRaftState {
            metadata: WalMetadata {
                node: MemberId(1),
                cluster: ClusterId(9),
            },
            hard_state: HardState {
                term: Some(5),
                vote: None,
                commit: Some(11),
            },
            snapshot: Snapshot {
                index: Some(10),
                term: Some(2),
                conf_state: Some(voters),
            },
            entries: vec![entry(11, 3, "ours"), entry(12, 5, "uncommitted")],
        };
        let peers = known_peers(None, &log);
        let plan = RepairPlan {
            defect: Defect::Damage,
            peers,
            record_names: Vec::new(),
            log: &log,
            history: HistoryStamp::Unnamed,
        };
        for (case, member, (index, term), witness, is_accepted) in [
            ("behind our commit index", 2, (10, 2), None, true),
            ("replaces an uncommitted entry", 2, (12, 4), None, true),
            ("same witness", 2, (20, 3), Some(entry(11, 3, "ours")), true),
            ("other request", 2, (20, 3), Some(entry(11, 3, "x")), false),
            (
                "other term at the start",
                2,
                (20, 3),
                Some(entry(10, 3, "")),
                false,
            ),
            ("replaces a committed entry", 2, (11, 4), None, false),
            ("later entry of an earlier term", 2, (20, 2), None, false),
            ("before the log", 2, (9, 2), None, false),
            ("unknown sender", 3, (20, 3), None, false),
        ] {
            let witness = witness.as_ref().map(EntryFingerprint::of);
            let offer = StateOffer {
                member,
                index,
                term,
                bytes: 0,
                witness,
            };
            assert_eq!(plan.check_offer(&offer).is_ok(), is_accepted, "{case}");
        }
    }
}
