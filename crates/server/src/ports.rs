//! Binds the listeners and attaches their services.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use anyhow::anyhow;
use tracing::info;

use crate::security::ClientSecurity;
use kvorum_api::facts::MemberFacts;
use kvorum_api::http::{GatewayPort, HttpOptions, HttpPort, Paths, V2Port};
use kvorum_api::v3::Services;
use kvorum_config::version;
use kvorum_config::{Config, Url};
use kvorum_dashboard::Dashboard;
use kvorum_gateway::Gateway;
use kvorum_logging::Line;
use kvorum_metrics::Metrics;
use kvorum_runtime::{Identity, Member, Running};
use kvorum_traces::Tracer;
use kvorum_transport::{
    Address, Caller, Gate, HttpHandler, Listener, ListenerConfig, Server, Service, Settings, Side,
    TlsServer,
};
use kvorum_v2::V2Service;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Offer {
    /// gRPC and HTTP.
    Clients,
    /// Only gRPC, because HTTP has separate ports.
    Grpc,
    /// Only HTTP.
    Http,
    /// Health and metrics.
    Metrics,
    /// The peer protocol.
    Peers,
}

impl Offer {
    /// The `traffic` field of etcd's log lines, or `None` for non-client ports.
    fn traffic(self) -> Option<&'static str> {
        match self {
            Self::Clients => Some("grpc+http"),
            Self::Grpc => Some("grpc"),
            Self::Http => Some("http"),
            Self::Metrics | Self::Peers => None,
        }
    }
}

/// Bound but not yet accepting. Connections wait in the backlog.
pub(crate) struct Bound {
    listeners: Vec<(Offer, Listener)>,
    /// Starts with the peer ports, and is shared with the client ports.
    dashboard: Option<Dashboard>,
}

/// `peer_tls` applies to https peer URLs, and `security` to all others.
pub(crate) fn bind(
    config: &Config,
    peer_tls: Option<&Arc<TlsServer>>,
    security: &ClientSecurity,
) -> anyhow::Result<Bound> {
    let clients = if config.listen_client_http_urls.is_empty() {
        Offer::Clients
    } else {
        Offer::Grpc
    };
    let purposes = [
        (clients, &config.listen_client_urls),
        (Offer::Http, &config.listen_client_http_urls),
        (Offer::Metrics, &config.listen_metrics_urls),
        (Offer::Peers, &config.listen_peer_urls),
    ];
    let mut listeners = Vec::new();
    for (purpose, urls) in purposes {
        // An address may be listed twice, for example as http and https.
        let mut seen = BTreeSet::new();
        for url in urls.iter().filter(|url| seen.insert(url.address())) {
            let (side, tls) = match purpose {
                Offer::Peers => (Side::Peer, peer_tls),
                Offer::Clients | Offer::Grpc | Offer::Http => {
                    (Side::Client, security.clients.as_ref())
                }
                Offer::Metrics => (Side::Client, security.metrics.as_ref()),
            };
            let same = || urls.iter().filter(|same| same.address() == url.address());
            let listener = ListenerConfig {
                address: address(url),
                side,
                reuse_port: config.socket_reuse_port,
                tls: tls.filter(|_| same().any(Url::is_tls)).cloned(),
                takes_plain: same().any(|url| !url.is_tls()),
                service: None,
                http: None,
            };
            let listener =
                Listener::bind(listener).map_err(|error| anyhow!(cannot_listen(url, &error)))?;
            listeners.push((purpose, listener));
        }
    }
    Ok(Bound {
        listeners,
        dashboard: None,
    })
}

fn address(url: &Url) -> Address {
    if url.is_unix() {
        Address::Unix(url.address().into())
    } else {
        Address::Tcp(url.address())
    }
}

