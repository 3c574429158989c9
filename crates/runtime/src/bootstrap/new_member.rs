//! Finds the founders of a member without a WAL.

use kvorum_config::{Config, DiscoveryConfig, Url};
use kvorum_member::cluster::ClusterMember;
use kvorum_member::cluster::identity::initial_member_id;

use super::peer_urls::{own_peer_urls, url_texts};
use super::{MemberStartError, discovery, discovery_v2};

/// Returns `config` with `initial_cluster` filled in by discovery, if discovery is configured.
pub(super) async fn with_discovered_members(config: &Config) -> Result<Config, MemberStartError> {
    let mut config = config.clone();
    if !config.discovery.srv.is_empty() {
        config.initial_cluster = discovery::discover_via_srv(&config).await?;
    } else if config.discovery.is_enabled() {
        let is_v2 = config.discovery.endpoints.is_empty();
        let DiscoveryConfig { url, token, .. } = &config.discovery;
        // Member IDs are derived from the token. All founders share the discovery URL or token, so
        // they derive the same IDs from it.
        config.initial_cluster_token = if is_v2 { url } else { token }.clone();
        let urls = &config.initial_advertise_peer_urls;
        let own = new_founding_member(&config.name, urls, &config.initial_cluster_token).id();
        let parts = urls.iter().map(|url| format!("{}={url}", config.name));
        let (settings, entry) = (&config.discovery, Vec::from_iter(parts).join(","));
        config.initial_cluster = match is_v2 {
            true => discovery_v2::register_and_wait_for_members(settings, own, &entry).await?,
            false => discovery::discover_via_service(settings, own, &entry).await?,
        };
    }
    Ok(config)
}

/// The members in `--initial-cluster`, with the IDs that they found a cluster under.
///
/// # Errors
/// The list is invalid, or lacks this member.
pub async fn founding_members(
    config: &Config,
) -> Result<Vec<ClusterMember>, kvorum_config::BootstrapError> {
    let mut config = config.clone();
    // The URLs of a joining member are not compared.
    if config.initial_cluster_state != "existing" {
        config.initial_advertise_peer_urls = own_peer_urls(&config).await;
    }
    let token = &config.initial_cluster_token;
    let configured = config.validated_founding_members()?.into_iter();
    let members = configured.map(|(name, urls)| new_founding_member(&name, &urls, token));
    Ok(members.collect())
}

fn new_founding_member(name: &str, urls: &[Url], token: &str) -> ClusterMember {
    let urls = url_texts(urls);
    ClusterMember::new(initial_member_id(&urls, token), urls, false).with_name(name)
}
