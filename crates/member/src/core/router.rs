//! Routes the outputs of each state machine to the inputs of the others.
//!
//! The server and the simulator share this routing through [`Core`](super::Core).
//!
//! ```text
//!            Append                 Persisted
//! consensus ────────► log      log ───────────► consensus
//! consensus ─Commit, ReadReady► apply ─Applied, ConfChanged, intents► consensus
//! consensus ─settled► lease    lease ─revokes─► consensus     apply ─grants─► lease
//! log ─Job► outside   apply ─replies, events, views► outside   lease ─answers► outside
//! ```

use kvorum_mvcc::{EventBatch, View, watch};
use kvorum_proto::etcdserverpb::{
    InternalRaftRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest,
    internal_raft_request::Payload,
};
use kvorum_proto::ids::{LeaseId, LogIndex, MemberId, RequestId, Term};
use kvorum_proto::raftpb;
use kvorum_storage::wal;
use prost::Message as _;

use super::CoreOutput;
use crate::apply::{self, ApplyEffect, RequestError};
use crate::auth::{Principal, TokenChange};
use crate::checkpoint::StateJob;
use crate::consensus::{
    self, ConsensusOutput, DataDirMismatch, Leadership, ReadToken, RejectReason, SnapshotNumber,
};
use crate::lease;

/// A state machine's output together with its destination.
#[derive(Debug)]
pub(crate) enum RoutedOutput {
    Consensus(consensus::ConsensusInput),
    Append(WalInput),
    /// Install the received snapshot at this index.
    Install(LogIndex),
    DiscardSnapshot(LogIndex),
    SendSnapshot(SnapshotNumber, Box<raftpb::Message>),
    Apply(apply::ApplyInput),
    Lease(lease::LeaseInput),
    /// The data directory is lost or outdated, so the member must be replaced.
    WrongDisk(DataDirMismatch),
    Shell(CoreOutput),
}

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

#[derive(Debug)]
pub(crate) struct Router {
    /// Whether this member expires leases.
    primary: bool,
    /// The term and whether it has a leader, as last sent to the watch hub.
    watch_leadership: (Term, bool),
    /// The store as last published, from which watchers read history.
    keys: View,
}

impl Router {
    pub(crate) fn new(keys: View) -> Self {
        Router {
            primary: false,
            watch_leadership: (Term(0), false),
            keys,
        }
    }

    pub(crate) fn published_revision(&self) -> i64 {
        self.keys.current_revision()
    }

    pub(crate) fn route_consensus(&mut self, output: ConsensusOutput, to: &mut Vec<RoutedOutput>) {
        to.push(match output {
            ConsensusOutput::Append(append) => RoutedOutput::Append(WalInput::Append(append)),
            ConsensusOutput::AppendSnapshot(it) => RoutedOutput::Append(WalInput::Snapshot(it)),
            ConsensusOutput::Shortage(notice) => RoutedOutput::Shell(CoreOutput::Shortage(notice)),
            ConsensusOutput::Install(index) => RoutedOutput::Install(index),
            ConsensusOutput::SnapshotRefused(index) => RoutedOutput::DiscardSnapshot(index),
            ConsensusOutput::SendSnapshot(number, message) => {
                RoutedOutput::SendSnapshot(number, message)
            }
            ConsensusOutput::Commit(entries) => {
                RoutedOutput::Apply(apply::ApplyInput::Committed(entries))
            }
            ConsensusOutput::ReadReady { tokens, index } => {
                RoutedOutput::Apply(apply::ApplyInput::ReadAt { tokens, index })
            }
            ConsensusOutput::Refused {
                id: RequestId(0), ..
            } => return,
            ConsensusOutput::Refused { id, reason } => RoutedOutput::Shell(CoreOutput::Reply {
                id,
                result: Err(to_request_error(reason)),
            }),
            ConsensusOutput::Abandoned(id) => RoutedOutput::Shell(CoreOutput::Abandoned(id)),
            // Without a leader there is no way to tell which proposals the snapshot covers, so stop waiting.
            ConsensusOutput::ReadRefused { token, .. } if token.0 >= INSTALLED_TOKENS => {
                RoutedOutput::Shell(CoreOutput::RepliesLost)
            }
            ConsensusOutput::ReadRefused { token, .. } if token.0 >= CONFIRM_TOKENS => {
                RoutedOutput::Lease(lease::LeaseInput::Unconfirmed(
                    leadership_check_id_from_token(token),
                ))
            }
            ConsensusOutput::ReadRefused { token, reason } => {
                RoutedOutput::Shell(CoreOutput::ReadRefused {
                    token,
                    error: to_request_error(reason),
                })
            }
            ConsensusOutput::Send(message) => RoutedOutput::Shell(CoreOutput::Send(message)),
            ConsensusOutput::Leadership(leadership) => {
                return self.route_leadership_change(leadership, to);
            }
            ConsensusOutput::SaveHistory(record) => {
                RoutedOutput::Shell(CoreOutput::StateJob(StateJob::History(record).into()))
            }
            ConsensusOutput::ReadLog(read) => RoutedOutput::Shell(CoreOutput::ReadLog(read)),
            ConsensusOutput::OtherHistory => RoutedOutput::Shell(CoreOutput::OtherHistory),
            ConsensusOutput::Removed => RoutedOutput::Shell(CoreOutput::Removed),
            ConsensusOutput::Stop(reason) => RoutedOutput::Shell(CoreOutput::Stop(reason.into())),
            ConsensusOutput::WrongDisk(reason) => RoutedOutput::WrongDisk(reason),
        });
    }

