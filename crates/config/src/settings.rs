//! The configuration of a member as typed values.
//!
//! Names, defaults and help are in the [flag table](super::flags). The fields here document units and the
//! meaning of zero or empty values.
//!
//! Paths are [`OsString`]s: a path is bytes, and need not be UTF-8.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use kvorum_go::GoDuration;
use kvorum_logging::LogSettings;

use super::gates::FeatureGates;
use super::url::Url;

/// Quota used when `--quota-backend-bytes` is zero.
///
/// Source: v3.7.1 `server/storage/quota.go` (`DefaultQuotaBytes`).
pub const QUOTA_BYTES_DEFAULT: i64 = 2 * 1024 * 1024 * 1024;

/// The startup configuration of a member.
///
/// `Config::default()` is all zeros; use [`Config::defaults`] for the flags' defaults.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Config {
    /// Name of the member; must be a key of [`initial_cluster`](Self::initial_cluster).
    pub name: String,
    /// The variables that the service takes for this start only. No flag sets this.
    pub one_use_variables: Vec<OsString>,
    /// Data directory; never empty after [`parse`](super::parse).
    pub data_dir: OsString,
    /// Directory of the write-ahead log; empty means `member/wal` in the data directory.
    pub wal_dir: OsString,
    /// Minimum number of applied entries between checkpoints.
    pub snapshot_count: u64,
    /// Applied entries kept in memory for slow followers.
    pub snapshot_catchup_entries: u64,
    /// Raft snapshot files kept; zero keeps all.
    pub max_snapshots: u64,
    /// WAL files kept; zero keeps all.
    pub max_wals: u64,
    /// Heartbeat interval in milliseconds, never zero.
    pub heartbeat_interval_ms: u64,
    /// Election timeout in milliseconds, at least five heartbeats and at most 50,000.
    pub election_timeout_ms: u64,
    /// Whether the first election after boot may come early.
    pub initial_election_tick_advance: bool,
    /// URLs to listen on for peer traffic.
    pub listen_peer_urls: Vec<Url>,
    /// URLs to listen on for client gRPC traffic, and for HTTP unless `listen_client_http_urls` is set.
    pub listen_client_urls: Vec<Url>,
    /// URLs to listen on for client HTTP traffic only; may be empty.
    pub listen_client_http_urls: Vec<Url>,
    /// Extra listeners for metrics and health; may be empty.
    pub listen_metrics_urls: Vec<Url>,
    /// `--memory-mlock`, which is accepted but ignored.
    pub memory_mlock: bool,
    /// Database size quota in bytes; zero means [`QUOTA_BYTES_DEFAULT`], negative means unlimited.
    pub quota_backend_bytes: i64,
    /// `--backend-bbolt-freelist-type`, which is accepted but ignored.
    pub backend_bbolt_freelist_type: String,
    /// `--backend-batch-interval`, which is accepted but ignored.
    pub backend_batch_interval: GoDuration,
    /// `--backend-batch-limit`, which is accepted but ignored.
    pub backend_batch_limit: i64,
    /// Maximum operations in each list of a transaction.
    pub max_txn_ops: u64,
    /// Largest request in bytes.
    pub max_request_bytes: u64,
    /// Maximum concurrent streams per client connection.
    pub max_concurrent_streams: u32,
    /// Minimum interval between client pings.
    pub grpc_keepalive_min_time: GoDuration,
    /// Interval between server pings; zero disables them.
    pub grpc_keepalive_interval: GoDuration,
    /// Timeout for a ping's acknowledgment; zero disables pings.
    pub grpc_keepalive_timeout: GoDuration,
    /// Whether the JSON gateway is served.
    pub enable_grpc_gateway: bool,
    /// Whether listeners set `SO_REUSEPORT`.
    pub socket_reuse_port: bool,
    /// Whether listeners set `SO_REUSEADDR`.
    pub socket_reuse_address: bool,
    /// Read timeout of peer connections, at least five seconds.
    pub raft_read_timeout: GoDuration,
    /// Write timeout of peer connections, at least five seconds.
    pub raft_write_timeout: GoDuration,
    /// Enabled and disabled features.
    pub feature_gates: FeatureGates,

    /// Peer URLs announced to the cluster.
    pub initial_advertise_peer_urls: Vec<Url>,
    /// The founding members as `name=url,name=url`.
    pub initial_cluster: String,
    /// `new` to bootstrap a cluster, `existing` to join one.
    pub initial_cluster_state: String,
    /// A token that is hashed into the member and cluster IDs.
    pub initial_cluster_token: String,
    /// Client URLs announced to the cluster.
    pub advertise_client_urls: Vec<Url>,
    /// How the founding members are found when they are not listed.
    pub discovery: DiscoveryConfig,
    /// Whether member changes that endanger the quorum are refused.
    pub strict_reconfig_check: bool,
    /// Whether elections are preceded by a pre-vote.
    pub pre_vote: bool,
    /// Retention of automatic compaction as text; `0` switches it off.
    pub auto_compaction_retention: String,
    /// The auto-compaction mode: `periodic` or `revision`.
    pub auto_compaction_mode: String,
    /// Always `write-only`: etcd 3.7 ignores other values.
    pub v2_deprecation: String,
    /// Serve the v2 API.
    pub enable_v2: bool,
    /// `--experimental-enable-v2v3`, which is accepted but ignored.
    pub v2_emulation_prefix: String,
    /// `--next-cluster-version-compatible`, which is accepted but ignored.
    pub next_cluster_version_compatible: bool,
    /// `--proxy` and its related flags.
    pub v2_proxy: V2ProxyConfig,

    /// TLS of the client listeners.
    pub client_tls: ServerTlsFlags,
    /// TLS of the peer listeners.
    pub peer_tls: ServerTlsFlags,
    /// Validity of generated certificates in years.
    pub self_signed_cert_validity: u64,
    /// Cipher suites by their Go names; empty means the default list.
    pub cipher_suites: Vec<String>,
    /// Lowest TLS version; empty means the library's.
    pub tls_min_version: String,
    /// Highest TLS version; empty means the library's.
    pub tls_max_version: String,
    /// The origins of the web pages that may call the client ports; `*` allows all.
    pub cors: BTreeSet<String>,
    /// Host headers allowed without TLS; `*` allows all.
    pub host_whitelist: BTreeSet<String>,

    /// The auth token type: `simple`, or `jwt` with its options, which include paths.
    pub auth_token: OsString,
    /// Cost factor of password hashes.
    pub bcrypt_cost: u64,
    /// TTL of a simple token in seconds.
    pub auth_token_ttl_seconds: u64,

    /// Whether CPU profiles are served at `/debug/pprof/`.
    pub enable_pprof: bool,
    /// The level of detail of the metrics: `basic` or `extensive`.
    pub metrics: String,
    /// Distributed tracing settings.
    pub tracing: TracingConfig,

    /// Logging settings.
    pub log: LogSettings,
    /// Path of the audit log; empty without one.
    pub kvorum_audit_log: OsString,
    /// Key prefixes whose writes are left out of the audit log.
    pub kvorum_audit_exclude: BTreeSet<OsString>,
    /// `--log-package-levels`, which is accepted but ignored.
    pub log_package_levels: String,

    /// Interval between hash comparisons with the peers; zero disables them.
    pub corrupt_check_time: GoDuration,
    /// Interval between compaction hash comparisons, never zero.
    pub compact_hash_check_time: GoDuration,
    /// Check the setup instead of starting; see [`check_if_requested`](super::check_if_requested).
    pub kvorum_check: bool,
    /// Minimum interval between checkpoints; may be zero.
    pub kvorum_checkpoint_pause: GoDuration,
    /// The memory limit in bytes; 0 for none, and `None` to ask the operating system.
    pub kvorum_memory_limit: Option<u64>,
    /// The minimum age of history that gives way when the member is nearly full; 0 if none does.
    pub kvorum_compact_when_full: GoDuration,
    /// The file with the limits per prefix; empty for none.
    pub kvorum_quota_file: OsString,
    /// Keep a text file at `member/snap/db`.
    pub kvorum_db_marker: bool,
    /// Compare the digests of applied entries with the peers.
    pub kvorum_digest: bool,
    /// Who may open the dashboard: `local`, `on` or `off`.
    pub kvorum_dashboard: String,
    /// Peer URLs of the cluster that a member without data joins.
    pub kvorum_join: Vec<Url>,
    /// Rejoin after losing the disk, and admit other members while this one leads.
    pub kvorum_replace_lost: bool,
    /// A removed member joins again once this has changed; empty for never.
    pub kvorum_rejoin_key: String,
    /// Found a cluster only while all founders are running and empty.
    pub kvorum_require_all_founders: bool,
    /// Promote learners that have caught up, while this member leads.
    pub kvorum_promote_learners: bool,
    /// As a learner, be a read replica.
    pub kvorum_serve_as_learner: bool,
    /// The location of the continuous backup; empty for none.
    pub kvorum_backup_url: String,
    /// How long applied entries are collected for one upload.
    pub kvorum_backup_interval: GoDuration,
    /// How far back the backup reaches; zero keeps everything.
    pub kvorum_backup_keep: GoDuration,
    /// A file of age public keys; empty for an unencrypted backup.
    pub kvorum_backup_recipients: OsString,
    /// Empty, `plan`, or the token that confirms a recovery plan.
    pub kvorum_recover: String,
    /// `--kvorum-accept-joins`.
    pub kvorum_accept_joins: bool,
    /// `--kvorum-leader-priority`.
    pub kvorum_leader_priority: u64,
    /// The snapshot file or backup to restore from; empty for none.
    pub kvorum_restore: OsString,
    /// `--kvorum-restore-to-time`, as typed.
    pub kvorum_restore_to_time: String,
    /// `--kvorum-restore-to-revision`; 0 for the newest.
    pub kvorum_restore_to_revision: i64,
    /// The file of private keys for an encrypted backup.
    pub kvorum_restore_identity: OsString,
    /// The start of the ID of the chain to restore; empty for any.
    pub kvorum_restore_chain: String,
    /// `--kvorum-restore-until`, as typed.
    pub kvorum_restore_until: String,
    /// Replace a defective checkpoint with the state of a peer.
    pub kvorum_repair: bool,
    /// Pause between scrubs; zero disables scrubbing.
    pub kvorum_scrub_pause: GoDuration,
    /// How long a WAL write may take before the member steps aside; zero for no limit.
    pub kvorum_disk_timeout: GoDuration,
    /// Revisions visited per compaction batch; zero means the default.
    pub compaction_batch_limit: i64,
    /// Pause between compaction batches; zero means the default.
    pub compaction_sleep_interval: GoDuration,
    /// Interval between watch progress notifications; zero means the default.
    pub watch_progress_notify_interval: GoDuration,
    /// Interval between downgrade status checks.
    pub downgrade_check_time: GoDuration,
    /// Requests that take longer than this to apply are logged.
    pub warning_apply_duration: GoDuration,
    /// A unary call that takes longer is logged.
    pub warning_unary_request_duration: GoDuration,
    /// Defragment at startup if that frees at least this many megabytes; zero disables it.
    pub bootstrap_defrag_threshold_megabytes: u64,
    /// Maximum number of learners in the cluster.
    pub max_learners: i64,

    /// Whether to restart as the only member of the cluster.
    pub force_new_cluster: bool,
    /// Skips all fsync calls, at the risk of data loss.
    pub unsafe_no_fsync: bool,
    /// Path of the configuration file; empty without one.
    pub config_file: OsString,
    /// Print the version and exit.
    pub version: bool,
    /// What to do when discovery says that the cluster is full.
    pub discovery_fallback: String,
    /// `GOMAXPROCS`; see [`worker_threads`](Self::worker_threads).
    pub worker_threads_max: Option<std::num::NonZeroUsize>,
}

