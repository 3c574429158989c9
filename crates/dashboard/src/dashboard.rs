//! Starts the dashboard and attaches it to ports.

use std::net::SocketAddr;
use std::sync::Arc;

use kvorum_config::Config;
use kvorum_runtime::MemberHandle;
use kvorum_runtime::peer_port::PeerPortGuard;
use kvorum_transport::{
    HttpHandler, InProcessCaller, Listener, ReadinessGate, Service, SocketAddress,
};
use tracing::info;

use crate::client_port::{self, DashboardHttpHandler, DashboardRouter};
use crate::data::ReadWorkers;
use crate::grpc_port::ReportService;
use crate::guard::HostAndSourceGuard;
use crate::health::ClusterHealthMonitor;
use crate::peer_port::{self, PeerReportHandler};
use crate::sessions::Sessions;

/// The dashboard of one member.
pub struct Dashboard {
    is_off: bool,
    member: MemberHandle,
    guard: HostAndSourceGuard,
    health: Arc<ClusterHealthMonitor>,
    workers: ReadWorkers,
    sessions: Arc<Sessions>,
}

impl Dashboard {
    /// Starts sampling the member's health on the current tokio runtime. `etcdctl doctor` needs that even if the
    /// dashboard is off.
    #[must_use]
    pub fn start(config: &Config, member: &MemberHandle) -> Self {
        Self {
            is_off: config.kvorum_dashboard == "off",
            member: member.clone(),
            guard: HostAndSourceGuard::new(config),
            health: ClusterHealthMonitor::start(config, member),
            workers: ReadWorkers::new(member),
            sessions: Arc::default(),
        }
    }

    /// The dashboard's paths on a client port.
    pub fn client_routes() -> impl Iterator<Item = String> {
        client_port::routes()
    }

    /// The dashboard's paths on a peer port.
    pub fn peer_routes() -> impl Iterator<Item = &'static str> {
        peer_port::OPEN_ROUTES
            .into_iter()
            .chain(peer_port::GUARDED_ROUTES)
    }

    /// Adds this member's dashboard reports to the handler of a peer port.
    #[must_use]
    pub fn wrap_peer_handler(
        &self,
        guard: PeerPortGuard,
        fallback: Arc<dyn HttpHandler>,
    ) -> Arc<dyn HttpHandler> {
        if self.is_off {
            return fallback;
        }
        Arc::new(PeerReportHandler {
            health: Arc::clone(&self.health),
            member: self.member.clone(),
            guard,
            fallback,
        })
    }

    /// Adds `/dashboard/` to the handler of a client port, whose gRPC `services` wait behind `gate`.
    #[must_use]
    pub fn wrap_client_handler(
        &self,
        fallback: Arc<dyn HttpHandler>,
        services: Arc<dyn Service>,
        gate: &ReadinessGate,
    ) -> Arc<dyn HttpHandler> {
        if self.is_off {
            return fallback;
        }
        let site = self.new_router(services, gate);
        Arc::new(DashboardHttpHandler { site, fallback })
    }

    /// Adds `Insight.Report` to the gRPC `services`.
    #[must_use]
    pub fn wrap_services(
        &self,
        services: Arc<dyn Service>,
        gate: &ReadinessGate,
    ) -> Arc<dyn Service> {
        let site = self.new_router(Arc::clone(&services), gate);
        Arc::new(ReportService::new(site, self.is_off, services))
    }

    fn new_router(&self, services: Arc<dyn Service>, gate: &ReadinessGate) -> Arc<DashboardRouter> {
        Arc::new(DashboardRouter {
            member: self.member.clone(),
            guard: self.guard.clone(),
            health: Arc::clone(&self.health),
            workers: self.workers.clone(),
            sessions: Arc::clone(&self.sessions),
            caller: InProcessCaller::with_budget(
                gate.wrap_service(services),
                self.member.metrics(),
                Arc::clone(self.member.memory().budget()),
            ),
            gate: gate.clone(),
        })
    }

    /// Logs how to open the dashboard on a client port.
    pub fn log_dashboard_url(&self, listener: &Listener) {
        if self.is_off {
            return;
        }
        let SocketAddress::Tcp(mut host) = listener.local_address() else {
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
                "the dashboard is not served on this non-loopback address; use `etcdctl dashboard` \
                 or --kvorum-dashboard=on"
            );
            return;
        }
        let scheme = if listener.has_tls() { "https" } else { "http" };
        let url = format!("{scheme}://{host}/dashboard/");
        if self.guard.is_local {
            info!(
                url,
                "serving the dashboard to local clients only; for remote access use \
                 `etcdctl dashboard` or --kvorum-dashboard=on"
            );
        } else {
            info!(url, "serving the dashboard");
        }
    }
}
