//! Derived configuration values, startup warnings, and the log line that shows the whole configuration.
//!
//! Source: v3.7.1 `server/embed/config.go` (`UpdateDefaultClusterFromName`),
//! `server/etcdmain/etcd.go` (`startEtcdOrProxyV2`), `server/etcdmain/config.go`
//! (`deprecatedFlags`), `server/embed/etcd.go` (`print`).

use std::collections::BTreeSet;
use std::net::{IpAddr, UdpSocket};

use kvorum_go::GoDuration;
use kvorum_proto::list;

use super::changed::{format_flag_value, join_with_commas};
use super::cluster::{format_initial_cluster, parse_initial_cluster};
use super::flags::{self, FlagSupport};
use super::gates::FeatureGate;
use super::names;
use super::settings::{Config, QUOTA_BYTES_DEFAULT};
use super::url::Url;
use crate::version;
use kvorum_logging::LogLine;

const RAFT_TIMEOUT_MIN: GoDuration = GoDuration::from_millis(5_000);

/// Deprecated flags, with etcd's warnings.
const DEPRECATED: [(&str, &str); 2] = [
    (
        "max-snapshots",
        "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.",
    ),
    (
        "v2-deprecation",
        "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is \
         enforced, ignoring user input.",
    ),
];

/// A reserved documentation address, used only to look up the default route. No packet is sent.
const ROUTE_PROBE_ADDRESS: &str = "192.0.2.1:9";

pub(super) fn raise_raft_timeouts_to_minimum(config: &mut Config, lines: &mut Vec<LogLine>) {
    let fields = [
        ("raft-read-timeout", &mut config.raft_read_timeout),
        ("raft-write-timeout", &mut config.raft_write_timeout),
    ];
    for (name, timeout) in fields {
        if *timeout < RAFT_TIMEOUT_MIN {
            *timeout = RAFT_TIMEOUT_MIN;
            let text = format!("{name} increased to minimum value: {RAFT_TIMEOUT_MIN}");
            lines.push(LogLine::info(text));
        }
    }
}

/// Applies the default to settings where zero or empty means "default". Also overwrites `v2_deprecation`,
/// whose value is enforced.
pub(super) fn replace_zeros_with_defaults(config: &mut Config) {
    let defaults = Config::defaults();
    if config.compaction_sleep_interval.nanos() == 0 {
        config.compaction_sleep_interval = defaults.compaction_sleep_interval;
    }
    if config.watch_progress_notify_interval.nanos() == 0 {
        config.watch_progress_notify_interval = defaults.watch_progress_notify_interval;
    }
    if config.warning_unary_request_duration.nanos() == 0 {
        config.warning_unary_request_duration = defaults.warning_unary_request_duration;
    }
    if config.compaction_batch_limit == 0 {
        config.compaction_batch_limit = defaults.compaction_batch_limit;
    }
    if config.auto_compaction_retention.is_empty() {
        config.auto_compaction_retention = defaults.auto_compaction_retention;
    }
    // etcd 3.4 and 3.5 accept an empty mode.
    if config.auto_compaction_mode.is_empty() {
        config.auto_compaction_mode = defaults.auto_compaction_mode;
    }
    if config.self_signed_cert_validity == 0 && !config.config_file.is_empty() {
        config.self_signed_cert_validity = defaults.self_signed_cert_validity;
    }
    "write-only".clone_into(&mut config.v2_deprecation);
}

/// Derives the advertised URLs, initial cluster and data directory where they are not set.
///
/// A member that listens on all interfaces advertises the machine's address instead of the default
/// `localhost`. A named member without `--initial-cluster` forms a single-member cluster.
pub(super) fn derive_unset_values(
    config: &mut Config,
    lines: &mut Vec<LogLine>,
    default_host: impl FnOnce() -> Option<IpAddr>,
) {
    let defaults = Config::defaults();
    // Looking up the address opens a socket, so it is done only if a default URL may have to be replaced.
    let has_default_url = config.initial_advertise_peer_urls
        == defaults.initial_advertise_peer_urls
        || config.advertise_client_urls == defaults.advertise_client_urls;
    let mut listeners = config
        .listen_peer_urls
        .iter()
        .chain(&config.listen_client_urls);
    if has_default_url
        && listeners.any(|url| url.host() == "0.0.0.0")
        && let Some(host) = default_host()
    {
        let announced = [
            advertise_default_host(
                &mut config.initial_advertise_peer_urls,
                &defaults.initial_advertise_peer_urls,
                &config.listen_peer_urls,
                host,
            ),
            advertise_default_host(
                &mut config.advertise_client_urls,
                &defaults.advertise_client_urls,
                &config.listen_client_urls,
                host,
            ),
        ];
        if announced.contains(&true) {
            lines.push(
                LogLine::info("detected default host for advertise").display_field("host", host),
            );
        }
    }
    if config.name != defaults.name && config.initial_cluster == defaults.initial_cluster {
        let name = if config.name.is_empty() {
            &defaults.name
        } else {
            &config.name
        };
        let urls = config.initial_advertise_peer_urls.iter();
        config.initial_cluster = join_with_commas(urls.map(|url| format!("{name}={url}")));
    }
    if config.data_dir.is_empty() {
        config.data_dir = config.default_data_directory().into();
        let line = LogLine::warn("'data-dir' was empty; using default");
        lines.push(line.display_field("data-dir", config.data_dir.display()));
    }
    // Strip quotes from the member name, as in `--initial-cluster`. This comes last, because an existing data
    // directory may have them in its name.
    config.name = list::trim_quotes_and_whitespace(&config.name).to_owned();
}

