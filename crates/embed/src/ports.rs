//! Binds the listeners and attaches their services.

mod starting;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use anyhow::anyhow;
use tokio::runtime::Handle;
use tracing::info;

use crate::limits::{METRICS_CONNECTIONS_RESERVED, PEER_CONNECTIONS_RESERVED};
use crate::security::ClientPortTlsConfigs;
use kvorum_config::version;
use kvorum_config::{Config, Url};
use kvorum_dashboard::Dashboard;
use kvorum_gateway::JsonGateway;
use kvorum_logging::LogLine;
use kvorum_metrics::Metrics;
use kvorum_pages::{
    GatewayHttpHandler, HttpOptions, HttpPortKind, MemberHealthSource, StatusPagesHandler,
    V2HttpHandler,
};
use kvorum_runtime::peer_port::PeerPortGuard;
use kvorum_runtime::{MemberHandle, MemberIdentity, RunningMember};
use kvorum_traces::Tracer;
use kvorum_transport::{
    ConnectionFiles, HttpHandler, InProcessCaller, Listener, ListenerConfig, PortRole,
    ReadinessGate, Service, SocketAddress, TlsServer, TransportServer, TransportSettings,
};
use kvorum_v2::V2Service;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ListenerPurpose {
    /// The listener serves clients over gRPC and HTTP.
    Clients,
    /// The listener serves only gRPC, because HTTP has separate ports.
    Grpc,
    /// The listener serves only HTTP.
    Http,
    /// The listener serves the health and metrics endpoints.
    Metrics,
    /// The listener serves the peer protocol.
    Peers,
}

impl ListenerPurpose {
    /// The `traffic` field of etcd's log lines, or `None` for non-client ports.
    fn client_protocol_label(self) -> Option<&'static str> {
        match self {
            Self::Clients => Some("grpc+http"),
            Self::Grpc => Some("grpc"),
            Self::Http => Some("http"),
            Self::Metrics | Self::Peers => None,
        }
    }
}

/// Listeners that are bound but not yet accepting. Connections wait in the backlog.
pub(crate) struct BoundListeners {
    /// The file descriptors that the connections of all ports share.
    files: ConnectionFiles,
    listeners: Vec<(ListenerPurpose, Listener)>,
    /// The dashboard, which starts with the peer ports, and is shared with the client ports.
    dashboard: Option<Dashboard>,
    gate: ReadinessGate,
    /// The runtime of the peer and metrics ports.
    peer_runtime: Handle,
    /// The host and the chosen port of each client URL with port 0.
    pub(crate) free_client_ports: Vec<(String, String)>,
    pub(crate) free_peer_ports: Vec<(String, String)>,
}

/// `peer_tls` applies to https peer URLs, and `security` to all others.
pub(crate) async fn bind_all_listeners(
    config: &Config,
    peer_tls: Option<&Arc<TlsServer>>,
    security: &ClientPortTlsConfigs,
    peer_runtime: &Handle,
) -> anyhow::Result<BoundListeners> {
    let clients = if config.listen_client_http_urls.is_empty() {
        ListenerPurpose::Clients
    } else {
        ListenerPurpose::Grpc
    };
    let purposes = [
        (clients, &config.listen_client_urls),
        (ListenerPurpose::Http, &config.listen_client_http_urls),
        (ListenerPurpose::Metrics, &config.listen_metrics_urls),
        (ListenerPurpose::Peers, &config.listen_peer_urls),
    ];
    let mut listeners = Vec::new();
    let (mut free_client_ports, mut free_peer_ports) = (Vec::new(), Vec::new());
    for (purpose, urls) in purposes {
        // The runtime that binds a socket also polls it.
        let is_for_clients = purpose.client_protocol_label().is_some();
        let runtime = match is_for_clients {
            true => Handle::current(),
            false => peer_runtime.clone(),
        };
        // An address may be listed twice, for example as http and https.
        let mut seen = BTreeSet::new();
        for url in urls.iter().filter(|url| seen.insert(url.address())) {
            let (side, tls) = match purpose {
                ListenerPurpose::Peers => (PortRole::Peer, peer_tls),
                ListenerPurpose::Clients | ListenerPurpose::Grpc | ListenerPurpose::Http => {
                    (PortRole::Client, security.clients.as_ref())
                }
                ListenerPurpose::Metrics => (PortRole::Client, security.metrics.as_ref()),
            };
            let same = || urls.iter().filter(|same| same.address() == url.address());
            let listener = ListenerConfig {
                address: SocketAddress::from(url),
                port_role: side,
                reuse_port: config.socket_reuse_port,
                tls: tls.filter(|_| same().any(Url::is_tls)).cloned(),
                accepts_plaintext: same().any(|url| !url.is_tls()),
                service: None,
                http: None,
            };
            let listener = runtime
                .spawn(Listener::bind(listener))
                .await?
                .map_err(|error| anyhow!(go_style_listen_error(url, &error)))?;
            if purpose == clients {
                free_client_ports.extend(chosen_port(url, &listener));
            } else if purpose == ListenerPurpose::Peers {
                free_peer_ports.extend(chosen_port(url, &listener));
            }
            listeners.push((purpose, listener));
        }
    }
    Ok(BoundListeners {
        files: ConnectionFiles::new(crate::limits::current_connections_max),
        listeners,
        dashboard: None,
        gate: ReadinessGate::default(),
        peer_runtime: peer_runtime.clone(),
        free_client_ports,
        free_peer_ports,
    })
}

