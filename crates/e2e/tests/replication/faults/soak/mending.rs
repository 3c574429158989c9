//! Ends the faults, and brings the membership in line with the operator's wishes by the manual's remedies.

use std::time::Duration;

use kvorum_e2e::machine_time::StallTolerantStopwatch;
use kvorum_proto::etcdserverpb::{Member, MemberListRequest, MemberListResponse};

use super::checks::metric;
use super::site::{Site, host_name};
use super::supervisor::{BOUND, Service};
use super::truth::{Disk, HOSTS, Host, Role, Trouble, Vote};

/// How long the operator watches a member with the wrong data before replacing it.
const PATIENCE: Duration = Duration::from_secs(15);

fn is_on(member: &Member, host: usize) -> bool {
    member
        .peer_ur_ls
        .iter()
        .any(|url| url.contains(&host_name(host)))
}

impl Site {
    /// Decides that a spare host is to be a member.
    pub(super) fn enroll(&mut self, host: usize, role: Role) {
        self.power_off(host);
        self.empty_disk(host);
        self.services[host] = Service::default();
        self.services[host].is_newcomer = true;
        let truth = &mut self.truth.hosts[host];
        (truth.role, truth.disk) = (Some(role), Disk::Lost);
        if role == Role::Voter {
            truth.vote = Vote::Maybe;
        }
        if self.layout.replaces_lost {
            self.start_service(host);
        }
    }

    pub(super) fn end_faults(&mut self) {
        self.network.heal();
        self.name_servers.iter().for_each(|it| it.set_silent(false));
        self.truth.lacks_names = false;
        self.disk_faults.clear();
        self.bucket.set_broken(false);
        for host in 0..HOSTS {
            self.set_clock(host, "+0");
            self.set_frozen(host, false);
            let was_down = std::mem::take(&mut self.truth.hosts[host].trouble) == Trouble::Down;
            let service = &self.services[host];
            if was_down
                && !service.is_enabled
                && !service.is_held
                && service.exits.last() != Some(&0)
            {
                self.start_service(host);
            }
        }
    }

    /// Works on the membership during the faults, for as long as an operator would wait.
    pub(super) fn try_to_mend(&mut self) {
        if self.truth.must_serve() {
            self.wait_up_to(Duration::from_secs(20), |site| site.mend(false));
        }
    }

    /// Waits until all members serve in their roles. No fault may be active.
    pub(super) fn settle(&mut self) {
        self.truth
            .hosts
            .iter_mut()
            .for_each(|it| it.is_busy = false);
        let waited = StallTolerantStopwatch::start();
        // Members get in one at a time.
        let limit = BOUND
            * self
                .truth
                .select(|it| it.is_member() && it.disk != Disk::Current)
                .len()
                .max(1) as u32;
        let is_settled = self.wait_up_to(limit + PATIENCE, |site| {
            site.mend(waited.elapsed() > PATIENCE)
        });
        let silent = Vec::from_iter(
            self.truth
                .select(Host::is_member)
                .into_iter()
                .filter(|&host| !self.serves(host)),
        );
        assert!(
            is_settled,
            "no return: hosts {silent:?} do not serve; members are {:?}",
            self.member_list()
        );
    }

    fn member_list(&self) -> Option<Vec<Member>> {
        let request = MemberListRequest { linearizable: true };
        let list = |host| self.call::<MemberListResponse>(host, "Cluster/MemberList", &request);
        Some(
            self.truth
                .select(Host::is_healthy)
                .into_iter()
                .find_map(list)?
                .members,
        )
    }

    /// Takes one step for each host that has no trouble, and returns whether none was needed.
    fn mend(&mut self, is_impatient: bool) -> bool {
        let Some(members) = self.member_list() else {
            return false;
        };
        let mut is_done = true;
        for host in self.truth.select(|it| !it.is_busy) {
            let (member, truth) = (
                members.iter().find(|it| is_on(it, host)),
                self.truth.hosts[host],
            );
            is_done &= match truth.role {
                None => self.mend_spare(host, member),
                Some(_) if truth.trouble > Trouble::None => true,
                Some(role) => self.mend_member((host, role), member, &members, is_impatient),
            };
        }
        is_done
    }

