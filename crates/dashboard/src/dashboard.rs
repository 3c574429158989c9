//! Starts the dashboard and attaches it to ports.

use std::net::SocketAddr;
use std::sync::Arc;

use kvorum_config::Config;
use kvorum_runtime::Member;
use kvorum_transport::{Address, Caller, Gate, HttpHandler, Listener, Service};
use tracing::info;

use crate::client_port::{ClientPort, Site};
use crate::data::Workers;
use crate::guard::Guard;
use crate::health::Health;
use crate::peer_port::PeerPort;

/// The dashboard of one member.
pub struct Dashboard {
    member: Member,
    guard: Guard,
    health: Arc<Health>,
    workers: Workers,
}

impl Dashboard {
    /// Starts sampling on the current tokio runtime. Returns `None` if the dashboard is off.
    #[must_use]
    pub fn start(config: &Config, member: &Member) -> Option<Self> {
        (config.kvorum_dashboard != "off").then(|| Self {
            member: member.clone(),
            guard: Guard::new(config),
            health: Health::start(config, member),
            workers: Workers::default(),
        })
    }

    /// Adds this member's reports to the handler of a peer port.
    #[must_use]
    pub fn peer_port(&self, fallback: Arc<dyn HttpHandler>) -> Arc<dyn HttpHandler> {
        Arc::new(PeerPort {
            health: Arc::clone(&self.health),
            cluster: self.member.identity().cluster,
            others: fallback,
        })
    }

    /// Adds `/dashboard/` to the handler of a client port, whose gRPC `services` wait behind `gate`.
    #[must_use]
    pub fn client_port(
        &self,
        fallback: Arc<dyn HttpHandler>,
        services: Arc<dyn Service>,
        gate: &Gate,
    ) -> Arc<dyn HttpHandler> {
        let site = Arc::new(Site {
            member: self.member.clone(),
            guard: self.guard.clone(),
            health: Arc::clone(&self.health),
            workers: self.workers.clone(),
            caller: Caller::new(gate.guard(services), self.member.metrics()),
            gate: gate.clone(),
        });
        Arc::new(ClientPort { site, others: fallback })
    }

    /// Logs how to open the dashboard on a client port.
    pub fn announce(&self, listener: &Listener) {
        let Address::Tcp(mut host) = listener.local_address() else {
            return;
        };
        let Ok(address) = host.parse::<SocketAddr>() else {
            return;
        };
        if address.ip().is_unspecified() {
            host = format!("localhost:{}", address.port());
        } else if self.guard.is_local && !address.ip().is_loopback() {
            info!(
                address = host,
                "the dashboard needs a loopback client URL or --experimental-kvorum-dashboard=on"
            );
            return;
        }
        let scheme = if listener.has_tls() { "https" } else { "http" };
        let url = format!("{scheme}://{host}/dashboard/");
        if self.guard.is_local {
            info!(
                url,
                "serving the dashboard to this machine; from elsewhere use ssh -L or --experimental-kvorum-dashboard=on"
            );
        } else {
            info!(url, "serving the dashboard");
        }
    }
}
