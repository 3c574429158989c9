//! Members that would harm the cluster which they are added to.
//!
//! No host runs etcd here, so the founders pose as a release of it when such a newcomer asks them.

use kvorum_member::cluster::{ClusterMember, MembershipChange, SERVER_VERSION, Version};
use kvorum_member::quota::Quota;
use kvorum_member::start::{Arrival, Neighbour, NeighbourStore};
use kvorum_proto::ids::MemberId;

use super::Site;
use super::host::{HostIndex, host_at, url};

/// What is wrong with a newcomer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// The other members run etcd 3.4.
    BesideOldEtcd,
    /// It is meant as a trial, but was added as a voter.
    TrialWithVote,
    /// Its quota has this many bytes, which the store has used up.
    SmallQuota(u64),
}

impl Site {
    /// Carries out [`Step::AskNeighbours`](kvorum_member::start::Step::AskNeighbours).
    pub(super) fn ask_neighbours(&self, index: HostIndex, arrival: &Arrival) -> Vec<Neighbour> {
        let (server, is_kvorum) = match self.hosts[index].settings.flaw {
            Some(Flaw::BesideOldEtcd) => (Version::v3(4), false),
            Some(Flaw::TrialWithVote) => (SERVER_VERSION, false),
            Some(Flaw::SmallQuota(_)) | None => (SERVER_VERSION, true),
        };
        let ask = |member: &ClusterMember| {
            let host = host_at(&member.peer_urls[0]).filter(|it| *it < self.hosts.len())?;
            let view = self.reach(index, host)?.core.applied_state().read_view();
            Some(Neighbour {
                url: url(host),
                server,
                cluster: view.cluster.version,
                is_kvorum,
                store: Some(NeighbourStore {
                    stored_bytes: view.keys.quota_bytes(),
                    quota: Quota::Unlimited,
                }),
            })
        };
        arrival.others.iter().filter_map(ask).collect()
    }

    /// Starts the spare host with a flaw. A voter that never starts may cost the quorum, so this ends a run.
    pub(super) fn add_unfit_newcomer(&mut self) {
        let (spare, founders) = (self.spare(), Vec::from_iter(0..self.founders));
        let leader = founders.iter().find_map(|index| {
            let core = &self.hosts[*index].process.as_ref()?.core;
            let stored_bytes = core.applied_state().read_view().keys.quota_bytes();
            core.status()
                .leadership
                .settled
                .then_some((*index, stored_bytes))
        });
        let Some((leader, stored_bytes)) = leader.filter(|_| self.is_whole()) else {
            return;
        };
        let flaws = [
            Flaw::BesideOldEtcd,
            Flaw::TrialWithVote,
            Flaw::SmallQuota(stored_bytes),
        ];
        let flaw = *self.random.pick(&flaws);
        let applies = flaw != Flaw::TrialWithVote && self.random.chance(1, 2);
        self.wipe(spare);
        let settings = &mut self.hosts[spare].settings;
        (settings.flaw, settings.is_replica) = (Some(flaw), flaw == Flaw::TrialWithVote);
        if applies {
            (settings.founders, settings.join) = (vec![spare], founders);
        } else {
            (settings.founders, settings.join) = ([founders, vec![spare]].concat(), Vec::new());
            // Otherwise it could apply as a learner before the cluster lists it.
            (settings.is_cluster_existing, settings.replaces_lost) = (true, false);
            let id = MemberId(self.next_serial());
            let added = ClusterMember::new(id, vec![url(spare)], flaw != Flaw::TrialWithVote);
            self.change_membership(leader, &MembershipChange::Add(added));
        }
        self.run_for_random(25, 30);
    }

    pub(super) fn check_newcomer(&mut self, index: HostIndex) {
        if let Some(flaw) = self.hosts[index].settings.flaw {
            let details = format!("host {index} starts in spite of {flaw:?}");
            self.violate("a newcomer must not harm the members that run", details);
        }
    }
}