fn chosen_port(url: &Url, listener: &Listener) -> Option<(String, String)> {
    let SocketAddress::Tcp(address) = listener.local_address() else {
        return None;
    };
    let (_, port) = address.rsplit_once(':')?;
    (url.port() == "0").then(|| (url.host().to_owned(), port.to_owned()))
}

/// Words a listen error like Go's `net` package, because operators and scripts search for those messages.
fn go_style_listen_error(url: &Url, error: &io::Error) -> String {
    let network = if url.is_unix() { "unix" } else { "tcp" };
    let reason = match error.kind() {
        io::ErrorKind::AddrInUse => "bind: address already in use".to_owned(),
        io::ErrorKind::AddrNotAvailable => "bind: cannot assign requested address".to_owned(),
        io::ErrorKind::PermissionDenied => "bind: permission denied".to_owned(),
        _ => error.to_string(),
    };
    format!("listen {network} {}: {reason}", url.address())
}

/// Starts serving the peer ports. Runs first, because a member needs its peers before it can serve clients.
pub(crate) fn start_peer_server(
    config: &Config,
    bound: &mut BoundListeners,
    running: &RunningMember,
    metrics: &Arc<Metrics>,
) -> TransportServer {
    let health = Arc::new(MemberHealthSource(
        running.member.clone(),
        bound.gate.clone(),
    ));
    let common = StatusPagesHandler::new(
        HttpPortKind::Peers,
        http_options(config),
        health,
        Arc::clone(metrics),
    );
    let guard = PeerPortGuard::new(config);
    let mut port: Arc<dyn HttpHandler> =
        Arc::new(running.peer_port_handler(config, Arc::new(common)));
    let dashboard = bound
        .dashboard
        .insert(Dashboard::start(config, &running.member));
    port = dashboard.wrap_peer_handler(guard, port);
    let (peer_listeners, others): (Vec<_>, Vec<_>) = std::mem::take(&mut bound.listeners)
        .into_iter()
        .partition(|(purpose, _)| *purpose == ListenerPurpose::Peers);
    bound.listeners = others;
    let listeners = peer_listeners.into_iter().map(|(_, mut listener)| {
        listener.set_handlers(None, Some(Arc::clone(&port)));
        listener
    });
    let settings = TransportSettings {
        port_role: PortRole::Peer,
        reserved_connections: PEER_CONNECTIONS_RESERVED,
        ..transport_settings(config, Arc::clone(metrics), &bound.files)
    };
    let _context = bound.peer_runtime.enter();
    TransportServer::start(listeners.collect(), settings)
}

/// The client and metrics ports, once they accept connections.
pub(crate) struct ClientFacingServer {
    server: TransportServer,
    metrics_server: TransportServer,
    gate: ReadinessGate,
    member: MemberHandle,
    v2: Option<Arc<V2Service>>,
    client_ports: Vec<ClientPortInfo>,
}

