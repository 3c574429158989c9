//! The applicant's side of an admission: whether to apply at all, and how to react to each answer.

use kvorum_proto::ids::ClusterId;

use super::files::{AdmissionRecord, AdmissionStage};
use super::messages::{JoinAnswer, JoinRequest, JoinStep};
use crate::cluster::ClusterMember;
use crate::consensus::DataDirMismatch;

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

/// Why the cluster made a running member stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopCause {
    /// Its data is not what the cluster expects.
    Mismatch(DataDirMismatch),
    /// Its ID was removed.
    Removed,
}

impl JoinFlags {
    /// Whether a member that had to stop gives up its ID and applies at its next start.
    pub fn applies_after(self, cause: StopCause, origin: DataOrigin) -> bool {
        use DataDirMismatch::{Lost, OtherHistory, Outdated, Restored};
        match (cause, origin) {
            // An operator has decided something, or this may be the only good copy.
            (_, DataOrigin::Restored) => false,
            (StopCause::Mismatch(Restored | OtherHistory { .. }), _) => false,
            (StopCause::Mismatch(Lost | Outdated { .. }), _) => self.replaces_lost,
            // The ID came from the flags, and may have been replaced long ago. The leader's offer will show.
            (StopCause::Removed, DataOrigin::Founding) if self.replaces_lost => true,
            (StopCause::Removed, _) => self.joins && self.has_new_key,
        }
    }

    fn joins_as_voter(self) -> bool {
        self.joins && !self.serves_as_learner
    }
}

/// A process that asks to be admitted.
#[derive(Debug)]
pub struct Applicant {
    flags: JoinFlags,
    request: JoinRequest,
    is_empty: bool,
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
    /// Pass this record to [`AdmissionFiles::enter`](super::AdmissionFiles::enter), and start with a new WAL.
    Enter(AdmissionRecord),
    /// Stop, because an operator is needed for this reason.
    GiveUp(String),
    /// Stop, because the member was removed.
    StayOut,
}

impl Applicant {
    /// `member` must have an ID that was never used. `record` is that of an earlier process, and `is_empty` says that
    /// the member has no data.
    pub fn new(
        flags: JoinFlags,
        member: ClusterMember,
        token: Option<String>,
        record: Option<&AdmissionRecord>,
        is_empty: bool,
    ) -> Self {
        let (votes, archive) = match record.map(|record| &record.stage) {
            Some(&AdmissionStage::Accepted { votes, archive }) => (Some(votes), archive),
            Some(&AdmissionStage::Entered { votes }) => (Some(votes), member.id().0),
            Some(AdmissionStage::Stopped { .. }) | None => (None, member.id().0),
        };
        let request = JoinRequest {
            member,
            cluster: record.map(|record| record.cluster),
            token,
            step: JoinStep::Inquire,
        };
        Self {
            flags,
            request,
            is_empty,
            votes,
            archive,
        }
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
                    _ => ApplicantAction::GiveUp("the new member ID is already in use".to_owned()),
                }
            }
        }
    }

    /// Takes the ID of a member that an operator has added; see [`find_prepared_member`]. Returns the record for
    /// [`AdmissionFiles::enter`](super::AdmissionFiles::enter), or `None` if this member has data or another cluster.
    pub fn adopt(
        &mut self,
        prepared: &ClusterMember,
        (cluster, members): &(ClusterId, Vec<ClusterMember>),
    ) -> Option<AdmissionRecord> {
        if !self.is_empty || self.request.cluster.is_some_and(|own| own != cluster.0) {
            return None;
        }
        self.request.member = prepared.clone();
        Some(self.record(cluster.0, members.clone(), self.flags.joins_as_voter()))
    }

    fn on_offer(&mut self, cluster: u64, members: Vec<ClusterMember>) -> ApplicantAction {
        let flags = self.flags;
        let predecessor = members.iter().find(|it| self.request.shares_url_with(it));
        let is_newcomer = flags.joins && (self.is_empty || flags.has_new_key);
        match predecessor {
            // Nobody has our URL, and not because we asked for that: an operator has removed this member.
            None if self.votes.is_none() && !is_newcomer => return ApplicantAction::StayOut,
            Some(old) if !flags.replaces_lost && !old.client_urls.is_empty() => {
                return self.on_refusal(format!(
                    "member {} has already been bootstrapped at this peer URL; remove it, or start with \
                     --kvorum-replace-lost",
                    old.id()
                ));
            }
            _ => {}
        }
        let has_voted = predecessor.is_some_and(|old| !old.is_learner);
        let votes = flags.joins_as_voter() || has_voted || self.votes == Some(true);
        let replaces = predecessor.map(|old| old.id().0);
        self.votes = Some(votes);
        self.request.cluster = Some(cluster);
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
pub fn find_prepared_member<'a>(
    request: &JoinRequest,
    lists: &[(&String, &'a [ClusterMember])],
) -> Option<&'a ClusterMember> {
    let (_, members) = *lists.first()?;
    let prepared = members
        .iter()
        .find(|it| request.shares_url_with(it) && !it.is_started())?;
    let others = || {
        members
            .iter()
            .filter(|it| !it.is_learner && *it != prepared)
    };
    let has_responded =
        |it: &&ClusterMember| lists.iter().any(|(url, _)| it.peer_urls.contains(url));
    let is_confirmed = lists.iter().all(|(_, list)| list.contains(prepared))
        && others().filter(has_responded).count() > others().count() / 2;
    is_confirmed.then_some(prepared)
}
