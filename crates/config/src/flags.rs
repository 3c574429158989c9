//! The flag table, with one row for each flag of etcd 3.7.1, and for the flags of 3.4 and 3.5 that have no successor.
//! Old names of these flags are in `names`.
//!
//! The table drives the command line, environment variables, configuration file keys, help text, startup
//! warnings and the rows of `docs/compatibility.md`.
//!
//! Each flag has a support level:
//!
//! - [`FlagSupport::Works`]: it behaves as in etcd.
//! - [`FlagSupport::NoEffect`]: it is accepted but ignored. A non-default value logs a warning with the reason.
//!
//! Source: v3.7.1 `server/embed/config.go` (`NewConfig`, `AddFlags`), `server/etcdmain/config.go`.

use super::settings::Config;
use super::value::FlagValueType::{
    self, Bool, Choice, Duration, EnforcedChoice, Gates, Hosts, Ignored, Int, List, MemoryLimit,
    Origins, Path, Paths, Set, Text, Uint, Uint32, Urls,
};

use FlagSupport::{NoEffect, Works};

/// Whether a flag has an effect in Kvorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagSupport {
    /// The flag behaves as in etcd.
    Works,
    /// Accepted but ignored, for the given reason.
    NoEffect(&'static str),
}

/// The definition of a server flag.
pub struct ServerFlag {
    /// The flag's name without leading dashes.
    pub name: &'static str,
    /// The flag's default value as text; empty means unset.
    pub default: &'static str,
    /// Whether the flag has an effect.
    pub support: FlagSupport,
    /// One line of help; empty hides the flag.
    pub help: &'static str,
    /// Dotted key path in the configuration file; empty if the flag cannot be set there.
    pub(super) file_key: &'static str,
    /// The value's type and its field in `Config`.
    pub(super) kind: FlagValueType,
}

impl ServerFlag {
    /// The name of the flag's environment variable.
    #[must_use]
    pub fn env_var_name(&self) -> String {
        variable_name(self.name)
    }

    const fn with_config_file_key(self, key: &'static str) -> Self {
        Self {
            file_key: key,
            ..self
        }
    }

    const fn without_config_file_key(self) -> Self {
        self.with_config_file_key("")
    }
}

const fn flag(
    name: &'static str,
    kind: FlagValueType,
    default: &'static str,
    class: FlagSupport,
    help: &'static str,
) -> ServerFlag {
    ServerFlag {
        name,
        default,
        support: class,
        help,
        file_key: name,
        kind,
    }
}

const fn ignored_legacy_flag(name: &'static str) -> ServerFlag {
    flag(name, Ignored, "", NoEffect(OLD), "").without_config_file_key()
}

/// The environment variable for the flag `name`.
pub(super) fn variable_name(name: &str) -> String {
    format!("ETCD_{}", name.to_uppercase().replace('-', "_"))
}

/// All flags, in the order of the help text.
pub fn all() -> impl Iterator<Item = &'static ServerFlag> {
    SECTIONS.iter().flat_map(|(_, flags)| flags.iter())
}

/// Looks up a flag by its name without dashes.
#[must_use]
pub fn find(name: &str) -> Option<&'static ServerFlag> {
    all().find(|flag| flag.name == name)
}

impl Config {
    /// The configuration with every flag at its default.
    #[must_use]
    pub fn defaults() -> Self {
        let mut config = Self::default();
        for flag in all() {
            flag.kind.set_default(&mut config, flag.default);
        }
        config
    }
}

const NO_WRITES: &str = "writes to peers never block; messages for a slow peer are dropped";
const NO_SNAPSHOTS: &str = "this server keeps one checkpoint instead of snapshot files";
const NO_BACKEND: &str = "Kvorum does not use etcd's bbolt backend";
const OLD: &str = "it is a legacy flag";

