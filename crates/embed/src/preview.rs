//! The loop of `--kvorum-check` over the planner of [`kvorum_member::start`]. It reads and asks as a start would, but takes
//! no lock and only assumes the steps that would change a file. So a server may be running on the directory.

use kvorum_config::{Config, Problem};
use kvorum_logging::{LogLine, format_error_chain};
use kvorum_member::repair::RepairError;
use kvorum_member::start::{Data, Preparation, Question, Refusal, Start, Step, StoreSize};
use kvorum_runtime::bootstrap::{self, MemberStartError, ask_neighbours, ask_peers};
use kvorum_runtime::disk::data_directory::{self, DirectoryError, unlocked_files};
use kvorum_runtime::disk::defects::unix_seconds;
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::vfs::OsVfs;

use crate::backup::find_earlier_chain;
use crate::restore::{Restore, RestoreEffect, RestoreRequest, find_unused_restore_flags};
use crate::security::dialer_for_check;
use crate::start_names::{name_of_failure, name_of_step};
use crate::write_limits::{self, find_used_up_limits};

/// Damage is reported only if this many readings find the same. A running server changes its files during a reading,
/// which looks like damage in a different place each time.
const READINGS: usize = 4;

/// One step of the next start.
#[derive(Debug)]
pub struct PreviewedStep {
    /// Its stable name, for programs.
    pub name: &'static str,
    /// A phrase about the member.
    pub text: String,
}

/// What the next start would do.
#[derive(Debug, Default)]
pub struct StartPreview {
    /// Its steps.
    pub steps: Vec<PreviewedStep>,
    /// The stable name of the reason for which the planner would end it.
    pub refusal: Option<&'static str>,
    /// The last revision of the state that it would restore.
    pub restored_revision: Option<i64>,
    /// The peer URLs of running members that are no founders, and that would hold that restore back.
    pub restore_waits_for: Vec<String>,
    /// Whether the settings describe another member or cluster than the data does.
    pub do_settings_contradict_data: bool,
    /// The settings that would have no effect.
    pub warnings: Vec<LogLine>,
    /// The reasons for a failure that lie in the settings or the cluster.
    pub setting_problems: Vec<Problem>,
    /// Those that lie in the data directory.
    pub data_problems: Vec<Problem>,
    lacks_access: bool,
    /// The size of the store that a restore would bring.
    restored: Option<StoreSize>,
}

/// Finds out what a start would do now. Without `asks_peers`, it stops where it would need their answers.
#[must_use]
pub fn preview_start(config: &Config, asks_peers: bool) -> StartPreview {
    let mut preview = StartPreview::default();
    preview.warnings.extend(find_unused_restore_flags(config));
    preview.data_problems = data_directory::find_access_problems(config);
    preview.lacks_access = !preview.data_problems.is_empty();
    let planned = preview.plan(config, asks_peers);
    if let Err(error) = planned {
        preview.refusal = Some(name_of_failure(&error));
        preview.add_problem(config, &error);
    }
    preview
}

impl StartPreview {
    fn plan(&mut self, config: &Config, asks_peers: bool) -> anyhow::Result<()> {
        match data_directory::check_kind_and_format(config) {
            // The member's files can be read all the same.
            Err(error @ DirectoryError::Ambiguous) => self.add_problem(config, &error.into()),
            checked => checked?,
        }
        let files = unlocked_files(config);
        let request = RestoreRequest::from_config(config, &files)?;
        let identity = request.as_ref().map(|it| it.identity.clone());
        let mut start = bootstrap::begin(config, &files, identity)?;
        let taken = self.take_steps(config, &mut start, request.as_ref(), asks_peers);
        if taken.is_err() {
            let steps = self.steps.drain(..).map(|it| it.text);
            let warn = |step| LogLine::warn(format!("before it fails, the member {step}"));
            self.warnings.extend(steps.map(warn));
        }
        self.do_settings_contradict_data = start.do_settings_contradict_data();
        self.check_write_limits(config, &start);
        for (message, reason) in start.warnings() {
            let warning = LogLine::warn(message).field("reason", reason);
            self.warnings.push(warning);
        }
        taken
    }

