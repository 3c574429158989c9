//! The priorities drill: leader priorities under partial partitions, lag, joins and restarts, on the same hosts.

use std::collections::BTreeSet;

use kvorum_proto::etcdserverpb::LeaseGrantRequest;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;

use super::Site;
use super::host::HostIndex;

const KEEPS_SERVING: &str = "a move to a higher priority must not stop a member from serving";
const FREES_LEASES: &str = "moves to a higher priority must not keep a lease alive";

/// A move may rest on link probes from before a fault that is younger than this.
const NOTICE_TICKS: u64 = 25;
/// The time that a move may take.
const MOVE_TICKS: u64 = 10;
const LEASE_SECONDS: u64 = 40;
/// The first crash restarts the TTL, as it would without priorities. The rest is for that election.
const LEASE_TICKS_MAX: u64 = (LEASE_SECONDS + 10) * 10;

/// The faults that only this drill injects, and the move that it is watching.
#[derive(Default)]
pub(super) struct PriorityDrill {
    /// Senders and recipients between which messages are lost.
    pub(super) cut_links: BTreeSet<(HostIndex, HostIndex)>,
    /// This host's WAL makes no progress.
    pub(super) lagging: Option<HostIndex>,
    /// The tick at which the last move began.
    pub(super) moved_at: u64,
}

impl Site {
    pub(crate) fn run_with_priorities(&mut self) {
        self.is_rough = false;
        for host in &mut self.hosts {
            host.settings.leader_priority = Some(self.random.below(4));
            (host.settings.is_old_release, host.settings.replaces_lost) = (false, true);
        }
        self.run_until_whole("a new cluster must form");
        if self.random.chance(1, 5) {
            return self.abandon_lease_during_crash_loop();
        }
        for _ in 0..3 {
            self.change_faults();
            self.watch_moves();
        }
    }

    fn change_faults(&mut self) {
        self.priorities = PriorityDrill::default();
        let hosts = self.shuffled_hosts();
        match self.random.below(4) {
            0 if !self.hosts[self.spare()].is_enabled => {
                self.count("replicas added");
                self.start_replica();
            }
            1 => self.kill(hosts[1]),
            _ => {}
        }
        self.run_for_random(20, 30);
        self.move_leadership_to(hosts[0]);
        self.run_for_random(1, 30);
        self.priorities.lagging = self.random.chance(1, 4).then_some(hosts[2]);
        for _ in 0..self.random.below(self.founders as u64) {
            let spare = self.spare() as u64;
            let [from, to] = [(); 2].map(|()| self.random.between(0, spare) as HostIndex);
            self.priorities.cut_links.insert((from, to));
            if self.random.chance(1, 2) {
                self.priorities.cut_links.insert((to, from));
            }
        }
        let faults = (self.priorities.cut_links.clone(), self.priorities.lagging);
        self.note(|| format!("cut links and lagging host: {faults:?}"));
    }

    fn watch_moves(&mut self) {
        self.run_for_random(NOTICE_TICKS, NOTICE_TICKS);
        for _ in 0..80 {
            let before = self.serving_hosts();
            self.tick();
            if self.priorities.moved_at != self.ticks {
                continue;
            }
            self.count(match self.priorities.cut_links.is_empty() {
                true => "moves",
                false => "moves with cut links",
            });
            self.run_for_random(MOVE_TICKS, MOVE_TICKS);
            let after = self.serving_hosts();
            if !after.is_superset(&before) {
                self.violate(KEEPS_SERVING, format!("{before:?} served, now {after:?}"));
            }
        }
    }

    /// The hosts that follow a working leader, over a link that works both ways.
    fn serving_hosts(&self) -> BTreeSet<HostIndex> {
        let follows = |host, leader| {
            let pair = self.reach(leader, host).zip(self.reach(host, leader));
            pair.is_some_and(|(host, leader)| {
                leader.core.status().leadership.settled
                    && host.core.status().leadership.leader == leader.owner.node
                    && host.has_published()
            })
        };
        let hosts = || 0..=self.spare();
        hosts()
            .filter(|host| hosts().any(|it| follows(*host, it)))
            .collect()
    }

    fn abandon_lease_during_crash_loop(&mut self) {
        self.count("leases abandoned");
        let (preferred, witness) = (0, 1);
        self.kill(preferred);
        self.hosts[preferred].settings.leader_priority = Some(9);
        if !self.run_until(|site| site.leader() == Some(preferred)) {
            return self.violate(super::two_sites::PREFERRED_LEADS, String::new());
        }
        let leader = self.hosts[preferred].process.as_mut().expect("it leads");
        let ttl = LEASE_SECONDS as i64;
        leader.propose(Payload::LeaseGrant(LeaseGrantRequest { id: 1, ttl }));
        let has_lease = |site: &Self| {
            let process = site.hosts[witness].process.as_ref();
            process.is_some_and(|it| !it.core.applied_state().grants().is_empty())
        };
        assert!(self.run_until(has_lease), "a sound cluster grants a lease");
        self.crash_whenever_leading(preferred, LEASE_TICKS_MAX);
        if has_lease(self) {
            self.violate(FREES_LEASES, format!("its TTL is {LEASE_SECONDS} s"));
        }
    }
}
