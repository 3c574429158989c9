//! Queries and changes a cluster with the official etcdctl.

use std::cell::Cell;
use std::process::Command;
use std::time::Duration;

use super::Cluster;
use crate::process::{Outcome, run};

const COMMAND_LIMIT: Duration = Duration::from_secs(60);

/// Membership changes fail with this until the member has been connected to all peers for five seconds.
const UNHEALTHY: &str = "etcdserver: unhealthy cluster";

/// A member's response to `endpoint status`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Member ID.
    pub member: u64,
    /// ID of the leader according to this member, or 0.
    pub leader: u64,
    /// Raft term.
    pub term: u64,
    /// Store revision.
    pub revision: i64,
    /// Applied index.
    pub applied: u64,
    /// Whether the member is a learner.
    pub is_learner: bool,
}

impl Cluster {
    /// Changes the membership, retrying until the cluster is healthy and a learner has caught up. The
    /// affected member is not used as an endpoint, because a removed member may exit before responding.
    /// Returns etcdctl's stdout, which is empty if the response was lost but the change was applied.
    ///
    /// # Panics
    /// If the change is rejected for another reason.
    pub fn change(&self, arguments: &[&str]) -> String {
        const LATER: [&str; 2] = [
            UNHEALTHY,
            "etcdserver: can only promote a learner member which is in sync with leader",
        ];
        const MADE: [&str; 3] = [
            "etcdserver: Peer URLs already exists",
            "etcdserver: member not found",
            "etcdserver: can only promote a learner member",
        ];
        let was_lost = Cell::new(false);
        let running = (0..self.size()).filter(|&index| self.is_running(index));
        let endpoints: Vec<_> = running
            .filter(|&index| {
                self.standing(index)
                    .is_none_or(|it| !arguments.contains(&format!("{:x}", it.member).as_str()))
            })
            .map(|index| self.endpoint(index))
            .collect();
        self.wait("healthy cluster", || {
            let outcome = self.etcdctl_at(&endpoints.join(","), arguments);
            let stderr_has_any = |texts: &[&str]| texts.iter().any(|text| outcome.stderr.contains(text));
            let (too_early, lost) = (stderr_has_any(&LATER), is_lost(&outcome));
            let applied = outcome.code == Some(0) || was_lost.get() && !too_early && stderr_has_any(&MADE);
            was_lost.set(was_lost.get() || lost);
            assert!(applied || too_early || lost, "{arguments:?}: {outcome:?}");
            applied.then_some(outcome.stdout)
        })
    }

    /// Asserts that a membership change is rejected with `text`. Retries while the cluster is unhealthy or
    /// the response is lost.
    ///
    /// # Panics
    /// If the change succeeds or is rejected for another reason.
    pub fn refuses(&self, arguments: &[&str], text: &str) {
        self.wait("refusal", || {
            let outcome = self.etcdctl(arguments);
            let is_refused = outcome.stderr.contains(text);
            let should_retry = outcome.stderr.contains(UNHEALTHY) || is_lost(&outcome);
            assert!(is_refused || should_retry, "{arguments:?}: {outcome:?}");
            is_refused.then_some(())
        });
    }

    /// Runs the official etcdctl against all running members.
    pub fn etcdctl(&self, arguments: &[&str]) -> Outcome {
        self.etcdctl_at(&self.endpoints().join(","), arguments)
    }

    /// Runs the official etcdctl against one member.
    pub fn etcdctl_on(&self, index: usize, arguments: &[&str]) -> Outcome {
        self.etcdctl_at(&self.endpoint(index), arguments)
    }

    /// Runs the official etcdctl against the given endpoints.
    pub fn etcdctl_at(&self, endpoints: &str, arguments: &[&str]) -> Outcome {
        let mut command = Command::new(&self.etcdctl);
        command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .arg("--endpoints")
            .arg(endpoints)
            .args(["--command-timeout", "20s"])
            .args(&self.client_tls)
            .args(arguments);
        run(&mut command, "", COMMAND_LIMIT)
    }

    /// Like [`Self::must_on`], against all running members.
    ///
    /// # Panics
    /// If the command fails.
    pub fn must(&self, arguments: &[&str]) -> String {
        self.must_at(&self.endpoints().join(","), arguments)
    }

    /// Retries a put until it is acknowledged, since requests can fail during a leader change.
    ///
    /// # Panics
    /// On timeout.
    pub fn put(&self, key: &str, value: &str) {
        self.wait("acknowledged put", || {
            let outcome = self.etcdctl(&["put", key, value]);
            (outcome.code == Some(0)).then_some(())
        });
    }

    /// Runs the official etcdctl against one member and returns its stdout. Idempotent commands are retried
    /// after transient errors, because a busy or paused machine causes timeouts and elections.
    ///
    /// # Panics
    /// If the command fails.
    pub fn must_on(&self, index: usize, arguments: &[&str]) -> String {
        self.must_at(&self.endpoint(index), arguments)
    }

