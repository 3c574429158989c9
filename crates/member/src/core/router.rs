//! Routes the outputs of each state machine to the inputs of the others.
//!
//! The server and the simulator share this routing through [`Core`].
//!
//! ```text
//!            Append                 Persisted
//! consensus ────────► log      log ───────────► consensus
//! consensus ─Commit, ReadReady► apply ─Applied, ConfChanged, intents► consensus
//! consensus ─settled► lease    lease ─revokes─► consensus     apply ─grants─► lease
//! log ─Job► outside   apply ─replies, events, views► outside   lease ─answers► outside
//! ```

use kvorum_mvcc::EventBatch;
use kvorum_mvcc::watch::WatchHubInput;
use kvorum_proto::etcdserverpb::{
    InternalRaftRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest,
    internal_raft_request::Payload,
};
use kvorum_proto::ids::{LeaseId, MemberId, RequestId};
use kvorum_storage::wal;
use prost::Message as _;

use super::{Core, CoreOutput};
use crate::apply::{ApplyEffect, ApplyInput, RequestError};
use crate::auth::{Principal, TokenChange};
use crate::checkpoint::StateJob;
use crate::consensus::{
    self, ConsensusInput, ConsensusOutput, Leadership, ReadToken, RejectReason,
};
use crate::lease::{self, LeaseInput, LeaseOutput};

/// Read tokens at or above this value confirm leadership for lease requests. Lower ones belong to the shell.
pub(crate) const CONFIRM_TOKENS: u64 = 1 << 63;

/// Read tokens at or above this value fetch the commit index after a snapshot is installed.
pub(crate) const INSTALLED_TOKENS: u64 = CONFIRM_TOKENS | 1 << 62;

/// An input to the WAL state machine.
#[derive(Debug)]
pub(crate) enum WalInput {
    Append(wal::WalAppend),
    Snapshot(consensus::SnapshotRecord),
}

impl WalInput {
    pub(super) fn ticket(&self) -> wal::AppendTicket {
        match self {
            Self::Append(append) => append.ticket,
            Self::Snapshot(record) => record.ticket,
        }
    }
}

impl Core {
    pub(super) fn route_consensus_output(&mut self, output: ConsensusOutput) {
        let queues = &mut self.queues;
        let for_shell = match output {
            ConsensusOutput::Append(it) => return queues.appends.push_back(WalInput::Append(it)),
            ConsensusOutput::AppendSnapshot(record) => {
                return queues.appends.push_back(WalInput::Snapshot(record));
            }
            ConsensusOutput::Shortage(notice) => CoreOutput::Shortage(notice),
            ConsensusOutput::Install(index) => return self.queue_snapshot_for_install(index),
            ConsensusOutput::SnapshotRefused(index) => {
                // Each received snapshot gets exactly one outcome, and this one may have had it when a newer one was
                // installed.
                if self.received.remove(&index).is_some() {
                    self.emit_received_snapshot_outcome(index, false);
                }
                return;
            }
            ConsensusOutput::SendSnapshot(number, message) => {
                return self.attach_state_and_send_snapshot(number, message);
            }
            ConsensusOutput::Commit(entries) => {
                assert!(
                    !entries.is_empty(),
                    "consensus must not deliver an empty batch"
                );
                self.checkpoints.count_entry_bytes(&entries);
                return queues.apply.push_back(ApplyInput::Committed(entries));
            }
            ConsensusOutput::ReadReady { tokens, index } => {
                self.confirm_keep_alives_before_apply(&tokens, index);
                self.health_probes.on_confirmed(&tokens, index);
                let read = ApplyInput::ReadAt { tokens, index };
                return self.queues.apply.push_back(read);
            }
            // No client waits for the member's own proposals, and their originators retry.
            ConsensusOutput::Refused {
                id: RequestId(0), ..
            } => return,
            ConsensusOutput::Refused { id, reason } => CoreOutput::Reply {
                id,
                result: Err(to_request_error(reason)),
            },
            ConsensusOutput::Abandoned(id) => CoreOutput::Abandoned(id),
            // Without a leader there is no way to tell which proposals the snapshot covers, so stop waiting.
            ConsensusOutput::ReadRefused { token, .. } if token.0 >= INSTALLED_TOKENS => {
                CoreOutput::RepliesLost
            }
            ConsensusOutput::ReadRefused { token, .. } if token.0 >= CONFIRM_TOKENS => {
                let round = leadership_check_id_from_token(token);
                return queues.lease.push_back(LeaseInput::Unconfirmed(round));
            }
            ConsensusOutput::ReadRefused { token, reason } => CoreOutput::ReadRefused {
                token,
                error: to_request_error(reason),
            },
            ConsensusOutput::Send(message) => CoreOutput::Send(message),
            ConsensusOutput::Leadership(it) => return self.route_leadership_change(it),
            ConsensusOutput::SaveHistory(it) => CoreOutput::StateJob(StateJob::History(it).into()),
            ConsensusOutput::SaveStartMarks(it) => {
                CoreOutput::StateJob(StateJob::StartMarks(it).into())
            }
            ConsensusOutput::ReadLog(read) => CoreOutput::ReadLog(read),
            ConsensusOutput::OtherHistory => CoreOutput::OtherHistory,
            ConsensusOutput::Removed => return self.stop_as_removed(),
            ConsensusOutput::Stop(reason) => CoreOutput::Stop(reason.into()),
            ConsensusOutput::WrongDisk(reason) => return self.stop_for_data_dir_mismatch(reason),
        };
        self.outputs.push_back(for_shell);
    }