/// Words the error like Go's `net` package, because operators and scripts search for those messages.
fn cannot_listen(url: &Url, error: &io::Error) -> String {
    let network = if url.is_unix() { "unix" } else { "tcp" };
    let reason = match error.kind() {
        io::ErrorKind::AddrInUse => "bind: address already in use".to_owned(),
        io::ErrorKind::AddrNotAvailable => "bind: cannot assign requested address".to_owned(),
        io::ErrorKind::PermissionDenied => "bind: permission denied".to_owned(),
        _ => error.to_string(),
    };
    format!("listen {network} {}: {reason}", url.address())
}

/// Runs first, because a member needs its peers before it can serve clients.
pub(crate) fn open_to_peers(
    config: &Config,
    bound: &mut Bound,
    running: &Running,
    metrics: &Arc<Metrics>,
) -> Server {
    let health = Arc::new(MemberFacts(running.member.clone()));
    let common = HttpPort::new(
        Paths::Peers,
        http_options(config),
        health,
        Arc::clone(metrics),
    );
    let mut port: Arc<dyn HttpHandler> = Arc::new(running.peer_port(Arc::new(common)));
    bound.dashboard = Dashboard::start(config, &running.member);
    if let Some(dashboard) = &bound.dashboard {
        port = dashboard.peer_port(port);
    }
    let (peer_listeners, others): (Vec<_>, Vec<_>) = std::mem::take(&mut bound.listeners)
        .into_iter()
        .partition(|(purpose, _)| *purpose == Offer::Peers);
    bound.listeners = others;
    let listeners = peer_listeners.into_iter().map(|(_, mut listener)| {
        listener.offer(None, Some(Arc::clone(&port)));
        listener
    });
    let settings = Settings {
        side: Side::Peer,
        ..settings(config, Arc::clone(metrics), None)
    };
    Server::start(listeners.collect(), settings)
}

/// The client and metrics ports, once they accept connections.
pub(crate) struct Open {
    server: Server,
    gate: Gate,
    v2: Option<Arc<V2Service>>,
    client_ports: Vec<ClientPort>,
}

pub(crate) struct ClientPort {
    pub(crate) address: String,
    /// The protocols, in etcd's words.
    pub(crate) traffic: &'static str,
    pub(crate) is_secure: bool,
    pub(crate) is_plain: bool,
}

impl Open {
    /// Starts serving gRPC and the v2 API.
    pub(crate) fn serve_clients(&self) {
        self.gate.open();
        if let Some(v2) = &self.v2 {
            tokio::spawn(Arc::clone(v2).run());
        }
    }

    pub(crate) fn client_ports(&self) -> &[ClientPort] {
        &self.client_ports
    }

    pub(crate) fn into_server(self) -> Server {
        self.server
    }
}