    fn take_steps(
        &mut self,
        config: &Config,
        start: &mut Start<OsVfs>,
        request: Option<&RestoreRequest<'_>>,
        asks_peers: bool,
    ) -> anyhow::Result<()> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build()?;
        let (runtime, dialer) = (runtime.handle(), &dialer_for_check(config));
        let mut name;
        let last = loop {
            let step = start.next_step();
            let text = start.describe(&step);
            name = name_of_step(&step);
            let defect = start.describe_kept_defect(&step);
            if let Some((problem, remedy)) = defect.as_deref().and_then(split_off_remedy) {
                self.data_problems.push(Problem::new(problem, remedy));
            }
            match step {
                Step::ReadData if self.examine_data(config, start) => {}
                Step::ReadData => {
                    break "restarts with data that is still being written".to_owned();
                }
                // Discovery would register the member.
                Step::AskPeers(Question::Founders) if config.discovery.is_enabled() => break text,
                Step::AskPeers(_) if !asks_peers => break text,
                Step::AskNeighbours(arrival) => {
                    let neighbours = runtime.block_on(ask_neighbours(config, dialer, &arrival));
                    start.answers.neighbours = Some(neighbours);
                }
                Step::AskPeers(question) => {
                    let answers = runtime.block_on(ask_peers(config, dialer, question))?;
                    start.answers.peers = Some(answers);
                }
                Step::AskBackup(founder) => {
                    let chain = find_earlier_chain(config, &founder);
                    if let Some(question) = start.on_backup_listed(&founder, chain) {
                        start.add_lists(runtime.block_on(ask_peers(config, dialer, question))?);
                    }
                }
                Step::Prepare(preparation) if start.assume(preparation) => {
                    self.add_step(name, text);
                }
                Step::Restore => {
                    let request = request.expect("the settings ask for it");
                    let restore = Restore::new(request, start, runtime)?;
                    let preparation = match restore.preview(runtime, dialer)? {
                        RestoreEffect::Restores(state, awaited) => {
                            self.restore_waits_for = awaited;
                            self.restored_revision = state.revision;
                            self.restored = Some(StoreSize {
                                stored_bytes: state.stored_bytes,
                                ..StoreSize::default()
                            });
                            self.warnings
                                .extend(state.doubts.into_iter().map(LogLine::warn));
                            break format!("{text}: {}", state.description);
                        }
                        RestoreEffect::Ignored => Preparation::IgnoreRestore,
                        RestoreEffect::SetsDataAside => Preparation::SetDataAside,
                    };
                    start.assume_restore_by_others(preparation);
                    let step = Step::Prepare(preparation);
                    self.add_step(name_of_step(&step), start.describe(&step));
                }
                Step::Repair if !runtime.block_on(bootstrap::can_repair(config, start, dialer)) => {
                    let answer = RepairError::NoSender("none answers".to_owned());
                    start.answers.no_repair = Some(answer.into());
                }
                Step::Recover => {
                    let scratch = CheckpointDir::scratch(&std::env::temp_dir())?;
                    let plan = bootstrap::plan_recovery(&start.files, Some(scratch), dialer, Ok(0));
                    let Some(obstacle) = runtime.block_on(plan)?.obstacle else {
                        break text;
                    };
                    start.settings.recovery_token = None;
                    let text = format!("refuses to recover, which voids the token: {obstacle}");
                    self.add_step("refuse_recovery", text);
                }
                Step::Apply { .. } if asks_peers => {
                    runtime.block_on(bootstrap::preview_application(
                        config,
                        dialer,
                        &start.settings,
                    ))?;
                    break text;
                }
                Step::Refuse(refusal) => return Err(refusal.into()),
                _ => break text,
            }
        };
        self.add_step(name, last);
        Ok(())
    }

    fn add_step(&mut self, name: &'static str, text: String) {
        self.steps.push(PreviewedStep { name, text });
    }

    fn check_write_limits(&mut self, config: &Config, start: &Start<OsVfs>) {
        let own = start.disk.contents.as_ref().and_then(|it| it.store);
        let store = self.restored.or(own).unwrap_or_default();
        let problems = find_used_up_limits(config, store);
        let listed = (start.member()).and_then(|it| it.membership.member(it.history.owner.node));
        let stays_learner =
            config.kvorum_serve_as_learner && listed.is_some_and(|it| it.is_learner);
        // These settings stop no write that works now, and must not hold up the rollout of another change.
        if store.has_alarm || stays_learner {
            let warn =
                |it: Problem| LogLine::warn(write_limits::MESSAGE).field("reason", it.description);
            self.warnings.extend(problems.into_iter().map(warn));
        } else {
            self.setting_problems.extend(problems);
        }
    }

    /// Reads the data, and reports all lasting problems but the first, which the planner returns. Returns false if it
    /// looks damaged in another way each time.
    fn examine_data(&mut self, config: &Config, start: &mut Start<OsVfs>) -> bool {
        let mut lasting = Vec::<Refusal>::new();
        for reading in 0..READINGS {
            let mut found = start.examine_data(unix_seconds()).problems();
            if !found.iter().any(Refusal::may_be_transient) {
                lasting = found;
                break;
            }
            let before = Vec::from_iter(lasting.iter().map(|it| format_error_chain(it)));
            let is_repeated = |it: &Refusal| before.contains(&format_error_chain(it));
            found.retain(|it| reading == 0 || !it.may_be_transient() || is_repeated(it));
            lasting = found;
            if lasting.is_empty() && reading == READINGS - 1 {
                return false;
            }
        }
        for reason in lasting.iter().skip(1) {
            self.add_problem(config, &reason.clone().into());
        }
        if let Some(Data::Unusable(reasons)) = start.disk.contents.as_mut().map(|it| &mut it.data) {
            *reasons = lasting;
        }
        true
    }

    fn add_problem(&mut self, config: &Config, error: &anyhow::Error) {
        let text = format_error_chain(&**error);
        let is_about_files = bootstrap::is_about_files(&**error);
        let problem = if let Some(MemberStartError::Flags(_)) = error.downcast_ref() {
            let remedy = format!(
                "list each member in --initial-cluster as its --name, '=' and its --initial-advertise-peer-urls. If \
                 this member already has data, mount its volume or correct --data-dir: {} has none",
                config.data_dir.display()
            );
            Problem::new(text, remedy)
        } else if let Some((problem, remedy)) = split_off_remedy(&text) {
            // A restore from a backup adds a line for each further chain that it has tried.
            Problem::new(problem, remedy.lines().next().unwrap_or_default())
        } else if is_about_files {
            Problem::new(text, "check the disk, replace the member, or restore")
        } else {
            Problem::new(text, "correct the setting, or remove it")
        };
        match is_about_files {
            true if self.lacks_access && bootstrap::is_access_error(&**error) => {}
            true => self.data_problems.push(problem),
            false => self.setting_problems.push(problem),
        }
    }
}

/// Our own messages name the problem first, and after a semicolon what to do. One in parentheses belongs to the problem.
fn split_off_remedy(text: &str) -> Option<(&str, &str)> {
    text.match_indices("; ")
        .map(|(at, separator)| (&text[..at], &text[at + separator.len()..]))
        .find(|(problem, _)| problem.matches('(').count() <= problem.matches(')').count())
}
