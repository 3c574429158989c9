//! The applicant's side of an admission: whether to apply at all, and how to react to each answer.

use std::collections::BTreeSet;

use super::files::{AdmissionRecord, AdmissionStage};
use super::messages::{JoinAnswer, JoinRequest, JoinStep};
use crate::cluster::{ClusterMember, PeerMemberList};
use crate::consensus::DataDirMismatch;
use crate::history::{HistoryRecord, Relation};
use crate::stop::StopCause;

/// The applicant's settings.
#[derive(Clone, Copy, Debug, Default)]
pub struct JoinFlags {
    /// `--kvorum-join` is set.
    pub joins: bool,
    /// `--kvorum-replace-lost`.
    pub replaces_lost: bool,
    /// `--kvorum-rejoin-key` differs from the key under which the data directory last served.
    pub has_new_key: bool,
    /// `--kvorum-serve-as-learner`.
    pub serves_as_learner: bool,
}

/// Where the data of a running member comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataOrigin {
    /// The log has only founding entries, and the member has not served yet.
    Founding,
    /// The directory was restored from a snapshot, and has not served yet.
    Restored,
    /// The member has been part of a running cluster.
    Cluster,
}

impl JoinFlags {
    /// Whether a member that had to stop gives up its ID and applies at its next start.
    pub fn applies_after(self, cause: StopCause, origin: DataOrigin) -> bool {
        use DataDirMismatch::{Cloned, Lost, OtherCluster, OtherHistory, Outdated, Restored};
        match (cause, origin) {
            // An operator has decided something, or this may be the only good copy.
            (_, DataOrigin::Restored) => false,
            // A repair cures this, and keeps the ID.
            (StopCause::Damage(_), _) => false,
            (StopCause::Mismatch(Cloned | OtherCluster { .. }), _) => false,
            (StopCause::Mismatch(Restored | OtherHistory { .. }), _) => false,
            (StopCause::Mismatch(Lost), _) => self.replaces_lost,
            (
                StopCause::Mismatch(Outdated {
                    is_same_history, ..
                }),
                _,
            ) => self.replaces_lost && is_same_history,
            // The ID came from the flags, and may have been replaced long ago. The leader's offer will show.
            (StopCause::Removed, DataOrigin::Founding) => self.replaces_lost || self.joins,
            (StopCause::Removed, _) => self.joins && self.has_new_key,
        }
    }

    fn joins_as_voter(self) -> bool {
        self.joins && !self.serves_as_learner
    }
}

/// What an applicant has on its disk.
#[derive(Clone, Copy, Debug)]
pub enum OldData {
    /// Nothing that a client has written.
    Empty,
    /// The data of a former member, with its history if that was saved.
    Present(Option<HistoryRecord>),
}

/// A process that asks to be admitted.
#[derive(Debug)]
pub struct Applicant {
    flags: JoinFlags,
    request: JoinRequest,
    is_empty: bool,
    /// The cluster that the applicant belongs to, as opposed to the one that it merely asks.
    cluster: Option<u64>,
    /// Whether this member is to vote; `None` until it has accepted an offer, in this process or an earlier one.
    votes: Option<bool>,
    archive: u64,
}

/// The applicant's next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApplicantAction {
    /// Ask again later, for this reason.
    Wait(String),
    /// Save this record, and only then ask again.
    Accept(AdmissionRecord),
    /// Pass this record to [`HistoryFiles::enter`](crate::history::HistoryFiles::enter), and start with a new WAL.
    Enter(AdmissionRecord),
    /// Stop, because an operator is needed for this reason.
    GiveUp(String),
    /// Stop, because the member was removed.
    StayOut,
}

impl Applicant {
    /// `member` must have an ID that was never used. `record` is that of an earlier process.
    ///
    /// # Panics
    /// If `data` belongs to that ID.
    pub fn new(
        flags: JoinFlags,
        member: ClusterMember,
        token: Option<String>,
        record: Option<&AdmissionRecord>,
        data: OldData,
    ) -> Self {
        let (votes, archive) = match record.map(|record| &record.stage) {
            // The earlier process may have moved some of the old files, so the rest must go to the same archive.
            Some(&AdmissionStage::Accepted { votes, archive }) => (Some(votes), archive),
            Some(&AdmissionStage::Entered { votes }) => (Some(votes), member.id().0),
            Some(AdmissionStage::Stopped { .. }) | None => (None, member.id().0),
        };
        let (is_empty, saved) = match data {
            OldData::Empty => (true, None),
            OldData::Present(saved) => (false, saved),
        };
        assert!(
            saved.is_none_or(|saved| saved.owner.node != member.id()),
            "an ID belongs to one WAL, so an applicant must not reuse that of its old data"
        );
        let cluster = record.map(|record| record.cluster);
        let cluster = cluster.or(saved.map(|saved| saved.owner.cluster.0));
        let request = JoinRequest {
            member,
            cluster,
            token,
            history: saved.map(|saved| saved.stamp).unwrap_or_default(),
            former_id: saved.map(|saved| saved.owner.node.0),
            step: JoinStep::Inquire,
        };
        Self {
            flags,
            request,
            is_empty,
            cluster,
            votes,
            archive,
        }
    }

