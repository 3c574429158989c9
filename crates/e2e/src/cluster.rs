//! A local cluster with one process per member. Kvorum and official members can be mixed.

mod etcdctl_calls;
mod log_length;
mod status;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rustix::process::Signal;

use crate::hosts::NamespaceHosts;
use crate::peers::{ServerUnderTest, third_party_file};
use crate::process::BackgroundProcess;
use crate::server::{START_LIMIT, create_temp_dir, free_port, poll_or_panic};
use crate::warnings::{self, causes};

pub use status::EndpointStatus;

/// How long a process may take to exit after a signal.
const STOP_LIMIT: Duration = Duration::from_secs(120);

/// Process IDs of the running members, by member index.
pub type MemberPids = Arc<Mutex<BTreeMap<usize, u32>>>;

struct TestClusterMember {
    subject: ServerUnderTest,
    binary: PathBuf,
    name: String,
    /// Address of the host that the member runs on.
    host: String,
    /// The name in its peer URL. A member with one listens for peers on all addresses.
    host_name: Option<String>,
    client_port: u16,
    peer_port: u16,
    /// The member's own peer port, or that of a proxy in front of it.
    advertised_peer_port: u16,
    /// The peer URL's scheme: `http` or `https`.
    peer_scheme: &'static str,
    flags: Vec<String>,
    /// Command prefix used to launch the binary, if any.
    wrapper: Vec<String>,
    environment: Vec<(String, OsString)>,
    process: Option<BackgroundProcess>,
    previous_log: Vec<String>,
}

/// A test cluster. Dropping it kills the members and, unless the test failed, removes their data.
pub struct TestCluster {
    etcdctl: PathBuf,
    folder: PathBuf,
    nodes: Vec<TestClusterMember>,
    /// Counts all members ever created, so that names are never reused.
    members_created: usize,
    flags: Vec<String>,
    /// The TLS flags of etcdctl; empty if clients use plaintext.
    client_tls: Vec<String>,
    member_pids: MemberPids,
}

impl TestClusterMember {
    fn peer_url(&self) -> String {
        let (scheme, port) = (self.peer_scheme, self.advertised_peer_port);
        format!(
            "{scheme}://{}:{port}",
            self.host_name.as_ref().unwrap_or(&self.host)
        )
    }
}

impl TestCluster {
    /// Allocates ports and directories without starting any member. Records a skip and returns `None` if a
    /// binary is unavailable.
    pub fn new_unstarted(subjects: &[ServerUnderTest], flags: &[&str]) -> Option<Self> {
        let mut cluster = Self {
            etcdctl: third_party_file("etcd-3.7.1", "etcdctl")?,
            folder: create_temp_dir(),
            nodes: Vec::new(),
            members_created: 0,
            flags: flags.iter().map(|&flag| flag.to_owned()).collect(),
            client_tls: Vec::new(),
            member_pids: MemberPids::default(),
        };
        for &subject in subjects {
            cluster.add_unstarted_member_locally(subject)?;
        }
        cluster.reset_initial_cluster_flags();
        Some(cluster)
    }

    /// Starts a new cluster and waits until all members are ready.
    ///
    /// # Panics
    /// If a member does not become ready.
    pub fn start(subjects: &[ServerUnderTest], flags: &[&str]) -> Option<Self> {
        let mut cluster = Self::new_unstarted(subjects, flags)?;
        cluster.launch_all();
        Some(cluster)
    }

    /// Starts all members and waits until they are ready.
    ///
    /// # Panics
    /// If a member is already running or does not become ready.
    pub fn launch_all(&mut self) {
        for index in 0..self.size() {
            self.launch(index);
        }
        for index in 0..self.size() {
            self.wait_ready(index);
        }
    }

