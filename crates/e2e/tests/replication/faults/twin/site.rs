//! One of the three clusters of a cell: its hosts, and the supervisor that restarts its members.
//!
//! Each host has its own network, resolver, disk and memory limit. Members get only the flags that form the cluster.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::block_on;
use kvorum_e2e::hosts::NamespaceHosts;
use kvorum_e2e::hung_disk::HungDisk;
use kvorum_e2e::memory_guard::MemoryCgroup;
use kvorum_e2e::name_server::{NameServer, RunningNameServer};
use kvorum_e2e::peers::{ServerUnderTest, record_skip};
use kvorum_e2e::small_disk::SmallDisk;
use kvorum_proto::etcdserverpb::{MemberAddRequest, MemberAddResponse};

use super::bad_client::BadClient;
use super::cell::{Cell, Group, How, Victims, What, When};
use super::large_store;
use super::load::unix_millis;
use super::probe::{self, ClientPort};
use crate::faults::fake_clock;

/// The hosts, by their role when the fault begins.
pub(super) const LEADER: usize = 0;
pub(super) const FOLLOWER: usize = 1;
pub(super) const OTHER_FOLLOWER: usize = 2;
pub(super) const LEARNER: usize = 3;
pub(super) const FOUNDERS: [usize; 3] = [LEADER, FOLLOWER, OTHER_FOLLOWER];
pub(super) const HOSTS: usize = 4;

const MEMORY_BYTES: u64 = 128 << 20;
pub(super) const TIGHT_MEMORY_BYTES: u64 = 48 << 20;
pub(super) const DISK_BYTES: u64 = 1 << 30;
/// Few inodes are quick to use up.
const MKFS_OPTIONS: [&str; 2] = ["-N", "1024"];
/// The keys that each store has from the beginning.
pub(super) const STOCK_PREFIX: &str = "stock/";
const STOCK_KEYS: usize = 32;
const STOCK_VALUE_BYTES: usize = 64 << 10;
const WRITES_AT_ONCE: usize = 128;
const RESTART_DELAY: Duration = Duration::from_secs(2);
/// Members have short names. As in a pod, these are not in the first domain of the search list.
const SEARCH_LIST: [&str; 2] = ["apps.test", "kvorum.test"];
/// Waits while the file in its first argument exists, and then becomes the command in the others.
const WAIT_AT_GATE: &str = r#"while [ -e "$0" ]; do sleep 0.02; done; exec "$@""#;

/// The servers of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lineup {
    Etcd,
    Kvorum,
    /// One Kvorum member among etcd's.
    Mixed,
    /// Voters of this etcd release and a Kvorum learner, with https URLs.
    Trial(ServerUnderTest),
}

pub(super) struct Host {
    pub(super) disk_fault: Option<HungDisk>,
    /// The hard limit of open files for the next start, if it is not the test's own.
    pub(super) open_files_max: Option<u64>,
    /// When the supervisor starts the member, if it is not running. `None` means never.
    start_at: Option<Instant>,
    prefix: Vec<String>,
}

/// Fields are dropped in this order: tracers before members, and members before what they use.
pub(super) struct Site {
    pub(super) cell: Cell,
    pub(super) lineup: Lineup,
    /// The clients that are a fault, each with its kind.
    pub(super) bad_clients: Vec<(What, BadClient)>,
    pub(super) lost_distant_leases: Arc<AtomicU64>,
    pub(super) hosts: Vec<Host>,
    pub(super) cluster: TestCluster,
    pub(super) disks: Vec<SmallDisk>,
    pub(super) cgroups: Vec<MemoryCgroup>,
    /// The victims use the first. That of a majority is everybody's.
    pub(super) name_servers: [RunningNameServer; 2],
    pub(super) network: NamespaceHosts,
    /// The member ID of the learner, until it is promoted.
    pub(super) learner_id: Option<u64>,
    /// The members that have exited without being told to.
    pub(super) dead: BTreeSet<usize>,
    /// What has happened when, for a person who reads the logs.
    pub(super) diary: Vec<String>,
}