/// Starts accepting on all non-peer listeners. Health and metrics are served immediately; gRPC and the JSON
/// gateway only after [`Open::serve_clients`].
pub(crate) fn open(
    config: &Config,
    bound: Bound,
    services: Arc<Services>,
    member: &Member,
    metrics: Arc<Metrics>,
    connections_max: Option<u64>,
    tracer: Option<&Tracer>,
) -> Open {
    let gate = Gate::default();
    let services: Arc<dyn Service> = services;
    let pages = |kind| {
        let health = Arc::new(MemberFacts(member.clone()));
        HttpPort::new(kind, http_options(config), health, Arc::clone(&metrics))
    };
    let http = |services| -> Arc<dyn HttpHandler> {
        let pages = pages(Paths::Client);
        if !config.enable_grpc_gateway {
            return Arc::new(pages);
        }
        let caller = Caller::new(gate.guard(services), &metrics);
        Arc::new(GatewayPort {
            pages,
            gateway: Arc::new(Gateway::new(caller, config.max_request_bytes as usize)),
            member: member.clone(),
            client_cert_auth: config.client_tls.client_cert_auth,
        })
    };
    let v2 = config
        .enable_v2
        .then(|| Arc::new(V2Service::new(member.clone(), config)));
    let http = |services| -> Arc<dyn HttpHandler> {
        match v2.clone() {
            Some(service) => Arc::new(V2Port {
                service,
                others: http(services),
                options: http_options(config),
            }),
            None => http(services),
        }
    };
    let mut client_ports = Vec::new();
    let mut listeners = Vec::new();
    for (purpose, mut listener) in bound.listeners {
        if let Some(traffic) = purpose.traffic() {
            client_ports.push(ClientPort {
                address: match listener.local_address() {
                    Address::Tcp(address) => address,
                    Address::Unix(path) => path.display().to_string(),
                },
                traffic,
                is_secure: listener.has_tls(),
                is_plain: listener.takes_plain(),
            });
        }
        let grpc = || match tracer {
            Some(tracer) => tracer.wrap(Arc::clone(&services), &listener.local_address()),
            None => Arc::clone(&services),
        };
        let (service, mut handler) = match purpose {
            Offer::Clients => (Some(grpc()), Some(http(grpc()))),
            Offer::Grpc => (Some(grpc()), None),
            Offer::Http => (None, Some(http(grpc()))),
            Offer::Metrics => (None, Some(Arc::new(pages(Paths::Metrics)) as _)),
            Offer::Peers => continue,
        };
        if let (Some(dashboard), Offer::Clients | Offer::Http) = (&bound.dashboard, purpose) {
            dashboard.announce(&listener);
            handler = handler.map(|others| dashboard.client_port(others, grpc(), &gate));
        }
        listener.offer(service, handler);
        listeners.push(listener);
    }
    let settings = Settings {
        gate: Some(gate.clone()),
        ..settings(config, metrics, connections_max)
    };
    Open {
        server: Server::start(listeners, settings),
        gate,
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

fn settings(config: &Config, metrics: Arc<Metrics>, connections_max: Option<u64>) -> Settings {
    let connections_max = connections_max.and_then(|number| usize::try_from(number).ok());
    Settings {
        max_request_bytes: config.max_request_bytes as usize,
        max_concurrent_streams: config.max_concurrent_streams,
        keepalive_min_time: config.grpc_keepalive_min_time.to_duration(),
        keepalive_interval: config.grpc_keepalive_interval.to_duration(),
        keepalive_timeout: config.grpc_keepalive_timeout.to_duration(),
        warning_unary_duration: config.warning_unary_request_duration.to_duration(),
        max_connections: connections_max.unwrap_or(usize::MAX),
        ..Settings::new(metrics)
    }
}

/// Uses etcd's messages, which tools wait for.
pub(crate) fn log_open(config: &Config, identity: Identity) {
    for url in &config.listen_peer_urls {
        info!(address = url.address(), "serving peer traffic");
    }
    for url in &config.listen_metrics_urls {
        info!(address = %url, "serving metrics");
    }
    Line::info("now serving peer/client/metrics")
        .text("local-member-id", identity.member)
        .texts(
            "initial-advertise-peer-urls",
            &config.initial_advertise_peer_urls,
        )
        .texts("listen-peer-urls", &config.listen_peer_urls)
        .texts("advertise-client-urls", &config.advertise_client_urls)
        .texts("listen-client-urls", &config.listen_client_urls)
        .texts("listen-metrics-urls", &config.listen_metrics_urls)
        .write();
}

pub(crate) fn announce(config: &Config, identity: Identity, metrics: &Metrics) {
    metrics.id.with(&[&identity.member.to_string()]).set(1.0);
    metrics.version.with(&[version::ETCD]).set(1.0);
    metrics.kvorum_version.with(&[version::KVORUM]).set(1.0);
    metrics.go_version.with(&[version::GO]).set(1.0);
    metrics
        .quota
        .set(config.quota_bytes().unwrap_or_default() as f64);
    for (name, stage, enabled) in config.feature_gates.all() {
        let enabled = f64::from(u8::from(enabled));
        metrics
            .feature_enabled
            .with(&[name, stage.name()])
            .set(enabled);
    }
}
