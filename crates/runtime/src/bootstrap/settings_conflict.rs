//! Compares the settings with the data directory at a restart; see [`SettingsConflict`].

use std::sync::Arc;
use std::time::Duration;

use kvorum_config::{Config, Url};
use kvorum_logging::LogLine;
use kvorum_member::cluster::{ConfiguredMember, Membership, SettingsConflict, SettingsRefusal};
use kvorum_proto::ids::ClusterId;
use kvorum_storage::wal::WalMetadata;
use kvorum_transport::{HttpHandler, HttpRequest, HttpResponseFuture, http_responses};
use tokio::time::{Instant, sleep};
use tracing::info;

use super::StartContext;
use super::member_lists::fetch_member_lists;
use super::peer_urls::{configured_peer_urls, founder_urls};

/// How long a member that was restored without its peers looks for them. All that are started together must see each
/// other, so none leaves early.
const RESTORED_WATCH_TIME: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn find_conflict(
    config: &Config,
    (owner, membership): (WalMetadata, &Membership),
    is_just_restored: bool,
) -> Option<SettingsConflict> {
    let advertised = &config.initial_advertise_peer_urls;
    let is_set = *advertised != Config::defaults().initial_advertise_peer_urls;
    // `--initial-cluster` may have a host name for an advertised address.
    let aliases = kvorum_config::parse_initial_cluster(&config.initial_cluster).unwrap_or_default();
    let is_listed = aliases.contains_key(&config.name);
    let aliases = aliases.get(&config.name).into_iter().flatten();
    let urls = advertised.iter().chain(aliases).filter(|_| is_set);
    let mut peer_urls: Vec<String> = urls.map(Url::to_string).collect();
    peer_urls.sort();
    peer_urls.dedup();
    let configured = ConfiguredMember {
        name: config.name.clone(),
        peer_urls,
        // A list without this member does not say that it belongs there, as for a server that only opens a backup.
        founder_urls: founder_urls(config)
            .into_iter()
            .filter(|_| is_listed)
            .collect(),
        joins: !config.kvorum_join.is_empty(),
    };
    SettingsConflict::find(configured, owner, membership, is_just_restored)
}

pub(super) fn conflict_warning(conflict: &SettingsConflict) -> LogLine {
    LogLine::warn("the settings contradict the data directory, which decides")
        .field("reason", conflict.to_string())
}

/// Warns of a conflict, or fails if the peers show it to be dangerous.
pub(super) fn check_settings(
    config: &Config,
    context: &StartContext<'_>,
    (owner, membership): (WalMetadata, &Membership),
    is_just_restored: bool,
) -> Result<(), SettingsRefusal> {
    let Some(conflict) = find_conflict(config, (owner, membership), is_just_restored) else {
        return Ok(());
    };
    conflict_warning(&conflict).write();
    if !conflict.needs_peers() {
        return Ok(());
    }
    let urls = configured_peer_urls(config);
    let fetch = || fetch_member_lists(context.dialer, &urls, PEER_TIMEOUT);
    if !conflict.is_restore_without_founders() {
        return conflict.check_against(&context.runtime.block_on(fetch()));
    }
    info!("checking that the other members in --initial-cluster do not run as a second cluster");
    let members: Vec<_> = membership.members().collect();
    let members = serde_json::to_vec(&members).expect("strings and numbers serialize to JSON");
    let port = (context.serve_peer_ports)(Arc::new(MemberListPort(owner.cluster, members)));
    context.runtime.block_on(async {
        let (end, mut verdict) = (Instant::now() + RESTORED_WATCH_TIME, Ok(()));
        while Instant::now() < end {
            verdict = verdict.and(conflict.check_against(&fetch().await));
            sleep(POLL_INTERVAL).await;
        }
        port.shutdown().await;
        verdict
    })
}

/// The peer port of a member that has yet to start: it only shows its cluster ID and its members.
struct MemberListPort(ClusterId, Vec<u8>);

impl HttpHandler for MemberListPort {
    fn handle(&self, request: HttpRequest) -> HttpResponseFuture {
        let mut response = match request.path.as_str() {
            "/members" => http_responses::ok("application/json", self.1.clone()),
            _ => http_responses::error(503, "this member is starting"),
        };
        response
            .headers
            .push(("X-Etcd-Cluster-ID", self.0.to_string()));
        Box::pin(async { response })
    }
}
