//! Ends a stream whose caller requires a leader, once the member has had none for a while. The watch hub does the
//! same for watch streams.
//!
//! Source: etcd v3.7.1 `server/etcdserver/api/v3rpc/interceptor.go`, `monitorLeader`.

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_transport::{Code, RequestPermit, RequestStream, StreamSink, Turn};
use tokio::task::AbortHandle;

use super::{GrpcApi, to_grpc_status};

const LEADERLESS_ELECTION_TIMEOUTS: u32 = 3;

pub(super) struct RequiresLeader {
    stream: Box<dyn RequestStream>,
    monitor: AbortHandle,
}

impl RequiresLeader {
    pub(super) fn new(api: &GrpcApi, stream: Box<dyn RequestStream>, replies: StreamSink) -> Self {
        let member = api.member.clone();
        let period = LEADERLESS_ELECTION_TIMEOUTS * api.limits.election_timeout;
        let monitor = api.tasks.spawn(async move {
            member.wait_until_leaderless_for(period).await;
            replies.finish(Err(to_grpc_status(RequestError::NoLeader)));
        });
        let monitor = monitor.abort_handle();
        Self { stream, monitor }
    }
}

impl RequestStream for RequiresLeader {
    fn on_message(&mut self, turn: &mut Turn, message: Bytes, credit: RequestPermit) {
        self.stream.on_message(turn, message, credit);
    }

    fn on_half_close(&mut self, turn: &mut Turn) {
        self.stream.on_half_close(turn);
    }

    fn on_send_capacity(&mut self) {
        self.stream.on_send_capacity();
    }

    fn on_final_status(&mut self, code: Code) {
        self.stream.on_final_status(code);
    }

    fn on_close(&mut self) {
        self.monitor.abort();
        self.stream.on_close();
    }
}
