//! The drill's loop over the planner of [`kvorum_member::start`]. Like the server's, it decides nothing.

use std::error::Error;
use std::time::Duration;

use kvorum_member::admission::Applicant;
use kvorum_member::apply::LocalIdentity;
use kvorum_member::checkpoint::StateJobExecutor;
use kvorum_member::cluster::PeerRoutes;
use kvorum_member::consensus::{LEADER_PRIORITY_DEFAULT, RaftConfig};
use kvorum_member::lease::LeaseDeadlines;
use kvorum_member::start::{
    CoreParts, Launch, PeerAnswers, Preparation, Question, Refusal, Start, Step,
};
use kvorum_proto::ids::{MemberId, RequestId};
use kvorum_storage::wal::{self, WalOptions};

use super::Site;
use super::host::HostIndex;
use super::process::Process;
use super::restoring::Restoring;
use crate::disk::Disk;

/// The server's length of a [`Question::Watch`].
pub(super) const WATCH_TICKS: u64 = 30;

/// A server holds a request for its members until it has replayed its log, which takes no longer here.
const REPLAY_TICKS: u64 = 3;

pub(super) type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// A step of a start that takes time.
pub(super) enum Wait {
    /// Asks this question until that tick, and shows the member's own list.
    Watch(Question, u64, PeerAnswers),
    Restore(Box<Restoring>),
    Admission(Box<Applicant>),
}

/// The result of a step.
pub(super) enum Progress {
    Waiting(Wait),
    /// The planner is to be asked again.
    Done,
    Launch(Launch),
    /// The process has ended, for this reason.
    Exit(String),
}

pub(super) fn wal_options() -> WalOptions {
    WalOptions {
        file_bytes: 16 << 10,
        zero_fill_bytes: 0,
        max_wals: 1,
    }
}

impl Site {
    /// Starts the host's member if it should run and does not.
    pub(super) fn supervise(&mut self, index: HostIndex) {
        let host = &self.hosts[index];
        let is_running = host.process.is_some() || host.starting.is_some();
        if !host.is_enabled || is_running || self.ticks < host.restarts_at {
            return;
        }
        let begin = || -> Outcome<_> {
            host.create_member_directory()?;
            Ok(Start::new(host.files(), host.start_settings())?)
        };
        let start = begin().expect("this drill has no disk faults");
        self.follow_planner(index, start, Progress::Done);
    }

    /// Goes on with a start that is waiting for its peers.
    pub(super) fn resume_start(&mut self, index: HostIndex) {
        let Some((mut start, wait)) = self.hosts[index].starting.take() else {
            return;
        };
        let progress = match wait {
            Wait::Watch(question, end, mut answers) => {
                answers.lists.extend(self.ask_peers(index, &question).lists);
                if self.ticks < end {
                    Progress::Waiting(Wait::Watch(question, end, answers))
                } else {
                    start.answers.peers = Some(answers);
                    Progress::Done
                }
            }
            Wait::Restore(restoring) => self.step_restore(index, &mut start, restoring),
            Wait::Admission(applicant) => self
                .step_applicant(index, &mut start, applicant)
                .expect("this drill has no disk faults"),
        };
        self.follow_planner(index, start, progress);
    }

    fn follow_planner(&mut self, index: HostIndex, mut start: Start<Disk>, mut progress: Progress) {
        let failure = loop {
            progress = match progress {
                Progress::Done => self
                    .take_step(index, &mut start)
                    .unwrap_or_else(|error| Progress::Exit(error.to_string())),
                Progress::Waiting(wait) => {
                    self.hosts[index].starting = Some((start, wait));
                    break None;
                }
                Progress::Launch(launch) => {
                    break self
                        .launch(index, start, launch)
                        .err()
                        .map(|it| it.to_string());
                }
                Progress::Exit(reason) => break Some(reason),
            };
        };
        if let Some(reason) = failure {
            self.note(|| format!("host {index} does not start: {reason}"));
            self.hosts[index].restarts_at = self.ticks + self.random.between(5, 20);
        }
        self.check_warnings(index);
    }

