//! One server process.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use kvorum_client::Tls;
use rustix::process::{Pid, Signal, kill_process};

use super::LocalClusterConfig;
use super::limit::MemoryCgroup;
use super::port::ReservedPort;
use super::slow_link::{LinkShape, SlowLink};
use crate::api;
use crate::endpoint::ServerEndpoint;
use crate::json_load::Http1Connection;

/// The startup timeout is generous, because a server may have to load a large store before it serves reads.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(600);
/// Time between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// Poll interval while a process starts or exits.
const POLL: Duration = Duration::from_millis(2);

#[derive(Clone, Copy)]
pub(crate) enum ProxyKind {
    /// `etcd grpc-proxy`.
    Grpc,
    /// `etcd gateway`.
    Tcp,
    /// `etcd --proxy on`.
    V2,
}

pub(super) struct ServerProcess {
    name: String,
    folder: PathBuf,
    pub(super) client: ServerEndpoint,
    _client_port: ReservedPort,
    peer_port: ReservedPort,
    /// If set, peers connect to this instead of the peer port.
    slow_link: Option<SlowLink>,
    metrics_port: ReservedPort,
    process: Option<Child>,
    /// The cgroup, and its limit in bytes.
    memory_limit: Option<(MemoryCgroup, u64)>,
}

impl ServerProcess {
    pub(super) fn new(parent: &Path, name: &str, tls: Option<&Tls>) -> Result<Self> {
        let folder = parent.join(name);
        fs::create_dir(&folder)
            .with_context(|| format!("cannot create member directory {}", folder.display()))?;
        let client_port = ReservedPort::new().context("cannot reserve a client port")?;
        Ok(Self {
            name: name.to_owned(),
            folder,
            client: ServerEndpoint::parse(&client_port.address.to_string(), tls)?,
            _client_port: client_port,
            peer_port: ReservedPort::new().context("cannot reserve a peer port")?,
            slow_link: None,
            metrics_port: ReservedPort::new().context("cannot reserve a metrics port")?,
            process: None,
            memory_limit: None,
        })
    }

    pub(super) fn limit_memory(&mut self, bytes: u64) -> Result<()> {
        let name = format!(
            "kvorum-bench-{}-{}",
            std::process::id(),
            self.peer_port.address.port()
        );
        self.memory_limit = Some((MemoryCgroup::new(&name, bytes)?, bytes));
        Ok(())
    }

    pub(super) fn metrics_address(&self) -> SocketAddr {
        self.metrics_port.address
    }

    pub(super) fn reap_if_dead(&mut self) -> Result<bool> {
        let status = self.process.as_mut().map(Child::try_wait).transpose()?;
        Ok(self
            .process
            .take_if(|_| status.flatten().is_some())
            .is_some())
    }

    pub(super) fn slow_down_peer_traffic(&mut self, shape: LinkShape) -> Result<()> {
        self.slow_link = Some(SlowLink::start(self.peer_port.address, shape)?);
        Ok(())
    }

    pub(super) fn peer_address(&self) -> SocketAddr {
        self.peer_port.address
    }

    pub(super) fn peer_url(&self) -> String {
        let link = self.slow_link.as_ref();
        self.url(link.map_or(self.peer_port.address, |link| link.address))
    }

    fn url(&self, address: SocketAddr) -> String {
        let scheme = if self.client.is_secure() {
            "https"
        } else {
            "http"
        };
        format!("{scheme}://{address}")
    }

    pub(super) fn initial_cluster_entry(&self) -> String {
        format!("{}={}", self.name, self.peer_url())
    }

    /// The flags that the server shares with `etcdutl snapshot restore`.
    pub(super) fn identity_flags(&self, cluster: &str) -> [String; 4] {
        [
            format!("--name={}", self.name),
            format!("--data-dir={}", self.data_directory().display()),
            format!("--initial-advertise-peer-urls={}", self.peer_url()),
            format!("--initial-cluster={cluster}"),
        ]
    }

    pub(super) fn data_directory(&self) -> PathBuf {
        self.folder.join("data")
    }

    pub(super) fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    pub(super) fn spawn(
        &mut self,
        setup: &LocalClusterConfig,
        cluster: &str,
        state: &str,
    ) -> Result<()> {
        let client_url = self.url(self.client.address);
        let mut command = match &self.memory_limit {
            Some((group, bytes)) => {
                let mut command = group.command_in_cgroup(&setup.binary);
                // Go does not read the cgroup's limit, and lets garbage pile up to its own.
                command.env("GOMEMLIMIT", (bytes / 10 * 8).to_string());
                command
            }
            None => Command::new(&setup.binary),
        };
        command
            .args(self.identity_flags(cluster))
            .arg(format!("--listen-client-urls={client_url}"))
            .arg(format!("--advertise-client-urls={client_url}"))
            .arg(format!(
                "--listen-peer-urls={}",
                self.url(self.peer_port.address)
            ))
            .arg(format!("--initial-cluster-state={state}"))
            .arg(format!(
                "--listen-metrics-urls=http://{}",
                self.metrics_address()
            ))
            .arg("--log-level=error")
            .args(&setup.flags);
        if let Some(delays) = setup.delays {
            command = delays.with_slow_disk(&setup.go_programs, &command);
        }
        self.spawn_with_log(command, setup)
    }

