//! Routes the outputs of each machine to the inputs of the others.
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
use kvorum_proto::{raftpb, walpb};
use kvorum_storage::wal;
use prost::Message as _;

use super::Output;
use crate::apply::{self, Effect, RequestError};
use crate::auth::{Principal, TokenChange};
use crate::consensus::{self, Leadership, ReadToken, Refusal, SnapshotNumber, WrongDisk};
use crate::lease;

/// The reason in the [`Output::Stop`] of a removed member.
///
/// Source: etcd 3.7.1 `server/etcdserver/server.go`, `applyAll`.
pub const REMOVED: &str = "the member has been permanently removed from the cluster";

/// An output together with its destination.
#[derive(Debug)]
pub(crate) enum Delivery {
    Consensus(consensus::Input),
    Append(LogInput),
    /// Install the received snapshot at this index.
    Install(LogIndex),
    Drop(LogIndex),
    SendSnapshot(SnapshotNumber, Box<raftpb::Message>),
    Apply(apply::Input),
    Lease(lease::Input),
    /// The data directory is lost or outdated, so the member must be replaced.
    WrongDisk(WrongDisk),
    Outside(Output),
}

/// Read tokens from here on confirm leadership for the lease deadlines. Lower ones belong to the shell.
pub(crate) const CONFIRM_TOKENS: u64 = 1 << 63;

/// Read tokens from here on fetch the commit index after a snapshot is installed.
pub(crate) const INSTALLED_TOKENS: u64 = CONFIRM_TOKENS | 1 << 62;

/// An input of the log.
#[derive(Debug)]
pub(crate) enum LogInput {
    Append(wal::Append),
    Snapshot {
        ticket: wal::Ticket,
        snapshot: walpb::Snapshot,
        hard_state: raftpb::HardState,
        received: bool,
    },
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

    pub(crate) fn route_consensus(&mut self, output: consensus::Output, to: &mut Vec<Delivery>) {
        use consensus::Output as From;
        to.push(match output {
            From::Append(append) => Delivery::Append(LogInput::Append(append)),
            From::AppendSnapshot {
                ticket,
                snapshot,
                hard_state,
                received,
            } => Delivery::Append(LogInput::Snapshot {
                ticket,
                snapshot,
                hard_state,
                received,
            }),
            From::Install(index) => Delivery::Install(index),
            From::SnapshotRefused(index) => Delivery::Drop(index),
            From::SendSnapshot(number, message) => Delivery::SendSnapshot(number, message),
            From::Commit(entries) => Delivery::Apply(apply::Input::Committed(entries)),
            From::ReadReady { tokens, index } => {
                Delivery::Apply(apply::Input::ReadAt { tokens, index })
            }
            From::Refused {
                id: RequestId(0), ..
            } => return,
            From::Refused { id, reason } => Delivery::Outside(Output::Reply {
                id,
                result: Err(refusal(reason)),
            }),
            // Without a leader there is no way to tell which proposals the snapshot covers, so stop waiting.
            From::ReadRefused { token, .. } if token.0 >= INSTALLED_TOKENS => {
                Delivery::Outside(Output::AnswersLost)
            }
            From::ReadRefused { token, .. } if token.0 >= CONFIRM_TOKENS => {
                Delivery::Lease(lease::Input::Unconfirmed(round_of(token)))
            }
            From::ReadRefused { token, reason } => Delivery::Outside(Output::ReadRefused {
                token,
                error: refusal(reason),
            }),
            From::Send(message) => Delivery::Outside(Output::Send(message)),
            From::Leadership(leadership) => return self.leadership(leadership, to),
            From::Stop(reason) => Delivery::Outside(Output::Stop { reason }),
            From::WrongDisk(reason) => Delivery::WrongDisk(reason),
        });
    }

    fn leadership(&mut self, leadership: Leadership, to: &mut Vec<Delivery>) {
        if self.primary != leadership.settled {
            self.primary = leadership.settled;
            let input = if self.primary {
                lease::Input::Promoted
            } else {
                lease::Input::Demoted
            };
            to.push(Delivery::Lease(input));
        }
        let (term, has_leader) = (leadership.term, leadership.leader != MemberId(0));
        if self.watch_leadership != (term, has_leader) {
            self.watch_leadership = (term, has_leader);
            to.push(watch(watch::Input::Leadership { term, has_leader }));
        }
        to.push(Delivery::Outside(Output::Leadership(leadership)));
    }

