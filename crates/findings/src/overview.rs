//! Each member's role and health, and whether the cluster can do without it.
//!
//! The checks tolerate a few seconds of trouble, but operators use this overview to decide whether to stop a member.
//! So a member counts as healthy only if its latest answer was healthy too.

use kvorum_member::condition::Condition;
use kvorum_proto::ids::MemberId;
use serde::Serialize;

use crate::checks::{ENDPOINT, TRIAL};
use crate::report::HexMemberId;
use crate::{ClusterFacts, EndpointFacts, Finding, Health, MemberFacts, Severity, examine};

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
    /// What it says of itself; etcd and Kvorum 0.4 say nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub condition: Option<Condition>,
    /// What it runs, such as `Kvorum 0.3.0`.
    pub release: Option<String>,
    /// The log entries that the leader has applied and it has not.
    pub lag: Option<u64>,
    /// The bytes that have arrived of a snapshot that it is receiving.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_bytes: Option<u64>,
    /// The size of its store.
    pub size_bytes: Option<u64>,
    /// Writes older than this are in its continuous backup.
    pub backup_age_seconds: Option<f64>,
    /// Whether it keeps up with the log, although it may be too full for more data.
    #[serde(skip)]
    keeps_up: bool,
}

/// The state of a cluster at a glance.
#[derive(Clone, Debug, Serialize)]
pub struct Overview {
    /// Sorted by name.
    pub members: Vec<MemberOverview>,
    /// The number of voters that writes need.
    pub quorum: usize,
    /// The healthy voters beyond that; `None` without a quorum, or while writes wait for a full voter.
    pub can_lose: Option<usize>,
    /// What is wrong, in sentences. It includes all that makes `doctor` fail.
    pub problems: Vec<String>,
    /// What each learner on trial has shown, unless that is a problem.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub trials: Vec<String>,
    /// The last entry that the leader has applied.
    #[serde(skip)]
    pub leader_applied: Option<u64>,
    #[serde(skip)]
    cluster: ClusterFacts,
}

impl MemberOverview {
    fn is_voter(&self) -> bool {
        matches!(self.role, Role::Leader | Role::Follower)
    }
}

impl Overview {
    /// Under load, no two answers are from the same moment. So a member has caught up once it has applied `goal`, which
    /// is the [`leader_applied`](Self::leader_applied) of the previous overview.
    #[must_use]
    pub fn new(cluster: &ClusterFacts, goal: Option<u64>) -> Self {
        let leaders = own_answers(cluster).filter(|it| it.leader == Some(it.member));
        let leader = leaders.max_by_key(|it| it.term);
        // A leader that does not answer this tool may still lead.
        let leader_id = leader.map(|it| it.member).or(cluster.own.leader);
        let findings = examine(cluster);
        let describe = |member: &MemberFacts| {
            let answer = own_answers(cluster).find(|it| it.member == member.id);
            let live = member
                .live
                .as_ref()
                .filter(|_| answer.is_some() || member.failure.is_none());
            let applied = answer.and_then(|it| it.applied);
            let found = member.found_health(&findings);
            let answered = judge_answer(cluster, member, (answer, leader), goal);
            MemberOverview {
                id: member.id,
                name: member.to_string(),
                role: match member.is_learner {
                    _ if cluster.lacks_member_list => Role::Unknown,
                    true if cluster.is_replica(member) => Role::Replica,
                    true => Role::Learner,
                    false if leader_id == Some(member.id) => Role::Leader,
                    false => Role::Follower,
                },
                health: found.unwrap_or(answered),
                condition: live.and_then(|it| it.reported_condition),
                keeps_up: answered == Health::Ok
                    && found <= Some(Health::FullDisk)
                    && member.stepped_aside().is_none(),
                release: member.versions.as_ref().map(ToString::to_string),
                lag: (leader.and_then(|it| it.applied).zip(applied))
                    .map(|(end, own)| end.saturating_sub(own)),
                snapshot_bytes: answer.map(|it| it.snapshot_bytes).filter(|it| *it > 0),
                size_bytes: live.map(|it| it.space.size as u64),
                backup_age_seconds: live.and_then(|it| Some(it.upkeep.as_ref()?.backup?.age)),
            }
        };
        let members = Vec::from_iter(cluster.members.iter().map(describe));
        // An endpoint that does not answer may be a member that has yet to join.
        let is_problem = |it: &&Finding| {
            it.severity == Severity::Fail || it.id == ENDPOINT && it.severity == Severity::Warn
        };
        let problems = findings.iter().filter(is_problem);
        let mut problems = Vec::from_iter(problems.map(|it| it.summary.english.clone()));
        let healthy = (members.iter()).filter(|it| it.is_voter() && it.health == Health::Ok);
        let healthy = Vec::from_iter(healthy.map(|it| it.id));
        let spare = cluster.spare_voters(&healthy);
        if cluster.lacks_member_list {
            problems.push("No member tells its member list.".to_owned());
        } else if problems.is_empty() && spare < healthy.len().checked_sub(cluster.quorum()) {
            // The check waits for this to last, but after a restart, `--wait` must not end before the links are up.
            let text = "Some voters do not reach each other, as is normal just after a restart. \
                        If it lasts, `doctor` names them.";
            problems.push(text.to_owned());
        }
        let trials = (findings.iter()).filter(|it| it.id == TRIAL && !is_problem(it));
        Self {
            quorum: cluster.quorum(),
            can_lose: spare.filter(|_| !cluster.is_held_for_memory()),
            problems,
            trials: trials.map(|it| it.summary.english.clone()).collect(),
            leader_applied: leader.and_then(|it| it.applied),
            cluster: cluster.clone(),
            members,
        }
    }

