//! Validates a configuration in etcd's order and with etcd's messages, stopping at the first error.
//!
//! Source: v3.7.1 `server/embed/config.go` (`Validate`, `checkBindURLs`, `checkHostURLs`),
//! `server/embed/config_logging.go` (`setupLogging`), `server/embed/etcd.go`
//! (`configurePeerListeners`, `configureClientListeners`, `parseCompactionRetention`).

use std::ffi::OsStr;
use std::net::IpAddr;
use std::time::Duration;

use kvorum_member::auto_compaction::Retention;

use super::duration::GoDuration;
use super::gates::FeatureGate;
use super::settings::{Config, ServerTlsFlags};
use super::suites::supported_cipher_suite_ids;
use super::url::{Scheme, Url};
use super::value::describe_stray_characters;
use kvorum_logging::{self as log, LogLine};

const ELECTION_TIMEOUT_MS_MAX: u64 = 50_000;
const HEARTBEATS_PER_ELECTION_MIN: u64 = 5;
/// Maximum trace sampling rate, in samples per million calls.
const SAMPLING_RATE_MAX: i64 = 1_000_000;
/// A larger `--max-request-bytes` logs a warning.
const REQUEST_BYTES_RECOMMENDED_MAX: u64 = 10 * 1024 * 1024;
/// A larger quota logs a warning.
const QUOTA_BYTES_SUGGESTED_MAX: i64 = 8 * 1024 * 1024 * 1024;

/// A validation error. The message matches etcd's where it has one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidConfig(pub(super) String);

impl InvalidConfig {
    /// etcd's text when client listeners are set and advertised client URLs are not.
    pub(super) const ADVERTISE_MISSING: &str =
        "--advertise-client-urls is required when --listen-client-urls is set explicitly";
}

fn invalid_config<T>(text: impl Into<String>) -> Result<T, InvalidConfig> {
    Err(InvalidConfig(text.into()))
}

/// Checks a configuration; warnings are added to `lines`.
pub(super) fn validate_config(
    config: &Config,
    lines: &mut Vec<LogLine>,
) -> Result<(), InvalidConfig> {
    let mode = &*config.v2_proxy.mode;
    if !config.v2_proxy.is_enabled() && !matches!(mode, "off" | "false" | "no" | "") {
        return invalid_config(format!("--proxy must be off, readonly or on, not {mode:?}"));
    }
    // Configuration files may set `discovery-fallback: proxy` without a discovery URL, because etcd's sample
    // file does.
    if config.discovery_fallback == "proxy"
        && config.discovery.url.is_empty()
        && config.config_file.is_empty()
    {
        return invalid_config(
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"",
        );
    }
    check_logging(config)?;
    check_name_for_stray_characters(config)?;
    check_urls(config)?;
    check_bootstrap_and_discovery_flags(config)?;
    check_raft_timing(config)?;
    if !config.listen_client_urls.is_empty() && config.advertise_client_urls.is_empty() {
        return invalid_config(InvalidConfig::ADVERTISE_MISSING);
    }
    check_compaction_tracing_and_feature_gates(config, lines)?;
    check_tls_versions(config)?;
    check_listener_tls_and_url_conflicts(config)?;
    auto_compaction_retention(config)?;
    warn_about_large_limits(config, lines);
    Ok(())
}

fn check_logging(config: &Config) -> Result<(), InvalidConfig> {
    let settings = &config.log;
    match settings.logger.as_str() {
        "zap" => {}
        "capnslog" => return invalid_config("--logger=capnslog is removed in v3.5"),
        other => return invalid_config(format!("unknown logger option {other:?}")),
    }
    if settings.outputs.len() > 1 && settings.outputs.contains(OsStr::new("default")) {
        return invalid_config("multi logoutput for \"default\" is not supported yet");
    }
    if settings.rotation {
        let files = settings.outputs.iter();
        let files = files
            .filter(|name| {
                !["default", "stderr", "stdout"]
                    .iter()
                    .any(|other| name == other)
            })
            .count();
        if files > 1 || (files == 0 && settings.outputs.len() == 1) {
            return invalid_config(
                "--log-outputs requires a single file path when --log-rotate-config-json is defined",
            );
        }
        log::check_rotation(&settings.rotation_json)
            .map_err(|error| InvalidConfig(error.to_string()))?;
    }
    if settings.outputs.len() > 1 && settings.outputs.contains(OsStr::new("systemd/journal")) {
        let names: Vec<_> = settings.outputs.iter().collect();
        return invalid_config(format!(
            "running with systemd/journal but other '--log-outputs' values ({names:?}) are \
             configured with 'default'; override 'default' value with something else"
        ));
    }
    log::parse_level_flag(&settings.level).map_err(|error| InvalidConfig(error.to_string()))?;
    log::check_format(&settings.format).map_err(|error| InvalidConfig(error.to_string()))
}

