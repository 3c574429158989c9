//! Endpoint discovery through DNS SRV records.
//!
//! A domain advertises its members under `_etcd-client-ssl._tcp` (TLS) and `_etcd-client._tcp` (plaintext).
//! An optional suffix distinguishes clusters in one domain.

use std::net::IpAddr;

use kvorum_net::dns;
pub use kvorum_net::dns::SrvPreference;

use crate::error::Error;

/// Returns the client endpoints that a domain advertises: TLS endpoints first, each group sorted by priority.
/// `suffix` selects one of several clusters in the domain and may be empty.
///
/// # Errors
/// [`Error::Discovery`] if both the TLS and the plaintext lookup fail.
pub async fn discover(domain: &str, suffix: &str) -> Result<Vec<String>, Error> {
    let endpoints = discover_with_preferences(domain, suffix).await?;
    Ok(endpoints.into_iter().map(|(url, _)| url).collect())
}

/// Like [`discover`], but also returns each endpoint's SRV priority and weight.
///
/// # Errors
/// [`Error::Discovery`] if both the TLS and the plaintext lookup fail.
pub async fn discover_with_preferences(
    domain: &str,
    suffix: &str,
) -> Result<Vec<(String, SrvPreference)>, Error> {
    dns::discover_with_preferences(domain, suffix)
        .await
        .map_err(Error::Discovery)
}

/// Returns the hosts and ports in the SRV records of `_service._tcp.domain`, sorted by priority. The system's
/// search list applies to names without a trailing dot.
///
/// # Errors
/// [`Error::Discovery`] if there are no records or no name server responds.
pub async fn look_up_srv(name: &str) -> Result<Vec<(String, u16)>, Error> {
    dns::look_up_srv(name).await.map_err(Error::Discovery)
}

/// Returns the host names of an address, without trailing dots, from `/etc/hosts` or else from reverse DNS.
///
/// # Errors
/// [`Error::Discovery`] if there are no records or no name server responds.
pub async fn reverse_lookup(address: IpAddr) -> Result<Vec<String>, Error> {
    dns::reverse_lookup(address).await.map_err(Error::Discovery)
}