    fn route_leadership_change(&mut self, leadership: Leadership) {
        // Leases expire only once this leader has applied an entry of its own term, which settles all revokes of its
        // predecessors.
        if self.expires_leases != leadership.settled {
            self.expires_leases = leadership.settled;
            self.queues.lease.push_back(match leadership.settled {
                true => LeaseInput::Promoted,
                false => LeaseInput::Demoted,
            });
        }
        let (term, has_leader) = (leadership.term, leadership.leader != MemberId(0));
        if self.watch_leadership != (term, has_leader) {
            self.watch_leadership = (term, has_leader);
            let change = WatchHubInput::Leadership { term, has_leader };
            self.outputs.push_back(to_watch_hub(change));
        }
        self.outputs.push_back(CoreOutput::Leadership(leadership));
    }

    /// `replayed` entries were committed before the restart, so their replies and events are dropped. Other events
    /// are collected in `batches`.
    pub(super) fn route_apply_effect(
        &mut self,
        effect: ApplyEffect,
        replayed: bool,
        batches: &mut Vec<EventBatch>,
    ) {
        let for_shell = match effect {
            ApplyEffect::Published(view) => {
                self.published_keys = view.keys.clone();
                CoreOutput::Publish(view)
            }
            ApplyEffect::Reply { .. } | ApplyEffect::ReplyDeferred { .. } if replayed => return,
            ApplyEffect::Events(_) if replayed => return,
            // Do not reissue auth tokens during replay: the log does not say whether they have expired since.
            ApplyEffect::Tokens(TokenChange::Issue { .. }) if replayed => return,
            ApplyEffect::ReplyDeferred { id } => CoreOutput::Accepted { id },
            ApplyEffect::Reply { id, result } => CoreOutput::Reply { id, result },
            ApplyEffect::Events(batch) => return batches.push(batch),
            ApplyEffect::ReadReady(tokens) => return self.route_ready_reads(tokens),
            ApplyEffect::Lease(input) => return self.queues.lease.push_back(input),
            ApplyEffect::ConfChanged { index, change } => {
                if std::mem::take(&mut self.apply.learner_limit.needs_checkpoint) {
                    self.checkpoints.request_checkpoint();
                }
                let input = ConsensusInput::ConfChanged { index, change };
                return self.queues.consensus.push_back(input);
            }
            ApplyEffect::Applied(index) => {
                // Only the highest index matters, so these reports take a single slot and cannot pile up.
                self.queues.applied = self.queues.applied.max(Some(index));
                return self.release_ttl_requests(index);
            }
            ApplyEffect::CompactionScheduled { .. } => {
                // Watchers must get changes before they learn that these are compacted.
                self.send_events_to_watch_hub(std::mem::take(batches));
                let view = self.published_keys.clone();
                to_watch_hub(WatchHubInput::Compacted { view })
            }
            ApplyEffect::Removed => return self.stop_as_removed(),
            ApplyEffect::Stop(error) => CoreOutput::Stop(error),
            notice @ (ApplyEffect::MembershipChanged
            | ApplyEffect::Tokens(_)
            | ApplyEffect::Entries(_)
            | ApplyEffect::AlarmsChanged
            | ApplyEffect::ClusterVersionChanged { .. }
            | ApplyEffect::Checkpointed(_)
            | ApplyEffect::CompactionFinished { .. }) => CoreOutput::Notice(notice),
        };
        self.outputs.push_back(for_shell);
    }

