//! Starts the gRPC proxy from its flags.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use kvorum_cli::Line;
use kvorum_client::{Client, Config, Tls, trust};
use kvorum_metrics::Metrics;
use kvorum_transport::{
    Address, Listener, ListenerConfig, Method, PairFiles, Server, Settings, Side, TlsOptions,
    TlsServer,
};

use crate::endpoints;
use crate::pages::Pages;
use crate::service::Proxy;
use crate::upstream::Cluster;

/// Starts serving `methods`.
///
/// # Errors
/// The listen address, an endpoint or a certificate cannot be used.
pub async fn start(line: &Line, methods: &'static [Method]) -> Result<Server> {
    let address = line.text("listen-addr");
    let mut listener = Listener::bind(ListenerConfig {
        address: Address::Tcp(address.clone()),
        side: Side::Client,
        reuse_port: false,
        tls: listener_tls(line)?,
        takes_plain: false,
        service: None,
        http: None,
    })
    .with_context(|| format!("listen on {address}"))?;
    let Address::Tcp(own) = listener.local_address() else {
        bail!("{address} is not a TCP address")
    };
    let endpoints = endpoints::read(line, own.parse()?).await?;
    let config = Config {
        tls: cluster_tls(line)?,
        request_bytes_max: line.uint("max-send-bytes").min(u32::MAX.into()) as usize,
        response_bytes_max: line.uint("max-recv-bytes") as usize,
        ..Config::new(endpoints.iter().map(ToString::to_string))
    };
    let metrics = Arc::new(Metrics::new(false));
    let settings = Settings {
        max_request_bytes: config.request_bytes_max,
        warning_unary_duration: Duration::ZERO,
        ..Settings::new(Arc::clone(&metrics))
    };
    let cluster = Arc::new(Cluster {
        client: Client::new(&config)?,
        config,
        metrics,
    });
    let advertised = Some(line.text("advertise-client-url")).filter(|url| !url.is_empty());
    let proxy = Proxy {
        methods,
        advertised: advertised.unwrap_or(own).into(),
        cluster: Arc::clone(&cluster),
        cache: Arc::default(),
        watches: Arc::default(),
    };
    listener.offer(Some(Arc::new(proxy)), Some(Arc::new(Pages(cluster))));
    tracing::info!(address, "started gRPC proxy");
    Ok(Server::start(vec![listener], settings))
}

fn file(line: &Line, flag: &str) -> Option<PathBuf> {
    Some(line.path(flag)).filter(|path| !path.as_os_str().is_empty())
}

fn listener_tls(line: &Line) -> Result<Option<Arc<TlsServer>>> {
    match ["cert-file", "key-file", "trusted-ca-file"].map(|flag| file(line, flag)) {
        [None, None, None] => Ok(None),
        [Some(cert), Some(key), ca_file] => {
            let options = TlsOptions {
                pair: Some(PairFiles { cert, key }),
                ca_file,
                ..TlsOptions::default()
            };
            Ok(Some(Arc::new(TlsServer::new(&options)?)))
        }
        _ => bail!("TLS needs both --cert-file and --key-file"),
    }
}

fn cluster_tls(line: &Line) -> Result<Option<Tls>> {
    let options = kvorum_client::TlsOptions {
        ca_file: file(line, "cacert"),
        cert_file: file(line, "cert"),
        key_file: file(line, "key"),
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
