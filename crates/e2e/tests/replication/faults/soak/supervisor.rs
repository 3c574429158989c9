//! Each host's settings, and the supervisor that restarts its member as the packaged service does.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use kvorum_e2e::folder::copy_recursively;
use kvorum_e2e::machine_time::StallTolerantStopwatch;
use rustix::process::Signal;

use super::site::{MEMORY_LIMIT_BYTES, METRICS_PORT, QUOTA_BYTES, Site};
use super::truth::{HOSTS, Host, Role, Trouble};

const RESTART_DELAY: Duration = Duration::from_secs(1);
const POLL_PAUSE: Duration = Duration::from_millis(200);
/// The bound on anything that takes a few election timeouts and a transfer of some megabytes.
pub(super) const BOUND: Duration = Duration::from_secs(90);

#[derive(Default)]
pub(super) struct Service {
    /// The supervisor keeps it running.
    pub(super) is_enabled: bool,
    /// The operator has stopped it, and no end of a fault starts it again.
    pub(super) is_held: bool,
    /// It was added to a running cluster.
    pub(super) is_newcomer: bool,
    /// Flags on top of the usual ones, by name.
    pub(super) settings: BTreeMap<&'static str, String>,
    /// It starts with only what it needs to listen.
    pub(super) is_bare: bool,
    pub(super) is_frozen: bool,
    /// The `--help` of its server, if that is another than the site's.
    pub(super) other_help: Option<String>,
    /// Its exit codes since the operator started it.
    pub(super) exits: Vec<i32>,
    /// Something in this round has given it a reason to exit.
    pub(super) may_exit: bool,
    restart_at: Option<Instant>,
}

impl Site {
    pub(super) fn initial_cluster(&self, hosts: &[usize]) -> String {
        Vec::from_iter(
            hosts
                .iter()
                .map(|&host| format!("n{host}={}", self.cluster.peer_url(host))),
        )
        .join(",")
    }

