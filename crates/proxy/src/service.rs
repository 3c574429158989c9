//! Routes each gRPC call to a pipeline, the forwarder, the shared watches or a relayed stream.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest, TxnRequest};
use kvorum_transport::{Call, GrpcMethod, ReplySink, RequestStream, Service, StreamSink, Turn};

use crate::forwarder::{Forwarder, UnaryCall};
use crate::pipeline::{PIPELINED_REQUEST_BYTES_MAX, Pipelines};
use crate::streams;
use crate::upstream::{
    DELETE_RANGE, FORWARDED_HEADERS, ForwardedHeaders, PUT, RANGE, TXN, WATCH, decode,
};
use crate::watch::{ClientWatchStream, SharedWatches};

/// Maximum size of each forwarded header of a pipelined call, so that all of them fit in one HTTP/2 frame.
const PIPELINED_HEADER_BYTES_MAX: usize = 4 << 10;

/// Longer lists are not pipelined: the replies to all other clients would queue behind them.
const PIPELINED_KEYS_MAX: i64 = 100;

pub(crate) struct GrpcProxyService {
    pub(crate) methods: &'static [GrpcMethod],
    pub(crate) request_bytes_max: usize,
    pub(crate) forwarder: Arc<Forwarder>,
    pub(crate) pipelines: Pipelines,
    pub(crate) watches: Arc<SharedWatches>,
}

impl GrpcProxyService {
    fn can_pipeline(&self, call: &UnaryCall) -> bool {
        let is_plain_forward = match call.path {
            PUT => true,
            DELETE_RANGE => decode(call.request.clone()).is_ok_and(|it| is_small_delete(&it)),
            _ if self.forwarder.ordering.is_some() => false,
            TXN => decode(call.request.clone()).is_ok_and(|it| is_small_txn(&it)),
            RANGE => decode(call.request.clone())
                .is_ok_and(|range: RangeRequest| !range.serializable && is_small_range(&range)),
            _ => false,
        };
        let mut headers = FORWARDED_HEADERS
            .iter()
            .filter_map(|name| call.metadata.get_bytes(name));
        is_plain_forward
            && call.request.len() <= self.request_bytes_max.min(PIPELINED_REQUEST_BYTES_MAX)
            && headers.all(|value| value.len() <= PIPELINED_HEADER_BYTES_MAX)
    }
}

fn is_small_range(range: &RangeRequest) -> bool {
    let has_small_reply = range.count_only || (1..=PIPELINED_KEYS_MAX).contains(&range.limit);
    range.range_end.is_empty() || (has_small_reply && !is_sorted_or_filtered(range))
}

/// Whether the member may have to visit every key of the range, whatever the limit.
fn is_sorted_or_filtered(range: &RangeRequest) -> bool {
    let filters = [
        range.min_mod_revision,
        range.max_mod_revision,
        range.min_create_revision,
        range.max_create_revision,
    ];
    range.sort_target != i32::from(SortTarget::Key)
        || range.sort_order == i32::from(SortOrder::Descend)
        || filters != [0; 4]
}

fn is_small_delete(delete: &DeleteRangeRequest) -> bool {
    delete.range_end.is_empty() || !delete.prev_kv
}

fn is_small_txn(txn: &TxnRequest) -> bool {
    let mut operations = txn.success.iter().chain(&txn.failure);
    txn.compare.iter().all(|it| it.range_end.is_empty())
        && operations.all(|op| match &op.request {
            Some(Request::RequestRange(range)) => is_small_range(range),
            Some(Request::RequestDeleteRange(delete)) => is_small_delete(delete),
            Some(Request::RequestTxn(nested)) => is_small_txn(nested),
            Some(Request::RequestPut(_)) | None => true,
        })
}

impl Service for GrpcProxyService {
    fn methods(&self) -> &[GrpcMethod] {
        self.methods
    }