    fn must_at(&self, endpoints: &str, arguments: &[&str]) -> String {
        let is_repeatable = matches!(arguments, ["put" | "get", ..] | ["member", "list", ..]);
        self.wait("etcdctl to succeed", || {
            let outcome = self.etcdctl_at(endpoints, arguments);
            let again = is_repeatable && is_lost(&outcome);
            assert!(
                outcome.code == Some(0) || again,
                "{arguments:?}: {}",
                outcome.stderr
            );
            (outcome.code == Some(0)).then_some(outcome.stdout)
        })
    }

    /// Returns the member's status, or `None` if it does not respond.
    pub fn standing(&self, index: usize) -> Option<Standing> {
        let outcome = self.etcdctl_on(index, &["endpoint", "status", "-w", "json"]);
        let parsed: serde_json::Value = serde_json::from_str(&outcome.stdout).ok()?;
        let status = parsed.get(0)?.get("Status")?;
        let header = status.get("header")?;
        let number = |value: &serde_json::Value, name: &str| value.get(name)?.as_u64();
        Some(Standing {
            member: number(header, "member_id")?,
            leader: number(status, "leader").unwrap_or_default(),
            term: number(status, "raftTerm").unwrap_or_default(),
            revision: header
                .get("revision")
                .and_then(|it| it.as_i64())
                .unwrap_or_default(),
            applied: number(status, "raftAppliedIndex").unwrap_or_default(),
            is_learner: status
                .get("isLearner")
                .and_then(|it| it.as_bool())
                .unwrap_or_default(),
        })
    }

    /// Waits until the running members agree on a leader, and returns its index.
    ///
    /// # Panics
    /// If they do not agree in time.
    pub fn leader(&self) -> usize {
        let running = (0..self.size()).filter(|&index| self.nodes[index].process.is_some());
        self.leader_among(&running.collect::<Vec<_>>())
    }

    /// Waits until these members agree that one of them is the leader, and returns its index.
    ///
    /// # Panics
    /// If they do not agree in time.
    pub fn leader_among(&self, indexes: &[usize]) -> usize {
        self.wait("a leader", || {
            let statuses: Option<Vec<Standing>> =
                indexes.iter().map(|&index| self.standing(index)).collect();
            let statuses = statuses?;
            let leader = statuses.first()?.leader;
            let agree = leader != 0 && statuses.iter().all(|it| it.leader == leader);
            let at = statuses.iter().position(|it| it.member == leader)?;
            agree.then(|| indexes[at])
        })
    }

    /// Transfers leadership to a member, retrying if an election interferes.
    ///
    /// # Panics
    /// On timeout.
    pub fn have_lead(&self, index: usize) {
        self.wait("leadership transfer", || {
            let leads = self.leader() == index;
            if !leads {
                // Fails if the leader changes meanwhile; the next poll retries.
                let _ = self.etcdctl(&["move-leader", &self.id(index)]);
            }
            leads.then_some(())
        });
    }

    /// Waits until the member responds, and returns its ID in hex.
    ///
    /// # Panics
    /// On timeout.
    pub fn id(&self, index: usize) -> String {
        let status = self.wait("the member's status", || self.standing(index));
        format!("{:x}", status.member)
    }

    /// Waits until all running members report the same hash and revision, and returns both.
    ///
    /// # Panics
    /// If they do not agree in time.
    pub fn same_hash(&self) -> (u64, i64) {
        self.wait("agreement on the hash", || {
            // If a member times out, the next poll retries.
            let reported = self.etcdctl(&["endpoint", "hashkv", "-w", "json"]);
            let parsed: serde_json::Value = serde_json::from_str(&reported.stdout).ok()?;
            let members = parsed.as_array()?;
            let hash = |member: &serde_json::Value| {
                let reported = member.get("HashKV")?;
                Some((
                    reported.get("hash")?.as_u64()?,
                    reported.get("header")?.get("revision")?.as_i64()?,
                ))
            };
            let hashes: Option<Vec<_>> = members.iter().map(hash).collect();
            let hashes = hashes?;
            let first = *hashes.first()?;
            let all = hashes.len() == self.endpoints().len();
            (all && hashes.iter().all(|it| *it == first)).then_some(first)
        })
    }
}

/// Whether the request's outcome is unknown, or there was no leader.
fn is_lost(outcome: &Outcome) -> bool {
    const TEXTS: [&str; 4] = [
        "etcdserver: request timed out",
        "etcdserver: leader changed",
        "etcdserver: no leader",
        "context deadline exceeded",
    ];
    TEXTS.iter().any(|text| outcome.stderr.contains(text))
}
