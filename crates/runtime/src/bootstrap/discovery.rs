//! Discovers the founding members through DNS SRV records or through keys in another etcd cluster.
//!
//! Both methods produce a value for `--initial-cluster`.
//!
//! With a discovery service, each member registers its name and URLs under a token and waits until the
//! configured cluster size is reached. The first members to register form the cluster. The list is sorted by
//! create revision, so all members see the same one.
//!
//! Source: etcd v3.7.1 `client/pkg/srv/srv.go` (`GetCluster`), `server/embed/config.go` (`PeerURLsMapAndToken`),
//! `server/etcdserver/api/v3discovery/discovery.go`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::time::Duration;

use kvorum_client::{Client, Credentials, FluentClient, Tls, TlsOptions, look_up_srv};
use kvorum_net::dns::resolve_address;
use kvorum_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_proto::ids::MemberId;
use tokio::time::sleep;
use tracing::{info, warn};

use kvorum_config::{Config, DiscoveryConfig, Url};

use super::MemberStartError;

const REGISTRY_PREFIX: &str = "/_etcd/registry";

/// Upper bound of the exponential backoff between retries.
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(256);

const WRONG_PASSWORD: &str = "etcdserver: authentication failed, invalid user ID or password";

/// Errors from a discovery service or its keys.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// The cluster size key is missing.
    #[error("discovery: size key not found")]
    NoSize,
    /// The cluster size is not a positive integer.
    #[error("discovery: size key is bad")]
    BadSize,
    /// Enough other members have already registered.
    #[error("discovery: cluster is full")]
    Full,
    /// A registration is not of the form `name=URL`.
    #[error("discovery: invalid peer URL")]
    BadUrl,
    /// A v2 discovery service cannot be used.
    #[error("discovery: {0}")]
    V2(String),
    /// A request to the service failed.
    #[error("{0}")]
    Client(#[from] kvorum_client::Error),
}

/// Builds the `--initial-cluster` value from SRV records.
///
/// # Errors
/// No usable record lists this member, or its own peer URL does not resolve.
pub(super) async fn discover_via_srv(config: &Config) -> Result<String, MemberStartError> {
    let mut own = BTreeMap::new();
    for url in &config.initial_advertise_peer_urls {
        let address = resolve_address(&format!("{}:{}", url.host(), url.port()))
            .await
            .map_err(MemberStartError::SrvLookup)?;
        own.insert(address, url.clone());
    }
    let mut parts = Vec::new();
    let mut failures = Vec::new();
    let mut unnamed = 0;
    for (service, scheme) in [("etcd-server-ssl", "https"), ("etcd-server", "http")] {
        let DiscoveryConfig { srv, srv_name, .. } = &config.discovery;
        let dash = if srv_name.is_empty() { "" } else { "-" };
        let service = format!("{service}{dash}{srv_name}");
        let records = match look_up_srv(&format!("_{service}._tcp.{srv}")).await {
            Ok(records) => records,
            Err(error) => {
                failures.push(format!(
                    "error querying DNS SRV records for _{service} {error}"
                ));
                continue;
            }
        };
        for (target, port) in records {
            let host = target.trim_end_matches('.');
            // Targets are joined into a member list, so a malformed one could inject extra members.
            if let Err(error) = Url::parse_member(&format!("{scheme}://{host}:{port}")) {
                warn!(%error, "skipping an SRV record whose target is not a valid host name");
                continue;
            }
            let mut address = resolve_address(&format!("{target}:{port}")).await;
            if address.is_err() {
                // Members dial the name without its trailing dot, to which search domains apply.
                address = resolve_address(&format!("{host}:{port}")).await;
            }
            let Ok(address) = address else {
                warn!(
                    host,
                    "skipping an SRV record whose target cannot be resolved"
                );
                continue;
            };
            // SRV records carry no member names. This member recognizes its own record by the
            // address, and numbers the others.
            let name = match own.get(&address) {
                Some(url) if url.scheme().name() != scheme => {
                    failures.push(format!(
                        "bootstrap at {scheme}://{host}:{port} from DNS for {service} has scheme mismatch with expected peer {url}"
                    ));
                    continue;
                }
                Some(_) => config.name.clone(),
                None => {
                    unnamed += 1;
                    (unnamed - 1).to_string()
                }
            };
            parts.push((name, format!("{scheme}://{host}:{port}")));
        }
    }
    if parts.is_empty() {
        return Err(MemberStartError::SrvLookup(failures.join("; ")));
    }
    if !parts.iter().any(|(name, _)| *name == config.name) {
        return Err(MemberStartError::NotInSrvRecords(config.name.clone()));
    }
    let parts = parts.iter().map(|(name, url)| format!("{name}={url}"));
    let list = Vec::from_iter(parts).join(",");
    info!(list, "got bootstrap from DNS for etcd-server");
    Ok(list)
}