/// Stray characters in a name do no harm unless the data directory is named after it.
fn check_name_for_stray_characters(config: &Config) -> Result<(), InvalidConfig> {
    let name = &config.name;
    match describe_stray_characters(name.as_ref()) {
        Some(what) if config.data_dir.is_empty() && !config.default_data_directory().exists() => {
            invalid_config(format!(
                "--name {name:?} has {what}, which would end up in the default data directory's \
                 name; fix the name or set --data-dir"
            ))
        }
        _ => Ok(()),
    }
}

fn check_urls(config: &Config) -> Result<(), InvalidConfig> {
    check_listen_hosts_are_ips_or_localhost(&config.listen_peer_urls)?;
    check_listen_hosts_are_ips_or_localhost(&config.listen_client_urls)?;
    check_listen_hosts_are_ips_or_localhost(&config.listen_client_http_urls)?;
    check_listen_hosts_are_ips_or_localhost(&config.listen_metrics_urls)?;
    let urls = &config.initial_advertise_peer_urls;
    if let Err(error) = check_hosts_not_empty(urls) {
        return invalid_config(format!(
            "--initial-advertise-peer-urls {:?} must be \"host:port\" ({error})",
            join_urls(urls)
        ));
    }
    let urls = &config.advertise_client_urls;
    if let Err(error) = check_hosts_not_empty(urls) {
        return invalid_config(format!(
            "--advertise-client-urls {:?} must be in the format \"host:port\", \
             \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" ({error})",
            join_urls(urls)
        ));
    }
    Ok(())
}

/// Listeners need an IP address or `localhost`.
fn check_listen_hosts_are_ips_or_localhost(urls: &[Url]) -> Result<(), InvalidConfig> {
    for url in urls.iter().filter(|url| !url.is_unix()) {
        if url.host() != "localhost" && url.host().parse::<IpAddr>().is_err() {
            return invalid_config(format!("expected IP in URL for binding ({url})"));
        }
    }
    Ok(())
}

fn check_hosts_not_empty(urls: &[Url]) -> Result<(), InvalidConfig> {
    match urls
        .iter()
        .find(|url| !url.is_unix() && url.host().is_empty())
    {
        Some(url) => invalid_config(format!("unexpected empty host ({url})")),
        None => Ok(()),
    }
}

fn join_urls(urls: &[Url]) -> String {
    urls.iter()
        .map(Url::to_string)
        .collect::<Vec<_>>()
        .join(",")
}

fn check_bootstrap_and_discovery_flags(config: &Config) -> Result<(), InvalidConfig> {
    let discovery = &config.discovery;
    if !["new", "existing"].contains(&config.initial_cluster_state.as_str()) {
        return invalid_config(format!(
            "unexpected clusterState {:?}",
            config.initial_cluster_state
        ));
    }
    let ways = [
        !config.initial_cluster.is_empty(),
        !discovery.srv.is_empty(),
        !discovery.endpoints.is_empty(),
    ];
    if !discovery.url.is_empty() && ways.contains(&true) {
        return invalid_config(
            "--discovery cannot be combined with --initial-cluster, --discovery-endpoints or --discovery-srv",
        );
    }
    if ways.into_iter().filter(|set| *set).count() > 1 {
        return invalid_config(
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
             \"discovery-endpoints\" or \"discovery-srv\"",
        );
    }
    if discovery.token.is_empty() != discovery.endpoints.is_empty() {
        return invalid_config("both --discovery-token and --discovery-endpoints must be set");
    }
    if discovery
        .endpoints
        .iter()
        .any(|endpoint| endpoint.trim().is_empty())
    {
        return invalid_config("--discovery-endpoints must not contain empty endpoints");
    }
    Ok(())
}

fn check_raft_timing(config: &Config) -> Result<(), InvalidConfig> {
    let (heartbeat, election) = (config.heartbeat_interval_ms, config.election_timeout_ms);
    if heartbeat == 0 {
        return invalid_config("--heartbeat-interval must be >0 (set to 0ms)");
    }
    if election == 0 {
        return invalid_config("--election-timeout must be >0 (set to 0ms)");
    }
    if heartbeat.saturating_mul(HEARTBEATS_PER_ELECTION_MIN) > election {
        return invalid_config(format!(
            "--election-timeout[{election}ms] should be at least as 5 times as \
             --heartbeat-interval[{heartbeat}ms]"
        ));
    }
    if election > ELECTION_TIMEOUT_MS_MAX {
        return invalid_config(format!(
            "--election-timeout[{election}ms] is too long, and should be set less than \
             {ELECTION_TIMEOUT_MS_MAX}ms"
        ));
    }
    Ok(())
}