/// TLS flags for either client or peer connections.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ServerTlsFlags {
    /// Certificate of the listener, a PEM file.
    pub cert_file: OsString,
    /// Private key for `cert_file`.
    pub key_file: OsString,
    /// Certificate for outgoing connections; empty uses [`cert_file`](Self::cert_file).
    pub client_cert_file: OsString,
    /// Private key for `client_cert_file`.
    pub client_key_file: OsString,
    /// Whether clients must present a certificate.
    pub client_cert_auth: bool,
    /// Certificate revocation list, in DER or PEM.
    pub crl_file: OsString,
    /// CA bundle for verifying certificates.
    pub trusted_ca_file: OsString,
    /// Allowed subject alternative names; empty allows all.
    pub allowed_hostnames: Vec<String>,
    /// Common names allowed in certificates; empty allows all.
    pub allowed_cns: Vec<String>,
    /// Generate a self-signed certificate at startup.
    pub auto: bool,
    /// Skips matching the client's address against its certificate.
    pub skip_client_san_verification: bool,
}

impl ServerTlsFlags {
    /// Whether no certificate is configured.
    ///
    /// Source: v3.7.1 `client/pkg/transport/listener.go` (`TLSInfo.Empty`).
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.cert_file.is_empty() && self.key_file.is_empty()
    }
}

