//! The TCP gateway: forwards each connection to the next endpoint that accepts it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use kvorum_cli::ParsedArgs;
use kvorum_client::{SrvPreference, TlsOptions};
use kvorum_net::TcpKeepalive;
use kvorum_net::dial::{DialOptions, Socket, dial_addresses};
use kvorum_net::dns::look_up_host;
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::endpoints;

const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a failed accept, so that a lack of file descriptors does not turn into a busy loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

struct UpstreamEndpoint {
    host: String,
    port: u16,
    preference: SrvPreference,
    failed_at: Mutex<Option<Instant>>,
}

struct TcpGateway {
    listen_address: SocketAddr,
    targets: Vec<UpstreamEndpoint>,
    retry_delay: Duration,
}

/// Starts the TCP gateway, which forwards client connections to the cluster in the background.
///
/// # Errors
/// The listen address or an endpoint cannot be used.
pub async fn start(line: &ParsedArgs) -> Result<()> {
    let address = endpoints::listen_address_flag(line);
    let listener = kvorum_net::listen(&address, false)
        .await
        .with_context(|| format!("cannot listen on {address}"))?;
    let own = listener.local_addr()?;
    let mut targets = Vec::new();
    let tls = TlsOptions {
        ca_file: line.optional_path_flag("trusted-ca-file"),
        ..TlsOptions::default()
    };
    for (endpoint, preference) in endpoints::find_endpoints(line, &tls, own).await? {
        let (host, port) = endpoint
            .host_and_port()
            .context("the gateway needs TCP endpoints, but one is a Unix socket")?;
        targets.push(UpstreamEndpoint {
            host: host.to_owned(),
            port,
            preference,
            failed_at: Mutex::default(),
        });
    }
    let gateway = Arc::new(TcpGateway {
        listen_address: own,
        targets,
        retry_delay: line.duration_flag("retry-delay"),
    });
    tokio::spawn(async move {
        for first in (0..gateway.targets.len()).cycle() {
            match listener.accept().await {
                Ok((client, _)) => drop(tokio::spawn(
                    Arc::clone(&gateway).forward_connection(client, first),
                )),
                Err(error) => {
                    warn!(%error, "failed to accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    });
    info!(address, "ready to proxy client requests");
    Ok(())
}

impl TcpGateway {
    async fn forward_connection(self: Arc<Self>, mut client: TcpStream, first: usize) {
        let mut order = Vec::new();
        for target in self.targets[first..].iter().chain(&self.targets[..first]) {
            let failed_at = *target.failed_at.lock().await;
            let failed_recently = failed_at.is_some_and(|at| at.elapsed() < self.retry_delay);
            let rank = srv_rank(target.preference, fastrand::f64());
            order.push(((failed_recently, rank), target));
        }
        order.sort_by_key(|(key, _)| *key);
        for (_, target) in order {
            let dialed = self.dial(target).await;
            *target.failed_at.lock().await = dialed.is_err().then(Instant::now);
            match dialed {
                Ok(mut member) => {
                    // Forwarding errors are ignored: client and member notice a failure when their connection
                    // closes.
                    let _ = client
                        .set_nodelay(true)
                        .and(TcpKeepalive::FROM_CLIENT.enable(&client));
                    let _ = tokio::io::copy_bidirectional(&mut client, &mut member).await;
                    return;
                }
                Err(error) => warn!(target.host, target.port, %error, "deactivated endpoint"),
            }
        }
    }

    async fn dial(&self, target: &UpstreamEndpoint) -> Result<Socket> {
        let found = look_up_host(&target.host, target.port, Duration::MAX).await;
        let mut addresses = found.map_err(anyhow::Error::msg)?;
        // DNS may have changed to point at the gateway itself.
        addresses.retain(|it| !endpoints::points_to_own_listener(*it, self.listen_address));
        Ok(dial_addresses(&addresses, &DialOptions::new(DIAL_TIMEOUT)).await?)
    }
}

/// The sort key of an endpoint for one connection, given a `random` number in `0..1`.
///
/// Within a priority, each endpoint draws an exponentially distributed delay, so it comes first in proportion
/// to its weight. Endpoints without a weight come last and keep their round-robin order.
fn srv_rank(preference: SrvPreference, random: f64) -> (u16, Duration) {
    let delay = -random.ln() / f64::from(preference.weight);
    (
        preference.priority,
        Duration::try_from_secs_f64(delay).unwrap_or(Duration::MAX),
    )
}

#[cfg(test)]
mod tests {
    use super::{SrvPreference, srv_rank};

    #[test]
    fn tcp_gateway_picks_lowest_priority_srv_records_in_proportion_to_weight() {
        let records = [(2, 900), (1, 0), (1, 10), (1, 30)]
            .map(|(priority, weight)| SrvPreference { priority, weight });
        let mut rng = fastrand::Rng::with_seed(1);
        let mut picks = [0; 4];
        for _ in 0..4000 {
            let first = (0..4).min_by_key(|&index| srv_rank(records[index], rng.f64()));
            picks[first.unwrap()] += 1;
        }
        assert!(matches!(picks, [0, 0, 900..1100, 2900..3100]), "{picks:?}");
    }
}
