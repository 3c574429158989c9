//! Starts the gRPC proxy from its flags.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use kvorum_cli::ParsedArgs;
use kvorum_client::{Client, Config, Tls, trust};
use kvorum_metrics::Metrics;
use kvorum_transport::{
    CertKeyFiles, GrpcMethod, Listener, ListenerConfig, PortRole, SocketAddress, TlsServer,
    TransportServer, TransportSettings, TransportTlsOptions,
};

use crate::endpoints;
use crate::pages::ProxyHttpHandler;
use crate::service::GrpcProxyService;
use crate::upstream::UpstreamCluster;

/// Starts serving `methods`.
///
/// # Errors
/// The listen address, an endpoint or a certificate cannot be used.
pub async fn start(line: &ParsedArgs, methods: &'static [GrpcMethod]) -> Result<TransportServer> {
    let address = line.string_flag("listen-addr");
    let mut listener = Listener::bind(ListenerConfig {
        address: SocketAddress::Tcp(address.clone()),
        port_role: PortRole::Client,
        reuse_port: false,
        tls: listener_tls(line)?,
        accepts_plaintext: false,
        service: None,
        http: None,
    })
    .with_context(|| format!("listen on {address}"))?;
    let SocketAddress::Tcp(own) = listener.local_address() else {
        bail!("{address} is not a TCP address")
    };
    let endpoints = endpoints::parse_endpoints_flag(line, own.parse()?).await?;
    let config = Config {
        tls: cluster_tls(line)?,
        request_bytes_max: line.uint_flag("max-send-bytes").min(u32::MAX.into()) as usize,
        response_bytes_max: line.uint_flag("max-recv-bytes") as usize,
        ..Config::new(endpoints.iter().map(ToString::to_string))
    };
    let metrics = Arc::new(Metrics::new(false));
    let settings = TransportSettings {
        max_request_bytes: config.request_bytes_max,
        warning_unary_duration: Duration::ZERO,
        ..TransportSettings::new(Arc::clone(&metrics))
    };
    let cluster = Arc::new(UpstreamCluster {
        client: Client::new(&config)?,
        config,
        metrics,
    });
    let advertised = Some(line.string_flag("advertise-client-url")).filter(|url| !url.is_empty());
    let proxy = GrpcProxyService {
        methods,
        advertised: advertised.unwrap_or(own).into(),
        cluster: Arc::clone(&cluster),
        cache: Arc::default(),
        watches: Arc::default(),
    };
    listener.set_handlers(
        Some(Arc::new(proxy)),
        Some(Arc::new(ProxyHttpHandler(cluster))),
    );
    tracing::info!(address, "started gRPC proxy");
    Ok(TransportServer::start(vec![listener], settings))
}

fn optional_path_flag(line: &ParsedArgs, flag: &str) -> Option<PathBuf> {
    Some(line.path_flag(flag)).filter(|path| !path.as_os_str().is_empty())
}

fn listener_tls(line: &ParsedArgs) -> Result<Option<Arc<TlsServer>>> {
    match ["cert-file", "key-file", "trusted-ca-file"].map(|flag| optional_path_flag(line, flag)) {
        [None, None, None] => Ok(None),
        [Some(cert), Some(key), ca_file] => {
            let options = TransportTlsOptions {
                pair: Some(CertKeyFiles { cert, key }),
                ca_file,
                ..TransportTlsOptions::default()
            };
            Ok(Some(Arc::new(TlsServer::new(&options)?)))
        }
        _ => bail!("TLS needs both --cert-file and --key-file"),
    }
}

fn cluster_tls(line: &ParsedArgs) -> Result<Option<Tls>> {
    let options = kvorum_client::TlsOptions {
        ca_file: optional_path_flag(line, "cacert"),
        cert_file: optional_path_flag(line, "cert"),
        key_file: optional_path_flag(line, "key"),
        ..Default::default()
    };
    if let Some(path) = &options.cert_file {
        let chain = trust::certificates(path)?;
        let (_, leaf) =
            x509_parser::parse_x509_certificate(chain.first().context("--cert is empty")?)?;
        ensure!(
            leaf.subject()
                .iter_common_name()
                .all(|name| name.as_slice().is_empty()),
            "--cert has a common name: every client would get that user's rights"
        );
    }
    let is_wanted = options != kvorum_client::TlsOptions::default();
    Ok(is_wanted.then(|| Tls::new(&options)).transpose()?)
}