/// How founding members find each other.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DiscoveryConfig {
    /// URL of the directory at a v2 discovery service.
    pub url: String,
    /// HTTP proxy for the v2 discovery service.
    pub proxy: String,
    /// DNS domain whose SRV records list the founding members.
    pub srv: String,
    /// Suffix of the SRV service names.
    pub srv_name: String,
    /// Token that identifies the cluster to the discovery service.
    pub token: String,
    /// Endpoints of the discovery service.
    pub endpoints: BTreeSet<String>,
    /// Timeout for connecting to the discovery service.
    pub dial_timeout: GoDuration,
    /// Timeout for requests to the discovery service.
    pub request_timeout: GoDuration,
    /// Interval between pings to the discovery service.
    pub keepalive_time: GoDuration,
    /// Timeout for the discovery service's response to a ping.
    pub keepalive_timeout: GoDuration,
    /// Whether the discovery service is called without TLS.
    pub insecure_transport: bool,
    /// Skips verification of the discovery service's certificate.
    pub insecure_skip_tls_verify: bool,
    /// Client certificate for the discovery service.
    pub cert: OsString,
    /// Private key for `cert`.
    pub key: OsString,
    /// CA bundle for verifying the discovery service's certificate.
    pub cacert: OsString,
    /// User name, or `user:password`, for the discovery service.
    pub user: String,
    /// Password for the discovery service.
    pub password: String,
}