    /// Assigns a name and ports to a new member without starting it or changing the membership. Returns its
    /// index.
    pub fn add_unstarted_member_locally(&mut self, subject: ServerUnderTest) -> Option<usize> {
        let binary = subject.etcd_binary()?;
        let peer_port = free_port();
        self.nodes.push(TestClusterMember {
            subject,
            binary,
            name: format!("n{}", self.members_created),
            host: "127.0.0.1".to_owned(),
            host_name: None,
            client_port: free_port(),
            peer_port,
            advertised_peer_port: peer_port,
            peer_scheme: self.nodes.first().map_or("http", |node| node.peer_scheme),
            flags: Vec::new(),
            wrapper: Vec::new(),
            environment: Vec::new(),
            process: None,
            previous_log: Vec::new(),
        });
        self.members_created += 1;
        Some(self.nodes.len() - 1)
    }

    /// Returns the value for `--initial-cluster`.
    pub fn initial_cluster_flag(&self) -> String {
        let parts = self
            .nodes
            .iter()
            .map(|node| format!("{}={}", node.name, node.peer_url()));
        parts.collect::<Vec<_>>().join(",")
    }

    /// Runs `etcdctl member add` and returns the new member's index. Does not start the member.
    ///
    /// # Panics
    /// If the change is rejected.
    pub fn add_member(&mut self, subject: ServerUnderTest, learner: bool) -> Option<usize> {
        let index = self.add_unstarted_member_locally(subject)?;
        let (name, url) = (self.nodes[index].name.clone(), self.peer_url(index));
        let mut command = vec!["member", "add", &name, "--peer-urls", &url];
        if learner {
            command.push("--learner");
        }
        self.change_membership(&command);
        let list = self.initial_cluster_flag();
        self.nodes[index].flags = [
            "--initial-cluster",
            &list,
            "--initial-cluster-state",
            "existing",
        ]
        .map(str::to_owned)
        .to_vec();
        Some(index)
    }

    /// Stops tracking a removed member. The indexes of later members decrease by one.
    ///
    /// # Panics
    /// If the member is still running.
    pub fn forget_member(&mut self, index: usize) {
        assert!(
            self.nodes[index].process.is_none(),
            "stop the member before dropping it from the test cluster"
        );
        self.nodes.remove(index);
        let running = self.nodes.iter().enumerate();
        let running = running.filter_map(|(index, node)| Some((index, node.process.as_ref()?)));
        *self.lock_member_pids() = running.map(|(index, it)| (index, it.pid())).collect();
    }

    /// Whether the test has started the member and not stopped it.
    pub fn is_running(&self, index: usize) -> bool {
        self.nodes[index].process.is_some()
    }

    /// The process ID of a running member.
    pub fn pid(&self, index: usize) -> u32 {
        self.running_process(index).pid()
    }

    /// How many members there are, running or not.
    pub fn size(&self) -> usize {
        self.nodes.len()
    }

    /// The member's advertised peer URL.
    pub fn peer_url(&self, index: usize) -> String {
        self.nodes[index].peer_url()
    }

    /// The peer port that the member listens on.
    pub fn peer_port(&self, index: usize) -> u16 {
        self.nodes[index].peer_port
    }

    /// Makes a member advertise a proxy's port to its peers. Call it before the first start.
    pub fn set_advertised_peer_port(&mut self, index: usize, port: u16) {
        self.nodes[index].advertised_peer_port = port;
        self.reset_initial_cluster_flags();
    }

    /// Gives a member another peer port for its next start, and returns its new peer URL.
    pub fn change_peer_port(&mut self, index: usize) -> String {
        warnings::allow(causes::OTHER_SETTINGS);
        let node = &mut self.nodes[index];
        node.peer_port = free_port();
        node.advertised_peer_port = node.peer_port;
        node.peer_url()
    }

