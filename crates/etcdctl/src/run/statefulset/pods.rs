//! Finds the pods of a release by the DNS names and ports that `deploy/helm` gives them.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use kvorum_cli::ParsedArgs;
use kvorum_client::{Config, fetch_page_directly};
use kvorum_net::dial::{DialOptions, dial_addresses};
use kvorum_net::dns::look_up_host;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::progress::Progress;

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const METRICS_PORT: u16 = 2381;
/// How many ordinals beyond `--replicas` are checked for a pod.
const SURPLUS_PODS_MAX: usize = 8;

/// Returns the ordinals at which `kubectl scale` or an earlier revision may have left pods.
pub(super) fn surplus_ordinals(replicas: usize) -> Range<usize> {
    replicas..replicas + SURPLUS_PODS_MAX
}

/// Returns a flag that the kubelet fills in from an optional ConfigMap or Secret. If that lacks the key, the kubelet
/// leaves the reference `$(VARIABLE)` as it is.
pub(super) fn expanded_flag(line: &ParsedArgs, name: &str) -> Option<String> {
    Some(line.string_flag(name)).filter(|value| !value.is_empty() && !value.starts_with("$("))
}

/// Whether a pod runs a server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ServerState {
    Running,
    Absent,
    Unknown,
}

pub(super) struct Pods {
    /// The name of the StatefulSet.
    pub(super) release: String,
    pub(super) namespace: String,
    cluster_domain: String,
}

impl Pods {
    pub(super) fn from_flags(line: &ParsedArgs) -> Self {
        Self {
            release: line.string_flag("release"),
            namespace: line.string_flag("namespace"),
            cluster_domain: line.string_flag("cluster-domain"),
        }
    }

    pub(super) fn name(&self, ordinal: usize) -> String {
        format!("{}-{ordinal}", self.release)
    }

    pub(super) fn service_host(&self, role: &str) -> String {
        format!(
            "{}-{role}.{}.svc.{}",
            self.release, self.namespace, self.cluster_domain
        )
    }

    pub(super) fn ordinal_of_name(&self, name: &str) -> Option<usize> {
        name.strip_prefix(&self.release)?
            .strip_prefix('-')?
            .parse()
            .ok()
    }

    /// Returns `None` for a member outside this release.
    pub(super) fn ordinal_of_url(&self, url: &str) -> Option<usize> {
        let (host, _port) = url.split_once("://")?.1.rsplit_once(':')?;
        let (name, service) = host.split_once('.')?;
        self.ordinal_of_name(name)
            .filter(|_| service == self.service_host("headless"))
    }

    /// Whether any pod runs a server. That proves that the cluster has formed, because a server starts only if it has
    /// data or has seen another one.
    pub(super) async fn any_server_answers(&self) -> bool {
        let addresses =
            look_up_host(&self.service_host("headless"), METRICS_PORT, Duration::MAX).await;
        let mut probes = JoinSet::new();
        for address in addresses.into_iter().flatten() {
            probes.spawn(async move { fetch_from(address, "/livez").await.is_some() });
        }
        probes.join_all().await.contains(&true)
    }

    pub(super) async fn wait_for_server(&self) {
        let mut progress = Progress::default();
        while !self.any_server_answers().await {
            let reason = "no member runs yet; see the log of a pod's container \"prepare\"";
            progress.pause(reason.to_owned()).await;
        }
    }

    /// Fails if the cluster serves with TLS and `url` has none, or the reverse. The members would go on calling each
    /// other at their stored URLs. The chart can see that only if it is rendered with access to Kubernetes.
    pub(super) async fn check_scheme(&self, url: &str) -> Result<(), String> {
        let wants_tls = url.starts_with("https:");
        let host = self.service_host("headless");
        let lookup = look_up_host(&host, METRICS_PORT, Duration::MAX);
        // A pod with data has to start without DNS too.
        let Ok(Ok(addresses)) = timeout(REQUEST_TIMEOUT, lookup).await else {
            return Ok(());
        };
        let mut probes = JoinSet::new();
        for address in addresses {
            probes.spawn(async move {
                let metrics = fetch_from(address, "/metrics").await?;
                let agrees = metrics.contains("\nkvorum_certificate_expiry_days{") == wants_tls;
                // etcd lacks that metric. A member that is not ready may be waiting for this very change.
                let counts = metrics.contains("\nkvorum_build_info{")
                    && (agrees || fetch_from(address, "/readyz").await.is_some());
                counts.then_some(agrees)
            });
        }
        let mut outcome = Ok(());
        while let Some(probe) = probes.join_next().await {
            match probe {
                // One is enough, so that a change that got halfway can be undone.
                Ok(Some(true)) => return Ok(()),
                Ok(Some(false)) => {
                    outcome = Err(format!(
                        "tls.enabled cannot change while the members run, because the cluster stores their peer \
                         URLs: set it back to {}",
                        !wants_tls
                    ));
                }
                _ => {}
            }
        }
        outcome
    }

    /// Returns the address of a pod's metrics port, or `None` if the pod does not exist or has not been scheduled.
    pub(super) async fn find_address(&self, ordinal: usize) -> Result<Option<SocketAddr>, String> {
        let host = format!("{}.{}", self.name(ordinal), self.service_host("headless"));
        let addresses = look_up_host(&host, METRICS_PORT, Duration::MAX).await;
        let address = addresses.into_iter().flatten().next();
        if address.is_none() {
            // A name that always exists tells a missing pod from a DNS outage.
            let control = format!("kubernetes.default.svc.{}", self.cluster_domain);
            look_up_host(&control, 0, Duration::MAX).await?;
        }
        Ok(address)
    }

    /// Returns a page of a pod's metrics port, or `None` if the pod does not answer with success. Fails if DNS is down.
    pub(super) async fn fetch_page(
        &self,
        ordinal: usize,
        path: &str,
    ) -> Result<Option<String>, String> {
        Ok(match self.find_address(ordinal).await? {
            Some(address) => fetch_from(address, path).await,
            None => None,
        })
    }

    pub(super) async fn server_state(&self, ordinal: usize) -> ServerState {
        let address = match self.find_address(ordinal).await {
            Ok(Some(address)) => address,
            Ok(None) => return ServerState::Absent,
            Err(_) => return ServerState::Unknown,
        };
        match dial_addresses(&[address], &DialOptions::new(REQUEST_TIMEOUT)).await {
            Ok(_) => ServerState::Running,
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => ServerState::Absent,
            _ => ServerState::Unknown,
        }
    }
}

async fn fetch_from(address: SocketAddr, path: &str) -> Option<String> {
    let mut config = Config::new(vec![format!("http://{address}")]);
    config.dial_timeout = REQUEST_TIMEOUT;
    fetch_page_directly(&config, path).await.ok()
}
