//! Each member's role and health, and whether the cluster can do without it.
//!
//! Someone stops a member on the strength of this. So a member is healthy only if it has just said so itself.

use std::collections::BTreeSet;

use kvorum_proto::ids::MemberId;
use serde::Serialize;

use crate::report::HexMemberId;
use crate::{ClusterFacts, EndpointFacts, FailureReason, MemberFacts};

/// A member's part in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The voter that leads.
    Leader,
    /// Any other voter.
    Follower,
    /// A member without a vote.
    Learner,
    /// A learner that serves clients.
    Replica,
    /// No member tells its member list.
    Unknown,
}

/// Whether a member can be counted on, or else why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Health {
    /// It follows the leader, and has caught up.
    Ok,
    /// It has not applied what the leader had a moment ago.
    Behind,
    /// It serves no clients yet.
    Starting,
    /// It has no leader, or another one than the others.
    NoLeader,
    /// It follows the leader, but another member cannot reach it.
    CutOff,
    /// It has stopped for `--kvorum-restore`.
    Restoring,
    /// It waits to be added or promoted.
    Joining,
    /// Its disk hangs.
    Stalled,
    /// Its data differs from that of the others.
    Corrupt,
    /// Its peers reach it, but this tool does not.
    Unseen,
    /// It does not answer.
    Down,
}

/// One row of `etcdctl status`. A fact that is not known is `None`.
#[derive(Clone, Debug, Serialize)]
pub struct MemberOverview {
    /// Its ID.
    pub id: HexMemberId,
    /// Its name, or else its ID.
    pub name: String,
    /// Its part in the cluster.
    pub role: Role,
    /// Whether it can be counted on.
    pub health: Health,
    /// What it runs, such as `Kvorum 0.3.0`.
    pub release: Option<String>,
    /// The log entries that the leader has applied and it has not.
    pub lag: Option<u64>,
    /// The size of its store.
    pub size_bytes: Option<u64>,
    /// Writes older than this are in its continuous backup.
    pub backup_age_seconds: Option<f64>,
}

/// The state of a cluster at a glance.
#[derive(Clone, Debug, Serialize)]
pub struct Overview {
    /// Sorted by name.
    pub members: Vec<MemberOverview>,
    /// The number of voters that writes need.
    pub quorum: usize,
    /// The healthy voters beyond that; `None` without a quorum.
    pub can_lose: Option<usize>,
    /// What is wrong with the cluster as a whole.
    pub problem: Option<&'static str>,
    /// The last entry that the leader has applied.
    #[serde(skip)]
    pub leader_applied: Option<u64>,
    #[serde(skip)]
    is_certain: bool,
    /// In both directions.
    #[serde(skip)]
    cut_links: BTreeSet<(HexMemberId, HexMemberId)>,
}

impl MemberOverview {
    fn is_voter(&self) -> bool {
        matches!(self.role, Role::Leader | Role::Follower)
    }

    fn is_healthy_voter(&self) -> bool {
        self.health == Health::Ok && self.is_voter()
    }
}

