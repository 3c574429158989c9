//! Starts local clusters on free ports and in temporary directories.

mod certificates;
mod delays;
mod limit;
mod member;
mod port;
mod slow_link;

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use kvorum_client::Tls;

use crate::api;
use crate::endpoint::ServerEndpoint;
use crate::target::TargetServers;
pub(crate) use delays::Delays;
pub(crate) use member::ProxyKind;
use member::START_TIMEOUT;
use member::ServerProcess;
pub(crate) use port::ReservedPort;
use slow_link::LinkShape;
pub(crate) use slow_link::measure_slow_transfer;

/// How long a cluster may take to agree on a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Poll interval for status requests.
const POLL: Duration = Duration::from_millis(5);
/// How long a cluster may take to accept a new member.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before retrying a rejected `MemberAdd`.
const JOIN_POLL: Duration = Duration::from_millis(250);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Clone, Debug)]
pub(crate) struct LocalClusterConfig {
    pub(crate) binary: PathBuf,
    /// Parent of the data directories.
    pub(crate) parent: PathBuf,
    pub(crate) members: usize,
    /// Extra flags for each member.
    pub(crate) flags: Vec<String>,
    /// Extra environment variables for each process.
    pub(crate) environment: Vec<(&'static str, String)>,
    /// Memory limit of each member, including page cache.
    pub(crate) memory_bytes: Option<u64>,
    /// Whether clients and peers need TLS and a certificate.
    pub(crate) has_tls: bool,
    /// Added to syncs and to messages between members.
    pub(crate) delays: Option<Delays>,
    /// Limits each connection to the peer port of the members that are added from now on.
    pub(crate) link_bytes_per_second: Option<u64>,
    /// The directory of the Go programs `load` and `slowdisk`.
    pub(crate) go_programs: PathBuf,
}

/// A cluster of local processes. Dropping it kills the members and removes their data.
pub(crate) struct LocalCluster {
    /// Changes take effect when a member restarts.
    pub(crate) setup: LocalClusterConfig,
    folder: PathBuf,
    members: Vec<ServerProcess>,
    proxy: Option<ServerProcess>,
    tls: Option<Tls>,
    /// Counter for generating unique member names.
    members_created: usize,
}

impl LocalCluster {
    /// Starts all members with empty data directories and waits until each of them serves.
    pub(crate) fn start(setup: LocalClusterConfig) -> Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        ensure!(
            setup.members > 0,
            "cannot start a benchmark cluster with zero members"
        );
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("kvorum-bench-{}-{number}", std::process::id());
        let folder = setup.parent.join(&name);
        fs::create_dir(&folder)
            .with_context(|| format!("cannot create cluster directory {}", folder.display()))?;
        let mut servers = Self {
            members: Vec::new(),
            proxy: None,
            tls: None,
            members_created: 0,
            folder,
            setup,
        };
        if servers.setup.has_tls {
            let (flags, tls) = certificates::create_certificates(&servers.folder)?;
            servers.setup.flags.extend(flags);
            servers.tls = Some(tls);
        }
        for _ in 0..servers.setup.members {
            let member = servers.new_member()?;
            servers.members.push(member);
        }
        let cluster = servers.initial_cluster();
        for member in &mut servers.members {
            member.spawn(&servers.setup, &cluster, "new")?;
        }
        for member in &mut servers.members {
            member.wait_until_serving(false, START_TIMEOUT)?;
        }
        Ok(servers)
    }

    /// Adds a flag for the members that start from now on.
    pub(crate) fn add_flag(&mut self, flag: String) {
        self.setup.flags.push(flag);
    }

    /// The flags that name the CA, certificate and key, which clients share with the members. Empty without TLS.
    pub(crate) fn certificate_flags(&self) -> impl Iterator<Item = &String> {
        let names = ["--trusted-ca-file=", "--cert-file=", "--key-file="];
        let flags = self.setup.flags.iter();
        flags.filter(move |flag| names.iter().any(|name| flag.starts_with(name)))
    }

    fn new_member(&mut self) -> Result<ServerProcess> {
        self.members_created += 1;
        let mut member = ServerProcess::new(
            &self.folder,
            &format!("m{}", self.members_created),
            self.tls.as_ref(),
        )?;
        if let Some(bytes) = self.setup.memory_bytes {
            member.limit_memory(bytes)?;
        }
        let link = LinkShape {
            delay: self
                .setup
                .delays
                .map_or(Duration::ZERO, |delays| delays.link),
            bytes_per_second: self.setup.link_bytes_per_second,
        };
        if link != LinkShape::default() {
            member.slow_down_peer_traffic(link)?;
        }
        Ok(member)
    }