    /// Sends the changes of a batch of entries to the watchers as one input.
    pub(super) fn send_events_to_watch_hub(&mut self, batches: Vec<EventBatch>) {
        if !batches.is_empty() {
            let view = self.published_keys.clone();
            let events = WatchHubInput::Events { batches, view };
            self.outputs.push_back(to_watch_hub(events));
        }
    }

    pub(super) fn route_wal_outputs(&mut self) {
        while let Some(output) = self.log.take_output() {
            match output {
                wal::WalOutput::Job(job) => self.outputs.push_back(CoreOutput::Job(job)),
                wal::WalOutput::Persisted(ticket) => {
                    self.queues.persisted = self.queues.persisted.max(Some(ticket));
                    self.durable = self.durable.max(ticket);
                }
            }
        }
    }

    pub(super) fn route_lease_output(&mut self, output: LeaseOutput) {
        let payload = match output {
            LeaseOutput::Confirm(round) => {
                let token = ReadToken(CONFIRM_TOKENS | round.0);
                return self.queues.consensus.push_back(ConsensusInput::Read(token));
            }
            LeaseOutput::Revoke(id) => Payload::LeaseRevoke(LeaseRevokeRequest { id: id.0 }),
            LeaseOutput::ClearCheckpoint(id) => lease_checkpoint_request(&[(id, 0)]),
            LeaseOutput::CheckpointTtls(ttls) => lease_checkpoint_request(&ttls),
            response => return self.outputs.push_back(CoreOutput::Lease(response)),
        };
        let request = InternalRaftRequest {
            header: Some(Principal::SERVER.to_header(RequestId(0))),
            payload: Some(payload),
            ..Default::default()
        };
        // The proposal is dropped if this member is no longer the leader. Its originator retries.
        let proposal = ConsensusInput::ProposeAsLeader(request.encode_to_vec().into());
        self.queues.consensus.push_back(proposal);
    }
}

fn to_watch_hub(input: WatchHubInput) -> CoreOutput {
    CoreOutput::Watch(Box::new(input))
}

/// The lease leadership check that this read token stands for.
pub(crate) fn leadership_check_id_from_token(token: ReadToken) -> lease::LeadershipCheckId {
    lease::LeadershipCheckId(token.0 - CONFIRM_TOKENS)
}

fn lease_checkpoint_request(remaining_ttls: &[(LeaseId, i64)]) -> Payload {
    let checkpoint = |(id, remaining_ttl): &(LeaseId, i64)| LeaseCheckpoint {
        id: id.0,
        remaining_ttl: *remaining_ttl,
    };
    Payload::LeaseCheckpoint(LeaseCheckpointRequest {
        checkpoints: remaining_ttls.iter().map(checkpoint).collect(),
    })
}

fn to_request_error(reason: RejectReason) -> RequestError {
    match reason {
        RejectReason::TooManyRequests => RequestError::TooManyRequests,
        // In etcd, a request without a leader times out.
        RejectReason::NoLeader => RequestError::Timeout,
        RejectReason::SteppedAside => RequestError::DiskStalled,
        RejectReason::Removed => RequestError::Stopped,
        RejectReason::Malformed => RequestError::MalformedMembershipChange,
    }
}
