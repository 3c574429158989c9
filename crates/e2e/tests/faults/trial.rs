//! A cluster under load, and the checks that apply to every fault.

use std::cell::Cell;
use std::net::SocketAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use kvorum_e2e::cluster::Cluster;
use kvorum_e2e::hosts::Hosts;
use kvorum_e2e::network::Network;
use kvorum_e2e::peers::{Subject, peer};
use kvorum_e2e::process::{Outcome, Process};
use kvorum_e2e::recorder::{Change, Load, Note, violations};

/// Requests per throughput measurement.
const REQUESTS_PER_FAULT: u64 = 300;
/// Minimum throughput during a fault on a fast machine.
const REQUESTS_PER_SECOND: f64 = 100.0;
/// On a slow machine, the minimum is the fault-free throughput divided by this. For comparison, eight workers
/// blocked by an unresponsive member complete only eight requests per second.
const USUAL_PART: f64 = 10.0;
/// A cluster that makes no progress for this long is considered hung.
const HANG: Duration = Duration::from_secs(120);
const LOOK: Duration = Duration::from_millis(5);
/// Limits how long etcdctl waits for an unresponsive member.
const ASK: &str = "--command-timeout=1s";

pub(crate) struct Trial {
    pub(crate) cluster: Cluster,
    pub(crate) network: Option<Network>,
    load: Load,
    name: &'static str,
    subject: Subject,
    balancer: Option<Process>,
    /// Accumulated over all runs of the Go client.
    told: Vec<String>,
    troubles: Vec<String>,
    /// Requests per second without a fault.
    usual: f64,
    /// Declared after `cluster` so that the processes are dropped first.
    hosts: Option<Hosts>,
}

/// The index of a faulty member, and how the fault appears to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sick {
    /// Killed or paused.
    Mute(usize),
    /// Reachable by clients, but cut off from the majority.
    Apart(usize),
}

impl Sick {
    fn place(self) -> usize {
        match self {
            Sick::Mute(member) | Sick::Apart(member) => member,
        }
    }
}

impl Trial {
    /// Starts directly connected members. Returns `None` if a binary is unavailable.
    pub(crate) fn start(
        name: &'static str,
        subject: Subject,
        members: usize,
        flags: &[&str],
    ) -> Option<Self> {
        let cluster = Cluster::start(&vec![subject; members], flags)?;
        Some(Self::on(name, subject, cluster))
    }

    /// Routes peer traffic through a network that can inject faults.
    pub(crate) fn start_apart(
        name: &'static str,
        subject: Subject,
        members: usize,
        flags: &[&str],
    ) -> Option<Self> {
        let mut cluster = Cluster::prepare(&vec![subject; members], flags)?;
        let network = Network::between(&mut cluster, 1);
        cluster.launch_all();
        let mut trial = Self::on(name, subject, cluster);
        trial.network = Some(network);
        Some(trial)
    }

    /// Gives each member its own network namespace. Returns `None` if namespaces are unavailable.
    pub(crate) fn start_on_hosts(
        name: &'static str,
        subject: Subject,
        members: usize,
        flags: &[&str],
    ) -> Option<Self> {
        let hosts = Hosts::new(members)?;
        let mut cluster = Cluster::prepare(&vec![subject; members], flags)?;
        cluster.settle(&hosts);
        cluster.launch_all();
        let mut trial = Self::on(name, subject, cluster);
        trial.hosts = Some(hosts);
        Some(trial)
    }

    /// Puts a running cluster under load.
    pub(crate) fn on(name: &'static str, subject: Subject, cluster: Cluster) -> Self {
        let mut trial = Self {
            load: Load::start_on(&members_at(&cluster), 1),
            cluster,
            network: None,
            name,
            subject,
            balancer: None,
            told: Vec::new(),
            troubles: Vec::new(),
            usual: 0.0,
            hosts: None,
        };
        trial.start_balancer();
        trial.usual = trial.rate();
        trial
    }

    /// Points the clients at the running members after a membership change.
    pub(crate) fn turn_to_all(&mut self) {
        self.load.turn_to(&members_at(&self.cluster));
        self.end_balancer();
        self.start_balancer();
        self.usual = self.rate();
    }

    fn start_balancer(&mut self) {
        let Some(program) = peer("client-go", "balancer") else {
            return;
        };
        let mut command = std::process::Command::new(program);
        command.arg(self.cluster.endpoints().join(","));
        self.balancer = Some(Process::spawn_with_input(&mut command));
    }