impl Overview {
    /// Under load, no two answers are from the same moment. So a member has caught up once it has applied `goal`, which
    /// is the [`leader_applied`](Self::leader_applied) of the previous overview.
    #[must_use]
    pub fn new(cluster: &ClusterFacts, goal: Option<u64>) -> Self {
        let leaders = own_answers(cluster).filter(|it| it.leader == Some(it.member));
        let leader = leaders.max_by_key(|it| it.term);
        let describe = |member: &MemberFacts| {
            let answer = own_answers(cluster).find(|it| it.member == member.id);
            let live = member
                .live
                .as_ref()
                .filter(|_| answer.is_some() || member.failure.is_none());
            let applied = answer.and_then(|it| it.applied);
            MemberOverview {
                id: member.id,
                name: member.to_string(),
                role: match member.is_learner {
                    _ if cluster.lacks_member_list => Role::Unknown,
                    true if cluster.is_replica(member) => Role::Replica,
                    true => Role::Learner,
                    false if leader.is_some_and(|it| it.member == member.id) => Role::Leader,
                    false => Role::Follower,
                },
                health: judge(cluster, member, (answer, leader), goal),
                release: member.versions.as_ref().map(ToString::to_string),
                lag: (leader.and_then(|it| it.applied).zip(applied))
                    .map(|(end, own)| end.saturating_sub(own)),
                size_bytes: live.map(|it| it.space.size as u64),
                backup_age_seconds: live.and_then(|it| Some(it.upkeep.as_ref()?.backup?.age)),
            }
        };
        let members = Vec::from_iter(cluster.members.iter().map(describe));
        let healthy = members.iter().filter(|it| it.is_healthy_voter()).count();
        let is_listed = |endpoint: &String| {
            cluster
                .members
                .iter()
                .flat_map(|it| &it.client_urls)
                .any(|url| url.ends_with(endpoint))
        };
        let cuts = cluster.members.iter().flat_map(|member| {
            let peers = member.live.iter().flat_map(|it| it.disconnected.keys());
            peers.flat_map(|&peer| [(member.id, peer), (peer, member.id)])
        });
        let problems = [
            (
                cluster.is_split(),
                "the endpoints belong to separate clusters",
            ),
            (cluster.lacks_member_list, "no member tells its member list"),
            (!cluster.corrupt.is_empty(), "the CORRUPT alarm is raised"),
            (!cluster.no_space.is_empty(), "the NOSPACE alarm is raised"),
            // Such as a member that has yet to join, or a removed one that has not noticed.
            (
                (cluster.silent_endpoints.iter()).any(|(endpoint, _)| !is_listed(endpoint))
                    || own_answers(cluster).any(|it| cluster.member(it.member).is_none()),
                "one of --endpoints does not answer as a member",
            ),
        ];
        Self {
            quorum: cluster.quorum(),
            can_lose: healthy.checked_sub(cluster.quorum()),
            problem: problems.into_iter().find(|it| it.0).map(|it| it.1),
            leader_applied: leader.and_then(|it| it.applied),
            is_certain: !problems[..2].iter().any(|it| it.0),
            cut_links: cuts.collect(),
            members,
        }
    }

    /// Whether all members are healthy and have caught up.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.problem.is_none() && self.members.iter().all(|it| it.health == Health::Ok)
    }

    /// Whether there is a quorum if one also counts the voters that may follow the leader, but cannot be relied on.
    #[must_use]
    pub fn may_have_quorum(&self) -> bool {
        let voters = self.members.iter().filter(|it| it.is_voter());
        let following =
            voters.filter(|it| matches!(it.health, Health::Ok | Health::CutOff | Health::Unseen));
        following.count() >= self.quorum
    }

    /// Finds the members with this name, or else the one with this ID.
    pub fn find<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a MemberOverview> {
        let is_name = self.members.iter().any(|it| it.name == name);
        let id = u64::from_str_radix(name, 16).ok().filter(|_| !is_name);
        let id = id.map(|id| HexMemberId(MemberId(id)));
        self.members
            .iter()
            .filter(move |it| it.name == name || Some(it.id) == id)
    }

    /// Checks that a quorum of healthy voters remains without `member`.
    ///
    /// # Errors
    /// The reason why it may not.
    pub fn check_stop(&self, member: HexMemberId) -> Result<(), String> {
        if let Some(problem) = self.problem.filter(|_| !self.is_certain) {
            return Err(problem.to_owned());
        }
        let others = self.members.iter().filter(|it| it.id != member);
        let left = Vec::from_iter(others.filter(|it| it.is_healthy_voter()).map(|it| it.id));
        let could_lead = |&id: &HexMemberId| {
            left.iter()
                .filter(|&&other| !self.cut_links.contains(&(id, other)))
                .count()
                >= self.quorum
        };
        match left.len() {
            _ if left.iter().any(could_lead) => Ok(()),
            left if left >= self.quorum => {
                Err("the other voters do not reach each other".to_owned())
            }
            left => Err(format!(
                "writes need {} healthy voters, and {left} would be left",
                self.quorum
            )),
        }
    }
}

/// A proxy passes each question to any member.
fn own_answers(cluster: &ClusterFacts) -> impl Iterator<Item = &EndpointFacts> {
    cluster.endpoints.iter().filter(|it| !it.is_proxy)
}

