//! Notices proxy variables that also cover the peers. They are often set for something else, such as the backup.

use std::collections::BTreeSet;

use kvorum_config::{Config, parse_initial_cluster};
use kvorum_logging::LogLine;
use kvorum_transport::is_proxied;

/// The warning for peer URLs in the settings that would be dialed through a forward proxy. The member's own URLs stand
/// for those of peers that only its data directory names.
#[must_use]
pub fn proxied_peers_warning(config: &Config) -> Option<LogLine> {
    let founders = parse_initial_cluster(&config.initial_cluster).unwrap_or_default();
    let urls = founders
        .values()
        .flatten()
        .chain(&config.initial_advertise_peer_urls);
    let proxied: BTreeSet<String> = urls
        .filter(|url| is_proxied(url))
        .map(|url| url.to_string())
        .collect();
    let text = "HTTP_PROXY or HTTPS_PROXY applies to peer URLs; list them in NO_PROXY unless members should talk through the proxy";
    (!proxied.is_empty()).then(|| LogLine::warn(text).field("urls", Vec::from_iter(proxied)))
}
