//! A cluster under load, and the checks that apply to every fault.

use std::cell::Cell;
use std::net::SocketAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::hosts::NamespaceHosts;
use kvorum_e2e::network::FaultInjectingProxy;
use kvorum_e2e::peers::{ServerUnderTest, third_party_file};
use kvorum_e2e::process::{BackgroundProcess, ProcessOutput};
use kvorum_e2e::recorder::{PutOrDelete, RecordedOperation, RecordingWorkload, find_violations};

use crate::faults::worker_threads::launch_with_varied_worker_threads;

/// Requests per throughput measurement.
const REQUESTS_PER_FAULT: u64 = 300;
/// Minimum throughput during a fault on a fast machine.
const REQUESTS_PER_SECOND: f64 = 100.0;
/// On a slow machine, the minimum throughput during a fault is the fault-free throughput divided by this. For
/// comparison, eight workers blocked by an unresponsive member complete only eight requests per second.
const SLOWDOWN_MAX: f64 = 10.0;
/// A cluster that makes no progress for this long is considered hung.
const HANG_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Limits how long etcdctl waits for an unresponsive member.
const SHORT_TIMEOUT_FLAG: &str = "--command-timeout=1s";

pub(crate) struct ClusterUnderLoad {
    pub(crate) cluster: TestCluster,
    pub(crate) network: Option<FaultInjectingProxy>,
    load: RecordingWorkload,
    name: &'static str,
    subject: ServerUnderTest,
    go_client: Option<BackgroundProcess>,
    /// The output of all runs of the Go client.
    go_client_output: Vec<String>,
    go_client_errors: Vec<String>,
    /// Requests per second without a fault.
    baseline_rate: f64,
    /// Declared after `cluster` so that the processes are dropped first.
    hosts: Option<NamespaceHosts>,
}

/// The index of a faulty member, and how the fault appears to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultyMember {
    /// The member was killed or paused.
    Unresponsive(usize),
    /// The member is reachable by clients, but cut off from the majority.
    Partitioned(usize),
}

impl FaultyMember {
    fn member_index(self) -> usize {
        match self {
            FaultyMember::Unresponsive(member) | FaultyMember::Partitioned(member) => member,
        }
    }
}

impl ClusterUnderLoad {
    /// Starts a cluster whose members connect without a fault-injecting proxy. Returns `None` if a binary is
    /// unavailable.
    pub(crate) fn start(
        name: &'static str,
        subject: ServerUnderTest,
        members: usize,
        flags: &[&str],
    ) -> Option<Self> {
        let mut cluster = TestCluster::new_unstarted(&vec![subject; members], flags)?;
        launch_with_varied_worker_threads(&mut cluster);
        Some(Self::from_running_cluster(name, subject, cluster))
    }

    /// Routes peer traffic through a network that can inject faults.
    pub(crate) fn start_with_faulty_network(
        name: &'static str,
        subject: ServerUnderTest,
        members: usize,
        flags: &[&str],
    ) -> Option<Self> {
        let mut cluster = TestCluster::new_unstarted(&vec![subject; members], flags)?;
        let network = FaultInjectingProxy::between_members(&mut cluster, 1);
        launch_with_varied_worker_threads(&mut cluster);
        let mut trial = Self::from_running_cluster(name, subject, cluster);
        trial.network = Some(network);
        Some(trial)
    }

    /// Gives each member its own network namespace. Returns `None` if namespaces are unavailable.
    pub(crate) fn start_in_network_namespaces(
        name: &'static str,
        subject: ServerUnderTest,
        members: usize,
        flags: &[&str],
    ) -> Option<Self> {
        let hosts = NamespaceHosts::new(members)?;
        let mut cluster = TestCluster::new_unstarted(&vec![subject; members], flags)?;
        cluster.assign_network_namespaces(&hosts);
        launch_with_varied_worker_threads(&mut cluster);
        let mut trial = Self::from_running_cluster(name, subject, cluster);
        trial.hosts = Some(hosts);
        Some(trial)
    }

    /// Puts a running cluster under load.
    pub(crate) fn from_running_cluster(
        name: &'static str,
        subject: ServerUnderTest,
        cluster: TestCluster,
    ) -> Self {
        let mut trial = Self {
            load: RecordingWorkload::start_on_cluster(&running_client_addresses(&cluster), 1),
            cluster,
            network: None,
            name,
            subject,
            go_client: None,
            go_client_output: Vec::new(),
            go_client_errors: Vec::new(),
            baseline_rate: 0.0,
            hosts: None,
        };
        trial.start_go_client();
        trial.baseline_rate = trial.measure_request_rate();
        trial
    }

