//! Carries out the actions of the plan on the hosts, and feeds their answers back into it.

use std::collections::VecDeque;

use kvorum_cli::{CommandError, print_text};

use super::confirmation::{self, Consent, Loss, Previews};
use super::guards::{Findings, review_check};
use super::host::Host;
use super::plan::{Action, Phase, plan};
use super::protocol::{Answer, FileName, LEDGER, Step};
use super::reports::{CheckReport, RecoveryPlan};
use super::restore::Restore;
use super::situation::{HostView, Run, Task};
use super::wanted::WantedState;

const NOT_CONFIRMED: &str = "The data is unchanged. To do this, repeat the command with --yes.\n";
const RESTORING: &str = "Restoring. If you interrupt this, the hosts go on. Repeating the command does not restore twice.\n";
const UNFINISHED_RESTORE: &str = "Members that wait for the restore serve nothing. Repeat the command once all hosts are \
    up, or give up with `etcdutl deploy --cancel` and the names of those that are.\n";

pub(super) struct Driver<'a> {
    pub(super) run: Run,
    pub(super) wanted: &'a WantedState,
    pub(super) restore: Option<Restore>,
    pub(super) consent: Consent,
    pub(super) hosts: Vec<Host<'a>>,
    /// One for each of the hosts.
    pub(super) views: Vec<HostView>,
    /// The last revision that the restore or the recovery would keep, once the hosts have said so.
    pub(super) revision: i64,
}