struct ClientPortInfo {
    address: String,
    /// The port's protocols, as named in etcd's log.
    traffic: &'static str,
    is_secure: bool,
    is_plain: bool,
}

impl ClientFacingServer {
    /// The rest waits for a quorum. If that is lost, this member may have the only copy of the data, so it sends a
    /// snapshot to a client that accepts a stale one.
    pub(crate) fn start_serving_snapshots(&self) {
        self.gate
            .open_for_stream("/etcdserverpb.Maintenance/Snapshot");
    }

    /// Starts serving gRPC and the v2 API.
    pub(crate) fn start_serving_grpc_and_v2(&self) {
        crate::diversion::open_gate(self.gate.clone(), &self.member);
        if let Some(v2) = &self.v2 {
            tokio::spawn(Arc::clone(v2).run_background_tasks());
        }
        info!("ready to serve client requests");
        for port in &self.client_ports {
            let (traffic, address) = (port.traffic, &*port.address);
            if port.is_plain {
                info!(
                    traffic,
                    address, "serving client traffic insecurely; this is strongly discouraged!"
                );
            }
            if port.is_secure {
                info!(traffic, address, "serving client traffic securely");
            }
        }
    }

    pub(crate) async fn shutdown(self) {
        tokio::join!(self.server.shutdown(), self.metrics_server.shutdown());
    }
}

/// Starts accepting on all non-peer listeners. Health and metrics are served immediately; gRPC and the JSON
/// gateway only after [`ClientFacingServer::start_serving_grpc_and_v2`].
pub(crate) fn start_client_server(
    config: &Config,
    bound: BoundListeners,
    services: Arc<dyn Service>,
    member: &MemberHandle,
    metrics: Arc<Metrics>,
    tracer: Option<&Tracer>,
) -> ClientFacingServer {
    let (gate, budget) = (bound.gate, member.memory().budget());
    let services = match &bound.dashboard {
        Some(dashboard) => dashboard.wrap_services(services, &gate),
        None => services,
    };
    let pages = |kind| {
        let health = Arc::new(MemberHealthSource(member.clone(), gate.clone()));
        StatusPagesHandler::new(kind, http_options(config), health, Arc::clone(&metrics))
    };
    let http = |services| -> Arc<dyn HttpHandler> {
        let pages = pages(HttpPortKind::Client);
        if !config.enable_grpc_gateway {
            return Arc::new(pages);
        }
        let caller =
            InProcessCaller::with_budget(gate.wrap_service(services), &metrics, Arc::clone(budget));
        Arc::new(GatewayHttpHandler {
            pages,
            gateway: Arc::new(JsonGateway::new(caller, config.max_request_bytes as usize)),
            member: member.clone(),
            client_cert_auth: config.client_tls.client_cert_auth,
        })
    };
    let v2 = config
        .enable_v2
        .then(|| Arc::new(V2Service::new(member.clone(), config)));
    let http = |services| -> Arc<dyn HttpHandler> {
        match v2.clone() {
            Some(service) => Arc::new(V2HttpHandler {
                service,
                fallback: http(services),
                options: http_options(config),
            }),
            None => http(services),
        }
    };
    let mut client_ports = Vec::new();
    let (mut listeners, mut metrics_listeners) = (Vec::new(), Vec::new());
    for (purpose, mut listener) in bound.listeners {
        if let Some(traffic) = purpose.client_protocol_label() {
            client_ports.push(ClientPortInfo {
                address: match listener.local_address() {
                    SocketAddress::Tcp(address) => address,
                    SocketAddress::Unix(path) => path.display().to_string(),
                },
                traffic,
                is_secure: listener.has_tls(),
                is_plain: listener.accepts_plaintext(),
            });
        }
        let grpc = || match tracer {
            Some(tracer) => tracer.wrap_service(Arc::clone(&services), &listener.local_address()),
            None => Arc::clone(&services),
        };
        let (service, mut handler) = match purpose {
            ListenerPurpose::Clients => (Some(grpc()), Some(http(grpc()))),
            ListenerPurpose::Grpc => (Some(grpc()), None),
            ListenerPurpose::Http => (None, Some(http(grpc()))),
            ListenerPurpose::Metrics => (None, Some(Arc::new(pages(HttpPortKind::Metrics)) as _)),
            ListenerPurpose::Peers => continue,
        };
        if let (Some(dashboard), ListenerPurpose::Clients | ListenerPurpose::Http) =
            (&bound.dashboard, purpose)
        {
            dashboard.log_dashboard_url(&listener);
            handler = handler.map(|others| dashboard.wrap_client_handler(others, grpc(), &gate));
        }
        listener.set_handlers(service, handler);
        match purpose {
            ListenerPurpose::Metrics => metrics_listeners.push(listener),
            _ => listeners.push(listener),
        }
    }
    let settings = TransportSettings {
        budget: Arc::clone(budget),
        browsers: kvorum_pages::browser_policy(config),
        ..transport_settings(config, metrics, &bound.files)
    };
    let gated = TransportSettings {
        gate: Some(gate.clone()),
        ..settings.clone()
    };
    let server = TransportServer::start(listeners, gated);
    let settings = TransportSettings {
        reserved_connections: METRICS_CONNECTIONS_RESERVED,
        ..settings
    };
    let _context = bound.peer_runtime.enter();
    ClientFacingServer {
        server,
        metrics_server: TransportServer::start(metrics_listeners, settings),
        gate,
        member: member.clone(),
        v2,
        client_ports,
    }
}