    /// Points the clients at the running members after a membership change.
    pub(crate) fn retarget_clients_and_measure_baseline(&mut self) {
        self.load
            .set_target_members(&running_client_addresses(&self.cluster));
        self.stop_go_client();
        self.start_go_client();
        self.baseline_rate = self.measure_request_rate();
    }

    fn start_go_client(&mut self) {
        let Some(program) = third_party_file("client-go", "balancer") else {
            return;
        };
        let mut command = std::process::Command::new(program);
        command.arg(self.cluster.endpoints().join(","));
        self.go_client = Some(BackgroundProcess::spawn_with_input(&mut command));
    }

    pub(crate) fn network(&self) -> &FaultInjectingProxy {
        self.network
            .as_ref()
            .expect("started with a faulty network")
    }

    pub(crate) fn hosts(&self) -> &NamespaceHosts {
        self.hosts.as_ref().expect("started in network namespaces")
    }

    pub(crate) fn wait_for_leader_excluding(&self, excluded: &[usize]) -> usize {
        let healthy: Vec<usize> = (0..self.cluster.size())
            .filter(|member| !excluded.contains(member))
            .collect();
        self.cluster.wait_for_leader_among(&healthy)
    }

    /// Checks that the majority sustains its throughput and that etcdctl reports the faulty members.
    pub(crate) fn assert_available(&self, description: &str, faulty: &[FaultyMember]) {
        let before = self.load.acknowledged_writes();
        self.wait_until("write", || self.load.acknowledged_writes() > before);
        let (from, before) = (Instant::now(), self.load.completed_requests());
        self.check_etcdctl_during_fault(faulty);
        let with_tools = self.request_rate_since(from, before);
        let minimum = REQUESTS_PER_SECOND.min(self.baseline_rate / SLOWDOWN_MAX);
        let best = self.measure_rate_until_minimum_is_reached(minimum);
        eprintln!(
            "{}: {:?}: {description}: {with_tools:.0} requests/s during etcdctl checks, then {best:.0}; longest write gap {} ms",
            self.name,
            self.subject,
            self.load.take_longest_write_gap().as_millis()
        );
        assert!(
            best >= minimum,
            "{description}: {best} requests/s, expected at least {minimum}; baseline {}",
            self.baseline_rate
        );
    }

    fn request_rate_since(&self, from: Instant, before: u64) -> f64 {
        (self.load.completed_requests() - before) as f64 / from.elapsed().as_secs_f64()
    }

    /// Measures until the rate reaches `minimum` or time runs out, because other processes can slow the
    /// machine temporarily.
    fn measure_rate_until_minimum_is_reached(&self, minimum: f64) -> f64 {
        let started = Instant::now();
        let mut best = self.measure_request_rate();
        while best < minimum && started.elapsed() < HANG_TIMEOUT {
            best = self.measure_request_rate().max(best);
        }
        best
    }

    /// Measures the workload's throughput in requests per second.
    fn measure_request_rate(&self) -> f64 {
        let (from, before) = (Instant::now(), self.load.completed_requests());
        self.wait_for_requests(REQUESTS_PER_FAULT);
        self.request_rate_since(from, before)
    }

    pub(crate) fn heal_and_wait_for_leader(&self) -> usize {
        if let Some(network) = &self.network {
            network.heal();
        }
        if let Some(hosts) = &self.hosts {
            hosts.heal();
        }
        self.cluster.wait_for_leader()
    }