    /// The operator keeps the list of voters current on all hosts, but never prunes the addresses to join.
    fn flags(&self, host: usize) -> BTreeMap<&'static str, String> {
        let (service, layout) = (&self.services[host], &self.layout);
        let mut flags = BTreeMap::new();
        let mut set = |is_wanted: bool, name: &'static str, value: &dyn ToString| {
            if is_wanted && self.has_flag(&format!("--{name}")) {
                flags.insert(name, value.to_string());
            }
        };
        for (names, value) in [
            (
                ["trusted-ca-file", "peer-trusted-ca-file"],
                "ca.pem".to_owned(),
            ),
            (["cert-file", "peer-cert-file"], format!("n{host}.pem")),
            (["key-file", "peer-key-file"], format!("n{host}.key")),
            (
                ["client-cert-auth", "peer-client-cert-auth"],
                "true".to_owned(),
            ),
        ] {
            names.into_iter().for_each(|name| set(true, name, &value));
        }
        set(
            true,
            "listen-metrics-urls",
            &format!("http://0.0.0.0:{METRICS_PORT}"),
        );
        // The member's mount namespace hides its cgroup.
        set(true, "kvorum-memory-limit", &MEMORY_LIMIT_BYTES);
        if service.is_bare {
            return flags;
        }
        let mut voters = self.truth.select(Host::is_voter);
        if !voters.contains(&host) {
            voters.push(host);
        }
        let others = Vec::from_iter(
            (0..HOSTS)
                .filter(|&it| it != host)
                .map(|it| self.cluster.peer_url(it)),
        );
        set(true, "initial-cluster", &self.initial_cluster(&voters));
        set(
            true,
            "initial-cluster-token",
            &format!("token-{}", self.token),
        );
        set(service.is_newcomer, "initial-cluster-state", &"existing");
        set(
            service.is_newcomer && layout.replaces_lost,
            "kvorum-join",
            &others.join(","),
        );
        set(layout.replaces_lost, "kvorum-replace-lost", &true);
        set(true, "kvorum-require-all-founders", &true);
        set(
            self.truth.hosts[host].role == Some(Role::Replica),
            "kvorum-serve-as-learner",
            &true,
        );
        set(true, "quota-backend-bytes", &QUOTA_BYTES);
        set(true, "snapshot-count", &layout.snapshot_count);
        set(true, "snapshot-catchup-entries", &layout.snapshot_count);
        set(true, "kvorum-backup-url", &self.bucket.url());
        set(true, "kvorum-backup-keep", &layout.backup_keep);
        set(
            layout.encrypts_backup,
            "kvorum-backup-recipients",
            &"recipients.txt",
        );
        flags.extend(service.settings.clone());
        flags
    }

    fn write_settings(&mut self, host: usize) {
        let help = self.services[host].other_help.as_ref();
        let flags = Vec::from_iter(
            self.flags(host)
                .iter()
                .filter(|(name, _)| help.is_none_or(|it| it.contains(&format!("--{name}"))))
                .map(|(name, value)| format!("--{name}={value}")),
        );
        self.cluster
            .replace_flags(host, &Vec::from_iter(flags.iter().map(String::as_str)));
    }

    /// The server with a host's settings, on that host.
    pub(super) fn server_command(&mut self, host: usize) -> Command {
        self.write_settings(host);
        self.cluster.build_launch_command(host)
    }

    pub(super) fn start_service(&mut self, host: usize) {
        let service = &mut self.services[host];
        (service.is_enabled, service.is_held, service.restart_at) = (true, false, None);
        service.exits.clear();
        self.supervise();
    }

    /// Kills the member. The supervisor starts it again.
    pub(super) fn crash(&mut self, host: usize) {
        self.disk_faults.retain(|(faulty, _)| *faulty != host);
        self.cluster.kill(host);
        self.services[host].is_frozen = false;
    }

    /// Stops the member until the operator starts it. Like systemd, this kills one that cannot stop.
    pub(super) fn stop_service(&mut self, host: usize) {
        self.supervise();
        if self.cluster.is_running(host)
            && self.truth.hosts[host].trouble == Trouble::None
            && !self.services[host].is_frozen
        {
            let (status, _) = self.cluster.terminate(host);
            assert!(
                status.signal() == Some(Signal::TERM.as_raw())
                    || status.success()
                    || self.services[host].may_exit,
                "unclean stop: n{host} ends with {status}"
            );
        }
        self.power_off(host);
    }

    pub(super) fn power_off(&mut self, host: usize) {
        self.crash(host);
        (self.services[host].is_enabled, self.services[host].is_held) = (false, true);
    }

    pub(super) fn restart_service(&mut self, host: usize) {
        self.stop_service(host);
        self.start_service(host);
    }

    pub(super) fn set_and_restart(&mut self, host: usize, flag: &'static str, value: &str) {
        self.services[host].settings.insert(flag, value.to_owned());
        self.restart_service(host);
    }

    pub(super) fn set_frozen(&mut self, host: usize, is_frozen: bool) {
        if self.cluster.is_running(host) {
            self.cluster.signal(
                host,
                if is_frozen {
                    Signal::STOP
                } else {
                    Signal::CONT
                },
            );
            self.services[host].is_frozen = is_frozen;
        }
    }

    pub(super) fn empty_disk(&mut self, host: usize) {
        assert!(
            !self.cluster.is_running(host),
            "setup: n{host} must be stopped first"
        );
        let _ = fs::remove_dir_all(self.cluster.data_directory(host));
    }

    /// Copies a data directory as a snapshot of the volume would.
    pub(super) fn copy_disk(&mut self, host: usize, to: &Path) {
        let was_frozen = self.services[host].is_frozen;
        self.set_frozen(host, true);
        if self.cluster.is_running(host) {
            wait_until_frozen(self.cluster.pid(host));
        }
        let _ = fs::remove_dir_all(to);
        copy_recursively(&self.cluster.data_directory(host), to);
        self.set_frozen(host, was_frozen);
    }

    /// Restarts members that have failed. An exit code of 0 means that the member was removed.
    pub(super) fn supervise(&mut self) {
        for host in 0..HOSTS {
            self.services[host].may_exit |= !self.truth.hosts[host].is_dependable();
            if let Some(status) = self.cluster.take_exit_status(host) {
                let log = self.cluster.log_lines(host);
                let last = log
                    .last()
                    .map_or("", |line| line.rsplit(r#""msg":"#).next().unwrap_or(line));
                if self.services[host].exits.len() < 2 {
                    eprintln!("    n{host} ends with {status}: {last:.400}");
                }
                let peak = self.memory.take_peak_bytes() >> 20;
                let code = status.code().unwrap_or_else(|| {
                    panic!("killed: n{host} by {status}; the peak was {peak} MiB")
                });
                assert!(
                    !log.iter().any(|line| line.contains("panicked")),
                    "panic: on n{host}"
                );
                let service = &mut self.services[host];
                assert!(
                    service.may_exit,
                    "needless exit: n{host} has its data: {last:.400}"
                );
                // The operator follows this remedy, which a member without data prints.
                if last.contains("remove --kvorum-recover from a new member") {
                    service.settings.remove("kvorum-recover");
                }
                service.exits.push(code);
                service.is_enabled &= code != 0;
                (service.restart_at, service.is_frozen) =
                    (Some(Instant::now() + RESTART_DELAY), false);
            }
            let service = &self.services[host];
            if service.is_enabled
                && !self.cluster.is_running(host)
                && service.restart_at.is_none_or(|it| it <= Instant::now())
            {
                self.write_settings(host);
                self.cluster.launch(host);
            }
        }
        self.update_proxy();
        self.ledger
            .set_targets(self.truth.hosts.iter().map(Host::is_member).collect());
    }

    /// Returns whether `condition` came true within `limit` of machine time.
    pub(super) fn wait_up_to(
        &mut self,
        limit: Duration,
        mut condition: impl FnMut(&mut Self) -> bool,
    ) -> bool {
        let waited = StallTolerantStopwatch::start();
        loop {
            self.supervise();
            if condition(self) {
                return true;
            }
            if waited.elapsed() >= limit {
                return false;
            }
            sleep(POLL_PAUSE);
        }
    }

    /// `what` begins with the name of the check.
    pub(super) fn wait_for(&mut self, what: &str, condition: impl FnMut(&mut Self) -> bool) {
        assert!(self.wait_up_to(BOUND, condition), "{what}");
    }

    pub(super) fn pass_time(&mut self, milliseconds: u64) {
        self.wait_up_to(Duration::from_millis(milliseconds), |_| false);
    }
}

/// A thread finishes its system call before it stops.
fn wait_until_frozen(pid: u32) {
    let is_active = |thread: fs::DirEntry| {
        let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        ["State:\tR", "State:\tS", "State:\tD"]
            .iter()
            .any(|state| status.contains(state))
    };
    while fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten()
        .any(is_active)
    {
        sleep(Duration::from_millis(5));
    }
}