impl Cell {
    /// The hosts of the first fault.
    pub(super) fn victim_hosts(self) -> &'static [usize] {
        match self.victims {
            Victims::Leader => &[LEADER],
            Victims::Follower => &[FOLLOWER],
            Victims::Learner => &[LEARNER],
            Victims::Majority => &[LEADER, FOLLOWER],
        }
    }

    pub(super) fn is_victim(self, host: usize) -> bool {
        self.faults().any(|it| it.victim_hosts().contains(&host))
    }

    pub(super) fn member_hosts(self) -> std::ops::Range<usize> {
        let has_learner = self.is_victim(LEARNER) || self.when == When::Membership;
        0..FOUNDERS.len() + usize::from(has_learner)
    }

    /// A start reads the whole store, so its need for memory shows only with one that does not fit.
    fn has_large_store(self) -> bool {
        (self.what, self.how, self.when) == (What::Memory, How::Tight, When::Start)
    }

    /// The limit of a host without a fault.
    pub(super) fn memory_bytes(self) -> u64 {
        match self.has_large_store() {
            // etcd loads the whole history for each watch that begins at the first revision.
            true => 4 * MEMORY_BYTES,
            false => MEMORY_BYTES,
        }
    }

    /// Members find each other in `/etc/hosts` where a link between them fails, and otherwise by DNS.
    fn has_hosts_file(self) -> bool {
        self.faults()
            .any(|it| it.what.group() == Group::Network && it.what != What::NameServer)
    }

    /// Where the mixed cluster has its Kvorum member. The trouble of a host spreads from the victim. That of a process or
    /// a link is for the leader to handle.
    fn kvorum_host(self) -> usize {
        match self.what {
            What::Process | What::Inbound | What::Outbound | What::OneLink => LEADER,
            _ => self.victim_hosts()[0],
        }
    }
}

impl Site {
    /// Starts the cluster and writes its stock. Records a skip if the machine cannot run it.
    pub(super) fn start(cell: Cell, lineup: Lineup) -> Option<Self> {
        let mut site = Self::new_unstarted(cell, lineup)?;
        site.found_cluster();
        Some(site)
    }

    pub(super) fn new_unstarted(cell: Cell, lineup: Lineup) -> Option<Self> {
        let servers: [_; HOSTS] = std::array::from_fn(|host| match lineup {
            Lineup::Kvorum => ServerUnderTest::Kvorum,
            // In the cells about a start, that start is the switch to Kvorum.
            Lineup::Mixed if host == cell.kvorum_host() && !Self::switches(cell) => {
                ServerUnderTest::Kvorum
            }
            Lineup::Etcd | Lineup::Mixed => ServerUnderTest::Official371,
            Lineup::Trial(_) if host == LEARNER => ServerUnderTest::Kvorum,
            Lineup::Trial(release) => release,
        });
        let mut network = NamespaceHosts::new(HOSTS)?;
        // In the other cells, members would escape a throttle through IPv6.
        if cell.has_fault(What::Ipv4) && !network.enable_ipv6() {
            record_skip("ipv6", "the hosts have only IPv4");
            return None;
        }
        let mut cluster = TestCluster::new_unstarted(&servers, &[])?;
        cluster.assign_network_namespaces(&network);
        (0..HOSTS).for_each(|host| cluster.set_host_name(host, &format!("n{host}")));
        if matches!(lineup, Lineup::Trial(_)) {
            cluster.enable_peer_tls();
        }
        let resolvers = [
            network.add_test_process_address(),
            network.test_process_address(),
        ];
        let mut site = Self {
            cell,
            lineup,
            bad_clients: Vec::new(),
            lost_distant_leases: Arc::default(),
            hosts: Vec::new(),
            cluster,
            disks: Vec::new(),
            cgroups: Vec::new(),
            name_servers: [
                start_name_server(&network, &resolvers[0])?,
                start_name_server(&network, &resolvers[1])?,
            ],
            network,
            learner_id: None,
            dead: BTreeSet::new(),
            diary: Vec::new(),
        };
        let fault = cell
            .faults()
            .find(|it| it.what == What::NameServer)
            .unwrap_or(cell);
        for host in cell.member_hosts() {
            let uses_first =
                fault.victims == Victims::Majority || fault.victim_hosts().contains(&host);
            site.add_host(host, &resolvers[usize::from(!uses_first)])?;
        }
        Some(site)
    }