fn http_options(config: &Config) -> HttpOptions {
    HttpOptions {
        cors: config.cors.iter().cloned().collect(),
        host_whitelist: config.host_whitelist.iter().cloned().collect(),
        server_version: version::ETCD,
        kvorum_version: version::KVORUM,
        serves_profiles: config.enable_pprof || config.log.level == "debug",
    }
}

fn transport_settings(
    config: &Config,
    metrics: Arc<Metrics>,
    files: &ConnectionFiles,
) -> TransportSettings {
    TransportSettings {
        max_request_bytes: config.max_request_bytes as usize,
        max_concurrent_streams: config.max_concurrent_streams,
        keepalive_min_time: config.grpc_keepalive_min_time.to_duration(),
        keepalive_interval: config.grpc_keepalive_interval.to_duration(),
        keepalive_timeout: config.grpc_keepalive_timeout.to_duration(),
        warning_unary_duration: config.warning_unary_request_duration.to_duration(),
        connection_files: files.clone(),
        ..TransportSettings::new(metrics)
    }
}

/// Logs the listening ports with etcd's messages, which tools wait for.
pub(crate) fn log_listening_ports(config: &Config, identity: MemberIdentity) {
    for url in &config.listen_peer_urls {
        info!(address = url.address(), "serving peer traffic");
    }
    for url in &config.listen_metrics_urls {
        info!(address = %url, "serving metrics");
    }
    LogLine::info("now serving peer/client/metrics")
        .display_field("local-member-id", identity.member)
        .list_field(
            "initial-advertise-peer-urls",
            &config.initial_advertise_peer_urls,
        )
        .list_field("listen-peer-urls", &config.listen_peer_urls)
        .list_field("advertise-client-urls", &config.advertise_client_urls)
        .list_field("listen-client-urls", &config.listen_client_urls)
        .list_field("listen-metrics-urls", &config.listen_metrics_urls)
        .write();
}

pub(crate) fn set_static_info_metrics(
    config: &Config,
    identity: MemberIdentity,
    metrics: &Metrics,
) {
    metrics
        .id
        .with_labels(&[&identity.member.to_string()])
        .set(1.0);
    metrics.version.with_labels(&[version::ETCD]).set(1.0);
    metrics
        .kvorum_version
        .with_labels(&[version::KVORUM])
        .set(1.0);
    metrics.go_version.with_labels(&[version::GO]).set(1.0);
    metrics
        .quota
        .set(config.quota_bytes().unwrap_or_default() as f64);
    for (name, stage, enabled) in config.feature_gates.all() {
        let enabled = f64::from(u8::from(enabled));
        metrics
            .feature_enabled
            .with_labels(&[name, stage.name()])
            .set(enabled);
    }
}