/// Builds the `--initial-cluster` value using a discovery service. `entry` is this member's part of it.
///
/// # Errors
/// See [`DiscoveryError`].
pub(super) async fn discover_via_service(
    settings: &DiscoveryConfig,
    own: MemberId,
    entry: &str,
) -> Result<String, DiscoveryError> {
    let registry = DiscoveryRegistry::new(settings, own)?;
    // Detect a full cluster before writing anything.
    retry_with_backoff(|| registry.read_registered_members()).await?;
    retry_with_backoff(|| registry.register_local_member(entry)).await?;
    let list = retry_with_backoff(|| registry.wait_for_all_members()).await?;
    info!(list, "discovered cluster members");
    Ok(list)
}

/// Retries until the discovery service responds. A wrong password, a full cluster or an invalid
/// registration or size key is not retried.
async fn retry_with_backoff<T, F: Future<Output = Result<T, DiscoveryError>>>(
    call: impl Fn() -> F,
) -> Result<T, DiscoveryError> {
    let mut pause = Duration::from_secs(1);
    loop {
        match call().await {
            Err(DiscoveryError::Client(error)) if !error.has_status_message(WRONG_PASSWORD) => {
                let reason = match &error {
                    kvorum_client::Error::DeadlineExceeded { reason, .. } => reason.as_deref(),
                    _ => None,
                };
                warn!(%error, reason, pause = %format_args!("{pause:?}"), "cannot reach the discovery service; trying again");
                // Back off, so that waiting members do not flood a service that is starting.
                sleep(pause).await;
                pause = (2 * pause).min(BACKOFF_MAX);
            }
            outcome => return outcome,
        }
    }
}

/// Returns the TLS settings for the discovery service, or `None` if no flag asks for TLS.
///
/// Source: etcd v3.7.1 `client/v3/config.go`, `newTLSConfig`.
fn discovery_service_tls_settings(
    settings: &DiscoveryConfig,
) -> Result<Option<Tls>, kvorum_client::Error> {
    let file = |path: &OsString| (!path.is_empty()).then(|| path.into());
    let options = TlsOptions {
        ca_file: file(&settings.cacert),
        cert_file: file(&settings.cert),
        key_file: file(&settings.key),
        server_name: None,
        skip_verify: settings.insecure_skip_tls_verify,
    };
    (options != TlsOptions::default() || !settings.insecure_transport)
        .then(|| Tls::new(&options))
        .transpose()
}

/// Whether requests to an endpoint cross the network unencrypted.
fn is_plaintext(endpoint: &str, has_tls: bool) -> bool {
    endpoint
        .split_once("://")
        .map_or(!has_tls, |(scheme, _)| scheme.eq_ignore_ascii_case("http"))
}

/// One new cluster's keys in the discovery service.
struct DiscoveryRegistry {
    client: FluentClient,
    size_key: String,
    members_prefix: String,
    own_key: String,
}

struct RegisteredMembers {
    /// Name and URLs of up to `size` members, in registration order.
    members: Vec<String>,
    size: usize,
    revision: i64,
}

