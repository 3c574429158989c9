//! Asks the cluster through `etcdctl`, and finds out which machines answer.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::Duration;

use kvorum_net::dial::{Destination, DialOptions, dial};
use kvorum_net::dns::block_on_lookups;

use super::system::{Outcome, command, failed, run, run_wait, say};
use crate::run::deploy::protocol::{Health, Setup};

const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Client {
    program: PathBuf,
    variables: BTreeMap<String, String>,
}

impl Client {
    /// Uses the `etcdctl` that was installed with this program, and the new certificates in the folder `staged`.
    pub(super) fn find(setup: &Setup, staged: &str) -> Outcome<Self> {
        let program = std::env::current_exe()
            .map_err(failed("find", "etcdutl"))?
            .with_file_name("etcdctl");
        let mut variables = setup.client.clone();
        for (name, file) in [
            ("CACERT", "ca.pem"),
            ("CERT", "client.pem"),
            ("KEY", "client.key"),
        ] {
            variables.insert(format!("ETCDCTL_{name}"), format!("{staged}/{file}"));
        }
        // etcd's tool lacks this command. Its failures would look like a cluster that is down.
        match run(command(&program).args(["status", "--help"])) {
            Ok(_) => Ok(Self { program, variables }),
            Err(_) => Err(format!(
                "{} is missing, or is not Kvorum's; install the package again",
                program.display()
            )),
        }
    }

    fn command(&self) -> Command {
        let mut command = command(&self.program);
        command.envs(&self.variables);
        command
    }

    fn status(&self, options: &[&str]) -> Outcome {
        run(self.command().arg("status").args(options)).map(drop)
    }

    /// Whether one of these endpoints finishes a linearizable read, which takes a quorum. Only its answer proves that.
    pub(super) fn has_quorum(&self, urls: &str) -> bool {
        let answers = |url: &str| {
            let mut list = self.command();
            list.args(["member", "list", "--consistency", "l"]);
            let output = run(list
                .env("ETCDCTL_ENDPOINTS", url)
                .env("ETCDCTL_WRITE_OUT", "json"));
            let reply = serde_json::from_str::<serde_json::Value>(&output.unwrap_or_default());
            reply.is_ok_and(|it| it["members"].is_array())
        };
        !select_at_once(urls.split(','), answers).is_empty()
    }

    pub(super) fn require_quorum(&self, urls: &str) -> Outcome {
        // If this member has just led, the others need an election.
        match (0..2).any(|_| self.has_quorum(urls)) {
            true => Ok(()),
            false => Err(
                "is not replaced, because the other members have no quorum without it.\n\
                          Start them. If they are gone for good, use --recover or --restore."
                    .to_owned(),
            ),
        }
    }

    pub(super) fn health(&self, name: &str) -> Health {
        let is_cluster_healthy = self.status(&[]).is_ok();
        Health {
            is_cluster_healthy,
            can_be_spared: is_cluster_healthy || self.status(&["--can-stop", name]).is_ok(),
        }
    }

    pub(super) fn wait_until_spared(
        &self,
        Setup {
            name, wait_seconds, ..
        }: &Setup,
    ) -> Outcome {
        let (mut status, timeout) = (self.command(), format!("{wait_seconds}s"));
        status.args([
            "status",
            "--wait",
            "--timeout",
            &timeout,
            "--can-stop",
            name,
        ]);
        let purpose = "waits until the others can spare it; `etcdctl status` shows why they cannot";
        run_wait(&mut status, purpose).map(drop).map_err(|status| {
            format!(
                "{status}\nMend the cluster, or take back the last change, and run this again.\n\
                 To accept an outage instead, first run `systemctl stop kvorum` on {name}."
            )
        })
    }

    pub(super) fn check_health(&self, was_healthy: bool) -> Outcome {
        let mut status = self.command();
        status.args(["status", "--wait", "--timeout", "20s"]);
        match run_wait(&mut status, "waits for the cluster's health") {
            Err(status) if was_healthy => {
                return Err(format!(
                    "{status}\nThe cluster was healthy before the restarts, once all members had started. If a new setting is the cause, change it back with --set."
                ));
            }
            Err(status) => say(format!(
                "{status}\nwarning: the cluster is still not healthy after the restarts"
            )),
            Ok(_) => {}
        }
        Ok(())
    }
}

/// Returns the `urls` at which no machine answers. One that refuses the connection is up, and only its member is down.
pub(super) fn find_silent(urls: &[String]) -> Vec<String> {
    let answers = |url: &str| {
        let (host, port) = url
            .split_once("://")?
            .1
            .trim_end_matches('/')
            .rsplit_once(':')?;
        let destination = Destination::Tcp(host.replace(['[', ']'], ""), port.parse().ok()?);
        let connect = async {
            dial(&destination, &DialOptions::new(DIAL_TIMEOUT))
                .await
                .map(drop)
        };
        let error = block_on_lookups(connect).ok()?.err();
        Some(error.is_none_or(|it| it.kind() == ErrorKind::ConnectionRefused))
    };
    select_at_once(urls.iter().map(String::as_str), |url| {
        answers(url) != Some(true)
    })
}

/// Returns the `urls` that pass `test`. All are tested at once, because each may take until its timeout.
fn select_at_once<'a>(
    urls: impl Iterator<Item = &'a str>,
    test: impl Fn(&str) -> bool + Sync,
) -> Vec<String> {
    let test = &test;
    thread::scope(|scope| {
        let tests =
            Vec::from_iter(urls.map(|url| scope.spawn(move || test(url).then(|| url.to_owned()))));
        tests
            .into_iter()
            .filter_map(|it| it.join().expect("the test does not panic"))
            .collect()
    })
}