    /// Runs this process as a proxy for `member`, and waits for a read through it.
    pub(super) fn start_proxy(
        &mut self,
        setup: &LocalClusterConfig,
        kind: ProxyKind,
        member: &Self,
    ) -> Result<()> {
        let (mut command, address) = (Command::new(&setup.binary), self.client.address);
        let addresses = [
            format!("--endpoints={}", member.client.address),
            format!("--listen-addr={address}"),
        ];
        let data = format!("--data-dir={}", self.data_directory().display());
        match kind {
            ProxyKind::Grpc => command
                .args(["grpc-proxy", "start", &data])
                .args(addresses)
                .arg(format!("--advertise-client-url={address}")),
            ProxyKind::Tcp => command.args(["gateway", "start"]).args(addresses),
            ProxyKind::V2 => command
                .args(["--proxy=on", &data])
                .arg(format!("--listen-client-urls={}", self.url(address)))
                .arg(format!(
                    "--initial-cluster={}",
                    member.initial_cluster_entry()
                )),
        };
        self.spawn_with_log(command, setup)?;
        match kind {
            ProxyKind::Grpc | ProxyKind::Tcp => self.wait_until_serving(false, START_TIMEOUT),
            ProxyKind::V2 => self.wait_until_answering(START_TIMEOUT, |endpoint| {
                let mut connection = Http1Connection::open(endpoint)?;
                connection.send("GET /v2/keys/ HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
                connection.read_head().map(drop)
            }),
        }
    }

    fn spawn_with_log(&mut self, mut command: Command, setup: &LocalClusterConfig) -> Result<()> {
        let log = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.log_path())?;
        command
            .envs(setup.environment.iter().cloned())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let process = command.spawn();
        let process =
            process.with_context(|| format!("cannot start {}", command.get_program().display()))?;
        self.process = Some(process);
        Ok(())
    }

    pub(super) fn log_path(&self) -> PathBuf {
        self.folder.join("log")
    }

    /// Waits for a successful read. A serializable one needs no leader.
    pub(super) fn wait_until_serving(
        &mut self,
        serializable: bool,
        timeout: Duration,
    ) -> Result<()> {
        self.wait_until_answering(timeout, |endpoint| {
            api::probe_read(endpoint, serializable, timeout).map(drop)
        })
    }

    fn wait_until_answering(
        &mut self,
        timeout: Duration,
        read: impl Fn(&ServerEndpoint) -> Result<()>,
    ) -> Result<()> {
        let started = Instant::now();
        loop {
            let Err(error) = read(&self.client) else {
                return Ok(());
            };
            let process = self.process.as_mut().with_context(|| {
                format!(
                    "cannot wait for member {} to serve reads: its process is not running",
                    self.name
                )
            })?;
            if let Some(status) = process.try_wait()? {
                let log = fs::read_to_string(self.log_path()).unwrap_or_default();
                bail!(
                    "member {} exited during startup ({status}); its log ends with:\n{}",
                    self.name,
                    last_log_lines(&log)
                );
            }
            if started.elapsed() > timeout {
                return Err(error.context(format!(
                    "member {} served no read within {timeout:?} of starting",
                    self.name
                )));
            }
            std::thread::sleep(POLL);
        }
    }

    pub(super) fn kill(&mut self) -> Result<()> {
        if let Some(mut process) = self.process.take() {
            process.kill()?;
            process.wait()?;
        }
        Ok(())
    }

    pub(super) fn send_sigterm(&self) -> Result<()> {
        if let Some(process) = &self.process {
            kill_process(Pid::from_child(process), Signal::TERM)?;
        }
        Ok(())
    }

    pub(super) fn stop_gracefully(&mut self) -> Result<()> {
        let Some(mut process) = self.process.take() else {
            return Ok(());
        };
        let started = Instant::now();
        if process.try_wait()?.is_none() {
            kill_process(Pid::from_child(&process), Signal::TERM)?;
        }
        while process.try_wait()?.is_none() {
            if started.elapsed() > STOP_TIMEOUT {
                process.kill()?;
                process.wait()?;
                break;
            }
            std::thread::sleep(POLL);
        }
        Ok(())
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

fn last_log_lines(log: &str) -> String {
    const LINES: usize = 12;
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(LINES)..].join("\n")
}