    /// `replayed` entries were committed before the restart, so their replies and events are dropped.
    pub(crate) fn route_apply(&mut self, effect: Effect, replayed: bool) -> Option<Delivery> {
        Some(match effect {
            Effect::Published(view) => {
                self.keys = view.keys.clone();
                Delivery::Outside(Output::Publish(view))
            }
            Effect::Reply { .. } | Effect::Accepted { .. } | Effect::Events(_) if replayed => {
                return None;
            }
            // The log does not say whether these tokens have expired since.
            Effect::Tokens(TokenChange::Issue { .. }) if replayed => return None,
            Effect::Accepted { id } => Delivery::Outside(Output::Accepted { id }),
            Effect::Reply { id, result } => Delivery::Outside(Output::Reply { id, result }),
            Effect::Events(batch) => self.route_events(vec![batch]),
            // `Core` has already removed the internal tokens.
            Effect::ReadReady(tokens) => Delivery::Outside(Output::ReadReady(tokens)),
            Effect::Lease(input) => Delivery::Lease(input),
            Effect::ConfChanged { index, change } => {
                Delivery::Consensus(consensus::Input::ConfChanged { index, change })
            }
            Effect::Applied(index) => Delivery::Consensus(consensus::Input::Applied(index)),
            Effect::CompactionScheduled { .. } => watch(watch::Input::Compacted {
                view: self.keys.clone(),
            }),
            Effect::Removed => Delivery::Outside(Output::Stop {
                reason: REMOVED.to_owned(),
            }),
            Effect::Stop(reason) => Delivery::Outside(Output::Stop { reason }),
            notice @ (Effect::RosterChanged
            | Effect::Tokens(_)
            | Effect::AlarmsChanged
            | Effect::ClusterVersionChanged { .. }
            | Effect::Checkpointed(_)
            | Effect::CompactionFinished { .. }) => Delivery::Outside(Output::Notice(notice)),
        })
    }

    /// Sends the changes of a batch of entries to the watchers as one input.
    pub(crate) fn route_events(&self, batches: Vec<EventBatch>) -> Delivery {
        watch(watch::Input::Events {
            batches,
            view: self.keys.clone(),
        })
    }

    pub(crate) fn route_log(&self, output: wal::Output) -> Delivery {
        match output {
            wal::Output::Job(job) => Delivery::Outside(Output::Job(job)),
            wal::Output::Persisted(ticket) => {
                Delivery::Consensus(consensus::Input::Persisted(ticket))
            }
        }
    }

    pub(crate) fn route_lease(&self, output: lease::Output) -> Delivery {
        match output {
            lease::Output::Confirm(round) => {
                let token = ReadToken(CONFIRM_TOKENS | round.0);
                Delivery::Consensus(consensus::Input::Read(token))
            }
            lease::Output::Revoke(id) => intent(revoke(id)),
            lease::Output::ClearCheckpoint(id) => intent(checkpoints(&[(id, 0)])),
            lease::Output::WriteRests(ttls) => intent(checkpoints(&ttls)),
            response => Delivery::Outside(Output::Lease(response)),
        }
    }
}

fn watch(input: watch::Input) -> Delivery {
    Delivery::Outside(Output::Watch(input))
}

/// The round of the lease deadlines that this read confirms.
pub(crate) fn round_of(token: ReadToken) -> lease::Round {
    lease::Round(token.0 - CONFIRM_TOKENS)
}

/// An internal proposal, which is dropped if this member is no longer the leader. Its originator retries.
fn intent(payload: Payload) -> Delivery {
    let request = InternalRaftRequest {
        header: Some(Principal::SERVER.to_header(RequestId(0))),
        payload: Some(payload),
        ..Default::default()
    };
    Delivery::Consensus(consensus::Input::Intend(request.encode_to_vec().into()))
}

fn revoke(id: LeaseId) -> Payload {
    Payload::LeaseRevoke(LeaseRevokeRequest { id: id.0 })
}

fn checkpoints(remaining_ttls: &[(LeaseId, i64)]) -> Payload {
    let checkpoint = |(id, remaining_ttl): &(LeaseId, i64)| LeaseCheckpoint {
        id: id.0,
        remaining_ttl: *remaining_ttl,
    };
    Payload::LeaseCheckpoint(LeaseCheckpointRequest {
        checkpoints: remaining_ttls.iter().map(checkpoint).collect(),
    })
}

fn refusal(reason: Refusal) -> RequestError {
    match reason {
        Refusal::TooManyRequests => RequestError::TooManyRequests,
        // In etcd, a request without a leader times out.
        Refusal::NoLeader => RequestError::Timeout,
        Refusal::Removed => RequestError::Stopped,
        Refusal::Malformed => RequestError::UnknownMethod,
    }
}
