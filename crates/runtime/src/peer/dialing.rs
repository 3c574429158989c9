//! Peer URLs, dialing and request headers.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kvorum_member::cluster::{PEER_VERSION_MIN, SERVER_VERSION};
use kvorum_proto::ids::MemberId;
use kvorum_threads::Mutex;
use tokio::runtime::Handle;

use super::LocalMemberContext;
use super::history;
use super::pool::{ConnectionPool, PooledConnection};
use crate::published_state::SharedHistory;
use kvorum_config::Url;
use kvorum_transport::{HttpConnection, HttpDialer, HttpRequest, TlsClient};

/// A dial may take this long plus one election timeout.
/// Source: etcd v3.7.1 `server/config/config.go`, `PeerDialTimeout`.
const DIAL_TIMEOUT_BASE: Duration = Duration::from_secs(1);

const ELECTION_TIMEOUT_DEFAULT: Duration = Duration::from_secs(1);

/// Further URLs in a peer's `X-PeerURLs` header are ignored.
const ANNOUNCED_URLS_MAX: usize = 16;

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

    pub(super) fn set_urls(&self, urls: Vec<String>) {
        let mut state = self.0.lock();
        // An unchanged list keeps its position, so that the link does not return to a URL that has
        // failed.
        if state.list != urls {
            *state = UrlPickerState {
                list: urls,
                current_index: 0,
            };
        }
    }

    /// Returns an empty string if the peer has no URLs.
    pub(super) fn current_url(&self) -> String {
        let urls = self.0.lock();
        urls.list
            .get(urls.current_index)
            .cloned()
            .unwrap_or_default()
    }

    /// Advances to the peer's next URL, unless another task already has.
    pub(super) fn skip_failed_url(&self, url: &str) {
        let mut urls = self.0.lock();
        if urls
            .list
            .get(urls.current_index)
            .is_some_and(|used| used == url)
        {
            urls.current_index = (urls.current_index + 1) % urls.list.len();
        }
    }
}

/// Opens connections to peers, using TLS if the URL scheme requires it. Clones share their pool.
///
/// The default, which v2 discovery uses, ignores the proxy variables: only `--discovery-proxy` applies there.
#[derive(Clone, Debug, Default)]
pub struct Dialer {
    http: Arc<HttpDialer>,
    election_timeout: Option<Duration>,
    pool: Arc<ConnectionPool>,
    /// The history that requests show; none until the member runs.
    pub(super) history: SharedHistory,
}

impl Dialer {
    /// `source` is the local address of TCP connections; with `None` the system chooses it.
    pub fn new(tls: TlsClient, source: Option<IpAddr>) -> Self {
        Self {
            http: Arc::new(HttpDialer {
                tls,
                source,
                // Source: etcd v3.7.1 `client/pkg/transport/transport.go`, `NewTransport`.
                honours_proxy_variables: true,
            }),
            ..Self::default()
        }
    }

    /// Gives dials more or less time, to match this election timeout.
    #[must_use]
    pub fn with_election_timeout(mut self, timeout: Duration) -> Self {
        self.election_timeout = Some(timeout);
        self
    }

    /// Starts a new pool, whose connections `runtime` drives whichever thread sends a request.
    pub(crate) fn with_pool_on(mut self, runtime: Handle) -> Self {
        self.pool = Arc::new(ConnectionPool::on_runtime(runtime));
        self
    }

    /// Makes requests show this history, so that a peer with another one refuses them.
    pub(crate) fn with_history(mut self, history: SharedHistory) -> Self {
        self.history = history;
        self
    }

    /// Waits for a slow name server. For callers that ask a peer only once, and would take it for lost.
    pub(crate) async fn look_up(&self, url: &str) {
        if let Ok(url) = Url::parse(url) {
            self.http.look_up(&url).await;
        }
    }

    /// Opens a connection that the caller keeps to itself, within the time allowed for a peer.
    pub(super) async fn dial_peer(&self, url: &str) -> io::Result<HttpConnection> {
        let election_timeout = self.election_timeout.unwrap_or(ELECTION_TIMEOUT_DEFAULT);
        self.dial(url, DIAL_TIMEOUT_BASE + election_timeout).await
    }

    pub(super) async fn pooled_connection(&self, url: &str) -> io::Result<PooledConnection> {
        let dial = || {
            let (dialer, url) = (self.clone(), url.to_owned());
            async move { dialer.dial_peer(&url).await }
        };
        self.pool.acquire(url, dial).await
    }

    /// Opens a connection to a URL.
    ///
    /// # Errors
    /// The URL is invalid, or [`HttpDialer::dial`] fails.
    pub async fn dial(&self, url: &str, timeout: Duration) -> io::Result<HttpConnection> {
        let invalid = |error| io::Error::new(io::ErrorKind::InvalidInput, format!("{error}"));
        let url = Url::parse(url).map_err(invalid)?;
        self.http.dial(&url, timeout).await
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
        // An older peer refuses the request, and so never gets an entry of this member.
        ("X-Min-Cluster-Version", PEER_VERSION_MIN.to_string()),
        ("X-Etcd-Cluster-ID", local.identity.cluster.to_string()),
        history::header(local.dialer.history.get()),
    ];
    // The flag counts only at the first start, so it may be outdated or left at its default.
    let urls = local.published.with_read_view(|view| {
        let listed = view.cluster.membership.member(local.identity.member);
        listed
            .map_or(&local.peer_urls, |it| &it.peer_urls)
            .join(",")
    });
    if !urls.is_empty() {
        headers.push(("X-PeerURLs", urls));
    }
    headers.extend(to.map(|to| ("X-Raft-To", to.to_string())));
    headers
}

/// The member that a request names as its sender.
pub(crate) fn sender_id(request: &HttpRequest) -> Option<MemberId> {
    let id = u64::from_str_radix(request.header("x-server-from")?, 16);
    id.ok().map(MemberId)
}

/// The valid ones among the URLs that a request gives for its sender.
pub(super) fn sender_urls(request: &HttpRequest) -> Vec<String> {
    let urls = request.header("x-peerurls").unwrap_or_default().split(',');
    let urls = urls
        .take(ANNOUNCED_URLS_MAX)
        .filter_map(|url| Url::parse_member(url).ok());
    urls.map(|url| url.to_string()).collect()
}