/// Advertises `host` instead of the default `localhost` if the listener is on `0.0.0.0`. Returns whether the
/// URL was replaced.
fn advertise_default_host(
    advertised: &mut [Url],
    default: &[Url],
    listen: &[Url],
    host: IpAddr,
) -> bool {
    let (Some(first), Some(listener)) = (advertised.first_mut(), listen.first()) else {
        return false;
    };
    let untouched = default.len() == 1 && default.first() == Some(&*first);
    if !untouched || listener.host() != "0.0.0.0" {
        return false;
    }
    *first = Url::tcp(first.scheme(), host, listener.port());
    true
}

/// This machine's address on its default route, if it has one.
pub(super) fn local_ip_of_default_route() -> Option<IpAddr> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    socket.connect(ROUTE_PROBE_ADDRESS).ok()?;
    let ip = socket.local_addr().ok()?.ip();
    (!ip.is_loopback()).then_some(ip)
}

pub(super) fn deprecated_and_ignored_flag_warnings(
    config: &Config,
    set: &BTreeSet<&'static str>,
) -> Vec<LogLine> {
    let mut lines: Vec<LogLine> = DEPRECATED
        .into_iter()
        .filter(|(name, _)| set.contains(name))
        .map(|(_, text)| LogLine::warn(text))
        .collect();
    let mut config = config.clone();
    let mut defaults = Config::defaults();
    let old = names::old().filter(|old| set.contains(old.name));
    let by_old_name: Vec<_> = old.filter_map(|old| old.replaced_by).collect();
    let is_set = |name| set.contains(name) || by_old_name.contains(&name);
    for flag in flags::all().filter(|flag| is_set(flag.name)) {
        let FlagSupport::NoEffect(reason) = flag.support else {
            continue;
        };
        let value = format_flag_value(&flag.kind, &mut config);
        if flag.help.is_empty() || value != format_flag_value(&flag.kind, &mut defaults) {
            let line = LogLine::warn("flag is accepted but has no effect");
            lines.push(line.field("flag", flag.name).field("reason", reason));
        }
    }
    if config.log.logger == "capnslog" {
        let line = LogLine::warn("flag is accepted but has no effect").field("flag", "logger");
        lines.push(line.field(
            "reason",
            "lines always have zap's format; --log-format=console makes them plain text",
        ));
    }
    for (gate, reason) in config.feature_gates.changed_gates_without_effect() {
        let line = LogLine::warn("feature gate is accepted but has no effect");
        lines.push(line.field("gate", gate).field("reason", reason));
    }
    if config
        .feature_gates
        .enabled(FeatureGate::SetMemberLocalAddr)
        && config.peer_source_address().is_none()
    {
        let text = "unable to set a member local address due to lack of suitable local addresses";
        let urls = &config.initial_advertise_peer_urls;
        lines.push(LogLine::warn(text).list_field("advertise-peer-urls", urls));
    }
    lines
}

fn available_cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

impl Config {
    /// The number of threads that serve connections: one per core, unless `GOMAXPROCS` is lower.
    #[must_use]
    pub fn worker_threads(&self) -> usize {
        available_cores().min(self.worker_threads_max.map_or(usize::MAX, usize::from))
    }

    /// The source address of connections to peers under the feature gate `SetMemberLocalAddr`: the first advertised peer
    /// IP address that is neither loopback nor unspecified.
    ///
    /// Source: v3.7.1 `server/embed/config.go` (`InferLocalAddr`).
    #[must_use]
    pub fn peer_source_address(&self) -> Option<IpAddr> {
        let urls = self.initial_advertise_peer_urls.iter();
        urls.filter_map(|url| url.host().parse::<IpAddr>().ok())
            .find(|address| !address.is_loopback() && !address.is_unspecified())
            .filter(|_| self.feature_gates.enabled(FeatureGate::SetMemberLocalAddr))
    }