impl DiscoveryRegistry {
    fn new(settings: &DiscoveryConfig, own: MemberId) -> Result<Self, DiscoveryError> {
        let endpoints = settings.endpoints.iter().cloned();
        let (name, password) = match settings.user.split_once(':') {
            Some((name, password)) if settings.password.is_empty() => (name, password),
            _ => (settings.user.as_str(), settings.password.as_str()),
        };
        let tls = discovery_service_tls_settings(settings)?;
        for endpoint in &settings.endpoints {
            if !name.is_empty() && is_plaintext(endpoint, tls.is_some()) {
                warn!(
                    endpoint,
                    "sending the discovery password without TLS; use an https endpoint"
                );
            }
        }
        let defaults = kvorum_client::Config::new(endpoints);
        let client = Client::new(&kvorum_client::Config {
            dial_timeout: settings.dial_timeout.to_duration(),
            keep_alive_time: settings.keepalive_time.to_duration(),
            keep_alive_timeout: settings.keepalive_timeout.to_duration(),
            credentials: (!name.is_empty()).then(|| Credentials::Password {
                user: name.to_owned(),
                password: password.to_owned(),
            }),
            tls,
            ..defaults
        })?;
        let prefix = format!("{REGISTRY_PREFIX}/{}", settings.token);
        Ok(Self {
            client: FluentClient::from(client).with_timeout(settings.request_timeout.to_duration()),
            size_key: format!("{prefix}/_config/size"),
            members_prefix: format!("{prefix}/members/"),
            own_key: format!("{prefix}/members/{own}"),
        })
    }

    async fn read_registered_members(&self) -> Result<RegisteredMembers, DiscoveryError> {
        let size = self.client.get(&self.size_key).await?;
        let size = size.kvs.first().ok_or(DiscoveryError::NoSize)?;
        let size = String::from_utf8_lossy(&size.value).trim().parse();
        let size: usize = size
            .ok()
            .filter(|it| *it > 0)
            .ok_or(DiscoveryError::BadSize)?;
        let members = self.client.get(&self.members_prefix).prefix();
        let response = members.sort(SortTarget::Create, SortOrder::Ascend).await?;
        let revision = response.header.map_or(0, |header| header.revision);
        let own_index = response
            .kvs
            .iter()
            .position(|pair| pair.key == self.own_key.as_bytes());
        // A member that is among the first `size` belongs to the cluster however many have
        // registered after it, so its own key must not count against it.
        if response.kvs.len() >= size && own_index.is_none_or(|own_index| own_index >= size) {
            return Err(DiscoveryError::Full);
        }
        let members = response.kvs.iter().take(size);
        let members = members.map(|pair| String::from_utf8_lossy(&pair.value).trim().to_owned());
        Ok(RegisteredMembers {
            members: members.collect(),
            size,
            revision,
        })
    }

    async fn register_local_member(&self, value: &str) -> Result<(), DiscoveryError> {
        self.client.put(&self.own_key, value).await?;
        info!(
            key = self.own_key,
            value, "registered with the discovery service"
        );
        Ok(())
    }

    async fn wait_for_all_members(&self) -> Result<String, DiscoveryError> {
        let mut registered = self.read_registered_members().await?;
        // The watch starts right after the revision of that read, so it misses no registration that
        // has happened in between.
        let watch = self.client.watch(&self.members_prefix).prefix();
        let mut watcher = watch.from_revision(registered.revision + 1).await?;
        while registered.members.len() < registered.size {
            info!(
                found = registered.members.len(),
                needed = registered.size,
                "waiting for other members to register with the discovery service"
            );
            // Re-read the keys whether the watch delivered an event or ended.
            let _ = watcher.next().await?;
            registered = self.read_registered_members().await?;
        }
        let is_valid = |member: &String| {
            let mut parts = member.split(',').map(|part| part.split_once('='));
            parts.all(|part| part.is_some_and(|(_, url)| Url::parse_member(url).is_ok()))
        };
        if !registered.members.iter().all(is_valid) {
            return Err(DiscoveryError::BadUrl);
        }
        Ok(registered.members.join(","))
    }
}
