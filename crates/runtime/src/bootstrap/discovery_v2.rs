//! Discovery through a directory of a v2 API (`--discovery URL`).
//!
//! The directory's `_config/size` key holds the cluster size. Each member creates a key with its name and
//! peer URLs, and the first ones by created index form the cluster.
//!
//! Source: etcd v3.4.23, `etcdserver/api/v2discovery/discovery.go`.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use kvorum_config::{DiscoveryConfig, Url};
use kvorum_proto::address::Authority;
use kvorum_proto::ids::MemberId;
use kvorum_transport::{OutgoingHttpBody, OutgoingRequest};
use serde_json::Value;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::discovery::{BACKOFF_MAX, DiscoveryError};
use crate::peer::Dialer;

/// Discovery requests are retried after this timeout. That includes watches, whose connection may have died
/// silently.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// Pause between watches on the discovery directory, which avoids a busy loop if they fail at once.
const WATCH_PAUSE: Duration = Duration::from_millis(250);

/// The entries of the first `size` members that have registered in the discovery service's `directory`.
pub fn first_registered_entries(directory: &Value, size: usize) -> Vec<&str> {
    let mut nodes = Vec::from_iter(directory["nodes"].as_array().into_iter().flatten());
    nodes.sort_by_key(|node| node["createdIndex"].as_u64());
    let entries = nodes.into_iter().filter_map(|node| node["value"].as_str());
    entries.take(size).collect()
}

/// Returns the discovered members as `--initial-cluster` would list them. `entry` is this member's part of that list.
pub(super) async fn register_and_wait_for_members(
    settings: &DiscoveryConfig,
    own: MemberId,
    entry: &str,
) -> Result<String, DiscoveryError> {
    let directory = V2DiscoveryClient::new(&settings.url, &settings.proxy)?;
    let size = directory.fetch_cluster_size().await?;
    loop {
        let listing = directory
            .request_with_retry("GET", "?quorum=true", "")
            .await?;
        let entries = first_registered_entries(&listing.json["node"], size);
        match (entries.contains(&entry), entries.len() == size) {
            (true, true) => return format_initial_cluster(&entries),
            (false, true) => return Err(DiscoveryError::Full),
            (false, false) => directory.register_local_member(own, entry).await?,
            (true, false) => {
                info!(
                    found = entries.len(),
                    needed = size,
                    "waiting for other members to register with the discovery service"
                );
                let watch = format!(
                    "?wait=true&recursive=true&waitIndex={}",
                    listing.index.saturating_add(1)
                );
                // However the watch ends, the next listing shows which members have registered.
                let _ = directory.request_once("GET", &watch, "").await;
            }
        }
        sleep(WATCH_PAUSE).await;
    }
}

fn format_initial_cluster(entries: &[&str]) -> Result<String, DiscoveryError> {
    let mut names = BTreeSet::new();
    for entry in entries {
        let (name, _) = entry.split_once('=').ok_or(DiscoveryError::BadUrl)?;
        if !names.insert(name) {
            return Err(DiscoveryError::V2(format!("found duplicate name {name:?}")));
        }
    }
    Ok(entries.join(","))
}

struct V2DiscoveryClient {
    /// The origin to connect to: the discovery service or its proxy.
    server: String,
    /// The HTTP request target: a path, or the absolute URL when using a proxy.
    target: String,
    /// Trusts the system CAs, not the peer CA.
    dialer: Dialer,
}

struct DiscoveryResponse {
    status: u16,
    index: u64,
    json: Value,
}

impl V2DiscoveryClient {
    fn new(url: &str, proxy: &str) -> Result<Self, DiscoveryError> {
        let (mut server, mut target) = split_origin_and_path("--discovery", url)?;
        if !proxy.is_empty() {
            // The proxy gets the whole request with an absolute URL. No tunnel is opened through
            // it, so TLS could not reach the service.
            if server.starts_with("https:") {
                return Err(DiscoveryError::V2(
                    "--discovery-proxy works only with an http URL in --discovery".to_owned(),
                ));
            }
            target.insert_str(0, &server);
            server = split_origin_and_path("--discovery-proxy", proxy)?.0;
        }
        Ok(Self {
            server,
            target,
            dialer: Dialer::default(),
        })
    }