    fn last_logged(&self, host: usize, text: &str) -> bool {
        let line = self.cluster.log_lines(host).pop();
        line.is_some_and(|it| it.contains(text))
    }

    /// Follows the remedy that a waiting member names.
    fn help_applicant(&mut self, host: usize) {
        if self.last_logged(host, "stop the wrong one") {
            // A forgotten host may still run the cluster from before a recovery.
            for spare in self.truth.select(|it| it.role.is_none()) {
                self.power_off(spare);
            }
        } else if self.last_logged(host, "the URL needs https") {
            // Each start has the current URLs.
            self.restart_service(host);
        }
    }

    /// While clients must log in, a member joins only through a peer port with TLS.
    fn finish_switch_to_tls(&mut self) {
        for host in self.truth.select(Host::is_member) {
            if self.cluster.peer_url(host).starts_with("http:") {
                let url = self.cluster.toggle_peer_tls(host);
                eprintln!("    back to {url}");
                self.restart_service(host);
            }
        }
    }

    fn mend_spare(&mut self, host: usize, member: Option<&Member>) -> bool {
        if let Some(member) = member {
            self.etcdctl(&format!("member remove {:x}", member.id));
            return false;
        }
        self.truth.hosts[host].vote = Vote::No;
        // The operator forgets to disable it.
        true
    }

    fn mend_member(
        &mut self,
        (host, role): (usize, Role),
        member: Option<&Member>,
        members: &[Member],
        is_impatient: bool,
    ) -> bool {
        let (disk, service, url) = (
            self.truth.hosts[host].disk,
            &self.services[host],
            self.cluster.peer_url(host),
        );
        let is_by_hand =
            disk != Disk::Current && (disk == Disk::Wrong || !self.layout.replaces_lost);
        let has_given_up = service.exits.last() == Some(&0) || service.exits.len() >= 3;
        let is_own = |member: &Member| {
            self.status(host)
                .and_then(|it| it.header)
                .is_some_and(|it| it.member_id == member.id)
        };
        let is_listed = member.is_some_and(is_own);
        match member {
            Some(member) if member.peer_ur_ls != [url.clone()] => {
                self.etcdctl(&format!("member update {:x} --peer-urls {url}", member.id));
            }
            Some(member) if is_listed && member.is_learner && role == Role::Voter => {
                if is_by_hand {
                    self.etcdctl(&format!("member promote {:x}", member.id));
                }
            }
            Some(member) if is_listed && self.serves(host) => {
                assert_eq!(
                    member.is_learner,
                    role == Role::Replica,
                    "wrong role: of n{host}"
                );
                let truth = &mut self.truth.hosts[host];
                (truth.disk, truth.vote) = (
                    Disk::Current,
                    if member.is_learner {
                        Vote::No
                    } else {
                        Vote::Yes
                    },
                );
                self.services[host].settings.remove("initial-cluster");
                return true;
            }
            // It has started while all voters ran etcd, and only its next start makes it a replica.
            _ if is_impatient && metric(self, host, "kvorum_trial_active") == Some(1.0) => {
                self.restart_service(host);
            }
            _ if is_impatient && self.last_logged(host, "use https peer URLs") => {
                self.finish_switch_to_tls();
            }
            _ if !is_by_hand => {
                if is_impatient {
                    self.help_applicant(host);
                }
            }
            // It has been added by hand, and has yet to start.
            Some(member)
                if member.name.is_empty()
                    && !self.layout.replaces_lost
                    && (!service.is_enabled || has_given_up) =>
            {
                let hosts = Vec::from_iter(
                    (0..HOSTS).filter(|&it| members.iter().any(|member| is_on(member, it))),
                );
                self.enroll(host, role);
                let list = self.initial_cluster(&hosts);
                self.services[host].settings.insert("initial-cluster", list);
                self.start_service(host);
            }
            _ if service.is_enabled && !has_given_up && !(is_impatient && disk == Disk::Wrong) => {}
            Some(member) => {
                self.power_off(host);
                self.etcdctl(&format!("member remove {:x}", member.id));
            }
            None if self.layout.replaces_lost => self.enroll(host, role),
            None => {
                self.enroll(host, role);
                self.etcdctl(&format!("member add n{host} --learner --peer-urls {url}"));
            }
        }
        false
    }
}