    fn initial_cluster(&self) -> String {
        let all = self
            .members
            .iter()
            .map(ServerProcess::initial_cluster_entry);
        all.collect::<Vec<_>>().join(",")
    }

    /// The flags with which `etcdutl snapshot restore` writes a member's directory.
    pub(crate) fn restore_flags(&self, index: usize) -> [String; 4] {
        self.members[index].identity_flags(&self.initial_cluster())
    }

    /// Spreads connections over the running members.
    pub(crate) fn target_all_members(&self) -> TargetServers {
        let running = self.members.iter().filter(|member| member.pid().is_some());
        TargetServers {
            endpoints: running
                .clone()
                .map(|member| member.client.clone())
                .collect(),
            pids: running.filter_map(ServerProcess::pid).collect(),
        }
    }

    /// Connects to one member, but still measures the CPU and memory of all.
    pub(crate) fn target_member(&self, index: usize) -> TargetServers {
        TargetServers {
            endpoints: vec![self.members[index].client.clone()],
            ..self.target_all_members()
        }
    }

    pub(crate) fn endpoint(&self, index: usize) -> ServerEndpoint {
        self.members[index].client.clone()
    }

    /// Holds every sync of a member for `duration`. The cluster must have [`Delays`].
    pub(crate) fn stall_disk(&self, index: usize, duration: Duration) -> Result<()> {
        delays::stall_disk(
            self.pid(index).context("the member is not running")?,
            duration,
        )
    }

    /// The addresses on which the members listen for each other.
    pub(crate) fn peer_addresses(&self) -> Vec<SocketAddr> {
        self.members
            .iter()
            .map(ServerProcess::peer_address)
            .collect()
    }

    /// Starts a proxy in front of one member, and stops any earlier one. The result connects to the proxy, and measures
    /// it with the members.
    pub(crate) fn start_proxy(&mut self, kind: ProxyKind, index: usize) -> Result<TargetServers> {
        let mut target = self.target_all_members();
        self.members_created += 1;
        let name = format!("proxy{}", self.members_created);
        let proxy = self
            .proxy
            .insert(ServerProcess::new(&self.folder, &name, None)?);
        proxy.start_proxy(&self.setup, kind, &self.members[index])?;
        target.endpoints = vec![proxy.client.clone()];
        target.pids.extend(proxy.pid());
        Ok(target)
    }

    /// Returns the index of the member that reports itself as leader.
    pub(crate) fn wait_for_leader(&self) -> Result<usize> {
        let started = Instant::now();
        while started.elapsed() < ELECTION_TIMEOUT {
            for (index, member) in self.members.iter().enumerate() {
                if member.pid().is_none() {
                    continue;
                }
                let Ok(status) = api::status(&member.client, Duration::from_secs(1)) else {
                    continue;
                };
                let own = status.header.unwrap_or_default().member_id;
                if status.leader == own && own != 0 {
                    return Ok(index);
                }
            }
            std::thread::sleep(POLL);
        }
        bail!("the cluster elected no leader within {ELECTION_TIMEOUT:?}")
    }

    pub(crate) fn find_follower(&self) -> Result<usize> {
        let leader = self.wait_for_leader()?;
        let mut others = (0..self.members.len()).filter(|index| *index != leader);
        let runs = |index: &usize| self.members[*index].pid().is_some();
        others
            .find(runs)
            .context("the benchmark cluster has no running follower to send requests to")
    }

    pub(crate) fn data_directory(&self, index: usize) -> PathBuf {
        self.members[index].data_directory()
    }

    pub(crate) fn log_path(&self, index: usize) -> PathBuf {
        self.members[index].log_path()
    }

    /// The directory that holds the data directories of all members.
    pub(crate) fn directory(&self) -> &Path {
        &self.folder
    }

    /// Sends SIGKILL and waits for the exit.
    pub(crate) fn kill(&mut self, index: usize) -> Result<()> {
        self.members[index].kill()
    }

    /// Sends SIGTERM to a member and does not wait.
    pub(crate) fn send_sigterm(&self, index: usize) -> Result<()> {
        self.members[index].send_sigterm()
    }

