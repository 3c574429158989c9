//! Streams a range in pages from a single revision, at the client's pace.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_insight::Counts;
use kvorum_member::check;
use kvorum_mvcc::range::{RangePage, RangePageIter, RangeStreamError};
use kvorum_proto::etcdserverpb::{RangeRequest, ResponseHeader};
use kvorum_runtime::errors::stop_on_damage;
use kvorum_transport::{Call, ClientKey, Code, HTTP_RESPONSE_BUFFER_BYTES, ReplyBody, Status};
use prost::Message as _;
use prost::encoding::WireType;

use super::reads::{ReadRequest as _, light_cost_max};
use super::task_stream::PacedReplies;
use super::{GrpcApi, access, decode, to_grpc_status, traffic};

/// A page is at most about this much larger than the previous one, unless the values grow.
const PAGE_GROWTH: usize = 2;

pub(super) async fn send_pages(
    api: Arc<GrpcApi>,
    call: Call,
    message: Bytes,
    replies: PacedReplies,
) -> Result<(), Status> {
    let member = &api.member;
    let counts = Counts::read(message.len());
    let mut request: RangeRequest = decode(message)?;
    traffic::count(member, &call, &request.key, counts);
    check::range(&request).map_err(to_grpc_status)?;
    if !request.serializable {
        member.wait_for_read_index().await.map_err(to_grpc_status)?;
    }
    let view = member.read_view();
    request.authorize(member, &call, &view)?;
    let header = member.response_header(view.keys.current_revision());
    let is_heavy = request.is_heavy(&view.keys, light_cost_max(member));
    let mut pages = RangePageIter::new(view.keys, &request, api.limits.request_bytes_max)
        .map_err(stream_error_to_status)?;
    let client = ClientKey::new(access::user_name(member, &call).as_deref(), &call.peer);
    let budget = member.memory().budget();
    let mut buffer_bytes = 0;
    while let Some(page_bytes) = pages.next_page_memory_bytes() {
        replies.wait_for_capacity().await;
        let (page, mut memory);
        if is_heavy {
            memory = Some(
                budget
                    .reserve_for_read(client.clone(), page_bytes + buffer_bytes)
                    .await,
            );
            let work = move || (pages.next(), pages, memory);
            (page, pages, memory) = budget.run_in_pool(client.clone(), work).await;
        } else {
            (page, memory) = (pages.next(), None);
        }
        let page = page.expect("a page was announced");
        let page = encode_page(
            page.map_err(|damage| to_grpc_status(damage.into()))?,
            &header,
        );
        let page = match memory {
            Some(memory) => page.holding(memory),
            None => page,
        };
        buffer_bytes = HTTP_RESPONSE_BUFFER_BYTES.min(PAGE_GROWTH * page.wire_len());
        traffic::count(member, &call, &request.key, Counts::sent(page.wire_len()));
        replies.sink.send(page);
    }
    Ok(())
}

fn encode_page(page: RangePage, header: &ResponseHeader) -> ReplyBody {
    let header = page.last.then(|| header.encode_to_vec());
    let (mut front, length) = (Vec::new(), page.reply.encoded_len(header.as_deref()));
    // RangeStreamResponse has one field, the response, with number 1.
    prost::encoding::encode_key(1, WireType::LengthDelimited, &mut front);
    prost::encoding::encode_varint(length as u64, &mut front);
    let chunks = page.reply.into_chunks(header.as_deref());
    let chunks = chunks.map(|chunk| chunk.unwrap_or_else(|damage| stop_on_damage(damage)));
    ReplyBody::from_lazy_chunks(
        front.len() + length,
        std::iter::once(front.into()).chain(chunks),
    )
}

fn stream_error_to_status(error: RangeStreamError) -> Status {
    match error {
        RangeStreamError::Read(error) => to_grpc_status(error.into()),
        other => Status::new(Code::Unimplemented, other.to_string()),
    }
}
