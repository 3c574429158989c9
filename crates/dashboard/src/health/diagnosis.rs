//! Picks the cluster's most severe problem. The dashboard page only renders it, in the user's language.

use serde::Serialize;

use super::report::{HexMemberId, MemberStatusReport};
use super::report_collector::FetchFailureReason;

const UNREACHABLE_SECONDS: f32 = 5.0;
const UNSTABLE_CHANGES: usize = 4;
const UNSTABLE_SECONDS: f32 = 15.0 * 60.0;
const SLOW_SECONDS: f32 = 30.0;
const LOW_SPACE_SHARE: f64 = 0.8;
const LOW_SPACE_SECONDS: f64 = 24.0 * 3600.0;

/// A follower that answers heartbeats within this time counts towards the quorum, even if this member cannot reach it.
const RESPONSIVE_SECONDS: f32 = 1.0;

#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ObservedMemberStatus {
    pub(super) id: HexMemberId,
    pub(super) is_learner: bool,
    pub(super) live: Option<MemberStatusReport>,
    pub(super) failure: Option<MemberContactFailure>,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct MemberContactFailure {
    pub(super) reason: FetchFailureReason,
    pub(super) age: f32,
}

#[derive(Default)]
pub(super) struct ClusterObservations {
    pub(super) own: MemberStatusReport,
    pub(super) members: Vec<ObservedMemberStatus>,
    /// The members with a CORRUPT alarm.
    pub(super) corrupt: Vec<HexMemberId>,
    pub(super) no_space: Vec<HexMemberId>,
}

/// Cluster health diagnoses, most severe first. `spare` is the number of further voters that may fail.
#[derive(Debug, PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "camelCase")]
pub(super) enum Diagnosis {
    NoQuorum {
        reached: usize,
        voters: usize,
        needed: usize,
    },
    Electing {
        age: f32,
    },
    Corrupt {
        member: HexMemberId,
    },
    NoSpace,
    StalledDisk {
        member: HexMemberId,
    },
    Unreachable {
        member: HexMemberId,
        spare: usize,
    },
    Unstable,
    SlowDisk {
        member: HexMemberId,
    },
    SlowNetwork {
        member: HexMemberId,
    },
    LowSpace {
        used: f64,
        lasts: Option<f64>,
    },
    Healthy {
        member: HexMemberId,
        age: f32,
        write: Option<f32>,
    },
}

impl ClusterObservations {
    /// Backdates member failures using link and heartbeat data from before the dashboard was opened, and adds
    /// followers that only the leader cannot reach.
    pub(super) fn update_failures_from_raft_heartbeats(&mut self) {
        let silences = self
            .leader_report()
            .map(|live| live.silences.clone())
            .unwrap_or_default();
        for member in &mut self.members {
            let [silence, disconnected] = [&silences, &self.own.disconnected]
                .map(|ages| ages.get(&member.id).copied().unwrap_or(0.0));
            if let Some(failure) = &mut member.failure {
                failure.age = failure.age.max(silence).max(disconnected);
            } else if silence >= UNREACHABLE_SECONDS {
                member.failure = Some(MemberContactFailure {
                    reason: FetchFailureReason::TimedOut,
                    age: silence,
                });
            }
        }
    }

    pub(super) fn diagnose(&self) -> Diagnosis {
        let voters = self.voters().count();
        let needed = voters / 2 + 1;
        let responds_to_leader = |id| {
            self.leader_report()
                .and_then(|live| live.silences.get(&id))
                .is_some_and(|age| *age < RESPONSIVE_SECONDS)
        };
        let reached = self
            .voters()
            .filter(|it| it.failure.is_none() || responds_to_leader(it.id))
            .count();
        // A member that is joining knows no voters yet.
        if voters > 0 && reached < needed {
            return Diagnosis::NoQuorum {
                reached,
                voters,
                needed,
            };
        }
        let Some(leader) = self.own.leader else {
            return Diagnosis::Electing {
                age: self.own.leader_age,
            };
        };
        if let Some(&member) = self.corrupt.first() {
            return Diagnosis::Corrupt { member };
        }
        if !self.no_space.is_empty() {
            return Diagnosis::NoSpace;
        }
        let is_stalled =
            |it: &&ObservedMemberStatus| it.live.as_ref().is_some_and(|live| live.is_disk_stalled);
        if let Some(stalled) = self.members.iter().find(is_stalled) {
            return Diagnosis::StalledDisk { member: stalled.id };
        }
        let is_lost = |member: &&ObservedMemberStatus| {
            member
                .failure
                .is_some_and(|it| it.age >= UNREACHABLE_SECONDS)
        };
        if let Some(lost) = self
            .members
            .iter()
            .filter(is_lost)
            .min_by_key(|it| it.is_learner)
        {
            return Diagnosis::Unreachable {
                member: lost.id,
                spare: reached.saturating_sub(needed),
            };
        }
        let recent_changes = |live: &MemberStatusReport| {
            live.changes
                .iter()
                .filter(|it| it.age <= UNSTABLE_SECONDS)
                .count()
        };
        if self
            .reports()
            .any(|live| recent_changes(live) >= UNSTABLE_CHANGES)
        {
            return Diagnosis::Unstable;
        }
        self.diagnose_slow_writes(needed)
            .or_else(|| self.diagnose_low_space())
            .unwrap_or_else(|| Diagnosis::Healthy {
                member: leader,
                age: self.leader_report().unwrap_or(&self.own).leader_age,
                write: self.leader_report().and_then(|live| live.latency.commit),
            })
    }

