//! Dispatches the outputs of the state machines.

use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use kvorum_config::GoDuration;
use kvorum_member::apply::{ApplyEffect, ApplyResponse, RequestError};
use kvorum_member::consensus::{Leadership, RaftRole, is_link_probe};
use kvorum_member::core::{self, MemberComponent};
use kvorum_member::lease;
use kvorum_proto::ids::{MemberId, RequestId};
use kvorum_proto::raftpb;
use kvorum_transport::completion;
use tracing::{info, warn};

use super::{CoreThread, cluster_log};
use crate::commands::waiters::ProposalWaiter;
use crate::disk::defects::unix_seconds;
use crate::errors::to_grpc_status;
use crate::telemetry::{elections, measure};

impl CoreThread {
    /// Dispatches the outputs of one step and records its latency.
    pub(super) fn dispatch_step_outputs_and_record_latency(
        &mut self,
        machine: MemberComponent,
        started: Instant,
        elapsed: Duration,
    ) {
        self.note_log_positions(machine, started + elapsed);
        // Each connection is woken once for all its replies of this step.
        completion::with_deferred_wakeups(|| self.dispatch_outputs(started, elapsed));
        match machine {
            MemberComponent::Apply => self.recorder.record_step(&mut self.core),
            _ => self.recorder.skip_step(),
        }
        if machine == MemberComponent::Consensus && self.published.is_leader() {
            let (log, metrics) = (self.core.status(), self.published.metrics());
            self.published.leader_latency().track_commit_latency(
                log.last,
                log.committed,
                started,
                metrics,
            );
        }
        if machine == MemberComponent::Apply {
            // An entry that is applied in slices counts as one request, so its time is judged after the last slice.
            self.sliced_entry_time += elapsed;
            if !self.core.applied_state().is_mid_entry() {
                let took = std::mem::take(&mut self.sliced_entry_time);
                self.warn_if_apply_was_slow(took);
                if !self.defragment_waiters.is_empty() && !self.core.is_defragment_pending() {
                    self.defragment_waiters
                        .drain(..)
                        .for_each(|waiter| waiter());
                }
            }
        }
    }

    fn dispatch_outputs(&mut self, started: Instant, elapsed: Duration) {
        while let Some(output) = self.core.take_output() {
            match output {
                core::CoreOutput::Job(job) => self.start_wal_job(job),
                core::CoreOutput::Free(freed) => self.checkpoint_threads.free_in_background(freed),
                core::CoreOutput::ReadLog(read) => self.wal_threads.submit_read(*read),
                core::CoreOutput::StateJob(job) => self.checkpoint_threads.submit_job(*job),
                core::CoreOutput::Publish(view) => {
                    self.has_unreported_view = true;
                    self.idle_checks = 0;
                    self.published.publish_view(view);
                }
                core::CoreOutput::Reply { id, result } => {
                    self.complete_proposal(id, result, started, elapsed);
                }
                core::CoreOutput::Accepted { id } => self.waiters.cancel_deadline(id),
                core::CoreOutput::Abandoned(id) => self.fail_abandoned_proposal(id),
                core::CoreOutput::RepliesLost => self.fail_proposals_predating_snapshot(),
                core::CoreOutput::ReadReady(tokens) => {
                    for token in tokens {
                        // The read may have timed out, or be a health check that was answered early.
                        if let Some(waiter) = self.reads.take(token) {
                            waiter(Ok(()));
                        }
                    }
                }
                core::CoreOutput::ReadRefused { token, error } => {
                    self.published.metrics().read_indexes_failed.increment();
                    if let Some(waiter) = self.reads.take(token) {
                        waiter(Err(error));
                    }
                }
                core::CoreOutput::Watch(input) => {
                    self.published.watch_handle().forward_core_output(*input);
                }
                core::CoreOutput::Lease(response) => {
                    if let Some(waiter) = self.leases.remove(&lease_response_token(&response)) {
                        waiter.deliver_result(Ok(response));
                    }
                }
                core::CoreOutput::Send(message) => self.send_to_peer(message, started + elapsed),
                core::CoreOutput::SendSnapshot {
                    number,
                    message,
                    state,
                } => {
                    self.links.send_snapshot(number, message, *state);
                }
                core::CoreOutput::SnapshotDone { .. } => {
                    self.published.metrics().snapshot_applying.set(0.0);
                    self.links.release_snapshot_slot();
                }
                core::CoreOutput::Leadership(leadership) => self.on_leadership_change(leadership),
                core::CoreOutput::Notice(effect) => self.handle_apply_effect(&effect),
                core::CoreOutput::History(stamp) => self.published.set_history(stamp),
                core::CoreOutput::OtherHistory => {
                    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
                    self.published
                        .metrics()
                        .other_history_time
                        .set(now.as_secs_f64());
                }
                core::CoreOutput::Shortage(notice) => {
                    let notices = &self.links.local_context().shortage_notices;
                    notices.send_replace(Some(notice));
                }
                core::CoreOutput::PriorityMove => {
                    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
                    self.published
                        .metrics()
                        .priority_move_time
                        .set(now.as_secs_f64());
                }
                core::CoreOutput::Removed => self.refuse_clients_and_schedule_stop(),
                core::CoreOutput::Stop(error) => self.stop_with_fatal_error(error),
            }
        }
        if self.stop_after_removal_at.is_some() {
            // A removed member gets no more commits, so its clients should try another member at once.
            self.fail_pending_requests_as_stopped();
        }
    }

