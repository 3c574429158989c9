//! Several members on this machine, each a process of its own, ours and official ones mixed as the test wants.

mod questions;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rustix::process::Signal;

use crate::hosts::Hosts;
use crate::peers::{Subject, peer};
use crate::process::Process;
use crate::server::{START_LIMIT, free_port, new_folder, wait_for};

pub use questions::Standing;

/// How long a process may take to end after a signal.
const STOP_LIMIT: Duration = Duration::from_secs(120);

/// Process ids of the running members, by place in the cluster.
pub type Residents = Arc<Mutex<BTreeMap<usize, u32>>>;

/// One member.
struct Node {
    subject: Subject,
    binary: PathBuf,
    name: String,
    /// Address of the host that it runs on.
    host: String,
    client_port: u16,
    peer_port: u16,
    /// Where peers are told to reach it: its own port, or something in between.
    advertised_peer_port: u16,
    /// `https` where peers speak TLS.
    peer_scheme: &'static str,
    flags: Vec<String>,
    /// What starts the binary, before its own name; empty for nothing.
    wrapper: Vec<String>,
    process: Option<Process>,
    earlier: Vec<String>,
}

/// A cluster; killed and cleaned up at the end.
pub struct Cluster {
    etcdctl: PathBuf,
    folder: PathBuf,
    nodes: Vec<Node>,
    /// Members that there ever were: each has a name of its own.
    named: usize,
    flags: Vec<String>,
    /// The TLS flags of etcdctl; empty if clients use plaintext.
    client_tls: Vec<String>,
    residents: Residents,
}

impl Node {
    /// Where peers reach it.
    fn peer_url(&self) -> String {
        let (scheme, port) = (self.peer_scheme, self.advertised_peer_port);
        format!("{scheme}://{}:{port}", self.host)
    }
}

impl Cluster {
    /// Chooses ports and folders for these members without starting any. None when a binary is not to be had, which
    /// is then on record as a skip.
    pub fn prepare(subjects: &[Subject], flags: &[&str]) -> Option<Self> {
        let mut cluster = Self {
            etcdctl: peer("etcd-3.7.1", "etcdctl")?,
            folder: new_folder(),
            nodes: Vec::new(),
            named: 0,
            flags: flags.iter().map(|&flag| flag.to_owned()).collect(),
            client_tls: Vec::new(),
            residents: Residents::default(),
        };
        for &subject in subjects {
            cluster.prepare_node(subject)?;
        }
        cluster.list_all();
        Some(cluster)
    }

    /// Starts a new cluster of these members and waits until all serve.
    ///
    /// # Panics
    /// When one does not become ready.
    pub fn start(subjects: &[Subject], flags: &[&str]) -> Option<Self> {
        let mut cluster = Self::prepare(subjects, flags)?;
        cluster.launch_all();
        Some(cluster)
    }

    /// Starts all members and waits until they serve.
    ///
    /// # Panics
    /// When one runs already or does not become ready.
    pub fn launch_all(&mut self) {
        for place in 0..self.size() {
            self.launch(place);
        }
        for place in 0..self.size() {
            self.wait_ready(place);
        }
    }

    /// Chooses ports for one more member; its place.
    fn prepare_node(&mut self, subject: Subject) -> Option<usize> {
        let binary = subject.etcd()?;
        let peer_port = free_port();
        self.nodes.push(Node {
            subject,
            binary,
            name: format!("n{}", self.named),
            host: "127.0.0.1".to_owned(),
            client_port: free_port(),
            peer_port,
            advertised_peer_port: peer_port,
            peer_scheme: self.nodes.first().map_or("http", |node| node.peer_scheme),
            flags: Vec::new(),
            wrapper: Vec::new(),
            process: None,
            earlier: Vec::new(),
        });
        self.named += 1;
        Some(self.nodes.len() - 1)
    }

    /// The list of all members, as flags give it.
    pub fn list(&self) -> String {
        let parts = self
            .nodes
            .iter()
            .map(|node| format!("{}={}", node.name, node.peer_url()));
        parts.collect::<Vec<_>>().join(",")
    }

    /// Adds a member with `etcdctl member add` and prepares its process; its place. `learner`: without a vote.
    ///
    /// # Panics
    /// When it is refused.
    pub fn add(&mut self, subject: Subject, learner: bool) -> Option<usize> {
        let place = self.prepare_node(subject)?;
        let (name, url) = (self.nodes[place].name.clone(), self.peer_url(place));
        let mut command = vec!["member", "add", &name, "--peer-urls", &url];
        if learner {
            command.push("--learner");
        }
        self.change(&command);
        let list = self.list();
        self.nodes[place].flags = [
            "--initial-cluster",
            &list,
            "--initial-cluster-state",
            "existing",
        ]
        .map(str::to_owned)
        .to_vec();
        Some(place)
    }