    /// Blames slow commits on the disk or network of the slowest member of the fastest majority, which is the
    /// one that writes wait for.
    fn diagnose_slow_writes(&self, needed: usize) -> Option<Diagnosis> {
        let leader = &self
            .leader_report()
            .filter(|live| live.slow_for >= SLOW_SECONDS)?
            .latency;
        let follower = |id| leader.followers.iter().find(|it| it.id == id);
        let wait = |id| {
            follower(id)
                .map_or(leader.disk, |it| it.append)
                .unwrap_or(f32::MAX)
        };
        let mut voters: Vec<&ObservedMemberStatus> = self.voters().collect();
        voters.sort_by(|a, b| wait(a.id).total_cmp(&wait(b.id)));
        let slowest = voters.get(needed - 1)?;
        let member = slowest.id;
        // Prefer the disk latency that the member reports. Otherwise estimate it as append latency minus
        // heartbeat latency.
        let measured = slowest.live.as_ref().and_then(|live| live.latency.disk);
        let network = follower(member).and_then(|it| it.heartbeat).unwrap_or(0.0);
        let disk = measured.unwrap_or(wait(member) - network);
        // An append may wait for the follower's disk write in progress and then for its own.
        Some(if disk >= wait(member) / 3.0 {
            Diagnosis::SlowDisk { member }
        } else {
            Diagnosis::SlowNetwork { member }
        })
    }

    fn diagnose_low_space(&self) -> Option<Diagnosis> {
        let spaces = || self.reports().map(|live| &live.space);
        let used = spaces()
            .filter(|it| it.quota > 0.0)
            .map(|it| it.size / it.quota)
            .fold(0.0, f64::max);
        let lasts = spaces().filter_map(|it| it.lasts).reduce(f64::min);
        let is_low = used > LOW_SPACE_SHARE || lasts.is_some_and(|lasts| lasts < LOW_SPACE_SECONDS);
        is_low.then_some(Diagnosis::LowSpace { used, lasts })
    }

    fn voters(&self) -> impl Iterator<Item = &ObservedMemberStatus> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    fn reports(&self) -> impl Iterator<Item = &MemberStatusReport> {
        self.members
            .iter()
            .filter_map(|member| member.live.as_ref())
    }

    fn leader_report(&self) -> Option<&MemberStatusReport> {
        self.members
            .iter()
            .find(|member| Some(member.id) == self.own.leader)?
            .live
            .as_ref()
    }
}

#[cfg(test)]
mod tests {
    use kvorum_proto::ids::MemberId;

    use super::super::report::{FollowerLatencyReport, LeaderChangeReport};
    use super::*;

    fn member_report_mut(facts: &mut ClusterObservations, index: usize) -> &mut MemberStatusReport {
        facts.members[index].live.get_or_insert_default()
    }

    #[test]
    fn diagnosis_reports_the_most_severe_problem() {
        let ids = [1, 2, 3].map(|id| HexMemberId(MemberId(id)));
        let mut facts = ClusterObservations {
            members: ids
                .map(|id| ObservedMemberStatus {
                    id,
                    ..ObservedMemberStatus::default()
                })
                .into(),
            ..ClusterObservations::default()
        };
        facts.own.leader = Some(ids[0]);
        assert!(matches!(facts.diagnose(), Diagnosis::Healthy { .. }));
        member_report_mut(&mut facts, 1).space.lasts = Some(9.0);
        assert_eq!(
            facts.diagnose(),
            Diagnosis::LowSpace {
                used: 0.0,
                lasts: Some(9.0)
            }
        );

        let follower = |id, append| FollowerLatencyReport {
            id,
            append: Some(append),
            heartbeat: Some(0.001),
        };
        let leader = member_report_mut(&mut facts, 0);
        leader.slow_for = 30.0;
        leader.latency.disk = Some(0.001);
        leader.latency.followers = vec![follower(ids[1], 0.9), follower(ids[2], 0.3)];
        assert_eq!(facts.diagnose(), Diagnosis::SlowDisk { member: ids[2] });
        member_report_mut(&mut facts, 2).latency.disk = Some(0.001);
        member_report_mut(&mut facts, 0).changes = vec![LeaderChangeReport::default(); 3];
        assert_eq!(facts.diagnose(), Diagnosis::SlowNetwork { member: ids[2] });
        member_report_mut(&mut facts, 0)
            .changes
            .push(LeaderChangeReport::default());
        assert_eq!(facts.diagnose(), Diagnosis::Unstable);

        member_report_mut(&mut facts, 0)
            .silences
            .insert(ids[2], 5.0);
        facts.update_failures_from_raft_heartbeats();
        assert_eq!(
            facts.diagnose(),
            Diagnosis::Unreachable {
                member: ids[2],
                spare: 0
            }
        );
        member_report_mut(&mut facts, 1).is_disk_stalled = true;
        assert_eq!(facts.diagnose(), Diagnosis::StalledDisk { member: ids[1] });
        facts.no_space.push(ids[0]);
        assert_eq!(facts.diagnose(), Diagnosis::NoSpace);
        facts.corrupt.push(ids[1]);
        assert_eq!(facts.diagnose(), Diagnosis::Corrupt { member: ids[1] });
        facts.own.leader = None;
        assert_eq!(facts.diagnose(), Diagnosis::Electing { age: 0.0 });
        facts.members[1].failure = facts.members[2].failure;
        assert_eq!(
            facts.diagnose(),
            Diagnosis::NoQuorum {
                reached: 1,
                voters: 3,
                needed: 2
            }
        );
    }
}
