//! The proxies that appear in the member list, so that clients which sync their endpoints stay with the proxies.
//!
//! Source of the key format: etcd v3.7.1 `server/proxy/grpcproxy/register.go`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_client::{Client, prefix_end};
use kvorum_proto::etcdserverpb::{
    Member, MemberListResponse, PutRequest, RangeRequest, RangeResponse,
};
use kvorum_proto::ids::LeaseId;
use kvorum_transport::Status;
use prost::Message as _;
use serde_json::{Value, json};
use tracing::{info, warn};

use crate::upstream::{
    ForwardedHeaders, MEMBER_LIST, OWN_CALL_TIMEOUT, RANGE, UpstreamCluster, decode,
};

const REGISTER_RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct ProxyRegistry {
    pub(crate) host_name: String,
    pub(crate) advertised_url: String,
    /// The key prefix under which proxies register, with the namespace and a final slash. `None` without
    /// `--resolver-prefix`.
    pub(crate) key_prefix: Option<Bytes>,
}

impl ProxyRegistry {
    pub(crate) async fn stay_registered(self, cluster: Arc<UpstreamCluster>, ttl_seconds: i64) {
        let Some(prefix) = &self.key_prefix else {
            return;
        };
        loop {
            match self
                .register_until_expiry(cluster.client(), prefix, ttl_seconds)
                .await
            {
                Ok(()) => warn!(
                    "the proxy's registration under --resolver-prefix expired; registering again"
                ),
                Err(error) => warn!(%error, "failed to register the proxy under --resolver-prefix"),
            }
            tokio::time::sleep(REGISTER_RETRY_DELAY).await;
        }
    }

    async fn register_until_expiry(
        &self,
        client: Client,
        prefix: &[u8],
        ttl_seconds: i64,
    ) -> anyhow::Result<()> {
        let bounded = client.with_timeout(OWN_CALL_TIMEOUT);
        let lease = bounded.lease_grant(ttl_seconds).await?.id;
        let metadata = json!({ "name": self.host_name }).to_string();
        let value = json!({ "Op": 0, "Addr": self.advertised_url, "Metadata": metadata });
        let key = [prefix, self.advertised_url.as_bytes()].concat();
        bounded
            .put(&PutRequest {
                lease,
                ..PutRequest::for_key(key.into(), value.to_string().into())
            })
            .await?;
        info!(
            addr = self.advertised_url,
            "lease-ttl" = ttl_seconds,
            "registered session with lease"
        );
        let mut keeper = client.lease_keep_alive(LeaseId(lease));
        while keeper.next().await?.is_some() {}
        Ok(())
    }

    /// Answers a member list request with the registered proxies, or with this one if the caller can read none.
    pub(crate) async fn list_proxies(
        &self,
        cluster: &UpstreamCluster,
        caller: &ForwardedHeaders,
        request: &[u8],
    ) -> Result<Bytes, Status> {
        let mut list: MemberListResponse =
            decode(cluster.call_unary(caller, MEMBER_LIST, request).await?)?;
        list.members.clear();
        if let Some(prefix) = &self.key_prefix {
            let range = RangeRequest {
                key: prefix.clone(),
                range_end: prefix_end(prefix),
                serializable: true,
                ..Default::default()
            };
            if let Ok(response) = cluster
                .call_unary(caller, RANGE, &range.encode_to_vec())
                .await
            {
                let registered = decode::<RangeResponse>(response)?.kvs;
                list.members.extend(
                    registered
                        .iter()
                        .filter_map(|kv| parse_registration(&kv.value)),
                );
            }
        }
        if list.members.is_empty() {
            list.members
                .push(proxy_as_member(&self.host_name, &self.advertised_url));
        }
        Ok(list.encode_to_vec().into())
    }
}

fn parse_registration(value: &[u8]) -> Option<Member> {
    let entry: Value = serde_json::from_slice(value).ok()?;
    let metadata: Value = serde_json::from_str(entry["Metadata"].as_str()?).ok()?;
    Some(proxy_as_member(
        metadata["name"].as_str()?,
        entry["Addr"].as_str()?,
    ))
}

fn proxy_as_member(name: &str, url: &str) -> Member {
    Member {
        name: name.to_owned(),
        client_ur_ls: vec![url.to_owned()],
        ..Default::default()
    }
}
