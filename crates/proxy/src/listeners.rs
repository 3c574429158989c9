//! Binds the ports of the gRPC proxy and the v2 proxy.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use kvorum_config::Url;
use kvorum_transport::{Listener, ListenerConfig, PortRole, SocketAddress, TlsServer};

/// Binds a listener at `url`. Uses `tls` only if the URL's scheme asks for it.
pub(crate) async fn bind_url(url: &Url, tls: Option<&Arc<TlsServer>>) -> Result<Listener> {
    ensure!(
        tls.is_some() || !url.is_tls(),
        "{url} needs --cert-file and --key-file, or --auto-tls"
    );
    bind_address(SocketAddress::from(url), tls.filter(|_| url.is_tls()))
        .await
        .with_context(|| format!("cannot listen on {url}"))
}

pub(crate) async fn bind_address(
    address: SocketAddress,
    tls: Option<&Arc<TlsServer>>,
) -> std::io::Result<Listener> {
    Listener::bind(ListenerConfig {
        address,
        port_role: PortRole::Client,
        reuse_port: false,
        tls: tls.cloned(),
        accepts_plaintext: false,
        service: None,
        http: None,
    })
    .await
}

pub(crate) fn tcp_address(listener: &Listener) -> Option<SocketAddr> {
    match listener.local_address() {
        SocketAddress::Tcp(address) => address.parse().ok(),
        SocketAddress::Unix(_) => None,
    }
}
