//! Validates a configuration in etcd's order and with etcd's messages, and pairs each problem with its remedy.
//!
//! Source: v3.7.1 `server/embed/config.go` (`Validate`, `checkBindURLs`, `checkHostURLs`),
//! `server/embed/config_logging.go` (`setupLogging`), `server/embed/etcd.go`
//! (`configurePeerListeners`, `configureClientListeners`, `parseCompactionRetention`).

use std::ffi::OsStr;
use std::net::IpAddr;
use std::time::Duration;

use kvorum_go::GoDuration;
use kvorum_proto::Retention;

use super::changed::join_with_commas;
use super::gates::FeatureGate;
use super::problem::Problem;
use super::settings::{Config, ServerTlsFlags};
use super::suites::supported_cipher_suite_ids;
use super::url::{Scheme, Url, UrlError};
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

/// Returns all problems of a configuration; warnings are added to `lines`.
pub(super) fn validate_config(config: &Config, lines: &mut Vec<LogLine>) -> Vec<Problem> {
    let mut found = Problems::default();
    let mode = &*config.v2_proxy.mode;
    if !config.v2_proxy.is_enabled() && !matches!(mode, "off" | "false" | "no" | "") {
        found.add(
            format!("--proxy must be off, readonly or on, not {mode:?}"),
            "remove --proxy to run a member",
        );
    }
    check_logging(config, &mut found);
    check_name_for_stray_characters(config, &mut found);
    // A discovery service or an old member list may know the member by such a name, but `--initial-cluster` cannot.
    if config.name.contains(',') && config.initial_cluster.contains(&config.name) {
        found.add(
            format!(
                "--name {:?} has a comma, which separates the members in --initial-cluster",
                config.name
            ),
            "choose a name without one",
        );
    }
    check_urls(config, &mut found);
    check_bootstrap_and_discovery_flags(config, &mut found);
    check_raft_timing(config, &mut found);
    check_recovery(config, &mut found);
    check_backup_url_for_extras(config, &mut found);
    if !config.listen_client_urls.is_empty() && config.advertise_client_urls.is_empty() {
        found.add(
            InvalidConfig::ADVERTISE_MISSING,
            "set --advertise-client-urls to the URLs at which clients reach this member",
        );
    }
    check_compaction_tracing_and_feature_gates(config, lines, &mut found);
    check_tls_versions(config, &mut found);
    check_listener_tls_and_url_conflicts(config, &mut found);
    check_auto_tls_conflicts(config, &mut found);
    check_certificate_flags_are_consistent(&config.client_tls, "", &mut found);
    check_certificate_flags_are_consistent(&config.peer_tls, "peer-", &mut found);
    found.add_error(
        auto_compaction_retention(config),
        "set --auto-compaction-retention to a number, or to a duration such as 30m",
    );
    if config.kvorum_compact_when_full.nanos() < 0 {
        found.add(
            "--kvorum-compact-when-full must not be negative",
            "set it to the age of the history to keep, such as 5m, or to 0",
        );
    }
    warn_about_large_limits(config, lines);
    found.0
}

#[derive(Default)]
struct Problems(Vec<Problem>);

impl Problems {
    fn add(&mut self, description: impl Into<String>, remedy: impl Into<String>) {
        self.0.push(Problem::new(description, remedy));
    }

    fn add_error<T>(&mut self, result: Result<T, impl ToString>, remedy: &str) {
        if let Err(error) = result {
            self.add(error.to_string(), remedy);
        }
    }
}

/// systemd turns `"s3://backups/prod" #nightly` into a URL with another prefix, where no restore would look.
fn check_backup_url_for_extras(config: &Config, found: &mut Problems) {
    let url = &config.kvorum_backup_url;
    let has_word = (url.split('#').skip(1)).any(|it| it.starts_with(char::is_alphabetic));
    // The whole list would be taken for the path of the first.
    if url.split(',').skip(1).any(|it| it.contains("://")) {
        found.add(
            "--kvorum-backup-url has several URLs, but a member writes to only one",
            "give one URL; different members may have different ones",
        );
    }
    let is_folder = std::path::Path::new(url.trim_start_matches("file://")).exists();
    if has_word && !is_folder && config.config_file.is_empty() {
        found.add(
            "--kvorum-backup-url seems to end with a comment, which begins at its '#'",
            "put the comment on a line of its own; only a configuration file can give a URL with such a '#'",
        );
    }
}

