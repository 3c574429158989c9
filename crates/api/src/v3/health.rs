//! The gRPC health service. It knows one service name, the empty one, which is serving except during a defragmentation
//! with the feature gate `StopGRPCServiceOnDefrag`.
//!
//! Source: etcd v3.7.1 `server/etcdserver/api/v3rpc/health.go`.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kvorum_proto::health::health_check_response::ServingStatus;
use kvorum_proto::health::{HealthCheckRequest, HealthCheckResponse, HealthListResponse};
use tracing::info;

use super::{body, decode, decode_or_answer};
use kvorum_transport::{Body, Code, Credit, ReplySink, RequestStream, Status, StreamSink, Turn};

/// The serving status and its watchers. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Health(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The number of [`NotServing`] guards.
    pauses: usize,
    watchers: HashMap<u64, StreamSink>,
    next_watcher: u64,
}

impl State {
    fn status(&self) -> ServingStatus {
        match self.pauses {
            0 => ServingStatus::Serving,
            _ => ServingStatus::NotServing,
        }
    }

    fn announce(&self) {
        let status = self.status();
        info!(
            service = "",
            status = status.as_str_name(),
            "grpc service status changed"
        );
        for watcher in self.watchers.values() {
            if watcher.room().is_empty() {
                let text = "the client does not read its health updates";
                watcher.finish(Err(Status::new(Code::ResourceExhausted, text)));
            } else {
                watcher.send(Body::from_message(&answer(status)));
            }
        }
    }
}

impl Health {
    pub(super) fn check(&self, message: Bytes, reply: ReplySink) {
        let request: HealthCheckRequest = decode_or_answer!(message, reply);
        if request.service.is_empty() {
            reply.send(body(&answer(self.lock().status())));
        } else {
            reply.send(Err(Status::new(Code::NotFound, "unknown service")));
        }
    }

    pub(super) fn list(&self, reply: ReplySink) {
        let statuses = HashMap::from([(String::new(), answer(self.lock().status()))]);
        reply.send(body(&HealthListResponse { statuses }));
    }

    pub(super) fn watch(&self, replies: StreamSink) -> HealthWatch {
        let mut state = self.lock();
        state.next_watcher += 1;
        HealthWatch {
            health: self.clone(),
            id: state.next_watcher,
            replies,
        }
    }

    /// Reports `NOT_SERVING` until the guard is dropped.
    pub(super) fn pause(&self) -> NotServing {
        let mut state = self.lock();
        state.pauses += 1;
        if state.pauses == 1 {
            state.announce();
        }
        NotServing(self.clone())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) struct NotServing(Health);

impl Drop for NotServing {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.pauses -= 1;
        if state.pauses == 0 {
            state.announce();
        }
    }
}

fn answer(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse {
        status: status as i32,
    }
}

/// Sends the current status and every change of it.
pub(super) struct HealthWatch {
    health: Health,
    id: u64,
    replies: StreamSink,
}

impl RequestStream for HealthWatch {
    fn message(&mut self, _turn: &mut Turn, message: Bytes, _credit: Credit) {
        let request: Result<HealthCheckRequest, Status> = decode(message);
        let mut state = self.health.lock();
        let status = match request {
            Ok(request) if request.service.is_empty() => {
                state.watchers.insert(self.id, self.replies.clone());
                state.status()
            }
            Ok(_) => ServingStatus::ServiceUnknown,
            Err(malformed) => return self.replies.finish(Err(malformed)),
        };
        self.replies.send(Body::from_message(&answer(status)));
    }

    fn finished(&mut self, _turn: &mut Turn) {}

    fn room(&mut self) {}

    fn closed(&mut self) {}
}

impl Drop for HealthWatch {
    fn drop(&mut self) {
        self.health.lock().watchers.remove(&self.id);
    }
}
