//! The Watch service. Forwards requests to the watch thread, which sends the responses.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_mvcc::watch::{Input, StreamId};
use kvorum_proto::etcdserverpb::WatchRequest;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;

use super::{Api, access, decode, requires_leader, reserved};
use kvorum_runtime::Target;
use kvorum_transport::{Call, Credit, RequestStream, Status, StreamSink, Turn};

/// If the client half-closes the stream, its watchers keep running until the call ends.
pub(super) struct WatchStream {
    api: Arc<Api>,
    call: Call,
    replies: StreamSink,
    stream: StreamId,
}

impl WatchStream {
    pub(super) fn new(api: &Arc<Api>, call: Call, replies: StreamSink) -> Self {
        let target = Target::Client(replies.clone());
        let stream = api
            .member
            .watch()
            .open(target, requires_leader(&call.metadata), || {
                api.member.view()
            });
        Self {
            api: Arc::clone(api),
            call,
            replies,
            stream,
        }
    }
}

impl RequestStream for WatchStream {
    fn message(&mut self, _turn: &mut Turn, message: Bytes, credit: Credit) {
        let request: Result<WatchRequest, Status> = decode(message);
        let union = match request {
            Ok(request) => request.request_union,
            Err(malformed) => return self.replies.finish(Err(malformed)),
        };
        let stream = self.stream;
        let input = match union {
            Some(RequestUnion::CreateRequest(mut request)) => {
                let member = &self.api.member;
                let user = access::authorize(member, &self.call, |_| {
                    reserved::confine_watch(&mut request).map(drop)
                });
                return member
                    .watch()
                    .create(stream, request, member.view(), user, Some(credit));
            }
            Some(RequestUnion::CancelRequest(request)) => Input::Cancel {
                stream,
                watch_id: request.watch_id,
            },
            Some(RequestUnion::ProgressRequest(_)) => Input::Progress { stream },
            // Like etcd, ignore request types added by newer clients.
            None => return,
        };
        self.api.member.watch().input(input, Some(credit));
    }

    fn finished(&mut self, _turn: &mut Turn) {}

    fn room(&mut self) {
        self.api.member.watch().room(self.stream);
    }

    fn closed(&mut self) {
        self.api.member.watch().close(self.stream);
    }
}