fn check_recovery(config: &Config, found: &mut Problems) {
    let value = &config.kvorum_recover;
    if value.is_empty() {
        return;
    }
    let is_hex =
        |digits: &str| digits.len() == 8 && digits.bytes().all(|it| it.is_ascii_hexdigit());
    if !config.plans_recovery() && !value.strip_prefix(['r', 'R']).is_some_and(is_hex) {
        found.add(
            format!("--kvorum-recover must be plan or a token such as r5c1e09ab, not {value:?}"),
            "run with --kvorum-recover=plan, and copy the token from its last line",
        );
    }
    if config.force_new_cluster {
        found.add(
            "--kvorum-recover cannot be combined with --force-new-cluster",
            "remove --force-new-cluster",
        );
    }
}

fn check_logging(config: &Config, found: &mut Problems) {
    let settings = &config.log;
    let logger = settings.logger.as_str();
    if !matches!(logger, "zap" | "capnslog") {
        found.add(
            format!("unknown logger option {logger:?}"),
            "remove --logger",
        );
    }
    if settings.outputs.len() > 1 && settings.outputs.contains(OsStr::new("default")) {
        found.add(
            "multi logoutput for \"default\" is not supported yet",
            "write stderr instead of default in --log-outputs",
        );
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
            found.add(
                "--log-outputs requires a single file path when --log-rotate-config-json is defined",
                "list exactly one file in --log-outputs, or remove --enable-log-rotation",
            );
        }
        found.add_error(
            log::check_rotation(&settings.rotation_json),
            "write --log-rotation-config-json like its default in etcd --help",
        );
    }
    if settings.outputs.len() > 1 && settings.outputs.contains(OsStr::new("systemd/journal")) {
        let names: Vec<_> = settings.outputs.iter().collect();
        found.add(
            format!(
                "running with systemd/journal but other '--log-outputs' values ({names:?}) are \
                 configured with 'default'; override 'default' value with something else"
            ),
            "make systemd/journal the only value of --log-outputs",
        );
    }
    found.add_error(
        log::parse_level_flag(&settings.level),
        "set --log-level to debug, info, warn, error, panic or fatal",
    );
    found.add_error(
        log::check_format(&settings.format),
        "set --log-format to json or console",
    );
}

/// Stray characters in a name do no harm unless the data directory is named after it.
fn check_name_for_stray_characters(config: &Config, found: &mut Problems) {
    let name = &config.name;
    if let Some(what) = describe_stray_characters(name.as_ref())
        && config.data_dir.is_empty()
        && !config.default_data_directory().exists()
    {
        found.add(
            format!(
                "--name {name:?} has {what}, which would end up in the default data directory's \
                 name; fix the name or set --data-dir"
            ),
            "write the name without quotes, blanks or a comment around it",
        );
    }
}

fn check_urls(config: &Config, found: &mut Problems) {
    for (flag, urls) in config.listen_urls_by_flag() {
        for url in urls.iter().filter(|url| !url.is_unix()) {
            if url.host() != "localhost" && url.host().parse::<IpAddr>().is_err() {
                found.add(
                    format!("expected IP in URL for binding ({url})"),
                    format!("in --{flag}, use an IP address of this machine, 0.0.0.0 or localhost"),
                );
            }
        }
    }
    let remedy = "add the address at which others reach this member";
    let urls = &config.initial_advertise_peer_urls;
    if let Err(error) = check_hosts_not_empty(urls) {
        let text = format!(
            "--initial-advertise-peer-urls {:?} must be \"host:port\" ({error})",
            join_with_commas(urls.iter())
        );
        found.add(text, remedy);
    }
    let urls = &config.advertise_client_urls;
    if let Err(error) = check_hosts_not_empty(urls) {
        let text = format!(
            "--advertise-client-urls {:?} must be in the format \"host:port\", \
             \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" ({error})",
            join_with_commas(urls.iter())
        );
        found.add(text, remedy);
    }
}

fn check_hosts_not_empty(urls: &[Url]) -> Result<(), UrlError> {
    let is_empty = |url: &&Url| !url.is_unix() && url.host().is_empty();
    match urls.iter().find(is_empty) {
        Some(url) => Err(UrlError::EmptyHost(url.to_string())),
        None => Ok(()),
    }
}

fn check_bootstrap_and_discovery_flags(config: &Config, found: &mut Problems) {
    let discovery = &config.discovery;
    if !["new", "existing"].contains(&config.initial_cluster_state.as_str()) {
        found.add(
            format!("unexpected clusterState {:?}", config.initial_cluster_state),
            "set initial-cluster-state to new or existing",
        );
    }
    let ways = [
        !config.initial_cluster.is_empty(),
        !discovery.srv.is_empty(),
        !discovery.endpoints.is_empty(),
    ];
    if !discovery.url.is_empty() && ways.contains(&true) {
        found.add(
            "--discovery cannot be combined with --initial-cluster, --discovery-endpoints or --discovery-srv",
            "keep only one of these flags",
        );
    } else if ways.into_iter().filter(|set| *set).count() > 1 {
        found.add(
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
             \"discovery-endpoints\" or \"discovery-srv\"",
            "keep only one of these flags",
        );
    }
    if discovery.token.is_empty() != discovery.endpoints.is_empty() {
        found.add(
            "both --discovery-token and --discovery-endpoints must be set",
            "add the missing flag, or remove the other",
        );
    }
    if discovery
        .endpoints
        .iter()
        .any(|endpoint| endpoint.trim().is_empty())
    {
        found.add(
            "--discovery-endpoints must not contain empty endpoints",
            "remove the empty item from the list",
        );
    }
}