    fn handle_unary(&self, turn: &mut Turn, call: Call, message: Bytes, reply: ReplySink) {
        let path = call.method.path;
        let call = match self
            .forwarder
            .filter
            .log_request_and_add_namespace(path, message)
        {
            Ok(request) => UnaryCall {
                path,
                metadata: call.metadata,
                request,
                reply,
            },
            Err(status) => return reply.send(Err(status)),
        };
        if self.can_pipeline(&call) {
            turn.data_or_default::<Vec<UnaryCall>>().push(call);
        } else {
            self.forwarder.forward_in_task(call);
        }
    }

    fn end_turn(&self, turn: &mut Turn) {
        if let Some(calls) = turn.existing_data::<Vec<UnaryCall>>()
            && !calls.is_empty()
        {
            self.pipelines
                .submit(std::mem::replace(calls, Vec::with_capacity(calls.len())));
        }
    }

    fn start_stream(&self, call: Call, sink: StreamSink) -> Box<dyn RequestStream> {
        let cluster = Arc::clone(&self.forwarder.cluster);
        let watches = Arc::clone(&self.watches);
        let caller = ForwardedHeaders::from_metadata(&call.metadata);
        let path = call.method.path;
        streams::spawn_stream_task(
            path,
            &self.forwarder.filter,
            sink,
            |requests, replies| async move {
                let dedicated_client = cluster.new_dedicated_client();
                if path == WATCH {
                    let stream = ClientWatchStream {
                        cluster,
                        watches,
                        caller,
                        dedicated_client,
                        replies: replies.into(),
                    };
                    return Arc::new(stream).handle_requests(requests).await;
                }
                let upstream = caller.open_upstream_call(&dedicated_client, path).await?;
                streams::relay_stream(upstream, requests, replies).await
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use kvorum_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
    use kvorum_proto::etcdserverpb::request_op::Request;
    use kvorum_proto::etcdserverpb::{Compare, RangeRequest, RequestOp, TxnRequest};

    use super::{is_small_range, is_small_txn};

    type Edit = fn(&mut RangeRequest);

    fn txn_with(request: Request) -> TxnRequest {
        TxnRequest {
            failure: vec![RequestOp {
                request: Some(request),
            }],
            ..TxnRequest::default()
        }
    }

    /// Guards against a scan with a small limit, which delays the calls of all other clients.
    #[test]
    fn only_ranges_that_stop_at_a_small_limit_are_pipelined() {
        let cases: [(Edit, bool); 12] = [
            (|_| {}, true),
            (|it| it.limit = 0, false),
            (|it| it.limit = 101, false),
            (|it| (it.limit, it.count_only) = (0, true), true),
            (|it| it.sort_order = SortOrder::Ascend.into(), true),
            (|it| it.sort_order = SortOrder::Descend.into(), false),
            (|it| it.sort_target = SortTarget::Mod.into(), false),
            (|it| it.min_mod_revision = 1, false),
            (|it| it.max_mod_revision = 1, false),
            (|it| it.min_create_revision = 1, false),
            (|it| it.max_create_revision = 1, false),
            (
                |it| (it.range_end, it.min_mod_revision) = ("".into(), 1),
                true,
            ),
        ];
        for (edit, is_small) in cases {
            let mut range = RangeRequest {
                key: "a".into(),
                range_end: "z".into(),
                limit: 100,
                ..RangeRequest::default()
            };
            edit(&mut range);
            assert_eq!(is_small_range(&range), is_small, "{range:?}");
            let txn = txn_with(Request::RequestRange(range));
            assert_eq!(is_small_txn(&txn), is_small, "{txn:?}");
        }
    }

    #[test]
    fn txn_that_compares_a_range_is_not_pipelined() {
        for (range_end, is_small) in [("", true), ("z", false)] {
            let txn = TxnRequest {
                compare: vec![Compare {
                    key: "a".into(),
                    range_end: range_end.into(),
                    ..Compare::default()
                }],
                ..TxnRequest::default()
            };
            assert_eq!(is_small_txn(&txn), is_small, "{txn:?}");
            assert_eq!(is_small_txn(&txn_with(Request::RequestTxn(txn))), is_small);
        }
    }
}