    pub(crate) fn network(&self) -> &Network {
        self.network.as_ref().expect("started with a faulty network")
    }

    pub(crate) fn hosts(&self) -> &Hosts {
        self.hosts.as_ref().expect("started in network namespaces")
    }

    pub(crate) fn leader_without(&self, excluded: &[usize]) -> usize {
        let healthy: Vec<usize> = (0..self.cluster.size())
            .filter(|member| !excluded.contains(member))
            .collect();
        self.cluster.leader_among(&healthy)
    }

    /// Checks that the majority sustains its throughput and that etcdctl reports the faulty members.
    pub(crate) fn endure(&self, description: &str, faulty: &[Sick]) {
        let before = self.load.acknowledged();
        self.wait("write", || self.load.acknowledged() > before);
        let (from, before) = (Instant::now(), self.load.answered());
        self.ask_tools(faulty);
        let with_tools = self.rate_since(from, before);
        let minimum = REQUESTS_PER_SECOND.min(self.usual / USUAL_PART);
        let best = self.fastest(minimum);
        eprintln!(
            "{}: {:?}: {description}: {with_tools:.0} requests/s during etcdctl checks, then {best:.0}; longest write gap {} ms",
            self.name,
            self.subject,
            self.load.take_longest_gap().as_millis()
        );
        assert!(
            best >= minimum,
            "{description}: {best} requests/s, expected at least {minimum}; baseline {}",
            self.usual
        );
    }

    fn rate_since(&self, from: Instant, before: u64) -> f64 {
        (self.load.answered() - before) as f64 / from.elapsed().as_secs_f64()
    }

    /// Measures until the rate reaches `minimum` or time runs out, because other processes can slow the
    /// machine temporarily.
    fn fastest(&self, minimum: f64) -> f64 {
        let started = Instant::now();
        let mut best = self.rate();
        while best < minimum && started.elapsed() < HANG {
            best = self.rate().max(best);
        }
        best
    }

    /// In requests per second.
    fn rate(&self) -> f64 {
        let (from, before) = (Instant::now(), self.load.answered());
        self.wait_for_requests(REQUESTS_PER_FAULT);
        self.rate_since(from, before)
    }

    pub(crate) fn recover(&self) -> usize {
        if let Some(network) = &self.network {
            network.heal();
        }
        if let Some(hosts) = &self.hosts {
            hosts.heal();
        }
        self.cluster.leader()
    }

    /// Runs the commands that an operator would use during a fault: status, member list, health and
    /// move-leader.
    fn ask_tools(&self, faulty: &[Sick]) {
        let cluster = &self.cluster;
        let faulty_indexes: Vec<usize> = faulty.iter().map(|faulty| faulty.place()).collect();
        let endpoint = |member| cluster.endpoint(member);
        let all: Vec<String> = (0..cluster.size()).map(endpoint).collect();
        let is_unresponsive = |member: &usize| faulty.contains(&Sick::Mute(*member));
        let etcdctl = |endpoints: &str, words: &[&str]| {
            cluster.etcdctl_at(endpoints, &[&[ASK], words].concat())
        };
        let healthy: Vec<usize> = (0..cluster.size())
            .filter(|member| !faulty_indexes.contains(member))
            .collect();
        let all_joined = all.join(",");
        let status = cluster.wait("status of all members", || {
            let status = etcdctl(&all_joined, &["endpoint", "status", "-w", "table"]);
            let has_row = |member: usize| status.stdout.contains(&format!(" {} ", all[member]));
            let as_expected = (0..all.len()).all(|member| has_row(member) != is_unresponsive(&member));
            as_expected.then_some(status)
        });
        let complete = !(0..all.len()).any(|member| is_unresponsive(&member));
        assert_eq!(status.code == Some(0), complete, "{status:?}");
        for member in (0..all.len()).filter(is_unresponsive) {
            let text = format!("Failed to get the status of endpoint {}", all[member]);
            assert!(status.stderr.contains(&text), "{status:?}");
        }
        // etcdctl uses the first endpoint it reaches, which may be faulty, so rotate the list.
        let rotation = Cell::new(0);
        let rotated_endpoints = || {
            let mut endpoints = all.clone();
            endpoints.rotate_left(rotation.replace(rotation.get() + 1) % all.len());
            endpoints.join(",")
        };
        let list = self.until_done("list of members", || etcdctl(&rotated_endpoints(), &["member", "list"]));
        assert_eq!(list.stdout.lines().count(), all.len(), "{list:?}");
        cluster.wait("health of all members", || {
            let health = etcdctl(&rotated_endpoints(), &["endpoint", "health", "--cluster"]);
            let text = [health.stdout.as_str(), health.stderr.as_str()].concat();
            let reports =
                |member: &usize, word: &str| text.contains(&format!("{} is {word}", all[*member]));
            let as_expected = healthy.iter().all(|member| reports(member, "healthy"))
                && faulty_indexes.iter().all(|member| reports(member, "unhealthy"));
            as_expected.then_some(())
        });
        if healthy.len() > 1 {
            let leader = cluster.leader_among(&healthy);
            let at = healthy.iter().position(|&member| member == leader);
            let next = healthy[(at.unwrap_or_default() + 1) % healthy.len()];
            self.move_leader(&healthy, next);
        }
    }

