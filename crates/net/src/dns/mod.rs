//! DNS lookups: the addresses of a host, the names of an address, and endpoint discovery through SRV records.
//!
//! A domain advertises its members under `_etcd-client-ssl._tcp` (TLS) and `_etcd-client._tcp` (plaintext).
//! An optional suffix distinguishes clusters in one domain.
//!
//! This is the only resolver. It reads `resolv.conf`, `hosts` and `nsswitch.conf` as Go does, and sends the queries itself,
//! because glibc gives up where Go goes on: after a refused search domain, or after the first matching line of `hosts`.
//!
//! `hickory-resolver` is not used: it rejects configurations with no name servers or an unusual search list,
//! supports neither `rotate` nor `use-vc`, and adds 78 packages.
//!
//! Source: v3.7.1 `client/pkg/srv/srv.go`, `GetClient`.

mod address_order;
mod configuration;
pub mod fuzzing;
mod host;
mod hosts_file;
mod lookup;
mod message;
mod name_services;
mod shared;

use std::net::IpAddr;

use configuration::{ResolverConfig, read_text};
pub(crate) use host::LOOKUP_PATIENCE;
pub use host::{block_on_lookups, look_up_host, look_up_names, resolve_address, resolve_url_hosts};
use hosts_file::{HOSTS_FILE, names_in_hosts_file};
use lookup::look_up_records;
use message::{PTR, SRV, SrvRecord, parse_name};

/// How strongly an SRV record recommends its target (RFC 2782).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SrvPreference {
    /// Targets with a lower priority value are tried first.
    pub priority: u16,
    /// The target's relative share of connections among targets of the same priority.
    pub weight: u16,
}

/// Returns the client endpoints of the cluster `suffix` in a domain, TLS endpoints first.
///
/// # Errors
/// If both the TLS and the plaintext lookup fail.
pub async fn discover_with_preferences(
    domain: &str,
    suffix: &str,
) -> Result<Vec<(String, SrvPreference)>, String> {
    discover_endpoints_with_config(&ResolverConfig::from_system(), domain, suffix).await
}

/// Returns the hosts and ports in the SRV records of `_service._tcp.domain`, sorted by priority. The system's
/// search list applies to names without a trailing dot.
///
/// # Errors
/// If there are no records or no name server responds.
pub async fn look_up_srv(name: &str) -> Result<Vec<(String, u16)>, String> {
    let services = look_up_srv_records(&ResolverConfig::from_system(), name).await?;
    Ok(services
        .into_iter()
        .map(|it| (it.target, it.port))
        .collect())
}

/// Returns the host names of an address, without trailing dots, from `/etc/hosts` or else from reverse DNS.
///
/// # Errors
/// If there are no records or no name server responds.
///
/// Source: Go `net`, `Resolver.LookupAddr`.
pub async fn reverse_lookup(address: IpAddr) -> Result<Vec<String>, String> {
    let local = names_in_hosts_file(&read_text(HOSTS_FILE), address);
    if !local.is_empty() {
        return Ok(local);
    }
    let names = look_up_records(
        &ResolverConfig::from_system(),
        &reverse_dns_name(address),
        PTR,
        parse_name,
    )
    .await?;
    let bare = names
        .iter()
        .map(|name| name.trim_end_matches('.').to_owned());
    Ok(bare.collect())
}

fn reverse_dns_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => {
            let [a, b, c, d] = address.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa.")
        }
        IpAddr::V6(address) => {
            let digits = address.octets().into_iter().rev();
            let digits = digits.map(|byte| format!("{:x}.{:x}.", byte & 0xf, byte >> 4));
            digits.collect::<String>() + "ip6.arpa."
        }
    }
}

