//! Routes each gRPC call to the cache, the shared watches or the cluster.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::{Member, MemberListResponse};
use kvorum_transport::{
    Call, GrpcMethod, ReplyBody, ReplySink, RequestStream, Service, Status, StreamSink, Turn,
};
use prost::Message as _;

use crate::cache::{RANGE, RangeCache};
use crate::streams;
use crate::upstream::{ForwardedHeaders, UpstreamCluster, decode};
use crate::watch::{ClientWatchStream, SharedWatches, WATCH};

#[derive(Clone)]
pub(crate) struct GrpcProxyService {
    pub(crate) methods: &'static [GrpcMethod],
    pub(crate) advertised: Arc<str>,
    pub(crate) cluster: Arc<UpstreamCluster>,
    pub(crate) cache: Arc<RangeCache>,
    pub(crate) watches: Arc<SharedWatches>,
}

impl GrpcProxyService {
    async fn forward_unary(&self, call: Call, request: Bytes) -> Result<Bytes, Status> {
        let (caller, path) = (
            ForwardedHeaders::from_metadata(&call.metadata),
            call.method.path,
        );
        if path == RANGE {
            return self
                .cache
                .get_or_fetch_range(&self.cluster, &caller, request)
                .await;
        }
        let response = self.cluster.call_unary(&caller, path, &request).await?;
        if path != "/etcdserverpb.Cluster/MemberList" {
            return Ok(response);
        }
        // Clients that sync their endpoints must stay with the proxy.
        let mut list: MemberListResponse = decode(response)?;
        list.members = vec![Member {
            name: "grpc-proxy".into(),
            client_ur_ls: vec![self.advertised.to_string()],
            ..Default::default()
        }];
        Ok(list.encode_to_vec().into())
    }
}

impl Service for GrpcProxyService {
    fn methods(&self) -> &[GrpcMethod] {
        self.methods
    }

    fn handle_unary(&self, _: &mut Turn, call: Call, message: Bytes, reply: ReplySink) {
        let (proxy, closed) = (self.clone(), reply.closed());
        tokio::spawn(async move {
            tokio::select! {
                answer = proxy.forward_unary(call, message) => reply.send(answer.map(ReplyBody::from_encoded)),
                () = closed => {}
            }
        });
    }

    fn start_stream(&self, call: Call, sink: StreamSink) -> Box<dyn RequestStream> {
        let Self {
            cluster, watches, ..
        } = self.clone();
        streams::spawn_stream_task(sink, |requests, replies| async move {
            let (caller, private) = (
                ForwardedHeaders::from_metadata(&call.metadata),
                cluster.new_dedicated_client(),
            );
            if call.method.path == WATCH {
                return Arc::new(ClientWatchStream {
                    cluster,
                    watches,
                    caller,
                    dedicated_client: private,
                    replies,
                })
                .handle_requests(requests)
                .await;
            }
            streams::relay_stream(
                caller
                    .open_upstream_call(&private, call.method.path)
                    .await?,
                requests,
                replies,
            )
            .await
        })
    }
}