    fn take_step(&mut self, index: HostIndex, start: &mut Start<Disk>) -> Outcome<Progress> {
        // Each start is on another day, so that no repair is one too many.
        let now = self.ticks << 20;
        match start.next_step() {
            Step::ReadData => {
                let wal = wal::open(&start.files.vfs, &start.files.wal, wal_options());
                start.read_data(wal, None, now)?;
            }
            Step::AskPeers(question) => {
                let answers = self.ask_peers(index, &question);
                let ticks = match question {
                    Question::Watch(_) => WATCH_TICKS,
                    Question::Founders if self.is_a_peer_replaying(index) => REPLAY_TICKS,
                    _ => 0,
                };
                if ticks > 0 {
                    let end = self.ticks + ticks;
                    return Ok(Progress::Waiting(Wait::Watch(question, end, answers)));
                }
                start.answers.peers = Some(answers);
            }
            Step::AskNeighbours(arrival) => {
                start.answers.neighbours = Some(self.ask_neighbours(index, &arrival));
            }
            // The hosts of this drill have no backup.
            Step::AskBackup(founder) => _ = start.on_backup_listed(&founder, None),
            Step::Prepare(Preparation::InstallRestore) => {
                return Ok(self.install_restore(index, start));
            }
            Step::Prepare(preparation) => {
                self.note(|| format!("host {index} prepares: {preparation:?}"));
                start.prepare(preparation)?;
            }
            Step::Restore => return self.begin_restore(index, start),
            Step::Repair => self.repair(index, start, now)?,
            Step::Recover => self.recover(index, start)?,
            Step::Apply { reason, is_empty } => {
                self.note(|| format!("host {index} applies: {reason}"));
                return self.apply_for_admission(index, start, is_empty);
            }
            Step::Launch(launch) => return Ok(Progress::Launch(launch)),
            Step::Refuse(refusal) => {
                self.count_refusal(&refusal);
                // A removed member exits with status 0, which is final.
                self.hosts[index].is_enabled &= !matches!(refusal, Refusal::Removed);
                return Err(refusal.into());
            }
        }
        Ok(Progress::Done)
    }

    fn launch(&mut self, index: HostIndex, start: Start<Disk>, launch: Launch) -> Outcome {
        self.check_launch(index, &launch);
        self.check_newcomer(index);
        let (files, origin) = (start.files.clone(), start.origin(&launch));
        let state =
            StateJobExecutor::new(start.files.state_directory()).with_history(files.clone());
        let join = start.settings.join_flags(&start.disk);
        let is_forced = launch == Launch::Force;
        let started = start.launch(launch, wal_options(), |id| self.core_parts(index, id))?;
        let (host, mut core, history) = (&mut self.hosts[index], started.core, started.history);
        if !host.settings.is_old_release {
            files.save_if_changed(&history)?;
            core.set_history(history, files.load_start_marks());
        }
        core.require_peer_records("", &[]);
        let (owner, is_comparing) = (history.owner, core.require_history_check());
        let peers = started.peers.into_iter().map(|it| (it.id(), it.peer_urls));
        host.process = Some(Process::new(
            core,
            (owner, origin, join),
            PeerRoutes::new(owner.node, peers.collect()),
            (started.executor, started.background, state),
            (self.ticks, is_comparing),
        ));
        let (id, stamp) = (owner.node, history.stamp);
        self.note(|| format!("host {index} starts as {id} with history {stamp}"));
        if is_forced {
            self.fork_truth(index);
        }
        Ok(())
    }

    fn core_parts(&mut self, index: HostIndex, member: MemberId) -> CoreParts {
        let boot = self.next_serial();
        let settings = &self.hosts[index].settings;
        let raft = RaftConfig {
            snapshot_count: self.log_length,
            catch_up_entries: self.log_length,
            keeps_log_for_absent: false,
            // One entry per message lets a member stop between any two.
            message_bytes_max: *self.random.pick(&[1, 1 << 20]),
            disk_timeout_ticks: 0,
            serves_as_learner: settings.is_replica,
            leader_priority: settings.leader_priority.unwrap_or(LEADER_PRIORITY_DEFAULT),
            requires_all_founders: settings.requires_all_founders || !settings.join.is_empty(),
            ..RaftConfig::new(member, self.random.next_u64(), boot)
        };
        let first_request = RequestId((member.0 << 48) + (boot << 24));
        CoreParts {
            raft,
            local: LocalIdentity {
                member,
                first_request,
            },
            deadlines: LeaseDeadlines::new(Duration::from_secs(1)),
        }
    }
}