/// The server flags by help section. Each row has the name, type and `Config` field, default, support level
/// and help text.
#[rustfmt::skip]
pub(super) static SECTIONS: &[(&str, &[ServerFlag])] = &[
    ("Member", &[
        flag("name", Text(|c| &mut c.name), "default", Works,
            "Human-readable name of this member."),
        flag("data-dir", Path(|c| &mut c.data_dir), "", Works,
            "Path to the data directory. Defaults to '<name>.etcd'."),
        flag("wal-dir", Path(|c| &mut c.wal_dir), "", Works,
            "Path to a dedicated WAL directory. Defaults to a subdirectory of --data-dir."),
        flag("snapshot-count", Uint(|c| &mut c.snapshot_count), "10000", Works,
            "Minimum number of applied entries between checkpoints; also controls in-memory raft log trimming."),
        flag("snapshot-catchup-entries",
            Uint(|c| &mut c.snapshot_catchup_entries),
            "5000", Works,
            "Number of applied entries kept in memory so that slow followers can catch up."),
        flag("heartbeat-interval", Uint(|c| &mut c.heartbeat_interval_ms), "100", Works,
            "Interval between leader heartbeats, in milliseconds."),
        flag("election-timeout", Uint(|c| &mut c.election_timeout_ms), "1000", Works,
            "Election timeout in milliseconds; at least 5 times --heartbeat-interval."),
        flag("initial-election-tick-advance",
            Bool(|c| &mut c.initial_election_tick_advance),
            "true", Works,
            "Shorten the first election timeout after startup."),
        flag("listen-peer-urls", Urls(|c| &mut c.listen_peer_urls), "http://localhost:2380", Works,
            "URLs to listen on for peer traffic."),
        flag("listen-client-urls",
            Urls(|c| &mut c.listen_client_urls),
            "http://localhost:2379", Works,
            "URLs to listen on for client gRPC traffic, and for HTTP unless --listen-client-http-urls is set."),
        flag("listen-client-http-urls", Urls(|c| &mut c.listen_client_http_urls), "", Works,
            "URLs to listen on for client HTTP traffic. If set, --listen-client-urls serves only gRPC."),
        flag("max-snapshots", Uint(|c| &mut c.max_snapshots), "5", NoEffect(NO_SNAPSHOTS),
            "Maximum number of raft snapshot files to retain (0 for unlimited). Deprecated."),
        flag("max-wals", Uint(|c| &mut c.max_wals), "5", Works,
            "Maximum number of WAL files to retain (0 for unlimited)."),
        flag("memory-mlock", Bool(|c| &mut c.memory_mlock), "false", NoEffect(NO_BACKEND),
            "Lock the backend's pages in memory."),
        flag("quota-backend-bytes", Int(|c| &mut c.quota_backend_bytes), "0", Works,
            "Database size in bytes above which puts are rejected (0 for 2 GiB, negative for unlimited)."),
        flag("backend-bbolt-freelist-type",
            Text(|c| &mut c.backend_bbolt_freelist_type),
            "map", NoEffect(NO_BACKEND),
            "Freelist type of the bbolt backend: 'array' or 'map'."),
        flag("backend-batch-interval",
            Duration(|c| &mut c.backend_batch_interval),
            "0s", NoEffect(NO_BACKEND),
            "Maximum time between backend commits."),
        flag("backend-batch-limit",
            Int(|c| &mut c.backend_batch_limit),
            "0", NoEffect(NO_BACKEND),
            "Maximum number of operations per backend commit."),
        flag("max-txn-ops", Uint(|c| &mut c.max_txn_ops), "128", Works,
            "Maximum number of operations in a transaction's compare, success or failure list."),
        flag("max-request-bytes", Uint(|c| &mut c.max_request_bytes), "1572864", Works,
            "Maximum client request size in bytes."),
        flag("max-concurrent-streams",
            Uint32(|c| &mut c.max_concurrent_streams),
            "4294967295", Works,
            "Maximum number of concurrent streams per client connection."),
        flag("grpc-keepalive-min-time", Duration(|c| &mut c.grpc_keepalive_min_time), "5s", Works,
            "Minimum interval between client pings."),
        flag("grpc-keepalive-interval", Duration(|c| &mut c.grpc_keepalive_interval), "2h", Works,
            "Idle time after which the server pings a client (0 to disable)."),
        flag("grpc-keepalive-timeout", Duration(|c| &mut c.grpc_keepalive_timeout), "20s", Works,
            "Time to wait for a ping response before closing the connection (0 to disable)."),
        flag("enable-grpc-gateway",
            Bool(|c| &mut c.enable_grpc_gateway),
            "true", Works,
            "Serve the API as JSON under /v3/."),
        flag("socket-reuse-port", Bool(|c| &mut c.socket_reuse_port), "false", Works,
            "Set SO_REUSEPORT on listeners.").with_config_file_key("socket-options.reuse-port"),
        flag("socket-reuse-address", Bool(|c| &mut c.socket_reuse_address), "false", Works,
            "Set SO_REUSEADDR on listeners.").with_config_file_key("socket-options.reuse-address"),
        flag("raft-read-timeout", Duration(|c| &mut c.raft_read_timeout), "5s", Works,
            "Read timeout for peer connections (minimum 5s)."),
        flag("raft-write-timeout", Duration(|c| &mut c.raft_write_timeout), "5s", NoEffect(NO_WRITES),
            "Write timeout for peer connections (minimum 5s)."),
    ]),
    ("Clustering", &[
        flag("initial-advertise-peer-urls",
            Urls(|c| &mut c.initial_advertise_peer_urls),
            "http://localhost:2380", Works,
            "Peer URLs to advertise to the rest of the cluster."),
        flag("initial-cluster",
            Text(|c| &mut c.initial_cluster),
            "default=http://localhost:2380", Works,
            "Initial cluster members as 'name=url,name=url'."),
        flag("initial-cluster-state",
            Choice(&["new", "existing"], |c| &mut c.initial_cluster_state),
            "new", Works,
            "'new' to bootstrap a cluster, 'existing' to join one."),
        flag("initial-cluster-token", Text(|c| &mut c.initial_cluster_token), "etcd-cluster", Works,
            "Token that makes the cluster and member IDs unique during bootstrap."),
        flag("advertise-client-urls",
            Urls(|c| &mut c.advertise_client_urls),
            "http://localhost:2379", Works,
            "URLs to advertise to clients."),
        flag("discovery-srv", Text(|c| &mut c.discovery.srv), "", Works,
            "DNS domain whose SRV records list the initial members."),
        flag("discovery-srv-name", Text(|c| &mut c.discovery.srv_name), "", Works,
            "Suffix of the SRV service name."),
        flag("discovery-token", Text(|c| &mut c.discovery.token), "", Works,
            "Token that identifies the cluster to the discovery service.").with_config_file_key("discovery-config.token"),
        flag("discovery-endpoints", Set(|c| &mut c.discovery.endpoints), "", Works,
            "Endpoints of the discovery service.").with_config_file_key("discovery-config.client.endpoints"),
        flag("discovery-dial-timeout",
            Duration(|c| &mut c.discovery.dial_timeout),
            "2s", Works,
            "Timeout for connecting to the discovery service.")
            .with_config_file_key("discovery-config.client.dial-timeout"),
        flag("discovery-request-timeout",
            Duration(|c| &mut c.discovery.request_timeout),
            "5s", Works,
            "Timeout for requests to the discovery service.")
            .with_config_file_key("discovery-config.client.request-timeout"),
        flag("discovery-keepalive-time",
            Duration(|c| &mut c.discovery.keepalive_time),
            "2s", Works,
            "Interval between pings to the discovery service.")
            .with_config_file_key("discovery-config.client.keepalive-time"),
        flag("discovery-keepalive-timeout",
            Duration(|c| &mut c.discovery.keepalive_timeout),
            "6s", Works,
            "Time to wait for a ping response from the discovery service.")
            .with_config_file_key("discovery-config.client.keepalive-timeout"),
        flag("discovery-insecure-transport",
            Bool(|c| &mut c.discovery.insecure_transport),
            "true", Works,
            "Use plaintext for discovery endpoints without a scheme, unless a TLS flag is set.")
            .with_config_file_key("discovery-config.client.secure.insecure-transport"),
        flag("discovery-insecure-skip-tls-verify",
            Bool(|c| &mut c.discovery.insecure_skip_tls_verify),
            "false", Works,
            "Do not verify the certificate of the discovery service. For tests only.")
            .with_config_file_key("discovery-config.client.secure.insecure-skip-tls-verify"),
        flag("discovery-cert", Path(|c| &mut c.discovery.cert), "", Works,
            "Client certificate for the discovery service.")
            .with_config_file_key("discovery-config.client.secure.cert"),
        flag("discovery-key", Path(|c| &mut c.discovery.key), "", Works,
            "Private key for --discovery-cert.").with_config_file_key("discovery-config.client.secure.key"),
        flag("discovery-cacert", Path(|c| &mut c.discovery.cacert), "", Works,
            "CA bundle for verifying the discovery service's certificate.")
            .with_config_file_key("discovery-config.client.secure.cacert"),
        flag("discovery-user", Text(|c| &mut c.discovery.user), "", Works,
            "User name, or 'user:password', for the discovery service.")
            .with_config_file_key("discovery-config.client.auth.username"),
        flag("discovery-password", Text(|c| &mut c.discovery.password), "", Works,
            "Password for the discovery service.").with_config_file_key("discovery-config.client.auth.password"),
        flag("discovery-fallback",
            Choice(&["exit", "proxy"], |c| &mut c.discovery_fallback),
            "exit", Works,
            "Action when the discovered cluster is full: 'exit', or 'proxy' with --discovery."),
        flag("strict-reconfig-check",
            Bool(|c| &mut c.strict_reconfig_check),
            "true", Works,
            "Reject membership changes that would cause quorum loss."),
        flag("pre-vote", Bool(|c| &mut c.pre_vote), "true", Works,
            "Use raft pre-vote, so that a rejoining member does not disrupt the cluster."),
        flag("auto-compaction-retention",
            Text(|c| &mut c.auto_compaction_retention),
            "0", Works,
            "History kept by automatic compaction: hours, a duration or a revision count (0 to disable)."),
        flag("auto-compaction-mode",
            Text(|c| &mut c.auto_compaction_mode),
            "periodic", Works,
            "Interpret --auto-compaction-retention as a time ('periodic') or a revision count ('revision')."),
        flag("v2-deprecation",
            EnforcedChoice(&["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"]),
            "write-only", NoEffect("the default is enforced"),
            "Stage of the v2 store's removal. Deprecated; the default is enforced."),
    ]),
    ("v2 API", &[
        flag("enable-v2", Bool(|c| &mut c.enable_v2), "false", Works,
            "Serve the v2 API, and import the v2 data of etcd 3.4 and 3.5."),
        flag("discovery", Text(|c| &mut c.discovery.url), "", Works,
            "URL of the new cluster's directory at a v2 discovery service."),
        flag("discovery-proxy", Text(|c| &mut c.discovery.proxy), "", Works,
            "HTTP proxy for an http URL in --discovery."),
        flag("proxy", Text(|c| &mut c.v2_proxy.mode), "off", Works,
            "Run as an HTTP proxy instead of a member: 'off', 'readonly' or 'on'."),
        flag("proxy-failure-wait", Uint(|c| &mut c.v2_proxy.failure_wait_ms), "5000", Works,
            "Time in milliseconds that the proxy avoids a failed endpoint."),
        flag("proxy-refresh-interval", Uint(|c| &mut c.v2_proxy.refresh_interval_ms), "30000", Works,
            "Interval in milliseconds between updates of the proxy's endpoints."),
        flag("proxy-dial-timeout", Uint(|c| &mut c.v2_proxy.dial_timeout_ms), "1000", Works,
            "Timeout in milliseconds for the proxy to connect (0 to disable)."),
        flag("proxy-write-timeout", Uint(|c| &mut c.v2_proxy.write_timeout_ms), "5000", Works,
            "Timeout in milliseconds for a write by the proxy (0 to disable)."),
        flag("proxy-read-timeout", Uint(|c| &mut c.v2_proxy.read_timeout_ms), "0", Works,
            "Timeout in milliseconds for a read by the proxy; also ends watches (0 to disable)."),
    ]),
    ("Security", &[
        flag("cert-file", Path(|c| &mut c.client_tls.cert_file), "", Works,
            "TLS certificate for the client listeners.").with_config_file_key("client-transport-security.cert-file"),
        flag("key-file", Path(|c| &mut c.client_tls.key_file), "", Works,
            "Private key for --cert-file.").with_config_file_key("client-transport-security.key-file"),
        flag("client-cert-file", Path(|c| &mut c.client_tls.client_cert_file), "", Works,
            "Certificate that the v2 proxy presents to members; a member does not use it. Defaults to --cert-file.")
            .with_config_file_key("client-transport-security.client-cert-file"),
        flag("client-key-file", Path(|c| &mut c.client_tls.client_key_file), "", Works,
            "Private key for --client-cert-file.").with_config_file_key("client-transport-security.client-key-file"),
        flag("client-cert-auth",
            Bool(|c| &mut c.client_tls.client_cert_auth),
            "false", Works,
            "Require and verify client certificates.")
            .with_config_file_key("client-transport-security.client-cert-auth"),
        flag("client-crl-file", Path(|c| &mut c.client_tls.crl_file), "", Works,
            "Revocation list for client certificates."),
        flag("client-cert-allowed-hostname",
            List(|c| &mut c.client_tls.allowed_hostnames),
            "", Works,
            "Host names allowed in client certificates.")
            .with_config_file_key("client-transport-security.allowed-hostname"),
        flag("trusted-ca-file", Path(|c| &mut c.client_tls.trusted_ca_file), "", Works,
            "CA bundle for verifying client certificates.")
            .with_config_file_key("client-transport-security.trusted-ca-file"),
        flag("auto-tls", Bool(|c| &mut c.client_tls.auto), "false", Works,
            "Use a generated self-signed certificate for client TLS.").with_config_file_key("client-transport-security.auto-tls"),
        flag("peer-cert-file", Path(|c| &mut c.peer_tls.cert_file), "", Works,
            "TLS certificate for the peer listeners.").with_config_file_key("peer-transport-security.cert-file"),
        flag("peer-key-file", Path(|c| &mut c.peer_tls.key_file), "", Works,
            "Private key for --peer-cert-file.").with_config_file_key("peer-transport-security.key-file"),
        flag("peer-client-cert-file", Path(|c| &mut c.peer_tls.client_cert_file), "", Works,
            "Client certificate for connections to peers. Defaults to --peer-cert-file.")
            .with_config_file_key("peer-transport-security.client-cert-file"),
        flag("peer-client-key-file", Path(|c| &mut c.peer_tls.client_key_file), "", Works,
            "Private key for --peer-client-cert-file.").with_config_file_key("peer-transport-security.client-key-file"),
        flag("peer-client-cert-auth",
            Bool(|c| &mut c.peer_tls.client_cert_auth),
            "false", Works,
            "Require and verify client certificates from peers.")
            .with_config_file_key("peer-transport-security.client-cert-auth"),
        flag("peer-crl-file", Path(|c| &mut c.peer_tls.crl_file), "", Works,
            "Revocation list for peer certificates."),
        flag("peer-cert-allowed-hostname",
            List(|c| &mut c.peer_tls.allowed_hostnames),
            "", Works,
            "Host names allowed in peer certificates.")
            .with_config_file_key("peer-transport-security.allowed-hostname"),
        flag("peer-cert-allowed-cn", List(|c| &mut c.peer_tls.allowed_cns), "", Works,
            "Common names allowed in peer certificates.")
            .with_config_file_key("peer-transport-security.allowed-cn"),
        flag("peer-trusted-ca-file", Path(|c| &mut c.peer_tls.trusted_ca_file), "", Works,
            "CA bundle for verifying peer certificates.")
            .with_config_file_key("peer-transport-security.trusted-ca-file"),
        flag("peer-auto-tls", Bool(|c| &mut c.peer_tls.auto), "false", Works,
            "Use a generated self-signed certificate for peer TLS.").with_config_file_key("peer-transport-security.auto-tls"),
        flag("peer-skip-client-san-verification",
            Bool(|c| &mut c.peer_tls.skip_client_san_verification),
            "false", Works,
            "Do not check a peer's address against the subject alternative names in its certificate.")
            .with_config_file_key("peer-transport-security.skip-client-san-verification"),
        flag("self-signed-cert-validity",
            Uint(|c| &mut c.self_signed_cert_validity),
            "1", Works,
            "Validity of generated certificates, in years."),
        flag("cipher-suites", List(|c| &mut c.cipher_suites), "", Works,
            "Comma-separated TLS cipher suites. Defaults to all secure suites."),
        flag("tls-min-version", Text(|c| &mut c.tls_min_version), "TLS1.2", Works,
            "Minimum TLS version: 'TLS1.2' or 'TLS1.3'."),
        flag("tls-max-version", Text(|c| &mut c.tls_max_version), "", Works,
            "Maximum TLS version: 'TLS1.2' or 'TLS1.3'. Defaults to the latest."),
        flag("cors", Origins(|c| &mut c.cors), "", Works,
            "Origins of the web pages that may call the client ports ('*' for all)."),
        flag("host-whitelist", Hosts(|c| &mut c.host_whitelist), "*", Works,
            "Allowed Host headers for requests without TLS ('*' for all)."),
    ]),
    ("Auth", &[
        flag("auth-token",
            Path(|c| &mut c.auth_token),
            "simple", Works,
            "Token type: 'simple', or 'jwt,sign-method=M,priv-key=FILE,pub-key=FILE,ttl=5m'."),
        flag("bcrypt-cost", Uint(|c| &mut c.bcrypt_cost), "10", Works,
            "bcrypt cost for password hashes, from 4 to 31."),
        flag("auth-token-ttl", Uint(|c| &mut c.auth_token_ttl_seconds), "300", Works,
            "Seconds after which an unused simple token expires."),
    ]),
    ("Profiling and monitoring", &[
        flag("enable-pprof",
            Bool(|c| &mut c.enable_pprof),
            "false", Works,
            "Serve CPU profiles at /debug/pprof/ on the client URLs."),
        flag("metrics", Text(|c| &mut c.metrics), "basic", Works,
            "Level of detail: 'basic', or 'extensive' to add gRPC latency histograms."),
        flag("listen-metrics-urls", Urls(|c| &mut c.listen_metrics_urls), "", Works,
            "Additional URLs that serve only the metrics and health endpoints."),
        flag("enable-distributed-tracing",
            Bool(|c| &mut c.tracing.enabled),
            "false", Works,
            "Send OpenTelemetry traces of gRPC calls to a collector."),
        flag("distributed-tracing-address",
            Text(|c| &mut c.tracing.address),
            "localhost:4317", Works,
            "Address of the collector's OTLP/gRPC port."),
        flag("distributed-tracing-service-name",
            Text(|c| &mut c.tracing.service_name),
            "etcd", Works,
            "Name of the service in traces."),
        flag("distributed-tracing-instance-id",
            Text(|c| &mut c.tracing.instance_id),
            "", Works,
            "Instance ID of this member in traces."),
        flag("distributed-tracing-sampling-rate",
            Int(|c| &mut c.tracing.sampling_rate),
            "0", Works,
            "Number of calls to trace per million calls without a 'traceparent' header."),
    ]),
    ("Logging", &[
        flag("logger", Text(|c| &mut c.log.logger), "zap", Works,
            "Logger type: 'zap'. With 'capnslog', lines have zap's format too."),
        flag("log-outputs", Paths(|c| &mut c.log.outputs), "default", Works,
            "Log destinations: 'default', 'stderr', 'stdout', 'systemd/journal' or file paths."),
        flag("log-level", Text(|c| &mut c.log.level), "info", Works,
            "Minimum log level: debug, info, warn, error, panic or fatal."),
        flag("log-format", Text(|c| &mut c.log.format), "json", Works,
            "Log format: 'json' or 'console'."),
        flag("enable-log-rotation",
            Bool(|c| &mut c.log.rotation),
            "false", Works,
            "Rotate the log file. --log-outputs must contain exactly one file."),
        flag("log-rotation-config-json",
            Text(|c| &mut c.log.rotation_json),
            "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}", Works,
            "Rotation as JSON: maxsize in MiB, maxage in days, maxbackups in files (0 keeps all)."),
    ]),
    ("Features and maintenance", &[
        flag("feature-gates", Gates, "", Works,
            "Features to enable or disable, as 'Name=true,Other=false':"),
        flag("corrupt-check-time", Duration(|c| &mut c.corrupt_check_time), "0s", Works,
            "Interval between corruption checks, which compare hashes with peers (0 to disable)."),
        flag("compact-hash-check-time",
            Duration(|c| &mut c.compact_hash_check_time),
            "1m", Works,
            "Interval between comparisons of compaction hashes with peers."),
        flag("compaction-batch-limit",
            Int(|c| &mut c.compaction_batch_limit),
            "1000", Works,
            "Maximum revisions visited per compaction batch (0 for 1000, negative for unlimited)."),
        flag("compaction-sleep-interval",
            Duration(|c| &mut c.compaction_sleep_interval),
            "10ms", Works,
            "Pause between compaction batches (0 for 10ms)."),
        flag("watch-progress-notify-interval",
            Duration(|c| &mut c.watch_progress_notify_interval),
            "10m", Works,
            "Interval between watch progress notifications (0 for 10m)."),
        flag("downgrade-check-time", Duration(|c| &mut c.downgrade_check_time), "5s", Works,
            "Interval at which the leader logs which members a downgrade is waiting for (0 to disable)."),
        flag("warning-apply-duration", Duration(|c| &mut c.warning_apply_duration), "100ms", Works,
            "Log a warning if applying a request takes longer than this."),
        flag("warning-unary-request-duration",
            Duration(|c| &mut c.warning_unary_request_duration),
            "300ms", Works,
            "Log a warning if a unary request takes longer than this."),
        flag("bootstrap-defrag-threshold-megabytes",
            Uint(|c| &mut c.bootstrap_defrag_threshold_megabytes),
            "0", Works,
            "Defragment at startup if that frees at least this many megabytes (0 to disable)."),
        flag("max-learners", Int(|c| &mut c.max_learners), "1", Works,
            "Maximum number of learners in the cluster."),
    ]),
    ("Unsafe", &[
        flag("force-new-cluster",
            Bool(|c| &mut c.force_new_cluster),
            "false", Works,
            "Restart as a single-member cluster, once. For disaster recovery only."),
        flag("unsafe-no-fsync", Bool(|c| &mut c.unsafe_no_fsync), "false", Works,
            "Disable fsync. Data is lost if the machine crashes."),
    ]),
    ("Flags of etcd 3.4 and 3.5 without a successor", &[
        flag("experimental-enable-v2v3",
            Text(|c| &mut c.v2_emulation_prefix),
            "", NoEffect("--enable-v2 serves its own keys, never those below this prefix"),
            "Prefix of the v3 keys in which etcd emulated the v2 API."),
        flag("log-package-levels",
            Text(|c| &mut c.log_package_levels),
            "", NoEffect("--log-level applies to all lines"),
            "Log levels of single packages."),
        flag("next-cluster-version-compatible",
            Bool(|c| &mut c.next_cluster_version_compatible),
            "false", NoEffect("this server always joins clusters of etcd 3.5"),
            "Let etcd 3.4 join a cluster of etcd 3.5."),
    ]),
    ("Kvorum extensions", &[
        flag("kvorum-audit-log", Path(|c| &mut c.kvorum_audit_log), "", Works,
            "File that gets a JSON line for each write, login and denied request. It is rotated as --log-rotation-config-json says."),
        flag("kvorum-audit-exclude", Paths(|c| &mut c.kvorum_audit_exclude), "", Works,
            "Comma-separated key prefixes. Writes that change only such keys are left out of the audit log."),
        flag("kvorum-backup-url", Text(|c| &mut c.kvorum_backup_url), "", Works,
            "Back up continuously to s3://bucket/prefix or file:///path. S3 settings come from the AWS_* variables."),
        flag("kvorum-backup-interval", Duration(|c| &mut c.kvorum_backup_interval), "500ms", Works,
            "Time for which writes are collected before they are uploaded to the backup."),
        flag("kvorum-backup-keep", Duration(|c| &mut c.kvorum_backup_keep), "168h0m0s", Works,
            "How far back the backup reaches. Older objects are deleted (0 to keep everything)."),
        flag("kvorum-backup-recipients", Path(|c| &mut c.kvorum_backup_recipients), "", Works,
            "File of age public keys, one per line, for which the backup is encrypted."),
        flag("kvorum-check", Bool(|c| &mut c.kvorum_check), "false", Works,
            "Say what the next start will do, or report all problems with the settings, certificates, data directory and disk space, and exit with 0 or 1. Changes nothing. --kvorum-check=json prints JSON.")
            .without_config_file_key(),
        flag("kvorum-checkpoint-pause",
            Duration(|c| &mut c.kvorum_checkpoint_pause),
            "5s", Works,
            "Minimum interval between checkpoints, unless the WAL has grown by 32 MiB."),
        flag("kvorum-memory-limit",
            MemoryLimit(|c| &mut c.kvorum_memory_limit),
            "auto", Works,
            "Memory to stay within, such as 2GiB. 'auto' is the cgroup's limit or else all memory; 0 disables it."),
        flag("kvorum-compact-when-full",
            Duration(|c| &mut c.kvorum_compact_when_full),
            "0s", Works,
            "Near the quota, the memory limit or a full disk, compact the oldest history, but none younger than this. 0 disables it."),
        flag("kvorum-quota-file", Path(|c| &mut c.kvorum_quota_file), "", Works,
            "YAML file that limits bytes and keys per prefix, in rows such as '- {prefix: /a/, bytes: 500MiB, keys: 100000}'. It is reloaded when it changes."),
        flag("kvorum-db-marker", Bool(|c| &mut c.kvorum_db_marker), "false", Works,
            "Keep a text file at member/snap/db, for start scripts that look for that file. A copy of it is not a backup."),
        flag("kvorum-digest", Bool(|c| &mut c.kvorum_digest), "true", Works,
            "Compare the result of each log entry with the peers, and raise the CORRUPT alarm if it differs."),
        flag("kvorum-dashboard",
            Choice(&["local", "on", "off"], |c| &mut c.kvorum_dashboard),
            "local", Works,
            "Serve /dashboard/ on client ports: 'local' (to this machine only), 'on' or 'off'."),
        flag("kvorum-disk-timeout",
            Duration(|c| &mut c.kvorum_disk_timeout),
            "500ms", Works,
            "Time after which a hung WAL write makes the leader hand over. After twice as long, any member sends its clients to the others (0 to disable)."),
        flag("kvorum-join", FlagValueType::OwnUrls(|c| &mut c.kvorum_join), "", Works,
            "Peer URLs of a running cluster. A member without data adds itself there and becomes a voter; it never founds a cluster."),
        flag("kvorum-replace-lost", Bool(|c| &mut c.kvorum_replace_lost), "false", Works,
            "Rejoin under a new ID after losing the disk. Implies --kvorum-accept-joins."),
        flag("kvorum-accept-joins", Bool(|c| &mut c.kvorum_accept_joins), "false", Works,
            "As the leader, add the members that ask for it with --kvorum-join or --kvorum-replace-lost."),
        flag("kvorum-rejoin-key", Text(|c| &mut c.kvorum_rejoin_key), "", Works,
            "With --kvorum-join, a removed member sets its data aside and joins again if this text has changed since it last served."),
        flag("kvorum-require-all-founders",
            Bool(|c| &mut c.kvorum_require_all_founders),
            "false", Works,
            "Found a cluster only while every member in --initial-cluster is running and empty, so that lost disks cannot make a second one."),
        flag("kvorum-promote-learners",
            Bool(|c| &mut c.kvorum_promote_learners),
            "false", Works,
            "When this member is the leader, automatically promote learners that have caught up."),
        flag("kvorum-serve-as-learner", Bool(|c| &mut c.kvorum_serve_as_learner), "false", Works,
            "As a learner, be a read replica: serve all clients, and never be promoted automatically. Beside etcd voters, be on trial: only compare, inspect and back up."),
        flag("kvorum-leader-priority", Uint(|c| &mut c.kvorum_leader_priority), "1", Works,
            "The healthy voter with the highest priority becomes the leader. With 0, this member leads only if no other can."),
        flag("kvorum-restore", Path(|c| &mut c.kvorum_restore), "", Works,
            "Snapshot file or backup URL to restore the cluster from. Set it on every member and restart them. It works once, and keeps the old data aside. Also works beside --config-file."),
        flag("kvorum-restore-to-time", Text(|c| &mut c.kvorum_restore_to_time), "", Works,
            "Restore a continuous backup only up to this time, such as 2027-01-10T11:58Z."),
        flag("kvorum-restore-to-revision", Int(|c| &mut c.kvorum_restore_to_revision), "0", Works,
            "Restore a continuous backup only up to this revision (0 for the newest)."),
        flag("kvorum-restore-identity", Path(|c| &mut c.kvorum_restore_identity), "", Works,
            "File of age private keys, for restoring an encrypted backup."),
        flag("kvorum-restore-chain", Text(|c| &mut c.kvorum_restore_chain), "", Works,
            "Restore only the chain whose ID begins with this, if the backup has several histories."),
        flag("kvorum-restore-until", Text(|c| &mut c.kvorum_restore_until), "", Works,
            "Time after which --kvorum-restore has no effect. Needed to restore from a read-only place, or from the same one again."),
        flag("kvorum-recover", Text(|c| &mut c.kvorum_recover), "", Works,
            "Recover from a lost quorum: 'plan' shows what this member would keep and prints a token, and 'plan-json' does so in JSON; the token makes it the only member. Also works beside --config-file."),
        flag("kvorum-repair", Bool(|c| &mut c.kvorum_repair), "true", Works,
            "At startup, replace a damaged or diverged checkpoint with the data of a peer."),
        flag("kvorum-scrub-pause",
            Duration(|c| &mut c.kvorum_scrub_pause),
            "1h0m0s", Works,
            "Pause between scrubs, which check all checkpoint files for corruption (0 disables them, and the default comparison of hashes)."),
    ]),
    ("General", &[
        flag("config-file", Path(|c| &mut c.config_file), "", Works,
            "Path to a configuration file. If set, etcd's other flags and environment variables are ignored, and most --kvorum-* ones stop the start.").without_config_file_key(),
        flag("version", Bool(|c| &mut c.version), "false", Works,
            "Print the version and exit.").without_config_file_key(),
    ]),
    ("Ignored legacy flags", &[
        ignored_legacy_flag("cluster-active-size"),
        ignored_legacy_flag("cluster-remove-delay"),
        ignored_legacy_flag("cluster-sync-interval"),
        ignored_legacy_flag("config"),
        ignored_legacy_flag("force"),
        ignored_legacy_flag("max-result-buffer"),
        ignored_legacy_flag("max-retry-attempts"),
        ignored_legacy_flag("peer-heartbeat-interval"),
        ignored_legacy_flag("peer-election-timeout"),
        ignored_legacy_flag("retry-interval"),
        ignored_legacy_flag("snapshot"),
        ignored_legacy_flag("v"),
        ignored_legacy_flag("vv"),
        ignored_legacy_flag("test.coverprofile"),
        ignored_legacy_flag("test.outputdir"),
    ]),
];