    /// The log line written when a member starts, with its versions and configuration.
    ///
    /// If `member_initialized`, the member restarts from its WAL and the initial cluster flags are left
    /// blank.
    #[must_use]
    pub fn startup_log_line(&self, member_initialized: bool) -> LogLine {
        let line = LogLine::info("starting an etcd server")
            .field("etcd-version", version::ETCD)
            .field("kvorum-version", version::KVORUM)
            .field("git-sha", version::GIT_SHA)
            .field("go-version", version::GO)
            .field("go-os", version::go_os())
            .field("go-arch", version::go_arch())
            .field("max-cpu-set", self.worker_threads())
            .field("max-cpu-available", available_cores())
            .field("member-initialized", member_initialized);
        let line = self.add_member_log_fields(line);
        let line = self.add_cluster_log_fields(line, member_initialized);
        self.add_limit_and_feature_log_fields(line)
    }

    fn add_member_log_fields(&self, line: LogLine) -> LogLine {
        let millis = |ms: u64| GoDuration::from_millis(i64::try_from(ms).unwrap_or(i64::MAX));
        let election_ms = self.election_ticks() * self.heartbeat_interval_ms;
        line.field("name", self.name.clone())
            .display_field("data-dir", self.data_dir.display())
            .display_field("wal-dir", self.wal_dir.display())
            .display_field("wal-dir-dedicated", self.wal_dir.display())
            .display_field("member-dir", self.member_directory().display())
            .field("force-new-cluster", self.force_new_cluster)
            .display_field("heartbeat-interval", millis(self.heartbeat_interval_ms))
            .display_field("election-timeout", millis(election_ms))
            .field(
                "initial-election-tick-advance",
                self.initial_election_tick_advance,
            )
            .field("snapshot-count", self.snapshot_count)
            .field("max-wals", self.max_wals)
            .field("max-snapshots", self.max_snapshots)
            .field("snapshot-catchup-entries", self.snapshot_catchup_entries)
    }

    fn add_cluster_log_fields(&self, line: LogLine, member_initialized: bool) -> LogLine {
        let (initial_cluster, token) = if member_initialized {
            (String::new(), "")
        } else {
            let members = match parse_initial_cluster(&self.initial_cluster) {
                Ok(list) => format_initial_cluster(&list),
                Err(_) => self.initial_cluster.clone(),
            };
            (members, self.initial_cluster_token.as_str())
        };
        let local_address = self
            .peer_source_address()
            .map(|address| address.to_string());
        line.list_field(
            "initial-advertise-peer-urls",
            &self.initial_advertise_peer_urls,
        )
        .list_field("listen-peer-urls", &self.listen_peer_urls)
        .list_field("advertise-client-urls", &self.advertise_client_urls)
        .list_field("listen-client-urls", &self.listen_client_urls)
        .list_field("listen-client-http-urls", &self.listen_client_http_urls)
        .list_field("listen-metrics-urls", &self.listen_metrics_urls)
        .field("local-address", local_address.unwrap_or_default())
        .list_field("cors", &self.cors)
        .list_field("host-whitelist", &self.host_whitelist)
        .field("initial-cluster", initial_cluster)
        .field("initial-cluster-state", self.initial_cluster_state.clone())
        .field("initial-cluster-token", token)
    }

    fn add_limit_and_feature_log_fields(&self, line: LogLine) -> LogLine {
        let quota = match self.quota_backend_bytes {
            0 => QUOTA_BYTES_DEFAULT,
            bytes => bytes,
        };
        line.field("quota-backend-bytes", quota)
            .field("max-request-bytes", self.max_request_bytes)
            .field("max-concurrent-streams", self.max_concurrent_streams)
            .field("max-txn-ops", self.max_txn_ops)
            .field("pre-vote", self.pre_vote)
            .display_field("feature-gates", &self.feature_gates)
            .display_field("corrupt-check-time-interval", self.corrupt_check_time)
            .display_field("compact-check-time-interval", self.compact_hash_check_time)
            .field("auto-compaction-mode", self.auto_compaction_mode.clone())
            .field(
                "auto-compaction-retention",
                self.auto_compaction_retention.clone(),
            )
            .display_field("downgrade-check-interval", self.downgrade_check_time)
            .field("max-learners", self.max_learners)
            .field("unsafe-no-fsync", self.unsafe_no_fsync)
            .field("v2-deprecation", self.v2_deprecation.clone())
    }
}