    async fn fetch_cluster_size(&self) -> Result<usize, DiscoveryError> {
        let response = self.request_with_retry("GET", "/_config/size", "").await?;
        if response.status == 404 {
            return Err(DiscoveryError::NoSize);
        }
        let size = response.json["node"]["value"]
            .as_str()
            .and_then(|size| size.trim().parse().ok());
        size.filter(|size| *size > 0).ok_or(DiscoveryError::BadSize)
    }

    async fn register_local_member(
        &self,
        own: MemberId,
        entry: &str,
    ) -> Result<(), DiscoveryError> {
        let escaped = kvorum_go::url::escape_query(entry.as_bytes());
        self.request_with_retry(
            "PUT",
            &format!("/{own}?prevExist=false"),
            &format!("value={escaped}"),
        )
        .await?;
        // A retried discovery registration finds its own key, so only a different value means that another
        // member has the same ID.
        let stored = self
            .request_with_retry("GET", &format!("/{own}?quorum=true"), "")
            .await?;
        if stored.json["node"]["value"] != entry {
            return Err(DiscoveryError::V2(format!("found duplicate id {own}")));
        }
        Ok(())
    }

    /// Retries a request until the discovery service is available.
    async fn request_with_retry(
        &self,
        method: &'static str,
        suffix: &str,
        form: &str,
    ) -> Result<DiscoveryResponse, DiscoveryError> {
        let mut pause = Duration::from_secs(1);
        loop {
            let error = match self.request_once(method, suffix, form).await {
                Ok(response) => match response.status {
                    // A missing key (404) and a key that already exists (412) are answers that the
                    // callers handle. Without a JSON object, they do not come from a v2 API.
                    200 | 201 | 404 | 412 if response.json.is_object() => return Ok(response),
                    status @ (429 | 500..) => format!("HTTP status {status}"),
                    status => {
                        let hint =
                            "--discovery must be the URL of a writable directory of a v2 API";
                        return Err(DiscoveryError::V2(format!(
                            "bad discovery endpoint (HTTP status {status}); {hint}"
                        )));
                    }
                },
                Err(error) => error.to_string(),
            };
            warn!(
                error,
                ?pause,
                "cannot reach the discovery service; trying again"
            );
            sleep(pause).await;
            pause = (2 * pause).min(BACKOFF_MAX);
        }
    }

    async fn request_once(
        &self,
        method: &'static str,
        suffix: &str,
        form: &str,
    ) -> io::Result<DiscoveryResponse> {
        let request = OutgoingRequest {
            method,
            path: format!("{}{suffix}", self.target),
            headers: vec![(
                "Content-Type",
                "application/x-www-form-urlencoded".to_owned(),
            )],
            body: OutgoingHttpBody::Whole(form.to_owned().into()),
        };
        let exchange = async {
            let mut connection = self.dialer.dial(&self.server, REQUEST_TIMEOUT).await?;
            let response = connection.send(request).await?;
            let index = response
                .header("x-etcd-index")
                .and_then(|index| index.parse().ok());
            let body = response
                .body
                .read_to_end(RESPONSE_BYTES_MAX)
                .await
                .map_err(io::Error::other)?;
            Ok(DiscoveryResponse {
                status: response.status,
                index: index.unwrap_or(0),
                json: serde_json::from_slice(&body).unwrap_or_default(),
            })
        };
        timeout(REQUEST_TIMEOUT, exchange).await?
    }
}

/// Splits a URL into its origin, with an explicit port, and its path.
fn split_origin_and_path(flag: &str, url: &str) -> Result<(String, String), DiscoveryError> {
    let invalid = |reason: String| DiscoveryError::V2(format!("invalid {flag}: {reason}"));
    let url = url.trim().trim_end_matches('/');
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    if rest.contains(['?', '#', '@', ' ']) {
        return Err(invalid(
            "the URL must not have a query, fragment, user name or spaces".to_owned(),
        ));
    }
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let port = match Authority::parse(authority).map_err(invalid)?.port {
        Some(_) => "",
        None if scheme == "https" => ":443",
        None => ":80",
    };
    let origin = format!("{scheme}://{authority}{port}");
    Url::parse(&origin).map_err(|error| invalid(error.to_string()))?;
    Ok((origin, path.to_owned()))
}
