//! Decides which steps a run takes on which hosts, and in which order. It is a pure function of what the hosts have said.
//!
//! No member is stopped and no setting is installed before all hosts have passed their checks. Only the plan of a recovery
//! stops its survivor earlier. Where the next steps depend on an answer, a plan ends with [`Action::Then`], and is asked
//! for the next [`Phase`].

#[cfg(test)]
mod tests;

use super::guards::{self, Findings};
use super::protocol::{Effects, Step};
use super::situation::{HostView, Run, Task};
use crate::settings_file::assignment;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Phase {
    /// The hosts have been inspected.
    Begin,
    /// The checks have passed, and the state of each member is fresh.
    StartIdle,
    /// The members that have to take turns know the cluster's health.
    TakeTurns,
    /// The operator has confirmed the survivor's plan.
    Recover,
}

/// Hosts are named by their position. The survivor of a recovery is the first.
#[derive(Debug, PartialEq)]
pub(super) enum Action {
    /// The hosts take their steps at once. A failure ends the run when all have finished.
    Run(Vec<(usize, Step)>),
    /// Prints what the guards have found on each host. A refusal ends the run.
    Report(Vec<(usize, Findings)>),
    /// Copies the settings and files of the restore to all hosts.
    SendRestore,
    /// Ends the run, unless the operator has confirmed what the hosts have just shown.
    Confirm,
    /// Saves the changes of `--set` in the directory, and gives these hosts their new ledgers.
    Record(Vec<usize>),
    Then(Phase),
}

pub(super) fn plan(phase: Phase, run: &Run, hosts: &[HostView]) -> Vec<Action> {
    let mut plan = Plan {
        run,
        hosts,
        actions: Vec::new(),
    };
    let all = Vec::from_iter(0..hosts.len());
    match (phase, run.task) {
        (Phase::Begin, Task::Update | Task::Restart | Task::Cancel) => plan.begin_update(&all),
        (Phase::Begin, Task::Restore) => plan.restore(&all),
        (Phase::Begin, Task::Recover) => plan.begin_recovery(&all),
        (Phase::Begin, Task::Replace) => plan.replace(&all),
        (Phase::StartIdle, _) => plan.start_idle(&all),
        (Phase::TakeTurns, _) => plan.take_turns(&all),
        (Phase::Recover, _) => plan.recover(&all[1..]),
    }
    let mut actions = plan.actions;
    let refuses = |action: &Action| matches!(action, Action::Report(found) if found.iter().any(|it| it.1.refusal.is_some()));
    actions.truncate(
        actions
            .iter()
            .position(refuses)
            .map_or(usize::MAX, |at| at + 1),
    );
    actions
}

struct Plan<'a> {
    run: &'a Run,
    hosts: &'a [HostView],
    actions: Vec<Action>,
}

