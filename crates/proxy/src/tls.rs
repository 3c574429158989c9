//! TLS settings of the gRPC proxy, from its flags.

use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use kvorum_cli::ParsedArgs;
use kvorum_client::TlsOptions;
use kvorum_config::{supported_cipher_suite_ids, weak_cipher_suites};
use kvorum_proto::address::Authority;
use kvorum_transport::{
    CertKeyFiles, TlsServer, TlsVersions, TransportTlsOptions, ensure_self_signed,
};
use tracing::warn;

/// Builds the TLS configuration of the proxy's listener from the flags. Returns `None` if it listens in
/// plaintext.
pub(crate) fn listener_tls(
    args: &ParsedArgs,
    listen_address: &str,
) -> Result<Option<Arc<TlsServer>>> {
    let [cert, key, ca_file, crl_file] = [
        "cert-file",
        "key-file",
        "trusted-ca-file",
        "client-crl-file",
    ]
    .map(|flag| args.optional_path_flag(flag));
    let suites = args.list_flag("listen-cipher-suites");
    let cipher_suites = supported_cipher_suite_ids(&suites).map_err(anyhow::Error::msg)?;
    let versions = parse_tls_versions(args, !suites.is_empty())?;
    let pair = match (cert, key) {
        (Some(cert), Some(key)) => CertKeyFiles { cert, key },
        (None, None) if args.bool_flag("auto-tls") => {
            let host = Authority::parse(listen_address)
                .map_err(anyhow::Error::msg)?
                .host;
            let directory = args.path_flag("data-dir").join("fixtures/proxy");
            ensure_self_signed(
                &directory,
                &[host.resolvable()],
                args.uint_flag("self-signed-cert-validity"),
            )?
        }
        (None, None) if ca_file.is_none() && crl_file.is_none() => return Ok(None),
        _ => bail!("TLS needs both --cert-file and --key-file"),
    };
    for suite in weak_cipher_suites(&suites) {
        warn!(suite, "ignoring a weak cipher suite");
    }
    let options = TransportTlsOptions {
        pair: Some(pair),
        ca_file,
        crl_file,
        versions,
        cipher_suites,
        ..TransportTlsOptions::default()
    };
    Ok(Some(Arc::new(TlsServer::new(&options)?)))
}

fn parse_tls_versions(args: &ParsedArgs, has_cipher_suites: bool) -> Result<TlsVersions> {
    let [min, max] = ["tls-min-version", "tls-max-version"].map(|flag| args.string_flag(flag));
    for version in [&*min, &*max] {
        ensure!(
            matches!(version, "" | "TLS1.2" | "TLS1.3"),
            "unexpected TLS version {version:?} (must be one of: TLS1.2, TLS1.3)"
        );
    }
    Ok(match (&*min, &*max) {
        ("TLS1.3", "TLS1.2") => bail!("min version ({min}) is greater than max version ({max})"),
        ("TLS1.3", _) if has_cipher_suites => {
            bail!("cipher suites cannot be configured when only TLS1.3 is enabled")
        }
        ("TLS1.3", _) => TlsVersions::Tls13,
        (_, "TLS1.2") => TlsVersions::Tls12,
        _ => TlsVersions::All,
    })
}

pub(crate) fn cluster_tls_options(args: &ParsedArgs) -> TlsOptions {
    let options = TlsOptions {
        ca_file: args.optional_path_flag("cacert"),
        cert_file: args.optional_path_flag("cert"),
        key_file: args.optional_path_flag("key"),
        skip_verify: args.bool_flag("insecure-skip-tls-verify"),
        server_name: None,
    };
    if options.skip_verify {
        warn!(
            "--insecure-skip-tls-verify was given, so the members' certificates are not verified"
        );
    }
    options
}