    /// Switches a member's peer URL between `http` and `https` for its next start, and returns it.
    pub fn toggle_peer_tls(&mut self, index: usize) -> String {
        warnings::allow(causes::OTHER_SETTINGS);
        warnings::allow(causes::PLAINTEXT_URL);
        warnings::allow(causes::BAD_HANDSHAKE);
        let node = &mut self.nodes[index];
        node.peer_scheme = match node.peer_scheme {
            "http" => "https",
            _ => "http",
        };
        node.peer_url()
    }

    /// The server that the member runs, or will run at its next start.
    pub fn server_under_test(&self, index: usize) -> ServerUnderTest {
        self.nodes[index].subject
    }

    /// The member's name.
    pub fn member_name(&self, index: usize) -> &str {
        &self.nodes[index].name
    }

    /// Switches to https peer URLs. Each member also needs certificate flags. Call it before the first start.
    pub fn enable_peer_tls(&mut self) {
        for node in &mut self.nodes {
            node.peer_scheme = "https";
        }
        self.reset_initial_cluster_flags();
    }

    /// Gives members https client URLs, and etcdctl these flags. Call it before the first start.
    pub fn enable_client_tls(&mut self, etcdctl_flags: Vec<String>) {
        self.client_tls = etcdctl_flags;
    }

    /// Configures each member to run in its own network namespace. Call it before the first start.
    pub fn assign_network_namespaces(&mut self, hosts: &NamespaceHosts) {
        for (index, node) in self.nodes.iter_mut().enumerate() {
            node.host = hosts.address(index);
            node.wrapper = hosts.command_prefix(index);
        }
        self.reset_initial_cluster_flags();
    }

    /// Puts a name into a member's peer URL. It needs a [host](Self::assign_network_namespaces) of its own.
    pub fn set_host_name(&mut self, index: usize, name: &str) {
        self.nodes[index].host_name = Some(name.to_owned());
        self.reset_initial_cluster_flags();
    }

    fn reset_initial_cluster_flags(&mut self) {
        let list = self.initial_cluster_flag();
        for node in &mut self.nodes {
            node.flags = vec!["--initial-cluster".to_owned(), list.clone()];
        }
    }

    /// Adds flags for one member.
    pub fn add_flags(&mut self, index: usize, flags: &[&str]) {
        let flags = flags.iter().map(|&flag| flag.to_owned());
        self.nodes[index].flags.extend(flags);
    }

    /// Replaces a member's own flags, including `--initial-cluster`.
    pub fn replace_flags(&mut self, index: usize, flags: &[&str]) {
        self.nodes[index].flags = flags.iter().map(|&flag| flag.to_owned()).collect();
    }

    /// Changes the binary for the member's next start. Returns `None` if it is unavailable.
    pub fn replace_binary(&mut self, index: usize, subject: ServerUnderTest) -> Option<()> {
        let node = &mut self.nodes[index];
        node.binary = subject.etcd_binary()?;
        node.subject = subject;
        Some(())
    }

    /// Sets a command prefix for launching the member.
    pub fn set_wrapper_command(&mut self, index: usize, wrapper: &[&str]) {
        self.nodes[index].wrapper = wrapper.iter().map(|&word| word.to_owned()).collect();
    }

    /// Puts more words in front of the member's command prefix.
    pub fn prepend_wrapper_command(&mut self, index: usize, wrapper: &[impl AsRef<str>]) {
        let words = wrapper.iter().map(|word| word.as_ref().to_owned());
        self.nodes[index].wrapper.splice(..0, words);
    }

    /// Sets an environment variable for the member's next start.
    pub fn set_variable(&mut self, index: usize, name: &str, value: impl Into<OsString>) {
        self.nodes[index]
            .environment
            .push((name.to_owned(), value.into()));
    }

    /// URL of a member's client port.
    pub fn endpoint(&self, index: usize) -> String {
        let scheme = if self.client_tls.is_empty() {
            "http"
        } else {
            "https"
        };
        format!("{scheme}://{}", self.client_address(index))
    }