impl Driver<'_> {
    pub(super) fn drive(mut self) -> Result<(), CommandError> {
        let asks_quorum = matches!(self.run.task, Task::Recover | Task::Replace);
        let inspect = |view: &HostView| {
            let urls = view
                .wanted
                .get("ETCD_ADVERTISE_CLIENT_URLS")
                .filter(|_| asks_quorum);
            Step::Inspect {
                client_urls: urls.map(|it| it.to_string_lossy().into_owned()),
            }
        };
        let inspection = Action::Run(self.views.iter().map(inspect).enumerate().collect());
        let mut actions = VecDeque::from([inspection, Action::Then(Phase::Begin)]);
        while let Some(action) = actions.pop_front() {
            match action {
                Action::Run(steps) => {
                    let waits = steps.iter().any(|it| it.1 == Step::WaitUntilReady);
                    let checks = steps.iter().any(|it| matches!(it.1, Step::Check(_)));
                    let result = self.run_steps(steps);
                    // The first restore has changed the backup, and the check's remedy may lead to a second one.
                    if let Some(loss) = self.loss().filter(|_| result.is_err() && checks) {
                        print_text(&format!("warning: {loss}\n"));
                    }
                    if result.is_err() && waits && self.restore.is_some() {
                        print_text(UNFINISHED_RESTORE);
                    }
                    result?;
                }
                Action::Report(found) => self.report(found)?,
                Action::SendRestore => {
                    let restore = self.restore.as_ref().expect("the task is a restore");
                    self.hosts.iter_mut().try_for_each(|it| restore.send(it))?;
                }
                Action::Confirm if !self.confirm()? => return Ok(()),
                Action::Confirm => {}
                Action::Record(hosts) => self.record(&hosts)?,
                Action::Then(phase) => actions.extend(plan(phase, &self.run, &self.views)),
            }
        }
        match self.previews() {
            Some(previews) => previews.clear(),
            None if self.run.task != Task::Replace => self.wanted.mark_founded(),
            None => {}
        }
        Ok(())
    }

    /// If a step fails on one host, the others still finish theirs and are heard.
    fn run_steps(&mut self, steps: Vec<(usize, Step)>) -> Result<(), CommandError> {
        steps
            .iter()
            .for_each(|(at, step)| self.hosts[*at].begin(step));
        let finish = |(at, step): (usize, Step)| {
            let answer = self.hosts[at].answer()?;
            let found = self.absorb(at, &step, answer);
            self.report(vec![(
                at,
                found.unwrap_or_else(|text| Findings {
                    lines: Vec::new(),
                    refusal: Some(text),
                }),
            )])
        };
        Vec::from_iter(steps.into_iter().map(finish))
            .into_iter()
            .collect()
    }

    fn absorb(&mut self, at: usize, step: &Step, answer: Answer) -> Result<Findings, String> {
        let view = &mut self.views[at];
        match answer {
            Answer::Nothing | Answer::Silent(_) => {}
            Answer::Facts(facts) => view.facts = *facts,
            Answer::State(state) => view.facts.state = state,
            Answer::Health(health) => view.health = health,
            Answer::Output(output) if *step == Step::PlanRecovery => {
                let plan = RecoveryPlan::find(&output)?;
                self.revision = plan.revision.unwrap_or_default();
                view.is_behind_backup = plan.backup_revision > plan.revision;
                view.recovery_token = Some(plan.token.ok_or(plan.text.clone())?);
                return Ok(Findings {
                    lines: vec![plan.text],
                    refusal: None,
                });
            }
            Answer::Output(output) => {
                let report = CheckReport::find(&output)?;
                // A backup may move on between the checks of two hosts.
                self.revision = self
                    .revision
                    .max(report.restored_revision.unwrap_or_default());
                return Ok(review_check(&self.run, view, &report));
            }
        }
        Ok(Findings::default())
    }

    fn report(&self, found: Vec<(usize, Findings)>) -> Result<(), CommandError> {
        for (at, findings) in &found {
            findings
                .lines
                .iter()
                .chain(&findings.refusal)
                .for_each(|it| self.hosts[*at].print(it));
        }
        let refused = found.iter().find(|it| it.1.refusal.is_some());
        refused.map_or(Ok(()), |(at, _)| Err(self.hosts[*at].stopped("")))
    }

    fn previews(&self) -> Option<Previews> {
        match self.run.task {
            Task::Restore => Some(Previews::of(&self.wanted.directory, "restore")),
            Task::Recover => Some(Previews::of(&self.wanted.directory, "recovery")),
            _ => None,
        }
    }

    fn loss(&self) -> Option<Loss> {
        let is_repetition = self.restore.as_ref().is_some_and(|restore| {
            self.views.iter().any(|it| {
                it.ledger()
                    .has_restored(&restore.request, it.facts.state.last_restore.as_deref())
            })
        });
        let is_behind_backup = self.views.iter().any(|it| it.is_behind_backup);
        (is_repetition.then_some(Loss::RepeatedRestore))
            .or(is_behind_backup.then_some(Loss::WritesInBackup))
    }

    /// Returns false if this run is only a preview.
    fn confirm(&self) -> Result<bool, CommandError> {
        // A restore that has happened since the preview changes this, and so does a host that has been lost since.
        let cluster = Vec::from_iter(
            self.views
                .iter()
                .map(|it| (&it.name, &it.facts.new.token, &it.facts.state.last_restore)),
        );
        let (source, loss) = (self.restore.as_ref().map(|it| &it.source), self.loss());
        let token = confirmation::token(self.revision, (source, cluster, loss));
        let previews = self.previews().expect("only these tasks ask");
        let decision = confirmation::decide(&self.consent, &token, &previews.read(), loss);
        // An interrupted run has left its previews, which would hold up the next restore.
        if decision.is_err() && loss == Some(Loss::RepeatedRestore) {
            previews.clear();
        }
        let is_confirmed = decision.map_err(|reason| match self.run.replays_backup && loss.is_none() {
            true => CommandError::error(reason + "\nTo hold on to a state while the backup moves on, give its --to-revision."),
            false => CommandError::error(reason),
        })?;
        if !is_confirmed {
            if let Some(loss) = loss {
                print_text(&format!("warning: {loss}\n"));
            }
            if let Err(error) = previews.add(&token) {
                print_text(&format!(
                    "warning: cannot note this preview in the directory, so only --confirm is tied to it: {error}\n"
                ));
            }
            print_text(&format!(
                "In place of --yes, a script or another machine can give --confirm {token}\n{NOT_CONFIRMED}"
            ));
        } else if self.restore.is_some() {
            print_text(RESTORING);
        }
        Ok(is_confirmed)
    }

    fn record(&mut self, hosts: &[usize]) -> Result<(), CommandError> {
        self.wanted.edits.write()?;
        for &at in hosts {
            let (view, mut ledger) = (&self.views[at], self.views[at].ledger());
            let old = view.replaced_values().into_iter().map(|(_, [old, _])| old);
            ledger.note_changes(view.generation, old.collect());
            if ledger.generation > view.ledger().generation {
                // The directory comes first, so that an interrupted run does not make it look like an old copy.
                self.wanted.save_generation(&view.name, ledger.generation);
            }
            if self.run.task.is_routine() {
                ledger.files.clear();
            }
            ledger.files.extend(self.wanted.file_names(&view.name));
            if let Some(restore) = &self.restore {
                ledger.note_restore(&restore.request, view.facts.state.last_restore.as_deref());
            }
            if ledger != view.ledger() {
                let text = serde_json::to_vec(&ledger).expect("it is plain data");
                self.hosts[at].send_text(FileName::Installed(LEDGER.to_owned()), &text)?;
            }
        }
        Ok(())
    }
}