    fn complete_proposal(
        &mut self,
        id: RequestId,
        result: Result<ApplyResponse, RequestError>,
        started: Instant,
        elapsed: Duration,
    ) {
        let applied = started + elapsed;
        let pending = self.waiters.take(id);
        let address = pending.as_ref().and_then(|it| it.waiter.client_ip());
        self.recorder.note_reply(id, address);
        let kind = pending.as_ref().map_or("unknown", |it| it.kind);
        self.request_histograms.record_apply_duration(
            self.published.metrics(),
            kind,
            &result,
            self.sliced_entry_time + elapsed,
        );
        // The request has timed out or was abandoned, and its client already has an error.
        let Some(pending) = pending else { return };
        let result = match result {
            // Consensus only knows that it found no leader in time. etcd's errors also name the likely cause.
            Err(RequestError::Timeout) => Err(self.timeout_error(pending.received_at)),
            result => result,
        };
        // As in etcd, the request duration metric labels a request as successful even if applying it returned
        // an error.
        let took = applied.saturating_duration_since(pending.received_at);
        self.request_histograms
            .record_request_duration(self.published.metrics(), kind, true, took);
        // If a write that was faster up to here still turns out slow, most of its time is in the reply.
        if took.saturating_add(took) > self.settings.warning_unary_duration
            && let ProposalWaiter::Client(reply) = &pending.waiter
        {
            reply.note_log_index(self.first_entry_of_step);
        }
        match pending.waiter {
            ProposalWaiter::Client(reply) => match result {
                // Large ranges are read and encoded on another thread, so that they do not delay the next entries.
                Ok(response) if response.has_pending_reads() => {
                    let published = Arc::clone(&self.published);
                    reply.compute_and_send_in_pool(response.pending_read_memory(), move || {
                        published.finish_response(response)
                    });
                }
                Ok(response) => reply.send(self.published.finish_response(response)),
                Err(error) => reply.send(Err(to_grpc_status(error))),
            },
            ProposalWaiter::Internal { callback, .. } => callback(result),
        }
    }

    fn fail_abandoned_proposal(&mut self, id: RequestId) {
        if let Some(pending) = self.waiters.take(id) {
            self.fail_proposal(pending, RequestError::TimeoutDueToLeaderFail);
        }
    }

    fn on_leadership_change(&mut self, leadership: Leadership) {
        self.published.set_leadership(&leadership);
        self.act_on_condition();
        measure::update_replica_gauges(self.published.metrics(), &self.core);
        // A member with read replicas, or one that is not a settled leader, counts as having peers too.
        self.has_no_peers = leadership.alone;
        measure::update_leader_gauges(
            self.published.metrics(),
            leadership.role == RaftRole::Leader,
            leadership.leader,
        );
        if leadership.leader == self.leader {
            return;
        }
        self.leader = leadership.leader;
        self.heartbeats.reset();
        self.published.leader_latency().reset(self.settings.tick);
        self.published
            .elections
            .lock()
            .record_leader_change(leadership.leader, leadership.term);
        if leadership.leader != MemberId(0) {
            self.leader_elected_at = Some(Instant::now());
            self.published.metrics().leader_changes.increment();
        }
        let id = self.published.identity().member;
        if leadership.leader == MemberId(0) {
            info!("member {id} lost its leader at term {}", leadership.term);
        } else {
            info!(
                "raft.node: {id} elected leader {} at term {}",
                leadership.leader, leadership.term
            );
        }
    }