fn check_raft_timing(config: &Config, found: &mut Problems) {
    let (heartbeat, election) = (config.heartbeat_interval_ms, config.election_timeout_ms);
    if heartbeat == 0 {
        found.add(
            "--heartbeat-interval must be >0 (set to 0ms)",
            "remove the flag to get the default of 100",
        );
    }
    let remedy =
        "set --election-timeout to ten times --heartbeat-interval; the defaults are 1000 and 100";
    if election == 0 {
        found.add("--election-timeout must be >0 (set to 0ms)", remedy);
    } else if heartbeat.saturating_mul(HEARTBEATS_PER_ELECTION_MIN) > election {
        let text = format!(
            "--election-timeout[{election}ms] should be at least as 5 times as \
             --heartbeat-interval[{heartbeat}ms]"
        );
        found.add(text, remedy);
    }
    if election > ELECTION_TIMEOUT_MS_MAX {
        let text = format!(
            "--election-timeout[{election}ms] is too long, and should be set less than \
             {ELECTION_TIMEOUT_MS_MAX}ms"
        );
        found.add(text, "lower --election-timeout, which is in milliseconds");
    }
}

fn check_compaction_tracing_and_feature_gates(
    config: &Config,
    lines: &mut Vec<LogLine>,
    found: &mut Problems,
) {
    let mode = config.auto_compaction_mode.as_str();
    if !matches!(mode, "periodic" | "revision") {
        found.add(
            format!("unknown auto-compaction-mode {mode:?}"),
            "set --auto-compaction-mode to periodic or revision",
        );
    }
    if config.tracing.enabled {
        let reason = match config.tracing.sampling_rate {
            ..0 => "must be positive".to_owned(),
            0..=SAMPLING_RATE_MAX => String::new(),
            _ => format!("must be less than {SAMPLING_RATE_MAX}"),
        };
        if !reason.is_empty() {
            found.add(
                format!("distributed tracing configurition is not valid: (tracing sampling rate {reason})"),
                format!("set --distributed-tracing-sampling-rate to a number from 0 to {SAMPLING_RATE_MAX}"),
            );
        }
    }
    let gates = &config.feature_gates;
    let checkpoint = gates.enabled(FeatureGate::LeaseCheckpoint);
    let persist = gates.enabled(FeatureGate::LeaseCheckpointPersist);
    if checkpoint && !persist {
        lines.push(LogLine::warn(
            "Detected that checkpointing is enabled without persistence. Consider enabling \
             feature gate LeaseCheckpointPersist",
        ));
    }
    if persist && !checkpoint {
        found.add(
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate \
             LeaseCheckpoint",
            "add --feature-gates=LeaseCheckpoint=true",
        );
    }
    if config.compact_hash_check_time <= GoDuration::from_nanos(0) {
        let time = config.compact_hash_check_time;
        found.add(
            format!("--compact-hash-check-time must be >0 (set to {time})"),
            "remove the flag; the check runs only with the feature gate CompactHashCheck",
        );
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
}

fn check_tls_versions(config: &Config, found: &mut Problems) {
    let mut rank = |flag: &str, version: &str| match version {
        "" => 0,
        "TLS1.2" => 2,
        "TLS1.3" => 3,
        other => {
            found.add(
                format!("unexpected TLS version {other:?} (must be one of: TLS1.2, TLS1.3)"),
                format!("correct --{flag}, or remove it"),
            );
            0
        }
    };
    let lowest = rank("tls-min-version", &config.tls_min_version);
    let highest = rank("tls-max-version", &config.tls_max_version);
    if highest != 0 && lowest > highest {
        let text = format!(
            "min version ({}) is greater than max version ({})",
            config.tls_min_version, config.tls_max_version
        );
        found.add(text, "lower --tls-min-version, or remove --tls-max-version");
    }
    if lowest == 3 && !config.cipher_suites.is_empty() {
        found.add(
            "cipher suites cannot be configured when only TLS1.3 is enabled",
            "remove --cipher-suites",
        );
    }
}

/// The checks that etcd makes when it sets up its listeners.
fn check_listener_tls_and_url_conflicts(config: &Config, found: &mut Problems) {
    let (client, peer) = (&config.client_tls, &config.peer_tls);
    found.add_error(
        supported_cipher_suite_ids(&config.cipher_suites),
        "correct --cipher-suites, or remove it to allow all secure suites",
    );
    if peer.auto && peer.is_empty() && config.self_signed_cert_validity == 0 {
        found.add(
            "selfSignedCertValidity is invalid,it should be greater than 0",
            "set --self-signed-cert-validity to a number of years",
        );
    }
    if let Some(url) = config.listen_peer_urls.iter().find(|url| url.is_tls())
        && peer.is_empty()
        && !peer.auto
    {
        let address = url.address();
        found.add(
            format!("cannot listen on TLS for {address}: KeyFile and CertFile are not presented"),
            "set --peer-cert-file and --peer-key-file",
        );
    }
    let without_certificate = client.is_empty() && !client.auto;
    let mut clients = config
        .listen_client_urls
        .iter()
        .chain(&config.listen_client_http_urls);
    if let Some(url) = clients.find(|url| url.is_tls())
        && without_certificate
    {
        let text = format!(
            "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with \
             HTTPS scheme"
        );
        found.add(text, "set --cert-file and --key-file");
    }
    for url in &config.listen_client_http_urls {
        if config
            .listen_client_urls
            .iter()
            .any(|other| other.address() == url.address())
        {
            let text = format!(
                "cannot bind both --listen-client-urls and --listen-client-http-urls on the same \
                 url {url}"
            );
            found.add(
                text,
                "give HTTP another port, or remove --listen-client-http-urls",
            );
        }
    }
    if config
        .listen_metrics_urls
        .iter()
        .any(|url| url.scheme() == Scheme::Https)
        && without_certificate
    {
        found.add(
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
            "set --cert-file and --key-file, or use http in --listen-metrics-urls",
        );
    }
}

/// Refuses `--auto-tls` and `--peer-auto-tls` with flags that restrict callers. etcd ignores those flags then and
/// accepts every caller.
fn check_auto_tls_conflicts(config: &Config, found: &mut Problems) {
    let ports = [
        (&config.client_tls, "", "client"),
        (&config.peer_tls, "peer-", "peer"),
    ];
    for (tls, prefix, role) in ports {
        let ignored = [
            (format!("{prefix}client-cert-auth"), tls.client_cert_auth),
            (
                format!("{prefix}trusted-ca-file"),
                !tls.trusted_ca_file.is_empty(),
            ),
            (format!("{role}-crl-file"), !tls.crl_file.is_empty()),
            (
                format!("{role}-cert-allowed-cn"),
                role == "peer" && !tls.allowed_cns.is_empty(),
            ),
            (
                format!("{role}-cert-allowed-hostname"),
                !tls.allowed_hostnames.is_empty(),
            ),
        ];
        let files = format!("--{prefix}cert-file and --{prefix}key-file");
        for (flag, is_set) in ignored {
            if is_set && tls.auto && tls.is_empty() {
                found.add(
                    format!("--{flag} cannot be used with --{prefix}auto-tls, which does not verify {role}s; use {files}"),
                    format!("set {files} to verify {role}s, or remove --{flag} to accept all of them"),
                );
            }
        }
    }
}

/// `prefix` is what the names of these flags start with.
///
/// Source: v3.7.1 `client/pkg/transport/listener.go` (`TLSInfo.baseConfig`).
fn check_certificate_flags_are_consistent(
    tls: &ServerTlsFlags,
    prefix: &str,
    found: &mut Problems,
) {
    if tls.cert_file.is_empty() != tls.key_file.is_empty() {
        let text = format!(
            "KeyFile and CertFile must both be present[key: {}, cert: {}]",
            tls.key_file.display(),
            tls.cert_file.display()
        );
        found.add(
            text,
            format!("set both --{prefix}cert-file and --{prefix}key-file"),
        );
    }
    if tls.client_cert_file.is_empty() != tls.client_key_file.is_empty() {
        let text = format!(
            "ClientKeyFile and ClientCertFile must both be present or both absent: key: {}, cert: \
             {}]",
            tls.client_key_file.display(),
            tls.client_cert_file.display()
        );
        found.add(
            text,
            format!("set both --{prefix}client-cert-file and --{prefix}client-key-file"),
        );
    }
    if !tls.allowed_cns.is_empty() && !tls.allowed_hostnames.is_empty() {
        let text = format!(
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[{}], hostnames=[{}])",
            tls.allowed_cns.join(" "),
            tls.allowed_hostnames.join(" ")
        );
        found.add(
            text,
            "keep either --peer-cert-allowed-cn or --peer-cert-allowed-hostname",
        );
    }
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
        return Err(InvalidConfig(format!(
            "error parsing CompactionRetention: time: invalid duration {text:?}"
        )));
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