fn check_compaction_tracing_and_feature_gates(
    config: &Config,
    lines: &mut Vec<LogLine>,
) -> Result<(), InvalidConfig> {
    match config.auto_compaction_mode.as_str() {
        "periodic" | "revision" => {}
        "" => return invalid_config("undefined auto-compaction-mode"),
        other => return invalid_config(format!("unknown auto-compaction-mode {other:?}")),
    }
    if config.tracing.enabled {
        let reason = match config.tracing.sampling_rate {
            ..0 => "must be positive".to_owned(),
            0..=SAMPLING_RATE_MAX => String::new(),
            _ => format!("must be less than {SAMPLING_RATE_MAX}"),
        };
        if !reason.is_empty() {
            return invalid_config(format!(
                "distributed tracing configurition is not valid: (tracing sampling rate {reason})"
            ));
        }
    }
    let gates = &config.feature_gates;
    let (checkpoint, persist) = (
        gates.enabled(FeatureGate::LeaseCheckpoint),
        gates.enabled(FeatureGate::LeaseCheckpointPersist),
    );
    if checkpoint && !persist {
        lines.push(LogLine::warn(
            "Detected that checkpointing is enabled without persistence. Consider enabling \
             feature gate LeaseCheckpointPersist",
        ));
    }
    if persist && !checkpoint {
        return invalid_config(
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate \
             LeaseCheckpoint",
        );
    }
    if config.compact_hash_check_time <= GoDuration::from_nanos(0) {
        let time = config.compact_hash_check_time;
        return invalid_config(format!(
            "--compact-hash-check-time must be >0 (set to {time})"
        ));
    }
    if config.name == "default" {
        lines.push(
            LogLine::warn(
                "it isn't recommended to use default name, please set a value for --name. Note \
                 that etcd might run into issue when multiple members have the same default name",
            )
            .field("name", "default"),
        );
    }
    Ok(())
}

fn check_tls_versions(config: &Config) -> Result<(), InvalidConfig> {
    let rank = |version: &str| match version {
        "" => Ok(0),
        "TLS1.2" => Ok(2),
        "TLS1.3" => Ok(3),
        other => invalid_config(format!(
            "unexpected TLS version {other:?} (must be one of: TLS1.2, TLS1.3)"
        )),
    };
    let (lowest, highest) = (
        rank(&config.tls_min_version)?,
        rank(&config.tls_max_version)?,
    );
    if highest != 0 && lowest > highest {
        return invalid_config(format!(
            "min version ({}) is greater than max version ({})",
            config.tls_min_version, config.tls_max_version
        ));
    }
    if lowest == 3 && !config.cipher_suites.is_empty() {
        return invalid_config("cipher suites cannot be configured when only TLS1.3 is enabled");
    }
    Ok(())
}

/// The checks that etcd makes when it sets up its listeners.
fn check_listener_tls_and_url_conflicts(config: &Config) -> Result<(), InvalidConfig> {
    let (client, peer) = (&config.client_tls, &config.peer_tls);
    supported_cipher_suite_ids(&config.cipher_suites).map_err(InvalidConfig)?;
    if peer.auto && peer.is_empty() && config.self_signed_cert_validity == 0 {
        return invalid_config("selfSignedCertValidity is invalid,it should be greater than 0");
    }
    if let Some(url) = config.listen_peer_urls.iter().find(|url| url.is_tls())
        && peer.is_empty()
        && !peer.auto
    {
        let address = url.address();
        return invalid_config(format!(
            "cannot listen on TLS for {address}: KeyFile and CertFile are not presented"
        ));
    }
    let without_certificate = client.is_empty() && !client.auto;
    let clients = || {
        config
            .listen_client_urls
            .iter()
            .chain(&config.listen_client_http_urls)
    };
    if let Some(url) = clients().find(|url| url.is_tls())
        && without_certificate
    {
        return invalid_config(format!(
            "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with \
             HTTPS scheme"
        ));
    }
    for url in &config.listen_client_http_urls {
        if config
            .listen_client_urls
            .iter()
            .any(|other| other.address() == url.address())
        {
            return invalid_config(format!(
                "cannot bind both --listen-client-urls and --listen-client-http-urls on the same \
                 url {url}"
            ));
        }
    }
    if config
        .listen_metrics_urls
        .iter()
        .any(|url| url.scheme() == Scheme::Https)
        && without_certificate
    {
        return invalid_config(
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
        );
    }
    check_auto_tls_conflicts(client)?;
    check_certificate_flags_are_consistent(client)?;
    check_certificate_flags_are_consistent(peer)
}

