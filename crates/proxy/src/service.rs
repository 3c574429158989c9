//! Routes each gRPC call to the cache, the shared watches or the cluster.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::{Member, MemberListResponse};
use kvorum_transport::{
    Body, Call, Method, ReplySink, RequestStream, Service, Status, StreamSink, Turn,
};
use prost::Message as _;

use crate::cache::{Cache, RANGE};
use crate::streams;
use crate::upstream::{Caller, Cluster, decode};
use crate::watch::{Session, SharedWatches, WATCH};

#[derive(Clone)]
pub(crate) struct Proxy {
    pub(crate) methods: &'static [Method],
    pub(crate) advertised: Arc<str>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) cache: Arc<Cache>,
    pub(crate) watches: Arc<SharedWatches>,
}

impl Proxy {
    async fn answer(&self, call: Call, request: Bytes) -> Result<Bytes, Status> {
        let (caller, path) = (Caller::of(&call.metadata), call.method.path);
        if path == RANGE {
            return self.cache.range(&self.cluster, &caller, request).await;
        }
        let response = self.cluster.unary(&caller, path, &request).await?;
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

impl Service for Proxy {
    fn methods(&self) -> &[Method] {
        self.methods
    }

    fn unary(&self, _: &mut Turn, call: Call, message: Bytes, reply: ReplySink) {
        let (proxy, closed) = (self.clone(), reply.closed());
        tokio::spawn(async move {
            tokio::select! {
                answer = proxy.answer(call, message) => reply.send(answer.map(Body::from_encoded)),
                () = closed => {}
            }
        });
    }

    fn stream(&self, call: Call, sink: StreamSink) -> Box<dyn RequestStream> {
        let Self {
            cluster, watches, ..
        } = self.clone();
        streams::spawn(sink, |requests, replies| async move {
            let (caller, private) = (Caller::of(&call.metadata), cluster.private_client());
            if call.method.path == WATCH {
                return Arc::new(Session {
                    cluster,
                    watches,
                    caller,
                    private,
                    replies,
                })
                .serve(requests)
                .await;
            }
            streams::relay(
                caller.open(&private, call.method.path).await?,
                requests,
                replies,
            )
            .await
        })
    }
}