    /// Forgets a member that was removed and has ended. Those behind it move up by one place.
    ///
    /// # Panics
    /// When it runs.
    pub fn forget(&mut self, place: usize) {
        assert!(self.nodes[place].process.is_none(), "the member runs");
        self.nodes.remove(place);
        let running = self.nodes.iter().enumerate();
        let running = running.filter_map(|(place, node)| Some((place, node.process.as_ref()?)));
        *self.lock_residents() = running.map(|(place, it)| (place, it.pid())).collect();
    }

    /// Whether a member's process was started and not ended by the test.
    pub fn is_running(&self, place: usize) -> bool {
        self.nodes[place].process.is_some()
    }

    /// Process id of a member that runs.
    pub fn pid(&self, place: usize) -> u32 {
        self.process(place).pid()
    }

    /// How many members there are, running or not.
    pub fn size(&self) -> usize {
        self.nodes.len()
    }

    /// URL of a member's peer port as peers know it.
    pub fn peer_url(&self, place: usize) -> String {
        self.nodes[place].peer_url()
    }

    /// A member's own peer port.
    pub fn peer_port(&self, place: usize) -> u16 {
        self.nodes[place].peer_port
    }

    /// Has peers reach a member at another port, which leads to its own. Before the first start.
    pub fn advertise(&mut self, place: usize, port: u16) {
        self.nodes[place].advertised_peer_port = port;
        self.list_all();
    }

    /// Has members speak TLS with each other; each has to be given a certificate. Before the first start.
    pub fn secure_peers(&mut self) {
        for node in &mut self.nodes {
            node.peer_scheme = "https";
        }
        self.list_all();
    }

    /// Gives members https client URLs, and etcdctl these flags. Call it before the first start.
    pub fn secure_clients(&mut self, etcdctl_flags: Vec<String>) {
        self.client_tls = etcdctl_flags;
    }

    /// Has each member run on a host of its own. Before the first start.
    pub fn settle(&mut self, hosts: &Hosts) {
        for (place, node) in self.nodes.iter_mut().enumerate() {
            node.host = hosts.address(place);
            node.wrapper = hosts.wrapper(place);
        }
        self.list_all();
    }

    /// Every member is told of all.
    fn list_all(&mut self) {
        let list = self.list();
        for node in &mut self.nodes {
            node.flags = vec!["--initial-cluster".to_owned(), list.clone()];
        }
    }

    /// More flags for one member.
    pub fn add_flags(&mut self, place: usize, flags: &[&str]) {
        let flags = flags.iter().map(|&flag| flag.to_owned());
        self.nodes[place].flags.extend(flags);
    }

    /// The flags of one member about the cluster in place of the list of all.
    pub fn replace_flags(&mut self, place: usize, flags: &[&str]) {
        self.nodes[place].flags = flags.iter().map(|&flag| flag.to_owned()).collect();
    }

    /// Has another server run a member from its next start on. None when its binary is not to be had.
    pub fn replace_binary(&mut self, place: usize, subject: Subject) -> Option<()> {
        let node = &mut self.nodes[place];
        node.binary = subject.etcd()?;
        node.subject = subject;
        Some(())
    }

    /// Has a program start a member: its words, before the name of the member's binary.
    pub fn wrap(&mut self, place: usize, wrapper: &[&str]) {
        self.nodes[place].wrapper = wrapper.iter().map(|&word| word.to_owned()).collect();
    }

    /// URL of a member's client port.
    pub fn endpoint(&self, place: usize) -> String {
        let scheme = if self.client_tls.is_empty() {
            "http"
        } else {
            "https"
        };
        format!("{scheme}://{}", self.client_address(place))
    }

    /// Where a member serves clients.
    ///
    /// # Panics
    /// When its host has no address.
    pub fn client_address(&self, place: usize) -> SocketAddr {
        let node = &self.nodes[place];
        let host: IpAddr = node.host.parse().expect("hosts have addresses");
        (host, node.client_port).into()
    }

    /// A member's client port.
    pub fn client_port(&self, place: usize) -> u16 {
        self.nodes[place].client_port
    }

    /// The client URLs of all members whose processes run.
    pub fn endpoints(&self) -> Vec<String> {
        let running = (0..self.nodes.len()).filter(|&place| self.nodes[place].process.is_some());
        running.map(|place| self.endpoint(place)).collect()
    }

    /// Where a member keeps its data.
    pub fn data_directory(&self, place: usize) -> PathBuf {
        self.folder.join(&self.nodes[place].name)
    }

    /// Loses a member's data.
    ///
    /// # Panics
    /// When it runs, or the files cannot be removed.
    pub fn wipe(&mut self, place: usize) {
        assert!(self.nodes[place].process.is_none(), "the member runs");
        fs::remove_dir_all(self.data_directory(place)).expect("data to remove");
    }

