//! Replaces port 0 in a member's URLs with the ports that the kernel chose. This precedes the bootstrap, because a
//! member's ID is derived from its peer URLs.

use anyhow::Context as _;
use kvorum_config::{Config, Url};

use crate::ports::BoundListeners;

pub(crate) fn advertise_bound_ports(
    config: &mut Config,
    bound: &BoundListeners,
) -> anyhow::Result<()> {
    let single_member = |config: &Config| {
        let urls = config.initial_advertise_peer_urls.iter();
        let entries: Vec<_> = urls.map(|url| format!("{}={url}", config.name)).collect();
        entries.join(",")
    };
    let is_alone = [single_member(config), Config::defaults().initial_cluster]
        .contains(&config.initial_cluster);
    let (clients, peers) = (&bound.free_client_ports, &bound.free_peer_ports);
    for (urls, chosen) in [
        (&mut config.listen_client_urls, clients),
        (&mut config.advertise_client_urls, clients),
        (&mut config.listen_peer_urls, peers),
        (&mut config.initial_advertise_peer_urls, peers),
    ] {
        for url in urls.iter_mut().filter(|url| asks_for_free_port(url)) {
            // A listener on all interfaces is advertised under another host.
            let (_, port) = (chosen.iter().find(|(host, _)| host == url.host()))
                .or(chosen.first())
                .with_context(|| format!("{url} is advertised, but no listener has port 0"))?;
            *url = Url::parse(&format!("{}{port}", url.to_string().trim_end_matches('0')))?;
        }
    }
    if is_alone {
        config.initial_cluster = single_member(config);
    }
    Ok(())
}

fn asks_for_free_port(url: &Url) -> bool {
    !url.is_unix() && url.port() == "0"
}