    /// Picks the cluster to ask, and returns the lists of its members. An outdated address may lead to another one.
    /// `founders` has the URLs that both `--kvorum-join` and `--initial-cluster` name.
    ///
    /// # Errors
    /// The reason to wait, if the choice is not clear.
    pub fn choose_cluster<'a>(
        &mut self,
        lists: &'a [PeerMemberList],
        founders: &BTreeSet<String>,
    ) -> Result<Vec<&'a PeerMemberList>, String> {
        let lists_us = |list: &PeerMemberList| {
            let mut members = list.members.iter();
            members.any(|it| self.request.shares_url_with(it))
        };
        let lists_founder = |list: &PeerMemberList| {
            let mut urls = list.members.iter().flat_map(|it| &it.peer_urls);
            founders.contains(&list.url) || urls.any(|url| founders.contains(url))
        };
        let matches_disk = |list: &PeerMemberList| {
            let is_own = self.cluster == Some(list.cluster.0);
            let may_be_own = self.request.history.compare(list.history) != Relation::Different;
            (is_own, may_be_own)
        };
        // A wrong cluster is chosen if no other answers, because its leader's refusal explains the problem.
        let rank = |list: &PeerMemberList| {
            // After a recovery, a wiped founder that runs with its old settings lists this member, and the survivor does not.
            let is_in_use =
                list.founding_revision.is_none() && (lists_us(list) || lists_founder(list));
            (matches_disk(list), is_in_use, lists_us(list))
        };
        let Some(best) = lists.iter().max_by_key(|it| (rank(it), it.history.id())) else {
            return Ok(Vec::new());
        };
        let (chosen, others): (Vec<_>, Vec<_>) = lists.iter().partition(|it| {
            it.cluster == best.cluster && it.history.compare(best.history) != Relation::Different
        });
        // Nothing says that the cluster in use is the right one, but the other may never get a leader.
        let is_passed_over = |other: &PeerMemberList| {
            self.cluster.is_none()
                && best.founding_revision.is_some()
                && other.founding_revision.is_none()
        };
        // Leftover members of the old cluster list this member, and the successor cannot.
        let may_be_successor = |other: &PeerMemberList| {
            other.history.has_dropped_members() && matches_disk(other) == matches_disk(best)
        };
        if let Some(rival) = others
            .iter()
            .find(|it| rank(it) == rank(best) || is_passed_over(it) || may_be_successor(it))
        {
            return Err(format!(
                "{} and {} belong to different clusters or histories; stop the wrong one, or take it out of \
                 --kvorum-join and --initial-cluster",
                best.url, rival.url
            ));
        }
        let is_expected = chosen.iter().any(|it| lists_us(it) || lists_founder(it));
        if self.cluster.is_none() && !founders.is_empty() && !is_expected {
            return Err(format!(
                "only {} answers, and its cluster has none of the members in --initial-cluster",
                best.url
            ));
        }
        self.request.cluster = self.cluster.or(Some(best.cluster.0));
        Ok(chosen)
    }

    /// The request to send next.
    pub fn request(&self) -> &JoinRequest {
        &self.request
    }

    /// Handles the answer to [`Self::request`].
    pub fn on_answer(&mut self, answer: JoinAnswer) -> ApplicantAction {
        match answer {
            JoinAnswer::NotLeader(_) => ApplicantAction::Wait(
                "no leader responds; the cluster may lack a quorum".to_owned(),
            ),
            JoinAnswer::Wait(reason) => ApplicantAction::Wait(reason),
            JoinAnswer::Refused(reason) => self.on_refusal(reason),
            JoinAnswer::Removed => ApplicantAction::StayOut,
            JoinAnswer::Offer { cluster, members } => self.on_offer(cluster, members),
            JoinAnswer::Done(members) => {
                match (self.request.step, self.request.cluster, self.votes) {
                    (JoinStep::Enter { .. }, Some(cluster), Some(votes)) => {
                        ApplicantAction::Enter(self.record(cluster, members, votes))
                    }
                    // This process has not asked to enter, so the member that is listed with its ID must be another
                    // one.
                    _ => ApplicantAction::GiveUp("the new member ID is already in use".to_owned()),
                }
            }
        }
    }

    /// Takes the ID of a member that an operator has added, if the peers' `lists` show one. Returns the record for
    /// [`HistoryFiles::enter`](crate::history::HistoryFiles::enter), or `None` if this member has data or another cluster.
    pub fn adopt(&mut self, lists: &[&PeerMemberList]) -> Option<AdmissionRecord> {
        let (prepared, list) = (find_prepared_member(&self.request, lists)?, lists.first()?);
        let cluster = list.cluster.0;
        if !self.is_empty || self.cluster.is_some_and(|own| own != cluster) {
            return None;
        }
        self.request.member = prepared.clone();
        Some(self.record(cluster, list.members.clone(), self.flags.joins_as_voter()))
    }

    fn on_offer(&mut self, cluster: u64, members: Vec<ClusterMember>) -> ApplicantAction {
        let flags = self.flags;
        let predecessor = members.iter().find(|it| self.request.shares_url_with(it));
        let is_newcomer = flags.joins && (self.is_empty || flags.has_new_key);
        let original = members
            .iter()
            .find(|it| Some(it.id().0) == self.request.former_id);
        // The owner of this data is still a member at another address, so this host may be a copy of it.
        if let Some(original) = original.filter(|it| !self.request.shares_url_with(it)) {
            return ApplicantAction::GiveUp(format!(
                "its data directory belongs to member {:?} ({}) at {}; if this host is a clone, empty the directory",
                original.name,
                original.id(),
                original.peer_urls.join(",")
            ));
        }
        match predecessor {
            // Nobody has our URL, and not because we asked for that: an operator has removed this member.
            None if self.votes.is_none() && !is_newcomer => return ApplicantAction::StayOut,
            Some(old) if !flags.replaces_lost && old.has_published() => {
                return self.on_refusal(format!(
                    "member {} has already been bootstrapped at this peer URL; remove it, or start with \
                     --kvorum-replace-lost",
                    old.id()
                ));
            }
            _ => {}
        }
        // The successor of a voter votes too. An earlier decision also stands, because the predecessor may have been
        // removed since.
        let has_voted = predecessor.is_some_and(|old| !old.is_learner);
        let votes = flags.joins_as_voter() || has_voted || self.votes == Some(true);
        let replaces = predecessor.map(|old| old.id().0);
        self.votes = Some(votes);
        (self.cluster, self.request.cluster) = (Some(cluster), Some(cluster));
        self.request.step = JoinStep::Enter { replaces };
        ApplicantAction::Accept(self.record(cluster, members, votes))
    }

    /// The manual procedure does not fit a newcomer or a half-replaced member, and the next leader may agree.
    fn on_refusal(&self, reason: String) -> ApplicantAction {
        if self.flags.joins || self.votes.is_some() {
            ApplicantAction::Wait(reason)
        } else {
            ApplicantAction::GiveUp(reason)
        }
    }

    fn record(&self, cluster: u64, members: Vec<ClusterMember>, votes: bool) -> AdmissionRecord {
        let archive = self.archive;
        let stage = AdmissionStage::Accepted { votes, archive };
        AdmissionRecord {
            cluster,
            members,
            stage,
        }
    }
}

/// Finds the member that `member add` has created for the applicant, and that has never started. `lists` has the
/// member list of each peer URL that responded.
///
/// A peer that lags shows a member as unstarted long after it has voted. So all lists must agree, and most of the other
/// voters must have responded. A leader is not needed: adding a second voter leaves the cluster without one.
pub(super) fn find_prepared_member<'a>(
    request: &JoinRequest,
    lists: &[&'a PeerMemberList],
) -> Option<&'a ClusterMember> {
    let members = &lists.first()?.members;
    let prepared = members
        .iter()
        .find(|it| request.shares_url_with(it) && !it.is_started())?;
    let others = || {
        members
            .iter()
            .filter(|it| !it.is_learner && *it != prepared)
    };
    let has_responded =
        |it: &&ClusterMember| lists.iter().any(|list| it.peer_urls.contains(&list.url));
    let is_confirmed = lists.iter().all(|list| list.members.contains(prepared))
        && others().filter(has_responded).count() > others().count() / 2;
    is_confirmed.then_some(prepared)
}
