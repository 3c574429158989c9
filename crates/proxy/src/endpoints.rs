//! Parses `--endpoints` and rejects any that point to the proxy itself.

use std::net::{SocketAddr, UdpSocket};

use anyhow::{Result, ensure};
use kvorum_cli::ParsedArgs;
use kvorum_client::Endpoint;
use tokio::net::lookup_host;

pub(crate) async fn parse_endpoints_flag(
    line: &ParsedArgs,
    listen_address: SocketAddr,
) -> Result<Vec<Endpoint>> {
    let mut endpoints = Vec::new();
    let given = line.list_flag("endpoints").join(",");
    for text in kvorum_proto::list::items(&given) {
        let endpoint: Endpoint = text.parse()?;
        if let Some(target) = endpoint.host_and_port()
            && let Ok(mut addresses) = lookup_host(target).await
        {
            ensure!(
                !addresses.any(|address| points_to_own_listener(address, listen_address)),
                "endpoint {text} is the proxy's own listen address"
            );
        }
        endpoints.push(endpoint);
    }
    ensure!(!endpoints.is_empty(), "no endpoints given");
    Ok(endpoints)
}

/// Whether a connection to `target` would reach the listener at `own`.
pub(crate) fn points_to_own_listener(target: SocketAddr, own: SocketAddr) -> bool {
    let ip = target.ip().to_canonical();
    // Only this machine's addresses can be bound.
    target.port() == own.port()
        && (ip == own.ip().to_canonical()
            || ip.is_unspecified()
            || own.ip().is_unspecified() && UdpSocket::bind((ip, 0)).is_ok())
}
