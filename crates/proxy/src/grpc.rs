//! Starts the gRPC proxy from its flags.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kvorum_cli::ParsedArgs;
use kvorum_client::key_prefix::KeyPrefix;
use kvorum_client::{Config, Endpoint, Tls, TlsOptions};
use kvorum_config::Url;
use kvorum_metrics::Metrics;
use kvorum_transport::{GrpcMethod, SocketAddress, TransportServer, TransportSettings};
use tracing::{info, warn};

use crate::cache::RangeCache;
use crate::filter::NamespaceAndLogFilter;
use crate::forwarder::Forwarder;
use crate::ordering::RevisionFloor;
use crate::pages::ProxyHttpHandler;
use crate::pipeline::Pipelines;
use crate::registry::ProxyRegistry;
use crate::service::GrpcProxyService;
use crate::upstream::UpstreamCluster;
use crate::{endpoints, listeners, tls};

const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts the gRPC proxy, which serves clients in the background.
///
/// # Errors
/// A flag is invalid, or an address or a certificate cannot be used.
pub async fn start(args: &ParsedArgs, methods: &'static [GrpcMethod]) -> Result<TransportServer> {
    check_resolver_and_leasing_flags(args)?;
    let address = endpoints::listen_address_flag(args);
    let listener_tls = tls::listener_tls(args, &address)?;
    let mut listener =
        listeners::bind_address(SocketAddress::Tcp(address.clone()), listener_tls.as_ref())
            .await
            .with_context(|| format!("cannot listen on {address}"))?;
    let own = listeners::tcp_address(&listener).context("--listen-addr is not a TCP address")?;
    let cluster_tls = tls::cluster_tls_options(args);
    let endpoints = endpoints::find_endpoints(args, &cluster_tls, own).await?;
    let endpoints: Vec<_> = endpoints
        .into_iter()
        .map(|(endpoint, _)| endpoint)
        .collect();
    let config = client_config(args, &endpoints, &cluster_tls)?;
    let settings = transport_settings(args, config.request_bytes_max)?;
    let cluster = Arc::new(UpstreamCluster::new(config, Arc::clone(&settings.metrics))?);
    let forwarder = Arc::new(new_forwarder(args, Arc::clone(&cluster), own.to_string()));
    let service = GrpcProxyService {
        methods,
        request_bytes_max: settings.max_request_bytes,
        pipelines: Pipelines::start(
            Arc::clone(&forwarder),
            args.bool_flag("permit-without-stream"),
        ),
        forwarder: Arc::clone(&forwarder),
        watches: Arc::default(),
    };
    let watches = Arc::clone(&service.watches);
    let pages = |serves_profiles| {
        Arc::new(ProxyHttpHandler {
            cluster: Arc::clone(&cluster),
            watches: Arc::clone(&watches),
            serves_profiles,
        })
    };
    listener.set_handlers(
        Some(Arc::new(service)),
        Some(pages(args.bool_flag("enable-pprof"))),
    );
    let mut listeners = vec![listener];
    let metrics_url = args.string_flag("metrics-addr");
    if !metrics_url.is_empty() {
        let url = Url::parse(&metrics_url).context("invalid --metrics-addr")?;
        let mut listener = listeners::bind_url(&url, listener_tls.as_ref()).await?;
        listener.set_handlers(None, Some(pages(false)));
        listeners.push(listener);
        info!(address = metrics_url, "gRPC proxy listening for metrics");
    }
    if let Some(interval) = nonzero_duration_flag(args, "endpoints-auto-sync-interval") {
        tokio::spawn(endpoints::sync_endpoints_periodically(
            Arc::clone(&cluster),
            interval,
            own,
        ));
    }
    tokio::spawn(
        forwarder
            .registry
            .clone()
            .stay_registered(cluster, args.int_flag("resolver-ttl")),
    );
    info!(address, "started gRPC proxy");
    Ok(TransportServer::start(listeners, settings))
}