    /// The member's client socket address.
    ///
    /// # Panics
    /// If its host is not an IP address.
    pub fn client_address(&self, index: usize) -> SocketAddr {
        let node = &self.nodes[index];
        let host: IpAddr = node.host.parse().expect("host must be an IP address");
        (host, node.client_port).into()
    }

    /// A member's client port.
    pub fn client_port(&self, index: usize) -> u16 {
        self.nodes[index].client_port
    }

    /// The client URLs of all running members.
    pub fn endpoints(&self) -> Vec<String> {
        let running = (0..self.nodes.len()).filter(|&index| self.nodes[index].process.is_some());
        running.map(|index| self.endpoint(index)).collect()
    }

    /// The member's data directory.
    pub fn data_directory(&self, index: usize) -> PathBuf {
        self.folder.join(&self.nodes[index].name)
    }

    /// Deletes a member's data directory.
    ///
    /// # Panics
    /// If the member is running or the files cannot be removed.
    pub fn wipe_data(&mut self, index: usize) {
        assert!(
            self.nodes[index].process.is_none(),
            "stop the member before wiping its data"
        );
        // The member then refuses to start, or founds another cluster.
        warnings::allow(&[causes::EXIT, causes::OTHER_CLUSTER].concat());
        fs::remove_dir_all(self.data_directory(index)).expect("failed to remove data directory");
    }

