//! Follows the member list, and keeps its peer URLs in `proxy/cluster` for the next start.

use std::fs::{self, DirBuilder, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kvorum_config::Config;
use kvorum_runtime::peer::Dialer;
use serde_json::{Value, json};
use tokio::sync::watch;
use tracing::{info, warn};

use super::discovery::{fetch_json, initial_peer_urls};
use super::endpoint::MemberEndpoint;
use super::{cluster_file, timeout_from_flag};
use crate::endpoints::is_own_url;

const REFRESH_INTERVAL_WITHOUT_ENDPOINTS: Duration = Duration::from_secs(1);
const REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(10);

struct MemberTracker {
    file: PathBuf,
    peer_urls: Vec<String>,
    /// Whether the current `peer_urls` have been saved in the cluster file.
    is_saved: bool,
    dialer: Dialer,
    dial_timeout: Duration,
    listen_addresses: Vec<SocketAddr>,
    endpoints: watch::Sender<Vec<Arc<MemberEndpoint>>>,
}

/// Fetches the member list once, then periodically in the background. Returns the endpoints in the order in
/// which to try them.
pub(super) async fn track_members(
    config: &Config,
    dialer: Dialer,
    listen_addresses: Vec<SocketAddr>,
) -> Result<watch::Receiver<Vec<Arc<MemberEndpoint>>>> {
    let file = cluster_file(config);
    let is_saved = file.exists();
    let peer_urls = if is_saved {
        info!(
            "cluster-file" = %file.display(),
            "ignoring --initial-cluster and discovery: using the peer URLs saved in the proxy's \
             cluster file"
        );
        read_cluster_file(&file).with_context(|| {
            format!(
                "cannot read the v2 proxy's saved peer URLs from {}",
                file.display()
            )
        })?
    } else {
        initial_peer_urls(config).await?
    };
    info!("peer-urls" = ?peer_urls, "proxy using peer URLS");
    let (endpoints, receiver) = watch::channel(Vec::new());
    let dial_timeout = timeout_from_flag(config.v2_proxy.dial_timeout_ms);
    let mut tracker = MemberTracker {
        file,
        peer_urls,
        is_saved,
        dialer,
        dial_timeout,
        listen_addresses,
        endpoints,
    };
    let interval =
        Duration::from_millis(config.v2_proxy.refresh_interval_ms).max(REFRESH_INTERVAL_MIN);
    tracker.refresh().await;
    tokio::spawn(async move {
        loop {
            let has_endpoints = !tracker.endpoints.borrow().is_empty();
            tokio::time::sleep(if has_endpoints {
                interval
            } else {
                interval.min(REFRESH_INTERVAL_WITHOUT_ENDPOINTS)
            })
            .await;
            tracker.refresh().await;
        }
    });
    Ok(receiver)
}

impl MemberTracker {
    /// Updates the endpoints from the first peer that returns its member list. Keeps them if no peer answers.
    async fn refresh(&mut self) {
        for url in self.peer_urls.clone() {
            match self.refresh_from_peer(&url).await {
                Ok(()) => return,
                Err(error) => {
                    warn!(url, %error, "the v2 proxy failed to get the member list from a peer");
                }
            }
        }
    }

    async fn refresh_from_peer(&mut self, url: &str) -> Result<()> {
        let members = fetch_json(&self.dialer, url, "/members", self.dial_timeout).await?;
        let urls_of = |field: &str| {
            let members = members.as_array().into_iter().flatten();
            let mut urls: Vec<_> = members
                .flat_map(|member| strings_in(&member[field]))
                .collect();
            urls.sort();
            urls
        };
        let peer_urls = urls_of("peerURLs");
        ensure!(
            !peer_urls.is_empty(),
            "the peer's member list has no peer URLs"
        );
        if !self.is_saved || peer_urls != self.peer_urls {
            let written =
                tokio::task::block_in_place(|| write_cluster_file(&self.file, &peer_urls));
            self.is_saved = written.inspect_err(|error| warn!(path = %self.file.display(), %error, "failed to save the peer URLs to the v2 proxy's cluster file")).is_ok();
            self.peer_urls = peer_urls;
        }
        let mut endpoints = Vec::new();
        for url in urls_of("clientURLs") {
            if is_own_url(&url, &self.listen_addresses).await {
                warn!(
                    url,
                    "ignoring a client URL that is the proxy's own listen address"
                );
                continue;
            }
            let known = self
                .endpoints
                .borrow()
                .iter()
                .find(|known| known.url == url)
                .cloned();
            endpoints.push(known.unwrap_or_else(|| Arc::new(MemberEndpoint::new(url))));
        }
        // A random order spreads many proxies over the members.
        let random = RandomState::new();
        endpoints.sort_by_key(|endpoint| random.hash_one(&endpoint.url));
        self.endpoints.send_replace(endpoints);
        Ok(())
    }
}

fn strings_in(array: &Value) -> impl Iterator<Item = String> {
    array
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .map(str::to_owned)
}

fn read_cluster_file(path: &Path) -> Result<Vec<String>> {
    let saved: Value = serde_json::from_slice(&fs::read(path)?)?;
    let urls: Vec<_> = strings_in(&saved["PeerURLs"]).collect();
    ensure!(
        !urls.is_empty(),
        "the v2 proxy's cluster file lists no peer URLs"
    );
    Ok(urls)
}

fn write_cluster_file(path: &Path, peer_urls: &[String]) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path.with_file_name(""))?;
    let temporary = path.with_extension("bak");
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&temporary)?;
    file.write_all(json!({ "PeerURLs": peer_urls }).to_string().as_bytes())?;
    file.sync_all()?;
    fs::rename(temporary, path)
}
