//! Looks up the addresses of a host, and the names of an address, for connections that are being opened.
//!
//! Addresses come from the system's resolver, so `gai.conf` applies, and in a dynamically linked program `nsswitch.conf`.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use super::configuration::RESOLV_CONF;
use super::shared::SharedLookups;
use super::{HOSTS_FILE, hosts_entries, reverse_lookup};

/// How glibc and musl say that a name has no address. The standard library hides the error's code.
const NO_SUCH_HOST_TEXTS: [&str; 4] = [
    "Name or service not known",
    "No address associated with hostname",
    "Name does not resolve",
    "Name has no usable address",
];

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
    } else if let Ok(address) = host.parse::<IpAddr>() {
        vec![(address, port).into()]
    } else {
        let name = host.to_owned();
        let resolve = move || match (name.as_str(), 0).to_socket_addrs() {
            Ok(addresses) => Ok(addresses.collect()),
            Err(error) => {
                let read = |path| std::fs::read_to_string(path).unwrap_or_default();
                recover_from_failure(&name, &error, &read(HOSTS_FILE), &read(RESOLV_CONF))
            }
        };
        ADDRESSES.look_up(host, patience, resolve).await?
    };
    for address in &mut addresses {
        address.set_ip(address.ip().to_canonical());
        address.set_port(port);
    }
    Ok(addresses)
}

/// Like [`reverse_lookup`], but uses a recent answer if the name servers take longer than `patience`.
///
/// # Errors
/// If there are no records or no name server responds.
pub async fn look_up_names(address: IpAddr, patience: Duration) -> Result<Vec<String>, String> {
    let resolve = move || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build();
        let runtime = runtime.map_err(|error| format!("lookup {address}: {error}"))?;
        runtime.block_on(reverse_lookup(address))
    };
    NAMES.look_up(&address.to_string(), patience, resolve).await
}

/// Makes up for two ways in which glibc reads its files more strictly than Go: a trailing dot in `hosts` or in the name
/// counts, and so does a carriage return in `resolv_conf`.
fn recover_from_failure(
    name: &str,
    error: &io::Error,
    hosts: &str,
    resolv_conf: &str,
) -> Result<Vec<SocketAddr>, String> {
    let is_name = |it: &str| {
        it.trim_end_matches('.')
            .eq_ignore_ascii_case(name.trim_end_matches('.'))
    };
    let listed = hosts_entries(hosts).filter(|(_, host)| is_name(host));
    let addresses = Vec::from_iter(listed.map(|(address, _)| SocketAddr::new(address, 0)));
    let failure = describe_failure(name, error);
    if !addresses.is_empty() {
        Ok(addresses)
    } else if resolv_conf.contains('\r') {
        Err(format!(
            "{failure} ({RESOLV_CONF} has Windows line endings, which cannot be read)"
        ))
    } else {
        Err(failure)
    }
}

fn describe_failure(name: &str, error: &io::Error) -> String {
    let text = kvorum_go::format_os_error(error);
    match text.trim_start_matches("failed to lookup address information: ") {
        reason if NO_SUCH_HOST_TEXTS.contains(&reason) => format!("lookup {name}: no such host"),
        reason => format!("lookup {name}: {reason}"),
    }
}

#[cfg(test)]
mod tests {
    use super::{io, recover_from_failure};

    #[test]
    fn trailing_dots_are_ignored_and_windows_line_endings_are_named() {
        let error =
            io::Error::other("failed to lookup address information: Name or service not known");
        let hosts = "10.0.0.1 plain.name\n10.0.0.2 dot.name.";
        let look_up = |name, resolv_conf| {
            format!(
                "{:?}",
                recover_from_failure(name, &error, hosts, resolv_conf)
            )
        };
        assert_eq!(look_up("Plain.name.", ""), "Ok([10.0.0.1:0])");
        assert_eq!(look_up("dot.name", ""), "Ok([10.0.0.2:0])");
        assert_eq!(look_up("name", ""), r#"Err("lookup name: no such host")"#);
        assert!(look_up("name", "nameserver ::1\r\n").contains("Windows line endings"));
    }
}