    /// Transfers leadership to `next`, using only the `healthy` members.
    pub(crate) fn move_leader(&self, healthy: &[usize], next: usize) {
        let joined: Vec<String> = healthy
            .iter()
            .map(|&member| self.cluster.endpoint(member))
            .collect();
        let joined = joined.join(",");
        let target = self.cluster.id(next);
        // On a busy machine an election may intervene, so retry.
        self.cluster.wait("expected leader", || {
            self.until_done("leadership transfer", || {
                self.cluster.leader_among(healthy);
                self.cluster
                    .etcdctl_at(&joined, &[ASK, "move-leader", &target])
            });
            (self.cluster.leader_among(healthy) == next).then_some(())
        });
    }

    /// etcdctl's balancer may pick a faulty member.
    fn until_done(&self, what: &str, mut command: impl FnMut() -> Outcome) -> Outcome {
        let started = Instant::now();
        loop {
            let outcome = command();
            if outcome.code == Some(0) {
                return outcome;
            }
            assert!(started.elapsed() < HANG, "no {what}: {outcome:?}");
            sleep(LOOK);
        }
    }

    /// Waits until `count` more requests have completed.
    pub(crate) fn wait_for_requests(&self, count: u64) {
        let goal = self.load.answered() + count;
        self.wait("response", || self.load.answered() >= goal);
    }

    fn wait(&self, what: &str, condition: impl Fn() -> bool) {
        self.cluster.wait(what, || condition().then_some(()));
    }

    /// Stops the Go client and saves its output.
    fn end_balancer(&mut self) {
        let Some(mut balancer) = self.balancer.take() else {
            return;
        };
        balancer.close_input();
        let ended = balancer.wait_exit(HANG);
        let lines = balancer.lines();
        if !ended.is_some_and(|(status, _)| status.success()) {
            let error = lines.last().cloned().unwrap_or_default();
            self.troubles
                .push(format!("the Go program: {ended:?}: {error}"));
        }
        self.told.extend(lines);
    }

    pub(crate) fn finish(mut self) {
        self.end_balancer();
        let answered = self.load.answered();
        let mut history = self.load.finish();
        history.workers.push(notes(&self.told));
        history.troubles.append(&mut self.troubles);
        let ends = self
            .told
            .iter()
            .filter_map(|line| line.strip_prefix("end: "));
        let ends: Vec<&str> = ends.collect();
        let (hash, revision) = self.cluster.same_hash();
        eprintln!(
            "{}: {:?}: {answered} requests answered, {} events to each watcher, all members have hash {hash} at \
             revision {revision}; Go client: {}",
            self.name,
            self.subject,
            history.events.len(),
            ends.join("; "),
        );
        let found = violations(&history);
        assert!(
            found.is_empty(),
            "{} violations:\n{}",
            found.len(),
            found.join("\n")
        );
    }
}

fn members_at(cluster: &Cluster) -> Vec<SocketAddr> {
    let running = (0..cluster.size()).filter(|&member| cluster.is_running(member));
    running.map(|member| cluster.client_address(member)).collect()
}

/// Converts the Go client's output into the history of one more worker.
fn notes(lines: &[String]) -> Vec<Note> {
    let mut notes = Vec::new();
    for line in lines {
        let words: Vec<&str> = line.split(' ').collect();
        match (words.as_slice(), notes.last_mut()) {
            (["put", key, value], _) => notes.push(Note::Write {
                condition: None,
                changes: vec![Change {
                    key: (*key).to_owned(),
                    value: Some((*value).to_owned()),
                    lease: 0,
                }],
                floor: 0,
                revision: None,
            }),
            (["done", number], Some(Note::Write { revision, .. })) => {
                *revision = number.parse().ok();
            }
            _ => {}
        }
    }
    notes
}