fn check_resolver_and_leasing_flags(args: &ParsedArgs) -> Result<()> {
    let has_prefix = !args.bytes_flag("resolver-prefix").is_empty();
    let ttl = args.int_flag("resolver-ttl");
    ensure!(!has_prefix || ttl >= 1, "invalid resolver-ttl {ttl}");
    ensure!(
        has_prefix || ttl < 1,
        "invalid resolver-prefix \"\": --resolver-ttl requires --resolver-prefix"
    );
    if !args.bytes_flag("experimental-leasing-prefix").is_empty() {
        warn!(
            flag = "--experimental-leasing-prefix",
            reason = "the proxy does not cache reads, because a member must check the permission for \
                 each one",
            "flag is accepted but has no effect"
        );
    }
    Ok(())
}

fn nonzero_duration_flag(args: &ParsedArgs, flag: &str) -> Option<Duration> {
    Some(args.duration_flag(flag)).filter(|duration| !duration.is_zero())
}

fn client_config(args: &ParsedArgs, endpoints: &[Endpoint], tls: &TlsOptions) -> Result<Config> {
    let defaults = Config::new(endpoints.iter().map(ToString::to_string));
    let size_flag = |flag, default| match args.int_flag(flag) {
        ..=0 => default,
        bytes => bytes.min(i32::MAX.into()) as usize,
    };
    Ok(Config {
        tls: (*tls != TlsOptions::default())
            .then(|| Tls::for_proxy(tls))
            .transpose()?,
        dial_timeout: DIAL_TIMEOUT,
        request_bytes_max: size_flag("max-send-bytes", defaults.request_bytes_max),
        response_bytes_max: size_flag("max-recv-bytes", defaults.response_bytes_max),
        keep_alive_time: nonzero_duration_flag(args, "dial-keepalive-time")
            .unwrap_or(Duration::MAX),
        keep_alive_timeout: nonzero_duration_flag(args, "dial-keepalive-timeout")
            .unwrap_or(defaults.keep_alive_timeout),
        ..defaults
    })
}

fn transport_settings(args: &ParsedArgs, max_request_bytes: usize) -> Result<TransportSettings> {
    Ok(TransportSettings {
        max_request_bytes,
        max_concurrent_streams: match args.uint_flag("max-concurrent-streams") {
            0 => u32::MAX,
            streams => streams
                .try_into()
                .context("invalid --max-concurrent-streams: must be at most 4294967295")?,
        },
        keepalive_min_time: args.duration_flag("grpc-keepalive-min-time"),
        keepalive_interval: args.duration_flag("grpc-keepalive-interval"),
        keepalive_timeout: args.duration_flag("grpc-keepalive-timeout"),
        warning_unary_duration: Duration::ZERO,
        ..TransportSettings::new(Arc::new(Metrics::new(false)))
    })
}

fn new_forwarder(
    args: &ParsedArgs,
    cluster: Arc<UpstreamCluster>,
    listen_address: String,
) -> Forwarder {
    let namespace = args.bytes_flag("namespace");
    let resolver_prefix = args.bytes_flag("resolver-prefix");
    let advertised = Some(args.string_flag("advertise-client-url")).filter(|url| !url.is_empty());
    let host_name = std::fs::read_to_string("/proc/sys/kernel/hostname");
    Forwarder {
        cluster,
        cache: RangeCache::default(),
        ordering: args
            .bool_flag("experimental-serializable-ordering")
            .then(RevisionFloor::default),
        registry: ProxyRegistry {
            host_name: host_name
                .as_deref()
                .unwrap_or("grpc-proxy")
                .trim()
                .to_owned(),
            advertised_url: advertised.unwrap_or(listen_address),
            key_prefix: (!resolver_prefix.is_empty())
                .then(|| [&namespace[..], &resolver_prefix, b"/"].concat().into()),
        },
        filter: NamespaceAndLogFilter {
            namespace: (!namespace.is_empty()).then(|| KeyPrefix(namespace.into())),
            logs_messages: args.bool_flag("experimental-enable-grpc-logging"),
        },
    }
}