impl Plan<'_> {
    fn begin_update(&mut self, all: &[usize]) {
        self.prepare(all);
        self.run_all(all, Step::Check(self.update_effects()));
        self.actions.push(Action::Record(all.to_vec()));
        // A member may have become ready during the checks.
        self.run_all(all, Step::Observe);
        self.actions.push(Action::Then(Phase::StartIdle));
    }

    /// Members that are down come first, so that the cluster can spare the others.
    fn start_idle(&mut self, all: &[usize]) {
        self.start(
            &self.select(all, |it| !it.needs_turn(self.run.task)),
            self.update_effects(),
        );
        self.run_all(
            &self.select(all, |it| it.needs_turn(self.run.task)),
            Step::AskHealth,
        );
        self.actions.push(Action::Then(Phase::TakeTurns));
    }

    fn take_turns(&mut self, all: &[usize]) {
        let mut order = self.select(all, |it| it.needs_turn(self.run.task));
        // The change may be the cure for an unhealthy member, without which no other can stop.
        order.sort_by_key(|at| !self.hosts[*at].health.can_be_spared);
        for &at in &order {
            // One or two voters can never spare one.
            if self.run.voters > 2 {
                self.run_all(&[at], Step::WaitUntilSpared);
            }
            self.start(&[at], self.update_effects());
        }
        if let Some(&last) = order.last() {
            let was_healthy = self.hosts[last].health.is_cluster_healthy;
            self.run_all(&[last], Step::CheckHealth { was_healthy });
        }
    }

    fn restore(&mut self, all: &[usize]) {
        self.prepare(all);
        // A restore stops all members, and then needs every link.
        self.run_each(all, |it| Step::RequireLinks(it.other_founder_urls()));
        self.actions.push(Action::SendRestore);
        if self.run.replays_backup {
            self.run_all(all, Step::RequireSpaceForReplay);
        }
        self.run_all(all, Step::Check(Effects::None));
        // An interrupted run of the same command may have finished meanwhile.
        self.run_all(all, Step::Observe);
        self.actions
            .extend([Action::Confirm, Action::Record(all.to_vec())]);
        self.start(all, Effects::None);
    }

    fn begin_recovery(&mut self, all: &[usize]) {
        let stopped = self.select(all, |it| it.facts.is_superseded);
        // An interrupted recovery has left these.
        if self.run.has_consent && self.hosts[0].facts.serves && !stopped.is_empty() {
            return self.replace(&stopped);
        }
        self.report(all, guards::review_quorum);
        self.prepare(&[0]);
        self.report(&all[1..], guards::review_bystander);
        self.run_all(&[0], Step::Pause);
        self.run_all(&[0], Step::PlanRecovery);
        self.actions
            .extend([Action::Confirm, Action::Then(Phase::Recover)]);
    }

    /// Makes the survivor the only member, and lets the `others` join it.
    fn recover(&mut self, others: &[usize]) {
        let token = self.hosts[0]
            .recovery_token
            .as_ref()
            .expect("a plan without a token ends the run");
        self.run_all(
            &[0],
            Step::SetOnce(assignment("ETCD_KVORUM_RECOVER=", token)),
        );
        self.run_all(&[0], Step::CopyData);
        self.run_all(others, Step::Pause);
        self.run_all(&[0], Step::Check(Effects::None));
        self.run_all(others, Step::StayStopped);
        self.actions.push(Action::Record(vec![0]));
        self.start(&[0], Effects::None);
        self.replace(others);
    }

    /// Lets these members join as new ones, unless they serve.
    fn replace(&mut self, wanted: &[usize]) {
        self.prepare(wanted);
        self.report(wanted, guards::review_replacement);
        let lost = &self.select(wanted, |it| !it.facts.serves);
        self.run_each(lost, |it| {
            let join = assignment("ETCD_KVORUM_JOIN=", &it.join_urls);
            Step::SetOnce([join, assignment("ETCD_KVORUM_REPLACE_LOST=", "true")].concat())
        });
        self.run_all(lost, Step::Check(Effects::SetDataAside));
        // A quorum that works while all of these are stopped proves that their data is not needed.
        self.run_all(lost, Step::Pause);
        self.run_all(lost, Step::RequireQuorum(self.run.client_urls.clone()));
        self.actions
            .extend((!lost.is_empty()).then(|| Action::Record(lost.clone())));
        self.start(lost, Effects::SetDataAside);
    }

    /// Applies the guards, and creates missing folders.
    fn prepare(&mut self, hosts: &[usize]) {
        let run = self.run;
        self.report(hosts, |it| guards::review_host(run, it));
        self.run_each(hosts, |it| Step::ProvideFolders {
            may_lack_backup: it.may_lack_backup(run.task),
            is_backup_new: it
                .changes()
                .iter()
                .any(|name| name.ends_with("_BACKUP_URL")),
        });
    }

    /// Installs the files, and waits until the members run with them.
    fn start(&mut self, hosts: &[usize], effects: Effects) {
        let task = self.run.task;
        self.run_each(hosts, |it| Step::Apply {
            restart: it.needs_restart(task).then(|| it.changes()),
            effects,
        });
        self.run_all(hosts, Step::WaitUntilReady);
    }

    fn update_effects(&self) -> Effects {
        match self.run.task {
            Task::Cancel => Effects::Cancel,
            _ => Effects::None,
        }
    }

    fn select(&self, hosts: &[usize], test: impl Fn(&HostView) -> bool) -> Vec<usize> {
        hosts
            .iter()
            .copied()
            .filter(|at| test(&self.hosts[*at]))
            .collect()
    }

    fn report(&mut self, hosts: &[usize], review: impl Fn(&HostView) -> Findings) {
        let found = hosts.iter().map(|&at| (at, review(&self.hosts[at])));
        let found = Vec::from_iter(found.filter(|it| it.1 != Findings::default()));
        self.actions
            .extend((!found.is_empty()).then_some(Action::Report(found)));
    }

    fn run_all(&mut self, hosts: &[usize], step: Step) {
        self.run_each(hosts, |_| step.clone());
    }

    fn run_each(&mut self, hosts: &[usize], step: impl Fn(&HostView) -> Step) {
        let steps = Vec::from_iter(hosts.iter().map(|&at| (at, step(&self.hosts[at]))));
        self.actions
            .extend((!steps.is_empty()).then_some(Action::Run(steps)));
    }
}
