//! Calls the cluster on behalf of a client.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use kvorum_client::{Client, Config, RelayedCall};
use kvorum_metrics::Metrics;
use kvorum_proto::etcdserverpb::{
    RangeRequest, RequestOp, ResponseHeader, TxnRequest, TxnResponse, request_op,
};
use kvorum_transport::{Code, Metadata, Status};
use prost::Message;
use tokio::sync::watch;

pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
pub(crate) const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";
pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";
pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub(crate) const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";

/// Timeout for calls that the proxy makes for itself.
pub(crate) const OWN_CALL_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) const FORWARDED_HEADERS: [&str; 3] = ["token", "authorization", "hasleader"];

/// A client's values of [`FORWARDED_HEADERS`].
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct ForwardedHeaders([Option<HeaderValue>; 3]);

impl ForwardedHeaders {
    pub(crate) fn from_metadata(metadata: &Metadata) -> Self {
        Self(FORWARDED_HEADERS.map(|name| HeaderValue::from_bytes(metadata.get_bytes(name)?).ok()))
    }

    pub(crate) async fn open_upstream_call(
        &self,
        client: &Client,
        path: &'static str,
    ) -> Result<RelayedCall, Status> {
        let mut headers = HeaderMap::new();
        for (name, value) in FORWARDED_HEADERS.into_iter().zip(&self.0) {
            if let Some(value) = value {
                headers.insert(name, value.clone());
            }
        }
        client.relay(path, &headers).await.map_err(to_server_status)
    }
}

pub(crate) struct UpstreamCluster {
    /// The shared client for the cluster and its configuration, replaced when the endpoints change.
    current: watch::Sender<(Client, Config)>,
    pub(crate) metrics: Arc<Metrics>,
}

impl UpstreamCluster {
    pub(crate) fn new(config: Config, metrics: Arc<Metrics>) -> anyhow::Result<Self> {
        let current = watch::Sender::new((Client::new(&config)?, config));
        Ok(Self { current, metrics })
    }

    pub(crate) fn client(&self) -> Client {
        self.current.borrow().0.clone()
    }

    pub(crate) fn config(&self) -> Config {
        self.current.borrow().1.clone()
    }

    /// Sends future calls to the new endpoints. Open calls stay on their connections.
    pub(crate) fn replace_endpoints(&self, endpoints: Vec<String>) -> anyhow::Result<()> {
        let config = Config {
            endpoints,
            ..self.config()
        };
        self.current.send_replace((Client::new(&config)?, config));
        Ok(())
    }

    pub(crate) fn subscribe_to_endpoints(&self) -> watch::Receiver<(Client, Config)> {
        self.current.subscribe()
    }

    /// Creates a client with its own connection, for streams whose slow reader would stall other calls on the
    /// shared one.
    pub(crate) fn new_dedicated_client(&self) -> Client {
        Client::new(&self.config()).expect(
            "the client configuration must be valid, as the proxy's shared client already uses it",
        )
    }

    pub(crate) async fn call_unary(
        &self,
        caller: &ForwardedHeaders,
        path: &'static str,
        request: &[u8],
    ) -> Result<Bytes, Status> {
        let mut call = caller.open_upstream_call(&self.client(), path).await?;
        call.send(request, true).map_err(to_server_status)?;
        let response = receive_response(&mut call).await?;
        call.receive().await.map_err(to_server_status)?;
        Ok(response)
    }

    /// Asks whether the caller may read a range, and for the current revision. Members check both branches of a
    /// transaction, so a range in the branch that never runs is checked without being read.
    pub(crate) async fn check_read_permission_and_get_header(
        &self,
        caller: &ForwardedHeaders,
        range: RangeRequest,
    ) -> Result<ResponseHeader, Status> {
        let request = Some(request_op::Request::RequestRange(range));
        let txn = TxnRequest {
            failure: vec![RequestOp { request }],
            ..Default::default()
        };
        let response = self.call_unary(caller, TXN, &txn.encode_to_vec()).await?;
        Ok(decode::<TxnResponse>(response)?.header.unwrap_or_default())
    }
}

pub(crate) async fn receive_response(call: &mut RelayedCall) -> Result<Bytes, Status> {
    call.receive()
        .await
        .map_err(to_server_status)?
        .ok_or(Status::new(
            Code::Unavailable,
            "the upstream member ended the call without the expected response",
        ))
}

pub(crate) fn to_server_status(status: kvorum_client::Status) -> Status {
    Status::new(Code::from_number(status.code.0 as usize), status.message)
}

pub(crate) fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| {
        kvorum_runtime::errors::txn_nesting_status(&error)
            .unwrap_or_else(|| Status::new(Code::Internal, error.to_string()))
    })
}