    fn switches(cell: Cell) -> bool {
        cell.when == When::Start && cell.victim_hosts().contains(&cell.kvorum_host())
    }

    fn add_host(&mut self, host: usize, name_server: &str) -> Option<()> {
        let disk = SmallDisk::mount_with_options(
            &mut self.cluster,
            host,
            DISK_BYTES,
            &MKFS_OPTIONS,
            "twin_hosts",
        )?;
        // Otherwise each sync would wait for the machine's own disk, and so for whatever else writes to that.
        let data = self.cluster.data_directory(host);
        disk.change_mounts(&format!("mount -o remount,nobarrier {}", data.display()));
        self.configure_resolver(&disk, host, name_server);
        let cgroup = MemoryCgroup::new(self.cell.memory_bytes())?;
        let gate = self.gate().display().to_string();
        let mut prefix = Vec::from(["sh", "-c", WAIT_AT_GATE, &gate].map(str::to_owned));
        prefix.extend(self.network.network_only_prefix(host));
        prefix.extend(disk.command_prefix());
        prefix.extend(cgroup.command_prefix());
        if self.cell.has_fault(What::Clock) {
            prefix.extend(fake_clock::command_prefix(&self.cluster, host, &[])?);
        }
        let listed = (0..HOSTS).filter(|&it| it != LEARNER || host == LEARNER);
        let list = Vec::from_iter(listed.map(|it| format!("n{it}={}", self.cluster.peer_url(it))));
        let state = if host == LEARNER { "existing" } else { "new" };
        let flags = [
            "--initial-cluster",
            &list.join(","),
            "--initial-cluster-state",
            state,
        ];
        self.cluster.replace_flags(host, &flags);
        if self.cell.has_large_store() && host != LEARNER {
            large_store::restore(
                &self.cluster,
                host,
                &disk,
                &list.join(","),
                TIGHT_MEMORY_BYTES,
            )?;
        }
        self.hosts.push(Host {
            disk_fault: None,
            open_files_max: None,
            start_at: None,
            prefix,
        });
        self.disks.push(disk);
        self.cgroups.push(cgroup);
        Some(())
    }

    /// Hides the machine's own settings. As in a container image, `host.conf` sets nothing.
    fn configure_resolver(&self, disk: &SmallDisk, host: usize, name_server: &str) {
        let search = SEARCH_LIST.join(" ");
        let mut names = "127.0.0.1 localhost\n".to_owned();
        if self.cell.has_hosts_file() {
            for peer in 0..HOSTS {
                names += &format!("{} n{peer}\n", self.network.address(peer));
                if self.cell.has_fault(What::Ipv4) {
                    names += &format!("{} n{peer}\n", self.network.ipv6_address(peer));
                }
            }
        }
        let mut script =
            "[ ! -e /etc/host.conf ] || mount --bind /dev/null /etc/host.conf".to_owned();
        for (name, text) in [
            (
                "resolv.conf",
                format!("search {search}\nnameserver {name_server}\n"),
            ),
            ("hosts", names),
        ] {
            let file = self.cluster.folder().join(format!("n{host}-{name}"));
            fs::write(&file, text).expect("the test's folder is writable");
            script += &format!("; mount --bind {} /etc/{name}", file.display());
        }
        disk.change_mounts(&script);
    }

    pub(super) fn found_cluster(&mut self) {
        FOUNDERS
            .into_iter()
            .for_each(|host| self.start_member(host));
        FOUNDERS
            .into_iter()
            .for_each(|host| self.cluster.wait_ready(host));
        self.cluster.move_leader_to(LEADER);
        self.write_keys(STOCK_PREFIX, STOCK_KEYS, STOCK_VALUE_BYTES);
    }

    /// Adds the learner, if the cell has one and the cluster does not. It starts only now if its joining is not the subject of the cell.
    pub(super) fn add_learner(&mut self) {
        if !self.cell.member_hosts().contains(&LEARNER) || self.learner_id.is_some() {
            return;
        }
        let request = MemberAddRequest {
            peer_ur_ls: vec![self.cluster.peer_url(LEARNER)],
            is_learner: true,
        };
        // This is refused until the members have been connected for five seconds.
        let added = self.cluster.poll_until("the learner to be added", || {
            probe::call::<MemberAddResponse>(
                &self.client_port(LEADER),
                "Cluster/MemberAdd",
                &request,
                Duration::from_secs(60),
            )?
            .member
        });
        self.learner_id = Some(added.id);
        if self.cell.when != When::Membership {
            self.start_member(LEARNER);
            self.cluster.wait_ready(LEARNER);
        }
    }