    /// Runs the commands that an operator would use during a fault: status, member list, health and
    /// move-leader.
    fn check_etcdctl_during_fault(&self, faulty: &[FaultyMember]) {
        let cluster = &self.cluster;
        let faulty_indexes: Vec<usize> =
            faulty.iter().map(|faulty| faulty.member_index()).collect();
        let endpoint = |member| cluster.endpoint(member);
        let all: Vec<String> = (0..cluster.size()).map(endpoint).collect();
        let is_unresponsive =
            |member: &usize| faulty.contains(&FaultyMember::Unresponsive(*member));
        let etcdctl = |endpoints: &str, words: &[&str]| {
            cluster.etcdctl_at(endpoints, &[&[SHORT_TIMEOUT_FLAG], words].concat())
        };
        let healthy: Vec<usize> = (0..cluster.size())
            .filter(|member| !faulty_indexes.contains(member))
            .collect();
        let all_joined = all.join(",");
        let status = cluster.poll_until("status of all members", || {
            let status = etcdctl(&all_joined, &["endpoint", "status", "-w", "table"]);
            let has_row = |member: usize| status.stdout.contains(&format!(" {} ", all[member]));
            let as_expected =
                (0..all.len()).all(|member| has_row(member) != is_unresponsive(&member));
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
        let list = self.retry_until_success("list of members", || {
            etcdctl(&rotated_endpoints(), &["member", "list"])
        });
        assert_eq!(list.stdout.lines().count(), all.len(), "{list:?}");
        cluster.poll_until("health of all members", || {
            let health = etcdctl(&rotated_endpoints(), &["endpoint", "health", "--cluster"]);
            let text = [health.stdout.as_str(), health.stderr.as_str()].concat();
            let reports =
                |member: &usize, word: &str| text.contains(&format!("{} is {word}", all[*member]));
            let as_expected = healthy.iter().all(|member| reports(member, "healthy"))
                && faulty_indexes
                    .iter()
                    .all(|member| reports(member, "unhealthy"));
            as_expected.then_some(())
        });
        if healthy.len() > 1 {
            let leader = cluster.wait_for_leader_among(&healthy);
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
        let target = self.cluster.member_id_hex(next);
        // On a busy machine an election may intervene, so retry.
        self.cluster.poll_until("expected leader", || {
            self.retry_until_success("leadership transfer", || {
                self.cluster.wait_for_leader_among(healthy);
                self.cluster
                    .etcdctl_at(&joined, &[SHORT_TIMEOUT_FLAG, "move-leader", &target])
            });
            (self.cluster.wait_for_leader_among(healthy) == next).then_some(())
        });
    }

    /// Retries an etcdctl command until it succeeds, because its balancer may pick a faulty member.
    fn retry_until_success(
        &self,
        what: &str,
        mut command: impl FnMut() -> ProcessOutput,
    ) -> ProcessOutput {
        let started = Instant::now();
        loop {
            let outcome = command();
            if outcome.code == Some(0) {
                return outcome;
            }
            assert!(started.elapsed() < HANG_TIMEOUT, "no {what}: {outcome:?}");
            sleep(POLL_INTERVAL);
        }
    }

    /// Waits until `count` more requests have completed.
    pub(crate) fn wait_for_requests(&self, count: u64) {
        let goal = self.load.completed_requests() + count;
        self.wait_until("response", || self.load.completed_requests() >= goal);
    }

    fn wait_until(&self, what: &str, condition: impl Fn() -> bool) {
        self.cluster.poll_until(what, || condition().then_some(()));
    }

    /// Stops the Go client and saves its output.
    fn stop_go_client(&mut self) {
        let Some(mut balancer) = self.go_client.take() else {
            return;
        };
        balancer.close_input();
        let ended = balancer.wait_exit(HANG_TIMEOUT);
        let lines = balancer.output_lines();
        if !ended.is_some_and(|(status, _)| status.success()) {
            let error = lines.last().cloned().unwrap_or_default();
            self.go_client_errors
                .push(format!("the Go program: {ended:?}: {error}"));
        }
        self.go_client_output.extend(lines);
    }

    pub(crate) fn stop_and_check_history(mut self) {
        self.stop_go_client();
        let answered = self.load.completed_requests();
        let mut history = self.load.stop_and_collect();
        history
            .workers
            .push(parse_go_client_history(&self.go_client_output));
        history.errors.append(&mut self.go_client_errors);
        let ends = self
            .go_client_output
            .iter()
            .filter_map(|line| line.strip_prefix("end: "));
        let ends: Vec<&str> = ends.collect();
        let (hash, revision) = self.cluster.wait_for_equal_hashes();
        eprintln!(
            "{}: {:?}: {answered} requests answered, {} events to each watcher, all members have hash {hash} at \
             revision {revision}; Go client: {}",
            self.name,
            self.subject,
            history.events.len(),
            ends.join("; "),
        );
        let found = find_violations(&history);
        assert!(
            found.is_empty(),
            "{} violations:\n{}",
            found.len(),
            found.join("\n")
        );
    }
}

fn running_client_addresses(cluster: &TestCluster) -> Vec<SocketAddr> {
    let running = (0..cluster.size()).filter(|&member| cluster.is_running(member));
    running
        .map(|member| cluster.client_address(member))
        .collect()
}

/// Converts the Go client's output into the history of one more worker.
fn parse_go_client_history(lines: &[String]) -> Vec<RecordedOperation> {
    let mut notes = Vec::new();
    for line in lines {
        let words: Vec<&str> = line.split(' ').collect();
        match (words.as_slice(), notes.last_mut()) {
            (["put", key, value], _) => notes.push(RecordedOperation::Write {
                condition: None,
                changes: vec![PutOrDelete {
                    key: (*key).to_owned(),
                    value: Some((*value).to_owned()),
                    lease: 0,
                }],
                floor: 0,
                revision: None,
            }),
            (["done", number], Some(RecordedOperation::Write { revision, .. })) => {
                *revision = number.parse().ok();
            }
            _ => {}
        }
    }
    notes
}