impl DiscoveryConfig {
    /// Whether the founding members come from DNS or a discovery service.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        !self.srv.is_empty() || !self.endpoints.is_empty() || !self.url.is_empty()
    }
}

/// Distributed tracing settings.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TracingConfig {
    /// Whether traces are sent at all.
    pub enabled: bool,
    /// Address of the OpenTelemetry collector.
    pub address: String,
    /// Name of the service in the traces.
    pub service_name: String,
    /// Name of this process in the traces.
    pub instance_id: String,
    /// Number of calls traced per million, from 0 to 1,000,000.
    pub sampling_rate: i64,
}

/// Settings of the v2 proxy. A timeout of zero means none.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct V2ProxyConfig {
    /// The value of `--proxy`: `on`, `readonly` or `off` (also `false`, `no` or empty).
    pub mode: String,
    /// How long the v2 proxy avoids a failed endpoint, in milliseconds.
    pub failure_wait_ms: u64,
    /// Interval between the v2 proxy's requests for the member list, in milliseconds.
    pub refresh_interval_ms: u64,
    /// Timeout for the v2 proxy to connect to a member, in milliseconds.
    pub dial_timeout_ms: u64,
    /// Timeout for each write from the v2 proxy to a member, in milliseconds.
    pub write_timeout_ms: u64,
    /// Timeout for each read by the v2 proxy from a member, in milliseconds.
    pub read_timeout_ms: u64,
}

