//! Queries and changes of a cluster through the official etcdctl.

use std::cell::Cell;
use std::process::Command;
use std::time::Duration;

use super::Cluster;
use crate::process::{Outcome, run};

/// How long a command of etcdctl may take.
const COMMAND_LIMIT: Duration = Duration::from_secs(60);

/// What a member says of every change while it is not connected with all others, and for five seconds afterwards.
const UNHEALTHY: &str = "etcdserver: unhealthy cluster";

/// What a member says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Its id.
    pub member: u64,
    /// Who leads, as it knows; 0 for nobody.
    pub leader: u64,
    /// Its term.
    pub term: u64,
    /// The revision of its store.
    pub revision: i64,
    /// The last entry it applied.
    pub applied: u64,
    /// Whether it has no vote.
    pub is_learner: bool,
}

impl Cluster {
    /// Changes the membership with the official etcdctl, as soon as the members allow it: all have to be connected
    /// for five seconds, and a learner has to have caught up. A member is not asked about itself: one that is removed
    /// ends, and may do so before it has answered. What etcdctl printed; nothing when the answer was lost and the change
    /// was found to be made.
    ///
    /// # Panics
    /// When it is refused for another reason.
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
        let running = (0..self.size()).filter(|&place| self.is_running(place));
        let asked: Vec<_> = running
            .filter(|&place| {
                self.standing(place)
                    .is_none_or(|it| !arguments.contains(&format!("{:x}", it.member).as_str()))
            })
            .map(|place| self.endpoint(place))
            .collect();
        self.wait("healthy cluster", || {
            let outcome = self.etcdctl_at(&asked.join(","), arguments);
            let says = |texts: &[&str]| texts.iter().any(|text| outcome.stderr.contains(text));
            let (later, lost) = (says(&LATER), is_lost(&outcome));
            let made = outcome.code == Some(0) || was_lost.get() && !later && says(&MADE);
            was_lost.set(was_lost.get() || lost);
            assert!(made || later || lost, "{arguments:?}: {outcome:?}");
            made.then_some(outcome.stdout)
        })
    }

    /// Asks, with the official etcdctl, for a change of the membership that has to be refused with this text, as soon as the
    /// members allow changes at all. Nothing is changed, so a question whose answer was lost is asked again.
    ///
    /// # Panics
    /// When it is not refused, or for another reason.
    pub fn refuses(&self, arguments: &[&str], text: &str) {
        self.wait("refusal", || {
            let outcome = self.etcdctl(arguments);
            let is_refused = outcome.stderr.contains(text);
            let later = outcome.stderr.contains(UNHEALTHY) || is_lost(&outcome);
            assert!(is_refused || later, "{arguments:?}: {outcome:?}");
            is_refused.then_some(())
        });
    }

    /// Runs the official etcdctl on all members that run.
    pub fn etcdctl(&self, arguments: &[&str]) -> Outcome {
        self.etcdctl_at(&self.endpoints().join(","), arguments)
    }

    /// Runs the official etcdctl on one member.
    pub fn etcdctl_on(&self, place: usize, arguments: &[&str]) -> Outcome {
        self.etcdctl_at(&self.endpoint(place), arguments)
    }

    /// Runs the official etcdctl on any endpoints.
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

    /// Runs the official etcdctl on all members that run: what it printed. See [`must_on`](Self::must_on).
    ///
    /// # Panics
    /// When it fails.
    pub fn must(&self, arguments: &[&str]) -> String {
        self.must_at(&self.endpoints().join(","), arguments)
    }

    /// Puts until it is acknowledged: what is under way while a leader dies may be lost, and the client told so.
    ///
    /// # Panics
    /// When it never is.
    pub fn put(&self, key: &str, value: &str) {
        self.wait("acknowledged put", || {
            let outcome = self.etcdctl(&["put", key, value]);
            (outcome.code == Some(0)).then_some(())
        });
    }

    /// Runs the official etcdctl on one member: what it printed. What may be done twice is repeated when its answer was lost:
    /// on a busy machine, or one that stands still for seconds, requests time out and the lead moves on by itself.
    ///
    /// # Panics
    /// When it fails.
    pub fn must_on(&self, place: usize, arguments: &[&str]) -> String {
        self.must_at(&self.endpoint(place), arguments)
    }

    fn must_at(&self, endpoints: &str, arguments: &[&str]) -> String {
        let is_repeatable = matches!(arguments, ["put" | "get", ..] | ["member", "list", ..]);
        self.wait("an answer", || {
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

    /// What a member says of itself; none when it does not answer.
    pub fn standing(&self, place: usize) -> Option<Standing> {
        let outcome = self.etcdctl_on(place, &["endpoint", "status", "-w", "json"]);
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

    /// Which member leads, once those that run agree.
    ///
    /// # Panics
    /// When they do not agree in time.
    pub fn leader(&self) -> usize {
        let running = (0..self.size()).filter(|&place| self.nodes[place].process.is_some());
        self.leader_among(&running.collect::<Vec<_>>())
    }

    /// Which of these members leads, once they agree that one of them does.
    ///
    /// # Panics
    /// When they do not agree in time.
    pub fn leader_among(&self, places: &[usize]) -> usize {
        self.wait("a leader", || {
            let told: Option<Vec<Standing>> =
                places.iter().map(|&place| self.standing(place)).collect();
            let told = told?;
            let leader = told.first()?.leader;
            let agree = leader != 0 && told.iter().all(|it| it.leader == leader);
            let at = told.iter().position(|it| it.member == leader)?;
            agree.then(|| places[at])
        })
    }

    /// Has a member lead. On a busy machine the lead may move on by itself, and is moved once more.
    ///
    /// # Panics
    /// When it never does.
    pub fn have_lead(&self, place: usize) {
        self.wait("the lead of that member", || {
            let leads = self.leader() == place;
            if !leads {
                // Who leads may change while this is asked for.
                let _ = self.etcdctl(&["move-leader", &self.id(place)]);
            }
            leads.then_some(())
        });
    }

    /// The id of a member, as etcdctl takes it, once it answers.
    ///
    /// # Panics
    /// When it never does.
    pub fn id(&self, place: usize) -> String {
        let standing = self.wait("an answer about the id", || self.standing(place));
        format!("{:x}", standing.member)
    }

    /// Waits until all members that run have the same hash of the same revision, and returns both.
    ///
    /// # Panics
    /// When they do not agree in time.
    pub fn same_hash(&self) -> (u64, i64) {
        self.wait("agreement on the hash", || {
            // Who was held up for long is asked again.
            let told = self.etcdctl(&["endpoint", "hashkv", "-w", "json"]);
            let parsed: serde_json::Value = serde_json::from_str(&told.stdout).ok()?;
            let members = parsed.as_array()?;
            let hash = |member: &serde_json::Value| {
                let told = member.get("HashKV")?;
                Some((
                    told.get("hash")?.as_u64()?,
                    told.get("header")?.get("revision")?.as_i64()?,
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

/// Whether nobody knows what became of what etcdctl asked for, or there was no leader to ask.
fn is_lost(outcome: &Outcome) -> bool {
    const TEXTS: [&str; 4] = [
        "etcdserver: request timed out",
        "etcdserver: leader changed",
        "etcdserver: no leader",
        "context deadline exceeded",
    ];
    TEXTS.iter().any(|text| outcome.stderr.contains(text))
}