    /// Sends SIGTERM and waits for the exit.
    pub(crate) fn stop_gracefully(&mut self, index: usize) -> Result<()> {
        self.members[index].stop_gracefully()
    }

    /// Makes the recovery plan of a stopped member, and passes its token to later starts.
    pub(crate) fn plan_and_confirm_recovery(&mut self, index: usize) -> Result<()> {
        let mut command = Command::new(&self.setup.binary);
        command
            .args(["--kvorum-recover=plan", "--data-dir"])
            .arg(self.data_directory(index));
        let output = command.output()?;
        ensure!(
            output.status.success(),
            "the recovery plan has no token: {output:?}"
        );
        let plan = String::from_utf8(output.stdout)?;
        self.setup
            .flags
            .extend(plan.split_whitespace().last().map(str::to_owned));
        Ok(())
    }

    /// Restarts a stopped member and returns the time until its first linearizable read.
    pub(crate) fn restart_and_time_first_read(&mut self, index: usize) -> Result<Duration> {
        self.start_and_time_first_read(index, "existing")
    }

    /// Starts a wiped founder with its original flags, and returns the time until it is a voter again.
    pub(crate) fn restart_and_time_replacement(&mut self, index: usize) -> Result<Duration> {
        // A learner refuses linearizable reads.
        let took = self.start_and_time_first_read(index, "new")?;
        let status = api::status(&self.members[index].client, START_TIMEOUT)?;
        ensure!(!status.is_learner, "the replaced member is still a learner");
        Ok(took)
    }

    fn start_and_time_first_read(&mut self, index: usize, state: &str) -> Result<Duration> {
        let started = Instant::now();
        self.spawn_member(index, state)?;
        self.wait_for_first_read(index)?;
        Ok(started.elapsed())
    }

    /// Starts a stopped member with this `--initial-cluster-state`, and returns its process ID at once.
    pub(crate) fn spawn_member(&mut self, index: usize, state: &str) -> Result<u32> {
        let cluster = self.initial_cluster();
        self.members[index].spawn(&self.setup, &cluster, state)?;
        self.pid(index).context("the member is not running")
    }

    /// Waits until a starting member serves a linearizable read.
    pub(crate) fn wait_for_first_read(&mut self, index: usize) -> Result<()> {
        self.members[index].wait_until_serving(false, START_TIMEOUT)
    }

    /// Waits until a member has applied everything that is committed.
    pub(crate) fn wait_until_current(&mut self, index: usize) -> Result<()> {
        self.members[index].wait_until_serving(false, CATCH_UP_TIMEOUT)
    }

    /// Kills a member and deletes its data.
    pub(crate) fn wipe(&mut self, index: usize) -> Result<()> {
        self.kill(index)?;
        let data = self.data_directory(index);
        fs::remove_dir_all(&data).with_context(|| format!("cannot delete {}", data.display()))
    }

    /// Replaces a stopped member, which had this ID, with a new one under the same name and URLs. Does not start it.
    pub(crate) fn wipe_and_add_again(&mut self, index: usize, id: u64) -> Result<()> {
        self.wipe(index)?;
        let leader = self.members[self.wait_for_leader()?].client.clone();
        retry_until_connected(|| api::member_remove(&leader, id))?;
        retry_until_connected(|| api::member_add(&leader, &self.members[index].peer_url(), false))?;
        // The new member compares its flags with the membership of any peer, so all must have applied the change.
        let mut running = self.members.iter_mut().filter(|it| it.pid().is_some());
        running.try_for_each(|it| it.wait_until_serving(false, CATCH_UP_TIMEOUT))
    }

