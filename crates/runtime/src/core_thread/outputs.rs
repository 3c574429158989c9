//! Dispatches the outputs of the state machines.

use std::time::{Duration, Instant};

use kvorum_config::Span;
use kvorum_logging::with_causes;
use kvorum_member::apply::{Effect, RequestError, Response};
use kvorum_member::consensus::{Leadership, Role};
use kvorum_member::core::{self, Machine};
use kvorum_member::lease;
use kvorum_proto::ids::{MemberId, RequestId};
use kvorum_proto::raftpb;
use kvorum_storage::wal::Job;
use kvorum_transport::completion;
use tracing::{info, warn};

use super::{CoreThread, StopReason, cluster_log};
use crate::command::INLINE_COMMANDS_MAX;
use crate::errors::status;
use crate::waiters::{Proposed, Waiter};
use crate::{elections, measure};

impl CoreThread {
    /// Dispatches the outputs of one step and records its latency.
    pub(super) fn carry_out(&mut self, machine: Machine, started: Instant, elapsed: Duration) {
        completion::together(|| self.carry_out_all(started, elapsed));
        if machine == Machine::Consensus && self.published.is_leader() {
            let (log, metrics) = (self.core.status(), self.published.metrics());
            self.published
                .latency()
                .log_advanced(log.last, log.committed, started, metrics);
        }
        if machine == Machine::Apply {
            self.warn_if_slow(elapsed);
        }
    }

    fn carry_out_all(&mut self, started: Instant, elapsed: Duration) {
        while let Some(output) = self.core.take_output() {
            match output {
                core::Output::Job(job) => self.start_job(job),
                core::Output::Free(freed) => self.state.free(freed),
                core::Output::StateJob(job) => self.state.submit(job),
                core::Output::Publish(view) => self.published.publish(view),
                core::Output::Reply { id, result } => self.reply(id, result, started, elapsed),
                core::Output::Accepted { id } => self.waiters.keep(id),
                core::Output::AnswersLost => self.answers_lost(),
                core::Output::ReadReady(tokens) => {
                    for token in tokens {
                        if let Some(waiter) = self.reads.take(token) {
                            waiter(Ok(()));
                        }
                    }
                }
                core::Output::ReadRefused { token, error } => {
                    self.published.metrics().read_indexes_failed.increment();
                    if let Some(waiter) = self.reads.take(token) {
                        waiter(Err(error));
                    }
                }
                core::Output::Watch(input) => self.published.watch().tell(input),
                core::Output::Lease(response) => {
                    if let Some(waiter) = self.leases.remove(&answer_token(&response)) {
                        waiter.take(Ok(response));
                    }
                }
                core::Output::Send(message) => self.send(message, started + elapsed),
                core::Output::SendSnapshot {
                    number,
                    message,
                    state,
                } => {
                    self.links.send_snapshot(number, message, state);
                }
                core::Output::SnapshotDone { .. } => {
                    self.published.metrics().snapshot_applying.set(0.0);
                    self.links.snapshot_done();
                }
                core::Output::Leadership(leadership) => self.leadership(leadership),
                core::Output::Notice(effect) => self.notice(&effect),
                core::Output::Stop { reason } if reason == core::REMOVED => self.removed(),
                core::Output::Stop { reason } => self.broken(reason),
            }
        }
    }

    /// Submits a WAL job. Under light load a small group is written on this thread, which saves two thread
    /// switches. A member with peers never does this, because it must stay responsive to them. Only the first
    /// group of an iteration is written inline: a chain of groups, as when many leases expire at once, would
    /// otherwise starve other commands.
    fn start_job(&mut self, job: Job) {
        let is_quiet = self.taken <= INLINE_COMMANDS_MAX && !self.wrote_here;
        if !self.alone || !is_quiet || !job.is_small_write() {
            return self.disks.submit(job);
        }
        self.wrote_here = true;
        completion::wake_asleep();
        match self.disks.run(&job) {
            Ok(()) => self.job_done(job),
            Err(error) => self.broken(with_causes(&error)),
        }
    }

    pub(super) fn job_done(&mut self, job: Job) {
        self.core.input(core::Input::JobDone(job.id));
        self.core.reuse(job);
    }