fn judge(
    cluster: &ClusterFacts,
    member: &MemberFacts,
    (answer, leader): (Option<&EndpointFacts>, Option<&EndpointFacts>),
    goal: Option<u64>,
) -> Health {
    let Some(answer) = answer else {
        let is_linked = !cluster.own.disconnected.contains_key(&member.id);
        return match member.failure.map(|it| it.reason) {
            Some(FailureReason::Restoring) => Health::Restoring,
            Some(FailureReason::Joining) => Health::Joining,
            None if is_linked && !member.client_urls.is_empty() => Health::Unseen,
            _ => Health::Down,
        };
    };
    let has_leader = member.live.as_ref().is_some_and(|it| it.leader.is_some());
    let follows = leader.is_some_and(|it| answer.leader == Some(it.member));
    let end = leader.and_then(|it| it.applied);
    match answer.applied {
        _ if cluster.corrupt.contains(&member.id) => Health::Corrupt,
        _ if member.live.as_ref().is_some_and(|it| it.is_disk_stalled) => Health::Stalled,
        _ if member.is_learner && member.upkeep().is_some_and(|it| it.is_joining) => {
            Health::Joining
        }
        None if has_leader && answer.is_serving => Health::Unseen,
        None if has_leader => Health::Starting,
        // A member that is cut off takes a moment to notice. The leader may know better.
        _ if member.failure.is_some() && follows => Health::CutOff,
        _ if !follows => Health::NoLeader,
        applied if applied < end.min(goal.or(end)) => Health::Behind,
        _ => Health::Ok,
    }
}

#[cfg(test)]
mod tests {
    use super::{
        ClusterFacts, EndpointFacts, Health, HexMemberId, MemberFacts, MemberId, Overview,
    };

    fn id(number: u64) -> HexMemberId {
        HexMemberId(MemberId(number))
    }

    /// Three voters, led by the first, and a learner.
    fn healthy() -> ClusterFacts {
        let member = |number| MemberFacts {
            id: id(number),
            is_learner: number == 4,
            client_urls: vec![String::new()],
            ..MemberFacts::default()
        };
        let endpoint = |number| EndpointFacts {
            member: id(number),
            leader: Some(id(1)),
            applied: Some(100),
            ..EndpointFacts::default()
        };
        ClusterFacts {
            members: (1..=4).map(member).collect(),
            endpoints: (1..=4).map(endpoint).collect(),
            ..ClusterFacts::default()
        }
    }

    #[test]
    fn cut_off_followers_may_still_form_quorum() {
        let mut cluster = healthy();
        for member in &mut cluster.members[1..3] {
            member.failure = Some(crate::ContactFailure {
                reason: crate::FailureReason::Refused,
                age: 9.0,
                is_confirmed: true,
            });
        }
        let overview = Overview::new(&cluster, None);
        assert_eq!(
            (overview.can_lose, overview.may_have_quorum()),
            (None, true)
        );
        cluster.endpoints.drain(1..3);
        assert!(!Overview::new(&cluster, None).may_have_quorum());
    }

    #[test]
    fn member_that_connects_the_others_may_not_stop() {
        let mut cluster = healthy();
        cluster.members[1]
            .live
            .get_or_insert_default()
            .disconnected
            .insert(id(3), 1.0);
        let overview = Overview::new(&cluster, None);
        assert_eq!(
            [1, 2, 3].map(|it| overview.check_stop(id(it)).is_ok()),
            [false, true, true]
        );
    }

    #[test]
    fn endpoint_that_answers_as_a_removed_member_is_a_problem() {
        let mut cluster = healthy();
        cluster.members.pop();
        assert!(!Overview::new(&cluster, None).is_healthy());
    }

    #[test]
    fn member_may_stop_only_if_a_healthy_quorum_remains() {
        type Case = (fn(&mut ClusterFacts), Health, [bool; 4]);
        let only_itself = [false, true, false, true];
        let cases: [Case; 8] = [
            (|_| (), Health::Ok, [true; 4]),
            (
                |it| it.endpoints[1].applied = Some(90),
                Health::Ok,
                [true; 4],
            ),
            (
                |it| it.endpoints[1].applied = Some(89),
                Health::Behind,
                only_itself,
            ),
            (
                |it| it.endpoints[1].leader = None,
                Health::NoLeader,
                only_itself,
            ),
            (|it| it.corrupt.push(id(2)), Health::Corrupt, only_itself),
            (
                |it| drop(it.endpoints.remove(1)),
                Health::Unseen,
                only_itself,
            ),
            // The followers have not noticed yet that the leader is gone.
            (
                |it| drop(it.endpoints.remove(0)),
                Health::NoLeader,
                [false; 4],
            ),
            (|it| it.lacks_member_list = true, Health::Ok, [false; 4]),
        ];
        for (number, (change, health, may_stop)) in cases.into_iter().enumerate() {
            let mut cluster = healthy();
            change(&mut cluster);
            let overview = Overview::new(&cluster, Some(90));
            assert_eq!(overview.members[1].health, health, "case {number}");
            let found = [1, 2, 3, 4].map(|it| overview.check_stop(id(it)).is_ok());
            assert_eq!(found, may_stop, "case {number}");
            assert_eq!(overview.is_healthy(), number < 2, "case {number}");
        }
    }
}