    fn handle_apply_effect(&mut self, effect: &ApplyEffect) {
        match effect {
            ApplyEffect::Tokens(change) => self.published.authenticator().update_tokens(change),
            ApplyEffect::Entries(entries) => {
                if let Some(sink) = &mut self.entry_sink {
                    sink(entries);
                }
            }
            ApplyEffect::MembershipChanged => {
                self.membership_changed = true;
                self.act_on_condition();
            }
            ApplyEffect::CompactionFinished { revision, hash, .. } => {
                let metrics = self.published.metrics();
                metrics.compaction_last.set(unix_seconds() as f64);
                if let Some(since) = self.compacting_since.take() {
                    measure::record_compaction_duration(metrics, since.elapsed());
                }
                info!(
                    compact_revision = revision,
                    hash = hash.hash,
                    "finished scheduled compaction"
                );
            }
            ApplyEffect::ClusterVersionChanged { from, to } => {
                cluster_log::log_cluster_version_change(*from, *to);
            }
            ApplyEffect::Checkpointed(index) => {
                self.last_checkpoint_at = self.clock.now();
                // A checkpoint takes the place of etcd's Raft snapshot, and scripts wait for this line.
                // Source: etcd v3.7.1 `server/etcdserver/server.go`, `snapshot`.
                info!(snapshot_index = index.0, "saved snapshot to disk");
            }
            _ => {}
        }
    }

    fn warn_if_apply_was_slow(&self, elapsed: Duration) {
        let limit = self.settings.warning_apply_duration;
        if elapsed <= limit {
            return;
        }
        self.published.metrics().slow_apply.increment();
        warn!(
            took = %GoDuration::from(elapsed),
            expected_duration = %GoDuration::from(limit),
            "apply request took too long"
        );
    }

    /// Sends a Raft message. If it is dropped, the peer is reported to consensus as unreachable, at most once
    /// per iteration.
    fn send_to_peer(&mut self, message: Box<raftpb::Message>, now: Instant) {
        // It must not count as a heartbeat, nor its loss as a failure.
        if is_link_probe(&message) {
            return drop(self.links.send(message));
        }
        let to = MemberId(message.to());
        if message.r#type() == raftpb::MessageType::MsgApp {
            self.published.metrics().appends_sent.increment();
        }
        if message.r#type() == raftpb::MessageType::MsgHeartbeat {
            self.record_heartbeat_and_warn_if_late(to);
        }
        if self.published.is_leader() {
            self.published.leader_latency().on_message_sent(
                &message,
                now,
                self.published.metrics(),
            );
        } else if let Some(candidate) = elections::candidate_voted_for(&message) {
            self.published.elections.lock().vote = Some(candidate);
        }
        // A commit notice is left to its task, so that it does not delay the reply to the client.
        let is_commit_notice =
            message.r#type() == raftpb::MessageType::MsgApp && message.entries.is_empty();
        let is_proposal = message.r#type() == raftpb::MessageType::MsgProp;
        let forwarded = message.context.as_ref().filter(|_| is_proposal).cloned();
        let sent = self.links.send(message);
        if let (None, Some(context)) = (&sent, forwarded) {
            // The leader has never seen these proposals, so their clients can be refused at once and may safely retry.
            self.core.input(core::CoreInput::NotForwarded(context));
        }
        match (sent, &mut self.inline_outputs) {
            (Some(flush), Some(inline)) if !is_commit_notice => inline.push(flush),
            (None, _) if self.unreachable.insert(to) => {
                self.core.input(core::CoreInput::Unreachable(to));
            }
            // Dropping the pending flush wakes the stream's task, which writes the message.
            _ => {}
        }
    }

    fn record_heartbeat_and_warn_if_late(&mut self, to: MemberId) {
        let interval = self.settings.tick;
        if let Some(late) =
            self.heartbeats
                .record_heartbeat_and_return_lateness(to, self.clock.now(), interval)
        {
            self.published.metrics().heartbeat_failures.increment();
            warn!(
                %to,
                "heartbeat-interval" = %GoDuration::from(interval),
                "expected-duration" = %GoDuration::from(2 * interval),
                "exceeded-duration" = %GoDuration::from(late),
                "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk"
            );
        }
    }
}

fn lease_response_token(response: &lease::LeaseOutput) -> lease::LeaseRequestToken {
    match response {
        lease::LeaseOutput::KeptAlive { token, .. }
        | lease::LeaseOutput::TimeToLive { token, .. }
        | lease::LeaseOutput::NotPrimary(token) => *token,
        lease::LeaseOutput::Confirm(_)
        | lease::LeaseOutput::Revoke(_)
        | lease::LeaseOutput::CheckpointTtls(_)
        | lease::LeaseOutput::ClearCheckpoint(_) => {
            unreachable!("the router must turn this lease output into a proposal or a read")
        }
    }
}