    /// The command that [`Self::launch`] runs.
    pub fn build_launch_command(&self, index: usize) -> Command {
        let node = &self.nodes[index];
        let (client, peers) = (self.endpoint(index), self.peer_url(index));
        let address = node.host_name.as_ref().map_or(&*node.host, |_| "[::]");
        let listen = format!("{}://{address}:{}", node.peer_scheme, node.peer_port);
        let mut words = node.wrapper.iter().map(OsString::from).collect::<Vec<_>>();
        words.push(node.binary.clone().into_os_string());
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]);
        command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .envs(node.environment.iter().cloned())
            .current_dir(&self.folder)
            .arg("--data-dir")
            .arg(self.data_directory(index))
            .args(["--name", &node.name])
            .args(["--listen-client-urls", &client])
            .args(["--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &listen])
            .args(["--initial-advertise-peer-urls", &peers])
            .args(crate::server::without_overridden_flags(
                node.flags.iter().chain(&self.flags),
            ));
        if node.subject == ServerUnderTest::Official3423 {
            command.args(["--logger", "zap"]);
        }
        command
    }

    /// Starts a member without waiting for it to become ready.
    ///
    /// # Panics
    /// If it is already running.
    pub fn launch(&mut self, index: usize) {
        assert!(
            self.nodes[index].process.is_none(),
            "cannot launch a member that is already running"
        );
        if self.nodes[index].subject.install_dir_name().is_some() {
            warnings::allow(causes::ETCD_PEER);
        }
        let process = BackgroundProcess::spawn(&mut self.build_launch_command(index));
        self.lock_member_pids().insert(index, process.pid());
        self.nodes[index].process = Some(process);
    }

    /// The process ids of the running members, kept up to date until the cluster is dropped.
    pub fn member_pids(&self) -> MemberPids {
        MemberPids::clone(&self.member_pids)
    }

    fn lock_member_pids(&self) -> MutexGuard<'_, BTreeMap<usize, u32>> {
        self.member_pids
            .lock()
            .expect("member PID mutex is poisoned")
    }

    /// Waits until the member logs that it is ready.
    ///
    /// # Panics
    /// If it exits or times out first.
    pub fn wait_ready(&self, index: usize) {
        let line = self.nodes[index].subject.ready_log_message();
        let ready = self.wait_for_log_line(index, line, START_LIMIT);
        assert!(
            ready,
            "member {index} did not become ready; its log:\n{}",
            self.log_lines(index).join("\n")
        );
    }

    /// Waits until the member's current process logs a line containing `text`. Returns `false` on timeout or
    /// exit.
    pub fn wait_for_log_line(&self, index: usize, text: &str, limit: Duration) -> bool {
        self.running_process(index)
            .wait_for_output_line(text, 0, limit)
            .is_some()
    }

    /// The member's log, including previous runs.
    pub fn log_lines(&self, index: usize) -> Vec<String> {
        let node = &self.nodes[index];
        let mut lines = node.previous_log.clone();
        lines.extend(
            node.process
                .iter()
                .flat_map(BackgroundProcess::output_lines),
        );
        lines
    }

    fn running_process(&self, index: usize) -> &BackgroundProcess {
        self.nodes[index]
            .process
            .as_ref()
            .expect("member is not running")
    }

    /// Kills a member with SIGKILL.
    pub fn kill(&mut self, index: usize) {
        self.lock_member_pids().remove(&index);
        let node = &mut self.nodes[index];
        if let Some(mut process) = node.process.take() {
            process.kill();
            node.previous_log.extend(process.output_lines());
        }
    }

    /// Sends a signal to a member.
    pub fn signal(&self, index: usize, signal: Signal) {
        self.running_process(index).signal(signal);
    }

    /// Stops a member with SIGTERM. Returns its exit status and how long it took to exit.
    ///
    /// # Panics
    /// If it does not exit in time.
    pub fn terminate(&mut self, index: usize) -> (ExitStatus, Duration) {
        self.running_process(index).terminate();
        self.wait_exit(index)
    }

    /// Waits for a member to exit. Returns its exit status and the time waited.
    ///
    /// # Panics
    /// If it does not exit in time.
    pub fn wait_exit(&mut self, index: usize) -> (ExitStatus, Duration) {
        self.lock_member_pids().remove(&index);
        let node = &mut self.nodes[index];
        let mut process = node.process.take().expect("member is not running");
        let ended = process.wait_exit(STOP_LIMIT);
        node.previous_log.extend(process.output_lines());
        ended.unwrap_or_else(|| {
            panic!(
                "member did not exit in time; its log:\n{}",
                node.previous_log.join("\n")
            )
        })
    }

    /// If a member has exited by itself, notes that it is not running, and returns its exit status.
    pub fn take_exit_status(&mut self, index: usize) -> Option<ExitStatus> {
        // The lock keeps others from signaling a process ID that is free again.
        let pids = self.member_pids();
        let mut pids = pids.lock().ok()?;
        if self.nodes[index].process.as_mut()?.is_running() {
            return None;
        }
        pids.remove(&index);
        drop(pids);
        Some(self.wait_exit(index).0)
    }

    /// Kills a member, restarts it with the same data and waits until it is ready.
    pub fn restart(&mut self, index: usize) {
        self.kill(index);
        self.launch(index);
        self.wait_ready(index);
    }

    /// Polls `probe` until it returns `Some`.
    ///
    /// # Panics
    /// On timeout.
    pub fn poll_until<T>(&self, what: &str, probe: impl Fn() -> Option<T>) -> T {
        poll_or_panic(what, probe, || self.log_tails())
    }

    fn log_tails(&self) -> String {
        const SHOWN: usize = 25;
        let mut text = String::new();
        for (index, node) in self.nodes.iter().enumerate() {
            let lines = self.log_lines(index);
            let tail = &lines[lines.len().saturating_sub(SHOWN)..];
            text.push_str(&format!("--- {}\n{}\n", node.name, tail.join("\n")));
        }
        text
    }

    /// The directory that contains all members' data directories.
    pub fn folder(&self) -> &Path {
        &self.folder
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        for index in 0..self.nodes.len() {
            self.kill(index);
        }
        if std::thread::panicking() {
            eprintln!(
                "test failed; cluster data kept in {}\n{}",
                self.folder.display(),
                self.log_tails()
            );
        } else {
            let _ = fs::remove_dir_all(&self.folder);
        }
    }
}