    /// Returns a member that has exited by itself, or was killed by the kernel.
    pub(crate) fn reap_dead_member(&mut self) -> Result<Option<usize>> {
        for (index, member) in self.members.iter_mut().enumerate() {
            if member.reap_if_dead()? {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    pub(crate) fn pid(&self, index: usize) -> Option<u32> {
        self.members[index].pid()
    }

    /// Serves `/metrics` without TLS.
    pub(crate) fn metrics_endpoint(&self, index: usize) -> ServerEndpoint {
        self.members[index].metrics_address().into()
    }

    /// Adds a member without starting it, and returns its index.
    fn register_member(&mut self, leader: &ServerEndpoint, is_learner: bool) -> Result<usize> {
        let member = self.new_member()?;
        retry_until_connected(|| api::member_add(leader, &member.peer_url(), is_learner))?;
        self.members.push(member);
        Ok(self.members.len() - 1)
    }

    /// Adds a voter without starting it, and returns its index.
    pub(crate) fn register_voter(&mut self) -> Result<usize> {
        let leader = self.members[self.wait_for_leader()?].client.clone();
        self.register_member(&leader, false)
    }

    pub(crate) fn snapshots_received(&self, index: usize) -> Result<f64> {
        let page = self.metrics_endpoint(index);
        Ok(api::read_metric(&page, "etcd_network_snapshot_receive_success")?.unwrap_or(0.0))
    }

    /// Adds and starts a learner, and waits for a linearizable read from it. The flags must make it a read replica.
    pub(crate) fn add_replica(&mut self) -> Result<()> {
        let leader = self.members[self.wait_for_leader()?].client.clone();
        let index = self.register_member(&leader, true)?;
        // The new member compares its flags with the membership of any peer, so all must have applied the change.
        for peer in &mut self.members[..index] {
            peer.wait_until_serving(false, CATCH_UP_TIMEOUT)?;
        }
        let cluster = self.initial_cluster();
        let member = &mut self.members[index];
        member.spawn(&self.setup, &cluster, "existing")?;
        member.wait_until_serving(false, CATCH_UP_TIMEOUT)
    }

    /// Adds and starts a member. Returns its index and the time it took to catch up.
    pub(crate) fn add_member_and_time_catch_up(
        &mut self,
        is_learner: bool,
    ) -> Result<(usize, Duration)> {
        let leader = self.members[self.wait_for_leader()?].client.clone();
        let index = self.register_member(&leader, is_learner)?;
        let cluster = self.initial_cluster();
        let started = Instant::now();
        let committed = api::status(&leader, START_TIMEOUT)?.raft_index;
        let member = &mut self.members[index];
        member.spawn(&self.setup, &cluster, "existing")?;
        member.wait_until_serving(true, CATCH_UP_TIMEOUT)?;
        loop {
            let applied = api::status(&member.client, START_TIMEOUT)?.raft_applied_index;
            if applied >= committed {
                break;
            }
            ensure!(
                started.elapsed() < CATCH_UP_TIMEOUT,
                "the new member did not catch up with the leader within {CATCH_UP_TIMEOUT:?}: applied index {applied}, leader's commit index {committed}"
            );
            std::thread::sleep(POLL);
        }
        Ok((index, started.elapsed()))
    }

    pub(crate) fn remove_newest_member(&mut self) -> Result<()> {
        self.remove_member(self.members.len() - 1, 0)
    }

    /// The others move up by one index.
    pub(crate) fn remove_first_member(&mut self) -> Result<()> {
        self.remove_member(0, 1)?;
        self.wait_for_leader().map(drop)
    }

    fn remove_member(&mut self, index: usize, through: usize) -> Result<()> {
        let status = api::status(&self.members[index].client, START_TIMEOUT)?;
        let id = status.header.unwrap_or_default().member_id;
        // Any member forwards the removal to the leader.
        retry_until_connected(|| api::member_remove(&self.members[through].client, id))?;
        let mut member = self.members.remove(index);
        // The member may already have exited after learning of its removal.
        let _ = member.kill();
        Ok(())
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        // Kill the members: a graceful shutdown takes seconds, and the data is discarded anyway.
        self.members.clear();
        self.proxy = None;
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// A cluster rejects changes until its members have been connected for a few seconds.
pub(crate) fn retry_until_connected<T>(mut change: impl FnMut() -> Result<T>) -> Result<T> {
    let first_attempt = Instant::now();
    loop {
        match change() {
            Err(_) if first_attempt.elapsed() < JOIN_TIMEOUT => std::thread::sleep(JOIN_POLL),
            outcome => return outcome,
        }
    }
}

pub(crate) fn is_kvorum(binary: &Path) -> Result<bool> {
    Ok(version_output(binary)?.concat().contains("Kvorum"))
}

/// Returns the lines printed by `binary --version`.
pub(crate) fn version_output(binary: &Path) -> Result<Vec<String>> {
    let output = Command::new(binary)
        .arg("--version")
        .output()
        .with_context(|| format!("cannot run {} --version", binary.display()))?;
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.lines().map(str::to_owned).collect())
}