    /// Whether a member that serves seems behind, which only a goal can confirm. Another trouble hides the health
    /// `behind`, but [`check_stop`](Self::check_stop) still needs to know.
    #[must_use]
    pub fn needs_second_look(&self) -> bool {
        let serving = own_answers(&self.cluster).filter(|it| it.is_serving);
        (serving.filter_map(|it| it.applied)).any(|it| Some(it) < self.leader_applied)
    }

    /// Whether all members are healthy and have caught up, and no check fails.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        let are_ok = self.members.iter().all(|it| it.health == Health::Ok);
        are_ok && self.problems.is_empty() && !self.cluster.is_held_for_memory()
    }

    /// Whether all is well, as far as this tool reaches the members. `doctor` then has nothing to add.
    #[must_use]
    pub fn is_healthy_where_seen(&self) -> bool {
        let are_ok =
            (self.members.iter()).all(|it| matches!(it.health, Health::Ok | Health::Unseen));
        are_ok && self.problems.is_empty() && !self.cluster.is_held_for_memory()
    }

    /// Whether there is a quorum if one also counts the voters that may follow the leader, but cannot be relied on.
    #[must_use]
    pub fn may_have_quorum(&self) -> bool {
        let voters = self.members.iter().filter(|it| it.is_voter());
        let only_stores = |it: Condition| it.aside().is_some() && it.acknowledges_entries();
        let following = voters.filter(|it| {
            matches!(it.health, Health::Ok | Health::CutOff | Health::Unseen)
                || it.health == Health::Stalled && it.condition.is_some_and(only_stores)
        });
        following.count() >= self.quorum && !self.cluster.is_held_for_memory()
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
        if self.cluster.is_split() {
            return Err("the endpoints belong to separate clusters".to_owned());
        } else if self.cluster.lacks_member_list {
            return Err("no member tells its member list".to_owned());
        }
        // If too few members have space anyway, the cure is to restart the full ones with more.
        let counts =
            |it: &MemberOverview| it.health == Health::Ok || it.keeps_up && self.can_lose.is_none();
        let others = self
            .members
            .iter()
            .filter(|it| it.id != member && it.is_voter());
        let left = Vec::from_iter(others.filter(|it| counts(it)).map(|it| it.id));
        // The others reach the leader, but without it they need their links to each other. One end of a link tells.
        let is_leader = (self.members.iter()).any(|it| it.id == member && it.role == Role::Leader);
        let is_silent = |id: &&HexMemberId| {
            !self
                .cluster
                .member(**id)
                .is_some_and(MemberFacts::tells_links)
        };
        let has_unknown_link = is_leader && left.iter().filter(is_silent).count() > 1;
        match left.len() {
            left if left >= self.quorum && self.leader_applied.is_none() => Err(
                "the leader gives this tool no answer, so nothing shows that the others have caught up".to_owned(),
            ),
            left if left >= self.quorum && has_unknown_link => Err(
                "the other voters do not tell whether they reach each other; move the leadership to one of them first".to_owned(),
            ),
            _ if self.cluster.spare_voters(&left).is_some() => Ok(()),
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

/// Whether the members name this leader and reach it, while this tool does not, as behind one forwarded port.
fn is_unseen_leader(cluster: &ClusterFacts, id: HexMemberId) -> bool {
    let newest = own_answers(cluster).max_by_key(|it| (it.term, it.leader == Some(id)));
    newest.is_some_and(|it| it.leader == Some(id))
        && own_answers(cluster).all(|it| it.member != id)
        && (cluster.member(id))
            .is_some_and(|it| judge_answer(cluster, it, (None, None), None) == Health::Unseen)
}

/// What a member's answer shows at this moment, where the checks wait for the trouble to last.
fn judge_answer(
    cluster: &ClusterFacts,
    member: &MemberFacts,
    (answer, leader): (Option<&EndpointFacts>, Option<&EndpointFacts>),
    goal: Option<u64>,
) -> Health {
    let Some(answer) = answer else {
        let is_linked = !cluster.own.disconnected.contains_key(&member.id);
        return match member.failure {
            Some(_) => member.own_cure().unwrap_or(Health::Down),
            None if is_linked && !member.client_urls.is_empty() => Health::Unseen,
            None => Health::Down,
        };
    };
    // The metrics of a learner say that it has a leader, but not which.
    let has_unnamed_leader = member.is_learner && answer.term == 0 && member.has_leader();
    let follows = match leader {
        Some(leader) => answer.leader == Some(leader.member) || has_unnamed_leader,
        None => answer
            .leader
            .is_some_and(|id| is_unseen_leader(cluster, id)),
    };
    let end = leader.and_then(|it| it.applied);
    match answer.applied {
        _ if member.has_leader() && !answer.is_serving => Health::Starting,
        None if member.has_leader() => Health::Unseen,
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
    use crate::report::MemberStatusReport;
    use kvorum_member::condition::Trouble;

    fn id(number: u64) -> HexMemberId {
        HexMemberId(MemberId(number))
    }

    /// Three voters, led by the first, and a learner.
    fn healthy() -> ClusterFacts {
        let member = |number| MemberFacts {
            id: id(number),
            is_learner: number == 4,
            client_urls: vec![String::new()],
            unreached: Some(crate::Unreached::default()),
            ..MemberFacts::default()
        };
        let endpoint = |number| EndpointFacts {
            member: id(number),
            is_given: true,
            is_serving: true,
            leader: Some(id(1)),
            applied: Some(100),
            ..EndpointFacts::default()
        };
        ClusterFacts {
            members: (1..=4).map(member).collect(),
            endpoints: (1..=4).map(endpoint).collect(),
            own: MemberStatusReport {
                leader: Some(id(1)),
                ..MemberStatusReport::default()
            },
            ..ClusterFacts::default()
        }
    }

    fn live(cluster: &mut ClusterFacts, index: usize) -> &mut MemberStatusReport {
        cluster.members[index]
            .live
            .get_or_insert(cluster.own.clone())
    }

    #[test]
    fn learner_without_a_status_is_judged_by_its_metrics() {
        let mut cluster = healthy();
        live(&mut cluster, 3);
        cluster.endpoints[3].leader = None;
        let health = |cluster: &ClusterFacts| Overview::new(cluster, None).members[3].health;
        assert_eq!(health(&cluster), Health::Ok);
        cluster.endpoints[3].applied = Some(99);
        assert_eq!(health(&cluster), Health::Behind);
    }

    #[test]
    fn only_the_receiver_of_a_snapshot_shows_progress() {
        let mut cluster = healthy();
        cluster.endpoints[3].snapshot_bytes = 7;
        let members = Overview::new(&cluster, None).members;
        let shown = Vec::from_iter(members.iter().map(|it| it.snapshot_bytes));
        assert_eq!(shown, [None, None, None, Some(7)]);
    }

    #[test]
    fn full_members_may_be_restarted_once_writes_have_stopped() {
        let mut cluster = healthy();
        (0..3).for_each(|it| live(&mut cluster, it).is_disk_full = true);
        let may_stop = |cluster: &ClusterFacts| {
            [1, 2, 3].map(|it| Overview::new(cluster, None).check_stop(id(it)).is_ok())
        };
        assert_eq!(may_stop(&cluster), [true; 3]);
        live(&mut cluster, 2).stepped_aside = Some(Trouble::FullDisk);
        assert_eq!(may_stop(&cluster), [false, false, true]);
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
        live(&mut cluster, 1).disconnected.insert(id(3), 1.0);
        let overview = Overview::new(&cluster, None);
        assert_eq!((overview.can_lose, overview.is_healthy()), (Some(0), false));
        assert!(overview.problems[0].ends_with("If it lasts, `doctor` names them."));
        assert_eq!(
            [1, 2, 3].map(|it| overview.check_stop(id(it)).is_ok()),
            [false, true, true]
        );
    }

    #[test]
    fn leader_may_not_stop_while_the_links_of_the_others_are_unknown() {
        let mut cluster = healthy();
        for (silent, expected) in [(1, true), (2, false)] {
            let member = &mut cluster.members[silent];
            (member.unreached, member.is_partial) = (None, true);
            let overview = Overview::new(&cluster, None);
            let may_stop = [1, 2, 3].map(|it| overview.check_stop(id(it)).is_ok());
            assert_eq!(may_stop, [expected, true, true]);
        }
    }

    #[test]
    fn endpoint_that_answers_as_a_removed_member_is_a_problem() {
        let mut cluster = healthy();
        cluster.members.pop();
        assert!(!Overview::new(&cluster, None).is_healthy());
    }

    #[test]
    fn followers_of_an_unseen_leader_may_have_a_quorum() {
        let mut cluster = healthy();
        cluster.endpoints.remove(0);
        assert!(Overview::new(&cluster, None).may_have_quorum());
        for endpoint in &mut cluster.endpoints {
            endpoint.leader = None;
        }
        assert!(!Overview::new(&cluster, None).may_have_quorum());
    }

    #[test]
    fn follower_behind_the_only_endpoint_has_its_leader() {
        let mut cluster = healthy();
        cluster.endpoints.retain(|it| it.member == id(2));
        let overview = Overview::new(&cluster, None);
        assert_eq!(overview.members[1].health, Health::Ok);
        assert!(overview.is_healthy_where_seen() && !overview.is_healthy());

        cluster.own.disconnected.insert(id(1), 1.0);
        let overview = Overview::new(&cluster, None);
        assert_eq!(overview.members[1].health, Health::NoLeader);
        assert!(!overview.is_healthy_where_seen());
    }

    #[test]
    fn unreachable_leader_is_still_shown_as_leader() {
        let mut cluster = healthy();
        cluster.endpoints.remove(0);
        let role = |cluster: &ClusterFacts| Overview::new(cluster, None).members[0].role;
        assert_eq!(role(&cluster), super::Role::Leader);
        cluster.own.leader = None;
        assert_eq!(role(&cluster), super::Role::Follower);
    }

    #[test]
    fn member_may_stop_only_if_a_healthy_quorum_remains() {
        type Case = (fn(&mut ClusterFacts), Health, [bool; 4]);
        let only_itself = [false, true, false, true];
        let cases: [Case; 11] = [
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
            (
                |it| live(it, 1).stepped_aside = Some(Trouble::FullMemory),
                Health::FullMemory,
                only_itself,
            ),
            (
                |it| live(it, 1).is_disk_full = true,
                Health::FullDisk,
                only_itself,
            ),
            (
                |it| {
                    live(it, 1).disconnected = [1, 3, 4].map(|it| (id(it), 9.0)).into();
                    it.assign_blame();
                },
                Health::CutOff,
                only_itself,
            ),
            (|it| it.corrupt.push(id(2)), Health::Corrupt, only_itself),
            (
                |it| drop(it.endpoints.remove(1)),
                Health::Unseen,
                only_itself,
            ),
            // The leader is out of this tool's reach, or the followers have not noticed yet that it is gone.
            (|it| drop(it.endpoints.remove(0)), Health::Ok, [false; 4]),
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

    #[test]
    fn member_that_catches_up_shows_its_lag_and_is_not_counted_on() {
        let mut cluster = healthy();
        live(&mut cluster, 1);
        let starting = &mut cluster.endpoints[1];
        (starting.is_serving, starting.leader, starting.applied) = (false, None, Some(60));
        let overview = Overview::new(&cluster, None);
        let member = &overview.members[1];
        assert_eq!((member.health, member.lag), (Health::Starting, Some(40)));
        assert!(overview.problems[0].contains("is catching up"));

        cluster.endpoints[1].snapshot_bytes = 7;
        cluster.members[2].failure = Some(crate::ContactFailure {
            reason: crate::FailureReason::Refused,
            age: 9.0,
            is_confirmed: true,
        });
        let problems = Overview::new(&cluster, None).problems;
        assert!(
            problems.contains(&"3 is unreachable.".to_owned()),
            "{problems:?}"
        );
    }

    #[test]
    fn writes_that_wait_for_a_full_voter_count_as_stopped() {
        let mut cluster = healthy();
        live(&mut cluster, 0).is_held_for_memory = true;
        let overview = Overview::new(&cluster, None);
        assert_eq!(
            (overview.can_lose, overview.may_have_quorum()),
            (None, false)
        );
        assert!(!overview.is_healthy());
    }
}
