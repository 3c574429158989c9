//! Looks up the addresses of a host, and the names of an address. Each lookup runs on a thread of its own (`shared`).
//!
//! Source: Go 1.26 `net`, `Resolver.goLookupIPCNAMEOrder`.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;
use std::{panic, thread};

use futures_util::future::join_all;
use kvorum_proto::address::Url;

use super::address_order::sort_addresses;
use super::configuration::{ResolverConfig, parse_address, read_text};
use super::hosts_file::{HOSTS_FILE, addresses_in_hosts_file};
use super::lookup::look_up_addresses;
use super::name_services::{NameService, ask_c_library, name_services};
use super::reverse_lookup;
use super::shared::SharedLookups;

/// How long a caller in a hurry waits for the name servers before it uses a recent answer.
pub(crate) const LOOKUP_PATIENCE: Duration = Duration::from_secs(1);

static ADDRESSES: SharedLookups<Vec<SocketAddr>> = SharedLookups::new();
static NAMES: SharedLookups<Vec<String>> = SharedLookups::new();

/// Returns the addresses of `host`, best first. It may be a name, an IP address with or without a zone, or empty for
/// this machine. If the name servers take longer than `patience`, a recent answer is used if there is one.
///
/// # Errors
/// The name does not resolve. The text is Go's.
pub async fn look_up_host(
    host: &str,
    port: u16,
    patience: Duration,
) -> Result<Vec<SocketAddr>, String> {
    let mut addresses = if host.is_empty() {
        vec![(Ipv4Addr::LOCALHOST, port).into()]
    } else if let Some(address) = parse_address(host, port) {
        vec![address]
    } else {
        let name = host.to_owned();
        ADDRESSES
            .look_up(host, patience, move || ask_name_services(&name))
            .await?
    };
    for address in &mut addresses {
        address.set_ip(address.ip().to_canonical());
        address.set_port(port);
    }
    Ok(addresses)
}

/// Returns the one address that stands for `host:port`: the first of IPv4, if there is one.
///
/// # Errors
/// The port is invalid, or the name does not resolve.
///
/// Source: Go 1.26 `net`, `ResolveTCPAddr`.
pub async fn resolve_address(address: &str) -> Result<SocketAddr, String> {
    let invalid = || format!("address {address}: missing or invalid port");
    let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
    let port = port.parse().map_err(|_| invalid())?;
    let addresses = look_up_host(host.trim_matches(['[', ']']), port, LOOKUP_PATIENCE).await?;
    let first = addresses.into_iter().min_by_key(SocketAddr::is_ipv6);
    Ok(first.expect("a lookup without an address fails"))
}

/// Replaces the hosts of URLs with their addresses, so that URLs can be compared. Those that do not resolve are unchanged.
pub async fn resolve_url_hosts(urls: &[String]) -> BTreeSet<String> {
    async fn resolve(text: &str) -> String {
        if let Some(url) = Url::parse(text).ok().filter(|url| !url.is_unix())
            && let Ok(address) = resolve_address(&format!("{}:{}", url.host(), url.port())).await
        {
            return format!("{}://{address}", url.scheme().name());
        }
        text.to_owned()
    }
    BTreeSet::from_iter(join_all(urls.iter().map(|url| resolve(url))).await)
}

/// Like [`reverse_lookup`], but uses a recent answer if the name servers take longer than `patience`.
///
/// # Errors
/// If there are no records or no name server responds.
pub async fn look_up_names(address: IpAddr, patience: Duration) -> Result<Vec<String>, String> {
    let resolve = move || run_on_this_thread(reverse_lookup(address))?;
    NAMES.look_up(&address.to_string(), patience, resolve).await
}

/// Waits for `lookups`. Only for offline commands, which have nothing else to do meanwhile.
///
/// # Errors
/// The process is out of threads or file descriptors.
pub fn block_on_lookups<T: Send>(lookups: impl Future<Output = T> + Send) -> Result<T, String> {
    // The caller's thread may be inside a runtime, and runtimes do not nest.
    thread::scope(|scope| {
        let spawned = thread::Builder::new().spawn_scoped(scope, || run_on_this_thread(lookups));
        let spawned = spawned.map_err(|error| format!("cannot start a name lookup: {error}"))?;
        spawned
            .join()
            .unwrap_or_else(|cause| panic::resume_unwind(cause))
    })
}

fn run_on_this_thread<T>(lookups: impl Future<Output = T>) -> Result<T, String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| format!("cannot start a name lookup: {error}"))?;
    Ok(runtime.block_on(lookups))
}

/// Returns at least one address.
fn ask_name_services(name: &str) -> Result<Vec<SocketAddr>, String> {
    let mut failure = format!("lookup {name}: no such host");
    for service in name_services() {
        let found = match service {
            NameService::HostsFile => Ok(addresses_in_hosts_file(&read_text(HOSTS_FILE), name)),
            NameService::Dns => {
                run_on_this_thread(look_up_addresses(&ResolverConfig::from_system(), name))?
            }
            NameService::CLibrary => Ok(ask_c_library(name)),
        };
        match found {
            Ok(addresses) if addresses.is_empty() => {}
            // The C library has sorted them, by `gai.conf`.
            Ok(addresses) if service == NameService::CLibrary => return Ok(addresses),
            Ok(mut addresses) => {
                sort_addresses(&mut addresses);
                return Ok(addresses);
            }
            Err(reason) => failure = reason,
        }
    }
    Err(failure)
}