    /// Writes through the leader, and repeats what fails on a busy machine.
    pub(super) fn write_keys(&self, prefix: &str, count: usize, value_bytes: usize) {
        let missing = std::cell::RefCell::new(Vec::from_iter(0..count));
        self.cluster.poll_until("the keys to be written", || {
            block_on(async {
                let connection = &self.client_port(LEADER).connect().await.ok()?;
                let puts = stream::iter(missing.take()).map(|number| async move {
                    let put = connection
                        .put_value_of_size(&format!("{prefix}{number}"), value_bytes)
                        .await;
                    put.is_err().then_some(number)
                });
                let failed: Vec<_> = puts.buffer_unordered(WRITES_AT_ONCE).collect().await;
                missing.replace(failed.into_iter().flatten().collect());
                missing.borrow().is_empty().then_some(())
            })
        });
    }

    pub(super) fn client_port(&self, host: usize) -> ClientPort {
        ClientPort {
            address: self.cluster.client_address(host),
            tls: self.cluster.tls_options(),
        }
    }

    pub(super) fn note(&mut self, event: &str) {
        self.diary.push(format!("{} {event}", unix_millis()));
    }

    /// While this file exists, a new process has its ID, but does not run the server yet.
    pub(super) fn gate(&self) -> PathBuf {
        self.cluster.folder().join("gate")
    }

    /// Starts a member if it is not running. The supervisor then keeps it running.
    pub(super) fn start_member(&mut self, host: usize) {
        self.hosts[host].start_at = Some(Instant::now());
        if self.cluster.is_running(host) {
            return;
        }
        let Host {
            prefix,
            open_files_max,
            ..
        } = &self.hosts[host];
        let limit = open_files_max.map(|it| format!("--nofile={it}"));
        let limit = limit.iter().flat_map(|option| ["prlimit", option]);
        let words = Vec::from_iter(prefix.iter().map(String::as_str).chain(limit));
        self.cluster.set_wrapper_command(host, &words);
        self.cluster.launch(host);
        self.note(&format!("n{host} starts"));
    }

    /// Kills a member. It stays down until [`Self::start_member`].
    pub(super) fn kill_member(&mut self, host: usize) {
        (self.hosts[host].disk_fault, self.hosts[host].start_at) = (None, None);
        self.cluster.kill(host);
        self.note(&format!("n{host} is killed"));
    }

    /// Gives a stopped member of the mixed cluster the Kvorum binary, if the cell is about that start.
    pub(super) fn switch_if_due(&mut self) {
        if self.lineup == Lineup::Mixed && Self::switches(self.cell) {
            self.cluster
                .replace_binary(self.cell.kvorum_host(), ServerUnderTest::Kvorum);
        }
    }

    /// Notes that a member has died, and lets the supervisor start it again.
    pub(super) fn record_death(&mut self, host: usize, cause: &str) {
        self.dead.insert(host);
        self.hosts[host].disk_fault = None;
        self.hosts[host].start_at = Some(Instant::now() + RESTART_DELAY);
        self.note(&format!("n{host} dies: {cause}"));
    }

    /// Restarts members that have exited, as systemd or the kubelet would.
    pub(super) fn supervise(&mut self) {
        for host in self.cell.member_hosts() {
            if let Some(status) = self.cluster.take_exit_status(host) {
                self.record_death(host, &status.to_string());
            }
            if self.hosts[host]
                .start_at
                .is_some_and(|it| it <= Instant::now())
            {
                self.start_member(host);
            }
        }
    }
}

fn start_name_server(network: &NamespaceHosts, address: &str) -> Option<RunningNameServer> {
    let record = |host| {
        let address = network.address(host).parse().expect("an IP address");
        (format!("n{host}.{}", SEARCH_LIST[1]), address)
    };
    NameServer {
        hosts: (0..HOSTS).map(record).collect(),
        ..NameServer::default()
    }
    .start_at(address)
}