    fn route_leadership_change(&mut self, leadership: Leadership, to: &mut Vec<RoutedOutput>) {
        if self.primary != leadership.settled {
            self.primary = leadership.settled;
            let input = if self.primary {
                lease::LeaseInput::Promoted
            } else {
                lease::LeaseInput::Demoted
            };
            to.push(RoutedOutput::Lease(input));
        }
        let (term, has_leader) = (leadership.term, leadership.leader != MemberId(0));
        if self.watch_leadership != (term, has_leader) {
            self.watch_leadership = (term, has_leader);
            to.push(to_watch_hub(watch::WatchHubInput::Leadership {
                term,
                has_leader,
            }));
        }
        to.push(RoutedOutput::Shell(CoreOutput::Leadership(leadership)));
    }

    /// `replayed` entries were committed before the restart, so their replies and events are dropped.
    pub(crate) fn route_apply(
        &mut self,
        effect: ApplyEffect,
        replayed: bool,
    ) -> Option<RoutedOutput> {
        Some(match effect {
            ApplyEffect::Published(view) => {
                self.keys = view.keys.clone();
                RoutedOutput::Shell(CoreOutput::Publish(view))
            }
            ApplyEffect::Reply { .. }
            | ApplyEffect::ReplyDeferred { .. }
            | ApplyEffect::Events(_)
                if replayed =>
            {
                return None;
            }
            // Do not reissue auth tokens during replay: the log does not say whether they have expired since.
            ApplyEffect::Tokens(TokenChange::Issue { .. }) if replayed => return None,
            ApplyEffect::ReplyDeferred { id } => RoutedOutput::Shell(CoreOutput::Accepted { id }),
            ApplyEffect::Reply { id, result } => {
                RoutedOutput::Shell(CoreOutput::Reply { id, result })
            }
            ApplyEffect::Events(batch) => self.route_events(vec![batch]),
            // `Core` has already removed the internal read tokens.
            ApplyEffect::ReadReady(tokens) => RoutedOutput::Shell(CoreOutput::ReadReady(tokens)),
            ApplyEffect::Lease(input) => RoutedOutput::Lease(input),
            ApplyEffect::ConfChanged { index, change } => {
                RoutedOutput::Consensus(consensus::ConsensusInput::ConfChanged { index, change })
            }
            ApplyEffect::Applied(index) => {
                RoutedOutput::Consensus(consensus::ConsensusInput::Applied(index))
            }
            ApplyEffect::CompactionScheduled { .. } => {
                to_watch_hub(watch::WatchHubInput::Compacted {
                    view: self.keys.clone(),
                })
            }
            ApplyEffect::Removed => RoutedOutput::Shell(CoreOutput::Removed),
            ApplyEffect::Stop(error) => RoutedOutput::Shell(CoreOutput::Stop(error)),
            notice @ (ApplyEffect::MembershipChanged
            | ApplyEffect::Tokens(_)
            | ApplyEffect::Entries(_)
            | ApplyEffect::AlarmsChanged
            | ApplyEffect::ClusterVersionChanged { .. }
            | ApplyEffect::Checkpointed(_)
            | ApplyEffect::CompactionFinished { .. }) => {
                RoutedOutput::Shell(CoreOutput::Notice(notice))
            }
        })
    }

    /// Sends the changes of a batch of entries to the watchers as one input.
    pub(crate) fn route_events(&self, batches: Vec<EventBatch>) -> RoutedOutput {
        to_watch_hub(watch::WatchHubInput::Events {
            batches,
            view: self.keys.clone(),
        })
    }

    pub(crate) fn route_log(&self, output: wal::WalOutput) -> RoutedOutput {
        match output {
            wal::WalOutput::Job(job) => RoutedOutput::Shell(CoreOutput::Job(job)),
            wal::WalOutput::Persisted(ticket) => {
                RoutedOutput::Consensus(consensus::ConsensusInput::Persisted(ticket))
            }
        }
    }

    pub(crate) fn route_lease(&self, output: lease::LeaseOutput) -> RoutedOutput {
        match output {
            lease::LeaseOutput::Confirm(round) => {
                let token = ReadToken(CONFIRM_TOKENS | round.0);
                RoutedOutput::Consensus(consensus::ConsensusInput::Read(token))
            }
            lease::LeaseOutput::Revoke(id) => {
                route_as_leader_only_proposal(Payload::LeaseRevoke(LeaseRevokeRequest { id: id.0 }))
            }
            lease::LeaseOutput::ClearCheckpoint(id) => {
                route_as_leader_only_proposal(lease_checkpoint_request(&[(id, 0)]))
            }
            lease::LeaseOutput::CheckpointTtls(ttls) => {
                route_as_leader_only_proposal(lease_checkpoint_request(&ttls))
            }
            response => RoutedOutput::Shell(CoreOutput::Lease(response)),
        }
    }
}

fn to_watch_hub(input: watch::WatchHubInput) -> RoutedOutput {
    RoutedOutput::Shell(CoreOutput::Watch(Box::new(input)))
}

/// The lease leadership check that this read token stands for.
pub(crate) fn leadership_check_id_from_token(token: ReadToken) -> lease::LeadershipCheckId {
    lease::LeadershipCheckId(token.0 - CONFIRM_TOKENS)
}

/// An internal proposal, which is dropped if this member is no longer the leader. Its originator retries.
fn route_as_leader_only_proposal(payload: Payload) -> RoutedOutput {
    let request = InternalRaftRequest {
        header: Some(Principal::SERVER.to_header(RequestId(0))),
        payload: Some(payload),
        ..Default::default()
    };
    RoutedOutput::Consensus(consensus::ConsensusInput::ProposeAsLeader(
        request.encode_to_vec().into(),
    ))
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
