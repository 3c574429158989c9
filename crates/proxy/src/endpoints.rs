//! Finds the cluster's endpoints in the flags, in DNS or in the member list, and excludes the proxy itself.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use kvorum_cli::ParsedArgs;
use kvorum_client::{Config, Endpoint, SrvPreference, Tls, TlsOptions};
use kvorum_net::dns::look_up_host;
use tracing::{info, warn};

use crate::upstream::{OWN_CALL_TIMEOUT, UpstreamCluster};

pub(crate) fn listen_address_flag(args: &ParsedArgs) -> String {
    let mut address = args.string_flag("listen-addr");
    if address.starts_with(':') {
        address.insert_str(0, "0.0.0.0");
    }
    address
}

/// Returns the cluster's endpoints from DNS discovery, or else from `--endpoints`. `tls` verifies discovered
/// ones.
pub(crate) async fn find_endpoints(
    args: &ParsedArgs,
    tls: &TlsOptions,
    listen_address: SocketAddr,
) -> Result<Vec<(Endpoint, SrvPreference)>> {
    let mut urls = discover_endpoints(args, tls).await?;
    if urls.is_empty() {
        let list = args.list_flag("endpoints").join(",");
        for url in kvorum_proto::list::items(&list) {
            urls.push((url.to_owned(), SrvPreference::default()));
        }
    }
    let mut endpoints = Vec::new();
    for (url, preference) in urls {
        ensure!(
            !is_own_url(&url, &[listen_address]).await,
            "endpoint {url} is the proxy's own listen address"
        );
        endpoints.push((url.parse()?, preference));
    }
    ensure!(!endpoints.is_empty(), "no endpoints given");
    Ok(endpoints)
}

/// Source: etcd v3.7.1 `server/etcdmain/util.go`, `discoverEndpoints`.
async fn discover_endpoints(
    args: &ParsedArgs,
    tls: &TlsOptions,
) -> Result<Vec<(String, SrvPreference)>> {
    let domain = args.string_flag("discovery-srv");
    if domain.is_empty() {
        return Ok(Vec::new());
    }
    let discovered =
        kvorum_client::discover_with_preferences(&domain, &args.string_flag("discovery-srv-name"))
            .await?;
    let urls: Vec<_> = discovered.iter().map(|(url, _)| url).collect();
    info!("srv-server" = domain, endpoints = ?urls, "discovered cluster from SRV");
    if args.bool_flag("insecure-discovery") {
        return Ok(discovered);
    }
    // DNS answers are not trusted, so a discovered endpoint's certificate must name the discovery domain.
    let tls = Tls::new(&TlsOptions {
        server_name: Some(domain.clone()),
        ..tls.clone()
    })?;
    let mut verified = Vec::new();
    for (endpoint, preference) in discovered {
        match verify_endpoint(&endpoint, &tls).await {
            Ok(()) => verified.push((endpoint, preference)),
            Err(error) => {
                warn!(endpoint, %error, "ignoring a discovered endpoint: cannot verify it over HTTPS");
            }
        }
    }
    ensure!(
        !verified.is_empty() || args.is_flag_set("endpoints"),
        "no discovered endpoint has a trusted certificate for {domain}; --insecure-discovery skips this check"
    );
    Ok(verified)
}

async fn verify_endpoint(endpoint: &str, tls: &Tls) -> Result<()> {
    ensure!(endpoint.starts_with("https://"), "{endpoint:?} is insecure");
    let config = Config {
        tls: Some(tls.clone()),
        dial_timeout: OWN_CALL_TIMEOUT,
        ..Config::new([endpoint])
    };
    kvorum_client::fetch_page(&config, "/version").await?;
    Ok(())
}

/// Replaces the endpoints with the client URLs of the voting members, once per `interval`.
pub(crate) async fn sync_endpoints_periodically(
    cluster: Arc<UpstreamCluster>,
    interval: Duration,
    listen_address: SocketAddr,
) {
    loop {
        tokio::time::sleep(interval).await;
        if let Err(error) = sync_endpoints(&cluster, listen_address).await {
            warn!(%error, "failed to sync endpoints with the cluster's member list");
        }
    }
}

async fn sync_endpoints(cluster: &UpstreamCluster, listen_address: SocketAddr) -> Result<()> {
    let list = cluster
        .client()
        .with_timeout(OWN_CALL_TIMEOUT)
        .member_list(true)
        .await?;
    let mut urls = Vec::new();
    for member in list.members {
        for url in member.client_ur_ls {
            if !member.is_learner && !is_own_url(&url, &[listen_address]).await {
                urls.push(url);
            }
        }
    }
    urls.sort();
    if urls != cluster.config().endpoints {
        cluster.replace_endpoints(urls.clone())?;
        info!(endpoints = ?urls, "updated endpoints from the member list");
    }
    Ok(())
}

pub(crate) async fn is_own_url(url: &str, listen_addresses: &[SocketAddr]) -> bool {
    if let Ok(endpoint) = url.parse::<Endpoint>()
        && let Some((host, port)) = endpoint.host_and_port()
        && let Ok(targets) = look_up_host(host, port, Duration::MAX).await
    {
        return targets.into_iter().any(|target| {
            listen_addresses
                .iter()
                .any(|own| points_to_own_listener(target, *own))
        });
    }
    false
}

/// Whether a connection to `target` would reach the listener at `own`.
pub(crate) fn points_to_own_listener(target: SocketAddr, own: SocketAddr) -> bool {
    let ip = target.ip().to_canonical();
    // A successful bind shows that the target IP address belongs to this machine.
    target.port() == own.port()
        && (ip == own.ip().to_canonical()
            || ip.is_unspecified()
            || own.ip().is_unspecified() && UdpSocket::bind((ip, 0)).is_ok())
}
