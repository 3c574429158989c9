//! Peer URLs, dialing and request headers.

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kvorum_member::cluster::SERVER_VERSION;
use kvorum_proto::ids::MemberId;

use super::LocalMemberContext;
use kvorum_config::Url;
use kvorum_transport::{HttpConnection, HttpDialer, TlsClient};

/// Source: etcd v3.7.1 `server/config/config.go`, `peerDialTimeout`: 1 s plus one election timeout.
pub(super) const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The oldest cluster version that this release supports.
/// Source: etcd v3.7.1 `api/version/version.go`, `MinClusterVersion`.
pub const MIN_CLUSTER_VERSION: &str = "3.0.0";

/// A peer's URLs. One is in use at a time, and a failure advances to the next.
#[derive(Debug)]
pub(super) struct PeerUrlPicker(Mutex<UrlPickerState>);

#[derive(Debug)]
struct UrlPickerState {
    list: Vec<String>,
    current_index: usize,
}

impl PeerUrlPicker {
    pub(super) fn new(urls: Vec<String>) -> Self {
        Self(Mutex::new(UrlPickerState {
            list: urls,
            current_index: 0,
        }))
    }

    fn lock(&self) -> MutexGuard<'_, UrlPickerState> {
        // Nothing that can panic runs under this lock.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_urls(&self, urls: Vec<String>) {
        let mut state = self.lock();
        if state.list != urls {
            *state = UrlPickerState {
                list: urls,
                current_index: 0,
            };
        }
    }

    /// Returns an empty string if the peer has no URLs.
    pub(super) fn current_url(&self) -> String {
        let urls = self.lock();
        urls.list
            .get(urls.current_index)
            .cloned()
            .unwrap_or_default()
    }

    /// Advances to the peer's next URL, unless another task already has.
    fn skip_failed_url(&self, url: &str) {
        let mut urls = self.lock();
        if urls
            .list
            .get(urls.current_index)
            .is_some_and(|used| used == url)
        {
            urls.current_index = (urls.current_index + 1) % urls.list.len();
        }
    }

    /// Opens a connection to the peer's current URL.
    ///
    /// # Errors
    /// See [`Dialer::dial`].
    pub(crate) async fn dial(&self, dialer: &Dialer) -> io::Result<HttpConnection> {
        let url = self.current_url();
        let dialed = dialer.dial(&url, DIAL_TIMEOUT).await;
        if dialed.is_err() {
            self.skip_failed_url(&url);
        }
        dialed
    }
}

/// Opens connections to peers, using TLS if the URL scheme requires it. Cheap to clone.
///
/// The default, which v2 discovery uses, ignores the proxy variables: only `--discovery-proxy` applies there.
#[derive(Clone, Debug, Default)]
pub struct Dialer(Arc<HttpDialer>);

impl Dialer {
    /// `source` is the local address of TCP connections; with `None` the system chooses it.
    pub fn new(tls: TlsClient, source: Option<IpAddr>) -> Self {
        Self(Arc::new(HttpDialer {
            tls,
            source,
            // Source: etcd v3.7.1 `client/pkg/transport/transport.go`, `NewTransport`.
            honours_proxy_variables: true,
        }))
    }

    /// Opens a connection to a URL.
    ///
    /// # Errors
    /// The URL is invalid, or [`HttpDialer::dial`] fails.
    pub async fn dial(&self, url: &str, timeout: Duration) -> io::Result<HttpConnection> {
        let invalid = |error| io::Error::new(io::ErrorKind::InvalidInput, format!("{error}"));
        let url = Url::parse(url).map_err(invalid)?;
        self.0.dial(&url, timeout).await
    }
}

/// HTTP headers of a peer request that identify the sender and, if known, the recipient.
pub(super) fn peer_request_headers(
    local: &LocalMemberContext,
    to: Option<MemberId>,
) -> Vec<(&'static str, String)> {
    let mut headers = vec![
        ("X-Server-From", local.identity.member.to_string()),
        ("X-Server-Version", SERVER_VERSION.to_string()),
        ("X-Min-Cluster-Version", MIN_CLUSTER_VERSION.to_owned()),
        ("X-Etcd-Cluster-ID", local.identity.cluster.to_string()),
    ];
    if !local.peer_urls.is_empty() {
        headers.push(("X-PeerURLs", local.peer_urls.join(",")));
    }
    headers.extend(to.map(|to| ("X-Raft-To", to.to_string())));
    headers
}
