//! Decides whether a membership change may be proposed. The server and the simulator both ask here.
//!
//! Apply only rejects changes that make no sense. These rules refuse those that could cost the cluster its quorum:
//!
//! | change | rule |
//! |---|---|
//! | an operator adds, removes or promotes | etcd's: a quorum of the new voters has started, and is connected |
//! | a member [admits](crate::admission) itself | a quorum of the present voters is connected, since one may be the member to replace |
//! | a promotion without an operator | besides, the learner is active and lags by few entries, since nobody is watching |
//!
//! Source: etcd v3.7.1 `server/etcdserver/server.go` (`mayAddMember`, `mayRemoveMember`, `mayPromoteMember`) and
//! `server/etcdserver/api/membership/cluster.go` (`IsReadyToAddVotingMember` and its siblings).

mod promotion;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvorum_proto::ids::MemberId;
use tracing::warn;

use crate::cluster::{ClusterMember, Membership};
use crate::consensus::PeerProgress;
use crate::request_error::RequestError;
use promotion::{caught_up_learners, check_learner_in_sync};

/// How often a leader with `--kvorum-promote-learners` looks for a learner to promote.
pub const PROMOTION_INTERVAL: Duration = Duration::from_secs(1);

/// The server's [`ChangeRules::settle_time`].
/// Source: etcd v3.7.1 `server/etcdserver/server.go`, `HealthInterval`.
pub const SETTLE_TIME: Duration = Duration::from_secs(5);

/// The state of the link to a peer, and how long it has lasted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contact {
    /// The peer responds.
    Connected(Duration),
    /// The peer does not respond.
    Silent(Duration),
}

/// What the member that is asked for a change knows.
#[derive(Clone, Copy, Debug)]
pub struct ChangeRules<'a> {
    /// The membership that it has applied.
    pub membership: &'a Membership,
    /// Its own ID.
    pub local: MemberId,
    /// Its link to each peer.
    pub contacts: &'a BTreeMap<MemberId, Contact>,
    /// How long a peer must be connected to count as healthy, or silent to count as gone.
    pub settle_time: Duration,
    /// `--strict-reconfig-check`. Admissions ignore it.
    pub is_strict: bool,
}

impl ChangeRules<'_> {
    /// Checks an operator's request to add a member.
    ///
    /// # Errors
    /// Too few voters have started, or are connected.
    pub fn may_add(&self, is_learner: bool) -> Result<(), RequestError> {
        if !self.is_strict {
            return Ok(());
        }
        let voters = self.membership.voters().count();
        // A second voter has to be added before it can start.
        let needed = if voters == 1 { 1 } else { quorum(voters + 1) };
        if !is_learner && count_started(self.membership.voters()) < needed {
            warn!("rejecting member add request; not enough healthy members");
            return Err(RequestError::MemberNotEnoughStarted);
        }
        // A single member has no peers to be connected to, and must be able to grow.
        if self.count_healthy_voters() < needed && voters > 1 {
            warn!(
                "rejecting member add request; local member has not been connected to all peers, reconfigure breaks active quorum"
            );
            return Err(RequestError::Unhealthy);
        }
        Ok(())
    }

    /// Checks an operator's request to remove a member.
    ///
    /// # Errors
    /// Too few of the other voters have started, or are connected.
    pub fn may_remove(&self, id: MemberId) -> Result<(), RequestError> {
        let is_voter = self.membership.member(id).is_some_and(|it| !it.is_learner);
        // A learner is in no quorum, and apply rejects an unknown ID.
        if !self.is_strict || !is_voter {
            return Ok(());
        }
        let remaining = || self.membership.voters().filter(|it| it.id() != id);
        let needed = quorum(remaining().count());
        if count_started(remaining()) < needed {
            warn!("requested-member-remove-id" = %id, "rejecting member remove request; not enough healthy members");
            return Err(RequestError::MemberNotEnoughStarted);
        }
        // Removing a member that is already down cannot hurt the quorum.
        let is_up =
            id == self.local || matches!(self.contacts.get(&id), Some(Contact::Connected(_)));
        if is_up && self.count_healthy_voters().saturating_sub(1) < needed {
            warn!("requested-member-remove" = %id, "rejecting member remove request; local member has not been connected to all peers, reconfigure breaks active quorum");
            return Err(RequestError::Unhealthy);
        }
        Ok(())
    }

    /// Checks a request to promote a learner, on the leader.
    ///
    /// # Errors
    /// The learner is unknown, behind or sick, or too few of the new voters have started.
    pub fn may_promote(&self, id: MemberId, progress: &[PeerProgress]) -> Result<(), RequestError> {
        check_learner_in_sync(progress, self.local, id)?;
        let voters = || {
            self.membership
                .members()
                .filter(|it| !it.is_learner || it.id() == id)
        };
        if self.is_strict && count_started(voters()) < quorum(voters().count()) {
            warn!("requested-member-promote-id" = %id, "rejecting member promote request; not enough healthy members");
            return Err(RequestError::MemberNotEnoughStarted);
        }
        Ok(())
    }

    /// Checks a step of an admission. The error is the reason to wait.
    pub(crate) fn may_admit(&self) -> Result<(), String> {
        let (healthy, voters) = (
            self.count_healthy_voters(),
            self.membership.voters().count(),
        );
        if healthy >= quorum(voters) {
            return Ok(());
        }
        let time = self.settle_time;
        Err(format!(
            "only {healthy} of {voters} voters have been connected for {time:?}"
        ))
    }

    /// The learners that `--kvorum-promote-learners` promotes: those that could end a join now, except read replicas.
    /// `progress` is empty unless this member leads.
    pub fn learners_to_promote(
        &self,
        progress: &[PeerProgress],
        replicas: &BTreeSet<MemberId>,
    ) -> Vec<MemberId> {
        let members = self.membership.members();
        members
            .filter(|it| it.is_learner && !replicas.contains(&it.id()))
            .filter(|it| self.may_promote_applicant(it, progress).is_ok())
            .map(ClusterMember::id)
            .collect()
    }

    /// Checks the last step of an admission. The error is the reason to wait.
    pub(crate) fn may_promote_applicant(
        &self,
        learner: &ClusterMember,
        progress: &[PeerProgress],
    ) -> Result<(), String> {
        let id = learner.id();
        // Without published client URLs, peers could not tell later that this voter has lost its disk.
        if !learner.has_published() || !caught_up_learners(progress, self.local).contains(&id) {
            return Err("this member has not caught up yet".to_owned());
        }
        if !self.is_healthy(id) {
            let time = self.settle_time;
            return Err(format!(
                "this member has not been connected for {time:?} yet"
            ));
        }
        // With the healthy learner, this is a quorum of the new membership as well.
        self.may_admit()
    }

    pub(crate) fn is_healthy(&self, id: MemberId) -> bool {
        id == self.local
            || matches!(self.contacts.get(&id), Some(Contact::Connected(time)) if *time >= self.settle_time)
    }

    pub(crate) fn is_gone(&self, id: MemberId) -> bool {
        matches!(self.contacts.get(&id), Some(Contact::Silent(time)) if *time >= self.settle_time)
    }

    fn count_healthy_voters(&self) -> usize {
        self.membership
            .voters()
            .filter(|it| self.is_healthy(it.id()))
            .count()
    }
}

fn count_started<'a>(members: impl Iterator<Item = &'a ClusterMember>) -> usize {
    members.filter(|it| it.is_started()).count()
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}