    fn command(&self, place: usize) -> Command {
        let node = &self.nodes[place];
        let (client, peers) = (self.endpoint(place), self.peer_url(place));
        let listen = format!("{}://{}:{}", node.peer_scheme, node.host, node.peer_port);
        let mut words = node.wrapper.iter().map(OsString::from).collect::<Vec<_>>();
        words.push(node.binary.clone().into_os_string());
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]);
        command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .current_dir(&self.folder)
            .arg("--data-dir")
            .arg(self.data_directory(place))
            .args(["--name", &node.name])
            .args(["--listen-client-urls", &client])
            .args(["--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &listen])
            .args(["--initial-advertise-peer-urls", &peers])
            .args(&node.flags)
            .args(&self.flags);
        if node.subject == Subject::Official3423 {
            command.args(["--logger", "zap"]);
        }
        command
    }

    /// Starts a member's process and does not wait.
    ///
    /// # Panics
    /// When it runs already.
    pub fn launch(&mut self, place: usize) {
        assert!(self.nodes[place].process.is_none(), "the member runs");
        let process = Process::spawn(&mut self.command(place));
        self.lock_residents().insert(place, process.pid());
        self.nodes[place].process = Some(process);
    }

    /// The process ids of the running members, kept up to date until the cluster is dropped.
    pub fn residents(&self) -> Residents {
        Residents::clone(&self.residents)
    }

    fn lock_residents(&self) -> MutexGuard<'_, BTreeMap<usize, u32>> {
        self.residents.lock().expect("nobody panics with it")
    }

    /// Waits until a member says that it serves.
    ///
    /// # Panics
    /// When it ends or takes too long instead.
    pub fn wait_ready(&self, place: usize) {
        let line = self.nodes[place].subject.ready_line();
        let ready = self.logs(place, line, START_LIMIT);
        assert!(
            ready,
            "member {place} is not ready:\n{}",
            self.log(place).join("\n")
        );
    }

    /// Waits for a line of a member's running process that contains `text`.
    pub fn logs(&self, place: usize, text: &str, limit: Duration) -> bool {
        self.process(place).wait_for(text, 0, limit).is_some()
    }

    /// Everything that a member's processes wrote.
    pub fn log(&self, place: usize) -> Vec<String> {
        let node = &self.nodes[place];
        let mut lines = node.earlier.clone();
        lines.extend(node.process.iter().flat_map(Process::lines));
        lines
    }

    fn process(&self, place: usize) -> &Process {
        self.nodes[place].process.as_ref().expect("the member runs")
    }

    /// Ends a member with SIGKILL.
    pub fn kill(&mut self, place: usize) {
        self.lock_residents().remove(&place);
        let node = &mut self.nodes[place];
        if let Some(mut process) = node.process.take() {
            process.kill();
            node.earlier.extend(process.lines());
        }
    }

    /// Sends a member any signal.
    pub fn signal(&self, place: usize, signal: Signal) {
        self.process(place).signal(signal);
    }

    /// Ends a member with SIGTERM: how it ended and how long it took.
    ///
    /// # Panics
    /// When it does not end.
    pub fn terminate(&mut self, place: usize) -> (ExitStatus, Duration) {
        self.process(place).terminate();
        self.wait_exit(place)
    }

    /// Waits until a member ends.
    ///
    /// # Panics
    /// When it does not end.
    pub fn wait_exit(&mut self, place: usize) -> (ExitStatus, Duration) {
        self.lock_residents().remove(&place);
        let node = &mut self.nodes[place];
        let mut process = node.process.take().expect("the member runs");
        let ended = process.wait_exit(STOP_LIMIT);
        node.earlier.extend(process.lines());
        ended.unwrap_or_else(|| panic!("still running:\n{}", node.earlier.join("\n")))
    }

    /// Starts a member again on its data and waits until it serves.
    pub fn restart(&mut self, place: usize) {
        self.kill(place);
        self.launch(place);
        self.wait_ready(place);
    }

    /// Waits until `look` sees something.
    ///
    /// # Panics
    /// When it sees nothing in time.
    pub fn wait<T>(&self, what: &str, look: impl Fn() -> Option<T>) -> T {
        wait_for(what, look, || self.tails())
    }

    fn tails(&self) -> String {
        const SHOWN: usize = 25;
        let mut text = String::new();
        for (place, node) in self.nodes.iter().enumerate() {
            let lines = self.log(place);
            let tail = &lines[lines.len().saturating_sub(SHOWN)..];
            text.push_str(&format!("--- {}\n{}\n", node.name, tail.join("\n")));
        }
        text
    }

    /// The folder of the whole cluster.
    pub fn folder(&self) -> &Path {
        &self.folder
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for place in 0..self.nodes.len() {
            self.kill(place);
        }
        if std::thread::panicking() {
            eprintln!("data: {}\n{}", self.folder.display(), self.tails());
        } else {
            let _ = fs::remove_dir_all(&self.folder);
        }
    }
}