async fn discover_endpoints_with_config(
    configuration: &ResolverConfig,
    domain: &str,
    suffix: &str,
) -> Result<Vec<(String, SrvPreference)>, String> {
    let mut endpoints = Vec::new();
    let mut failures = Vec::new();
    for (service, scheme) in [("etcd-client-ssl", "https"), ("etcd-client", "http")] {
        let dash = if suffix.is_empty() { "" } else { "-" };
        let name = format!("_{service}{dash}{suffix}._tcp.{domain}");
        match look_up_srv_records(configuration, &name).await {
            Ok(services) => endpoints.extend(services.into_iter().map(|service| {
                let (priority, weight) = (service.priority, service.weight);
                let url = format!("{scheme}://{}:{}", service.target, service.port);
                (url, SrvPreference { priority, weight })
            })),
            Err(failure) => failures.push(failure),
        }
    }
    if failures.len() == 2 {
        let text = format!("dns lookup errors: {}", failures.join(" and "));
        return Err(text);
    }
    Ok(endpoints)
}

/// Looks up SRV records and sorts them by priority, then by descending weight.
async fn look_up_srv_records(
    configuration: &ResolverConfig,
    name: &str,
) -> Result<Vec<SrvRecord>, String> {
    let mut services = look_up_records(configuration, name, SRV, SrvRecord::parse_at).await?;
    // An SRV target of "." means that the domain does not offer the service (RFC 2782).
    services.retain(|service| !service.target.is_empty());
    if services.is_empty() {
        return Err(format!("lookup {name}: no such host"));
    }
    services.sort_by_key(|service| (service.priority, u16::MAX - service.weight));
    Ok(services)
}

#[cfg(test)]
mod tests {
    use tokio::net::UdpSocket;

    use super::message::tests::srv_response;
    use super::*;

    #[test]
    fn srv_endpoints_are_sorted_by_priority_and_weight() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        runtime.expect("failed to build runtime").block_on(async {
            let socket = UdpSocket::bind("127.0.0.1:0")
                .await
                .expect("failed to set up socket");
            let server = socket.local_addr().expect("socket is bound");
            let serve = async {
                let mut query = [0; 512];
                loop {
                    let (length, from) = socket
                        .recv_from(&mut query)
                        .await
                        .expect("failed to read query");
                    let query = &query[..length];
                    let secure = query.windows(3).any(|bytes| bytes == b"ssl");
                    let records = match secure {
                        true => &[][..],
                        false => &[(2, 0, 2379, "late"), (1, 1, 1, "b"), (1, 9, 2, "a")],
                    };
                    socket
                        .send_to(&srv_response(query, records), from)
                        .await
                        .expect("failed to respond");
                }
            };
            let ask = async {
                let mut configuration = ResolverConfig::parse("", "");
                configuration.servers = vec![server];
                let found =
                    discover_endpoints_with_config(&configuration, "example.com", "prod").await;
                let endpoint = |url: &str, priority, weight| {
                    (url.to_owned(), SrvPreference { priority, weight })
                };
                assert_eq!(
                    found,
                    Ok(vec![
                        endpoint("http://a.:2", 1, 9),
                        endpoint("http://b.:1", 1, 1),
                        endpoint("http://late.:2379", 2, 0),
                    ])
                );
            };
            tokio::select! {
                () = ask => {}
                () = serve => {}
            }
        });
    }

    #[test]
    fn reverse_lookup_uses_hosts_file_and_arpa_names() {
        let v4 = "10.0.0.1".parse().expect("valid address");
        let v6 = "2001:db8::1".parse().expect("valid address");
        let hosts = "127.0.0.1 localhost\n10.0.0.1 a a.example. # b\n#10.0.0.1 c\n2001:DB8::1 d";
        assert_eq!(names_in_hosts_file(hosts, v4), ["a", "a.example"]);
        assert_eq!(names_in_hosts_file(hosts, v6), ["d"]);
        assert_eq!(reverse_dns_name(v4), "1.0.0.10.in-addr.arpa.");
        let end = "0.0.0.8.b.d.0.1.0.0.2.ip6.arpa.";
        assert_eq!(reverse_dns_name(v6), format!("1.{}{end}", "0.".repeat(20)));
    }
}
