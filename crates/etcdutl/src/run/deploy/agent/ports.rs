//! Finds the member's ports that another program has. The service would keep trying them, and take them over as soon as
//! that program stops.

use std::io::ErrorKind;

use kvorum_net::dns::block_on_lookups;
use kvorum_net::listen;

use super::system::Outcome;
use super::unit::{self, Values};

/// Each with the server's default.
const LISTEN_VARIABLES: [(&str, &str); 4] = [
    ("ETCD_LISTEN_CLIENT_URLS", "http://localhost:2379"),
    ("ETCD_LISTEN_CLIENT_HTTP_URLS", ""),
    ("ETCD_LISTEN_METRICS_URLS", ""),
    ("ETCD_LISTEN_PEER_URLS", "http://localhost:2380"),
];

/// Returns the addresses in the `new` variables that are in use, but not by the member that has the `old` ones.
pub(super) fn find_taken(old: &Values, new: &Values) -> Outcome<Vec<String>> {
    // Between two attempts to start, the service has no process, but may get one at any moment.
    let is_started = !matches!(&*unit::property("ActiveState")?, "inactive" | "failed");
    let own_ports = Vec::from_iter(addresses(old).filter_map(port));
    let is_own = |address| is_started && port(address).is_some_and(|it| own_ports.contains(&it));
    let taken = addresses(new).filter(|it| !is_own(it) && is_in_use(it));
    Ok(taken.map(str::to_owned).collect())
}

fn addresses(variables: &Values) -> impl Iterator<Item = &str> {
    let urls = LISTEN_VARIABLES.iter().flat_map(|(name, default)| {
        let given = Some(variables.of(name)).filter(|it| !it.is_empty());
        given.unwrap_or(default).split(',')
    });
    let parts = urls.filter_map(|url| url.trim().split_once("://"));
    parts.filter_map(|(scheme, address)| scheme.starts_with("http").then_some(address))
}

fn port(address: &str) -> Option<&str> {
    Some(address.rsplit_once(':')?.1)
}

fn is_in_use(address: &str) -> bool {
    let bound = block_on_lookups(async { listen(address, false).await.map(drop) });
    matches!(bound, Ok(Err(error)) if error.kind() == ErrorKind::AddrInUse)
}