impl V2ProxyConfig {
    /// Whether `--proxy` asks for a proxy.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.mode == "on" || self.is_read_only()
    }

    /// Whether the proxy forwards only GET requests.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.mode == "readonly"
    }
}

impl Config {
    /// The hosts in the client URLs, and those that `--host-whitelist` names. Its default `*` names none.
    #[must_use]
    pub fn client_host_names(&self) -> Vec<String> {
        let urls = (self.advertise_client_urls.iter())
            .chain(&self.listen_client_urls)
            .chain(&self.listen_client_http_urls);
        let listed = self.host_whitelist.iter().filter(|name| *name != "*");
        let names = urls.map(|url| url.host().to_owned()).chain(listed.cloned());
        names.filter(|name| !name.is_empty()).collect()
    }

    /// Whether a client URL admits only callers with a certificate.
    #[must_use]
    pub fn requires_client_certificates(&self) -> bool {
        let mut urls = (self.listen_client_urls.iter()).chain(&self.listen_client_http_urls);
        (self.client_tls.client_cert_auth || !self.client_tls.trusted_ca_file.is_empty())
            && urls.any(Url::is_tls)
    }

    /// Whether to print a recovery plan instead of starting.
    #[must_use]
    pub fn plans_recovery(&self) -> bool {
        self.kvorum_recover == "plan" || self.plans_recovery_as_json()
    }

    /// Whether that plan is for a program.
    #[must_use]
    pub fn plans_recovery_as_json(&self) -> bool {
        self.kvorum_recover == "plan-json"
    }

    /// Whether the process becomes a v2 proxy if v2 discovery finds the cluster full.
    #[must_use]
    pub fn falls_back_to_proxy(&self) -> bool {
        self.discovery_fallback == "proxy" && !self.discovery.url.is_empty()
    }

    /// The URLs to listen on, with the name of the flag that sets them.
    #[must_use]
    pub fn listen_urls_by_flag(&self) -> [(&'static str, &[Url]); 4] {
        [
            ("listen-peer-urls", &self.listen_peer_urls),
            ("listen-client-urls", &self.listen_client_urls),
            ("listen-client-http-urls", &self.listen_client_http_urls),
            ("listen-metrics-urls", &self.listen_metrics_urls),
        ]
    }

    /// The database size quota in bytes, or `None` if it is unlimited.
    #[must_use]
    pub fn quota_bytes(&self) -> Option<u64> {
        match self.quota_backend_bytes {
            0 => u64::try_from(QUOTA_BYTES_DEFAULT).ok(),
            // A negative number does not convert, and means no quota.
            bytes => u64::try_from(bytes).ok(),
        }
    }

    /// Records visited per compaction step. As in etcd, a negative limit means unlimited.
    #[must_use]
    pub fn compaction_step_records(&self) -> usize {
        usize::try_from(self.compaction_batch_limit).unwrap_or(usize::MAX)
    }

    /// The election timeout in heartbeat intervals, at least five.
    #[must_use]
    pub fn election_ticks(&self) -> u64 {
        self.election_timeout_ms / self.heartbeat_interval_ms.max(1)
    }

    /// The data directory when none is set.
    pub(super) fn default_data_directory(&self) -> PathBuf {
        format!("{}.etcd", self.name).into()
    }

    /// The directory of the member, `member` in the data directory.
    #[must_use]
    pub fn member_directory(&self) -> PathBuf {
        Path::new(&self.data_dir).join("member")
    }

    /// The directory of the write-ahead log.
    #[must_use]
    pub fn wal_directory(&self) -> PathBuf {
        if self.wal_dir.is_empty() {
            self.member_directory().join("wal")
        } else {
            PathBuf::from(&self.wal_dir)
        }
    }
}