    fn reply(
        &mut self,
        id: RequestId,
        result: Result<Response, RequestError>,
        started: Instant,
        elapsed: Duration,
    ) {
        let applied = started + elapsed;
        let pending = self.waiters.take(id);
        let kind = pending.as_ref().map_or("unknown", |it| it.kind);
        self.times
            .applied(self.published.metrics(), kind, &result, elapsed);
        let Some(Proposed {
            waiter,
            kind,
            since: received_at,
        }) = pending
        else {
            return;
        };
        let result = match result {
            Err(RequestError::Timeout) => Err(self.timeout(received_at)),
            result => result,
        };
        // As in etcd, a request rejected at apply time still counts as a success.
        let took = applied.saturating_duration_since(received_at);
        self.times
            .requested(self.published.metrics(), kind, true, took);
        match waiter {
            Waiter::Client(reply) => {
                reply.send(
                    result
                        .map(|response| self.published.encode(&response))
                        .map_err(status),
                );
            }
            Waiter::Inside(callback) => callback(result),
        }
    }

    fn leadership(&mut self, leadership: Leadership) {
        self.published.set_leadership(&leadership);
        self.alone = leadership.alone;
        measure::leadership(
            self.published.metrics(),
            leadership.role == Role::Leader,
            leadership.leader,
        );
        if leadership.leader == self.leader {
            return;
        }
        self.leader = leadership.leader;
        self.heartbeats.reset();
        self.published.latency().reset(self.settings.tick);
        self.published
            .lock_elections()
            .leader_changed(leadership.leader, leadership.term);
        if leadership.leader != MemberId(0) {
            self.elected = Some(Instant::now());
        }
        self.published.metrics().leader_changes.increment();
        let id = self.published.identity().member;
        if leadership.leader == MemberId(0) {
            warn!("{id} lost its leader at term {}", leadership.term);
        } else {
            info!(
                "raft.node: {id} elected leader {} at term {}",
                leadership.leader, leadership.term
            );
        }
    }

    fn notice(&mut self, effect: &Effect) {
        measure::notice(self.published.metrics(), effect);
        match effect {
            Effect::Tokens(change) => self.published.authenticator().update_tokens(change),
            Effect::RosterChanged => self.roster_changed = true,
            Effect::CompactionFinished { revision, hash, .. } => {
                if let Some(since) = self.compacting_since.take() {
                    measure::compacted(self.published.metrics(), since.elapsed());
                }
                info!(
                    compact_revision = revision,
                    hash = hash.hash,
                    "finished scheduled compaction"
                );
            }
            Effect::ClusterVersionChanged { from, to } => cluster_log::version_set(*from, *to),
            Effect::Checkpointed(_) => self.checkpoint_at = self.clock.now(),
            Effect::Removed => self.stop = Some(StopReason::Removed),
            _ => {}
        }
    }

    fn warn_if_slow(&self, elapsed: Duration) {
        let limit = self.settings.warning_apply_duration;
        if elapsed <= limit {
            return;
        }
        self.published.metrics().slow_apply.increment();
        warn!(
            took = %Span::from(elapsed),
            expected_duration = %Span::from(limit),
            "apply request took too long"
        );
    }

    /// If the message is dropped, the peer is reported to consensus as unreachable, at most once per
    /// iteration.
    fn send(&mut self, message: Box<raftpb::Message>, now: Instant) {
        let to = MemberId(message.to());
        if message.r#type() == raftpb::MessageType::MsgApp {
            self.published.metrics().appends_sent.increment();
        }
        if message.r#type() == raftpb::MessageType::MsgHeartbeat {
            self.note_heartbeat(to);
        }
        if self.published.is_leader() {
            self.published
                .latency()
                .sent(&message, now, self.published.metrics());
        } else if let Some(candidate) = elections::vote_in(&message) {
            self.published.lock_elections().vote = Some(candidate);
        }
        if !self.links.send(message) && self.unreachable.insert(to) {
            self.core.input(core::Input::Unreachable(to));
        }
    }

    fn note_heartbeat(&mut self, to: MemberId) {
        let interval = self.settings.tick;
        if let Some(late) = self.heartbeats.sent(to, self.clock.now(), interval) {
            self.published.metrics().heartbeat_failures.increment();
            warn!(
                %to,
                "heartbeat-interval" = %Span::from(interval),
                "expected-duration" = %Span::from(2 * interval),
                "exceeded-duration" = %Span::from(late),
                "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk"
            );
        }
    }
}

fn answer_token(response: &lease::Output) -> lease::Token {
    match response {
        lease::Output::KeptAlive { token, .. }
        | lease::Output::TimeToLive { token, .. }
        | lease::Output::NotPrimary(token) => *token,
        // The router turns these into proposals and reads.
        lease::Output::Confirm(_)
        | lease::Output::Revoke(_)
        | lease::Output::WriteRests(_)
        | lease::Output::ClearCheckpoint(_) => lease::Token(0),
    }
}