/// Refuses `--auto-tls` with flags that restrict clients. etcd ignores those flags then and accepts every client.
fn check_auto_tls_conflicts(client: &ServerTlsFlags) -> Result<(), InvalidConfig> {
    let ignored = [
        ("--client-cert-auth", client.client_cert_auth),
        ("--trusted-ca-file", !client.trusted_ca_file.is_empty()),
        ("--client-crl-file", !client.crl_file.is_empty()),
        (
            "--client-cert-allowed-hostname",
            !client.allowed_hostnames.is_empty(),
        ),
    ];
    match ignored.into_iter().find(|(_, is_set)| *is_set) {
        Some((flag, _)) if client.auto && client.is_empty() => invalid_config(format!(
            "{flag} cannot be used with --auto-tls, which does not verify clients; use --cert-file and --key-file"
        )),
        _ => Ok(()),
    }
}

/// Source: v3.7.1 `client/pkg/transport/listener.go` (`TLSInfo.baseConfig`).
fn check_certificate_flags_are_consistent(tls: &ServerTlsFlags) -> Result<(), InvalidConfig> {
    if tls.cert_file.is_empty() != tls.key_file.is_empty() {
        return invalid_config(format!(
            "KeyFile and CertFile must both be present[key: {}, cert: {}]",
            tls.key_file.display(),
            tls.cert_file.display()
        ));
    }
    if tls.client_cert_file.is_empty() != tls.client_key_file.is_empty() {
        return invalid_config(format!(
            "ClientKeyFile and ClientCertFile must both be present or both absent: key: {}, cert: \
             {}]",
            tls.client_key_file.display(),
            tls.client_cert_file.display()
        ));
    }
    if !tls.allowed_cns.is_empty() && !tls.allowed_hostnames.is_empty() {
        return invalid_config(format!(
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[{}], hostnames=[{}])",
            tls.allowed_cns.join(" "),
            tls.allowed_hostnames.join(" ")
        ));
    }
    Ok(())
}

/// Parses `--auto-compaction-retention` according to `--auto-compaction-mode`. `None` disables automatic
/// compaction.
///
/// # Errors
/// The text is neither a number nor a duration.
pub fn auto_compaction_retention(config: &Config) -> Result<Option<Retention>, InvalidConfig> {
    const HOUR_SECONDS: u64 = 60 * 60;
    let text = config.auto_compaction_retention.as_str();
    let by_revision = config.auto_compaction_mode == "revision";
    if let Ok(number) = text.strip_prefix('+').unwrap_or(text).parse::<u64>() {
        return Ok(match number {
            0 => None,
            number if by_revision => Some(Retention::Revisions(number)),
            hours => Some(Retention::Time(Duration::from_secs(
                hours.saturating_mul(HOUR_SECONDS),
            ))),
        });
    }
    let Some(span) = GoDuration::parse(text) else {
        return invalid_config(format!(
            "error parsing CompactionRetention: time: invalid duration {text:?}"
        ));
    };
    Ok(match span.to_duration() {
        Duration::ZERO => None,
        // etcd treats the duration's nanoseconds as a revision count.
        time if by_revision => {
            let revisions = time.as_nanos().try_into().unwrap_or(u64::MAX);
            Some(Retention::Revisions(revisions))
        }
        time => Some(Retention::Time(time)),
    })
}

fn warn_about_large_limits(config: &Config, lines: &mut Vec<LogLine>) {
    if config.max_request_bytes > REQUEST_BYTES_RECOMMENDED_MAX {
        lines.push(
            LogLine::warn("exceeded recommended request limit")
                .field("max-request-bytes", config.max_request_bytes)
                .field("recommended-request-bytes", REQUEST_BYTES_RECOMMENDED_MAX),
        );
    }
    if config.quota_backend_bytes > QUOTA_BYTES_SUGGESTED_MAX {
        lines.push(
            LogLine::warn("quota exceeds the maximum value")
                .field("quota-size-bytes", config.quota_backend_bytes)
                .field("quota-maximum-size-bytes", QUOTA_BYTES_SUGGESTED_MAX),
        );
    }
}
