//! Streams a range in pages from a single revision, at the client's pace.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_insight::Counts;
use kvorum_member::check;
use kvorum_mvcc::range::{RangePage, RangePageIter, RangeStreamError};
use kvorum_proto::etcdserverpb::{RangeRequest, ResponseHeader};
use kvorum_transport::{
    Call, ClientKey, Code, ReplyBody, RequestPermit, RequestStream, Status, StreamSink, Turn,
};
use prost::Message as _;
use prost::encoding::WireType;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::reads::ReadRequest as _;
use super::{GrpcApi, access, decode, to_grpc_status, traffic};

/// How often a heavy stream checks whether there is memory for its next page.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct RangeStream {
    sender: Arc<PageSender>,
    task: Option<AbortHandle>,
}

struct PageSender {
    api: Arc<GrpcApi>,
    call: Call,
    replies: StreamSink,
    capacity_freed: Notify,
}

impl RangeStream {
    pub(super) fn new(api: &Arc<GrpcApi>, call: Call, replies: StreamSink) -> Self {
        let sender = Arc::new(PageSender {
            api: Arc::clone(api),
            call,
            replies,
            capacity_freed: Notify::new(),
        });
        Self { sender, task: None }
    }
}

// The transport passes a server-streaming call exactly one request, or fails it.
impl RequestStream for RangeStream {
    fn on_message(&mut self, _turn: &mut Turn, message: Bytes, _credit: RequestPermit) {
        let sender = Arc::clone(&self.sender);
        let send = async move { sender.replies.finish(sender.send_pages(message).await) };
        self.task = Some(self.sender.api.tasks.spawn(send).abort_handle());
    }

    fn on_half_close(&mut self, _turn: &mut Turn) {}

    fn on_send_capacity(&mut self) {
        self.sender.capacity_freed.notify_one();
    }

    fn on_close(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl PageSender {
    async fn send_pages(&self, message: Bytes) -> Result<(), Status> {
        let member = &self.api.member;
        let counts = Counts::read(message.len());
        let mut request: RangeRequest = decode(message)?;
        traffic::count(member, &self.call, &request.key, counts);
        check::range(&request).map_err(to_grpc_status)?;
        if !request.serializable {
            member.wait_for_read_index().await.map_err(to_grpc_status)?;
        }
        let view = member.read_view();
        request.authorize(member, &self.call, &view)?;
        let header = member.response_header(view.keys.current_revision());
        let is_heavy = request.is_heavy(&view.keys);
        let pages = RangePageIter::new(view.keys, &request, self.api.limits.request_bytes_max)
            .map_err(stream_error_to_status)?;
        let mut pages = pages.map(move |page| page.map(|page| encode_page(&page, &header)));
        let client = ClientKey::new(
            access::user_name(member, &self.call).as_deref(),
            &self.call.peer,
        );
        let budget = member.memory().budget();
        loop {
            while self.replies.capacity().is_exhausted() {
                self.capacity_freed.notified().await;
            }
            let page;
            if is_heavy {
                // The reservation limits how many streams pass the check below at once.
                let _memory = budget
                    .reserve_for_read(client.clone(), self.api.limits.request_bytes_max)
                    .await;
                // The meter only counts bytes and wakes no waiters, so poll it.
                while budget.unsent().is_full() {
                    tokio::time::sleep(MEMORY_POLL_INTERVAL).await;
                }
                (page, pages) = budget
                    .run_in_pool(client.clone(), move || (pages.next(), pages))
                    .await;
            } else {
                page = pages.next();
            }
            let Some(page) = page else { return Ok(()) };
            let page = page.map_err(|damage| to_grpc_status(damage.into()))?;
            traffic::count(
                member,
                &self.call,
                &request.key,
                Counts::sent(page.wire_len()),
            );
            self.replies.send(page);
        }
    }
}

fn encode_page(page: &RangePage, header: &ResponseHeader) -> ReplyBody {
    let header = page.last.then(|| header.encode_to_vec());
    let reply = page.reply.encode(header.as_deref());
    // RangeStreamResponse has one field, the response, with number 1.
    ReplyBody::encode(reply.len() + RESPONSE_FRAME_BYTES_MAX, |out| {
        prost::encoding::encode_key(1, WireType::LengthDelimited, out);
        prost::encoding::encode_varint(reply.len() as u64, out);
        out.extend_from_slice(&reply);
    })
}

/// Maximum size of a field's tag and length prefix.
const RESPONSE_FRAME_BYTES_MAX: usize = 11;

fn stream_error_to_status(error: RangeStreamError) -> Status {
    match error {
        RangeStreamError::Read(error) => to_grpc_status(error.into()),
        other => Status::new(Code::Unimplemented, other.to_string()),
    }
}
