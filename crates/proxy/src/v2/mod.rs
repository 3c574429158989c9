//! The v2 proxy (`--proxy`): forwards HTTP requests to the members, which it finds through their peer URLs.
//!
//! Source: etcd v3.4.23 `etcdmain/etcd.go` (`startProxy`), `proxy/httpproxy`.

mod discovery;
mod endpoint;
mod handler;
mod members;
mod metrics;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use kvorum_config::Config;
use kvorum_metrics::Metrics;
use kvorum_runtime::peer::Dialer;
use kvorum_transport::{TlsServer, TransportServer, TransportSettings};
use tracing::info;

use crate::listeners;

pub use handler::ROUTES;

/// The v2 proxy's TLS settings for its listeners, the members' client URLs and their peer URLs.
pub struct V2ProxySecurity {
    /// The TLS configuration for https URLs in `--listen-client-urls`.
    pub listener: Option<Arc<TlsServer>>,
    /// Connects to the members' client URLs.
    pub client_dialer: Dialer,
    /// Connects to the members' peer URLs.
    pub peer_dialer: Dialer,
}

/// Whether this process is a v2 proxy. A data directory that is in use overrides the flag.
#[must_use]
pub fn should_run_as_v2_proxy(config: &Config) -> bool {
    !config.member_directory().exists()
        && (config.v2_proxy.is_enabled() || cluster_file(config).exists())
}

/// Starts the v2 proxy, which serves clients in the background.
///
/// # Errors
/// A listen URL or the data directory cannot be used, or discovery fails.
pub async fn start(config: &Config, security: V2ProxySecurity) -> Result<TransportServer> {
    info!("v2 API proxy starting");
    let urls = &config.listen_client_urls;
    let mut listeners = Vec::new();
    for url in urls {
        listeners.push(listeners::bind_url(url, security.listener.as_ref()).await?);
    }
    let own = listeners
        .iter()
        .filter_map(listeners::tcp_address)
        .collect();
    let metrics = Arc::new(Metrics::new(false));
    let proxy = handler::V2Proxy {
        endpoints: members::track_members(config, security.peer_dialer, own).await?,
        dialer: security.client_dialer,
        flags: config.v2_proxy.clone(),
        cors: config.cors.iter().cloned().collect(),
        host_whitelist: config.host_whitelist.iter().cloned().collect(),
        process_metrics: Arc::clone(&metrics),
        metrics: metrics::RequestMetrics::default(),
    };
    let handler = Arc::new(handler::V2ProxyHandler(Arc::new(proxy)));
    for (listener, url) in listeners.iter_mut().zip(urls) {
        listener.set_handlers(None, Some(handler.clone()));
        info!(host = %url, "v2 proxy started listening on client requests");
    }
    let settings = TransportSettings {
        browsers: kvorum_pages::browser_policy(config),
        ..TransportSettings::new(metrics)
    };
    Ok(TransportServer::start(listeners, settings))
}

fn cluster_file(config: &Config) -> PathBuf {
    Path::new(&config.data_dir).join("proxy/cluster")
}

/// Converts a timeout flag in milliseconds to a duration. Zero means no timeout.
fn timeout_from_flag(milliseconds: u64) -> Duration {
    match milliseconds {
        0 => Duration::MAX,
        _ => Duration::from_millis(milliseconds),
    }
}
