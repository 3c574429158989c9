//! Tests that parse complete configurations.

mod check;
mod comments;
mod files;
mod old_names;
mod own_settings;
mod reference;

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};

use super::changed::format_flag_value;
use super::flags;
use super::settings::Config;
use super::{
    EarlyExit, ParsedConfig, STATUS_FAILED, STATUS_OK, STATUS_USAGE, parse_with_default_host,
};
use kvorum_logging::LogLine;
use tempfile::TempDir;

/// etcd's flags, variables and defaults, maintained independently of the flag table.
const EXPECTED_FLAGS: &str = include_str!("../testdata/flags-3.7.tsv");

/// Flags that etcd does not have.
const OWN_FLAGS: [&str; 32] = [
    "kvorum-audit-log",
    "kvorum-audit-exclude",
    "kvorum-backup-url",
    "kvorum-backup-interval",
    "kvorum-backup-keep",
    "kvorum-backup-recipients",
    "kvorum-check",
    "kvorum-checkpoint-pause",
    "kvorum-memory-limit",
    "kvorum-compact-when-full",
    "kvorum-quota-file",
    "kvorum-db-marker",
    "kvorum-digest",
    "kvorum-dashboard",
    "kvorum-disk-timeout",
    "kvorum-join",
    "kvorum-replace-lost",
    "kvorum-accept-joins",
    "kvorum-rejoin-key",
    "kvorum-require-all-founders",
    "kvorum-promote-learners",
    "kvorum-serve-as-learner",
    "kvorum-leader-priority",
    "kvorum-restore",
    "kvorum-restore-to-time",
    "kvorum-restore-to-revision",
    "kvorum-restore-identity",
    "kvorum-restore-chain",
    "kvorum-restore-until",
    "kvorum-recover",
    "kvorum-repair",
    "kvorum-scrub-pause",
];

/// Legacy flags that are accepted but ignored.
const OLD_FLAGS: [&str; 15] = [
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-heartbeat-interval",
    "peer-election-timeout",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
    "test.coverprofile",
    "test.outputdir",
];

fn parse_with_host(
    arguments: &[&str],
    variables: &[(&str, &str)],
    host: Option<IpAddr>,
) -> Result<ParsedConfig, EarlyExit> {
    let arguments: Vec<&OsStr> = arguments.iter().map(OsStr::new).collect();
    let variables: Vec<(OsString, OsString)> = variables
        .iter()
        .map(|(name, value)| (name.into(), value.into()))
        .collect();
    parse_with_default_host(&arguments, &variables, || host)
}

fn parse(arguments: &[&str], variables: &[(&str, &str)]) -> Result<ParsedConfig, EarlyExit> {
    parse_with_host(arguments, variables, None)
}

fn parse_valid(arguments: &[&str]) -> Config {
    let parsed = parse(arguments, &[]);
    parsed
        .unwrap_or_else(|exit| panic!("{arguments:?}: {exit:?}"))
        .config
}

fn to_strings<T: ToString>(values: impl IntoIterator<Item = T>) -> Vec<String> {
    values.into_iter().map(|value| value.to_string()).collect()
}

fn log_messages(lines: &[LogLine]) -> Vec<&str> {
    lines.iter().map(LogLine::message).collect()
}

/// Returns the error in the `failed to verify flags` log line.
fn validation_error(exit: &EarlyExit) -> String {
    assert_eq!(exit.status, STATUS_FAILED, "{exit:?}");
    let line = exit
        .lines
        .iter()
        .find(|line| line.message() == "failed to verify flags");
    let error = line
        .and_then(|line| line.field_value("error"))
        .and_then(|error| error.as_str());
    error.unwrap_or_else(|| panic!("{exit:?}")).to_owned()
}

fn assert_validation_error(arguments: &[&str], error: &str) {
    let exit = parse(arguments, &[]).expect_err("the configuration should be rejected");
    assert_eq!(validation_error(&exit), error, "{arguments:?}");
}

fn assert_usage_error(arguments: &[&str], error: &str) {
    let exit = parse(arguments, &[]).expect_err("the command line should be rejected");
    assert_eq!(exit.status, STATUS_USAGE, "{arguments:?}");
    let (first, usage) = exit
        .stderr
        .split_once('\n')
        .expect("error line followed by usage");
    assert_eq!(first, error, "{arguments:?}");
    assert!(usage.starts_with("Usage:"), "{usage:?}");
}

#[test]
fn flag_table_matches_etcd_flags_and_defaults() {
    let rows: BTreeMap<&str, (&str, &str)> = EXPECTED_FLAGS
        .lines()
        .filter(|line| !line.starts_with('#'))
        .map(|line| {
            let mut columns = line.split('\t');
            let mut next = || columns.next().unwrap_or("");
            (next(), (next(), next()))
        })
        .collect();
    assert_eq!(rows.len(), 113);
    let (own, etcd_flags): (Vec<_>, Vec<_>) =
        flags::all().partition(|flag| flag.name.starts_with("kvorum-"));
    assert_eq!(
        to_strings(own.iter().map(|flag| flag.name)),
        to_strings(OWN_FLAGS)
    );
    let is_from_older_release = |name: &str| {
        let others = [
            "enable-v2",
            "discovery",
            "discovery-proxy",
            "experimental-enable-v2v3",
            "log-package-levels",
            "next-cluster-version-compatible",
        ];
        name.starts_with("proxy") || others.contains(&name)
    };
    let (old, current): (Vec<_>, Vec<_>) = etcd_flags
        .into_iter()
        .filter(|flag| !is_from_older_release(flag.name))
        .partition(|flag| flag.help.is_empty());
    assert_eq!(
        to_strings(old.iter().map(|flag| flag.name)),
        to_strings(OLD_FLAGS)
    );
    let names =
        |names: Vec<&'static str>| names.into_iter().collect::<std::collections::BTreeSet<_>>();
    assert_eq!(
        names(current.iter().map(|flag| flag.name).collect()),
        rows.keys().copied().collect()
    );
    for flag in current {
        let (variable, default) = rows[flag.name];
        // etcd lets every web page read and write.
        let default = if flag.name == "cors" { "" } else { default };
        assert_eq!(flag.env_var_name(), variable);
        let (mut ours, mut expected) = (Config::defaults(), Config::defaults());
        flag.kind.set_default(&mut expected, default);
        assert_eq!(
            format_flag_value(&flag.kind, &mut ours),
            format_flag_value(&flag.kind, &mut expected),
            "{}: {default:?}",
            flag.name
        );
        assert_eq!(flag.default.is_empty(), default.is_empty(), "{}", flag.name);
    }
}

#[test]
fn legacy_flags_are_ignored_with_a_warning() {
    for name in OLD_FLAGS {
        let parsed = parse(&[&format!("--{name}"), &format!("-{name}=x")], &[]).expect(name);
        let notice = parsed
            .notices
            .iter()
            .find(|line| line.field_value("flag").is_some());
        assert_eq!(
            notice.and_then(|line| line.field_value("flag")),
            Some(&name.into())
        );
    }
}

#[test]
fn go_flag_syntax_is_accepted() {
    let config = parse_valid(&[
        "-name=a",
        "--data-dir",
        "d=e",
        "--pre-vote=F",
        "-strict-reconfig-check",
        "--heartbeat-interval",
        "0x10",
        "--quota-backend-bytes=-1",
        "--warning-apply-duration",
        "1m30s",
        "--name",
        "b",
        "--wal-dir=",
    ]);
    assert_eq!(config.name, "b");
    assert_eq!(config.data_dir, "d=e");
    assert!(!config.pre_vote);
    assert!(config.strict_reconfig_check);
    assert_eq!(config.heartbeat_interval_ms, 16);
    assert_eq!(config.quota_bytes(), None);
    assert_eq!(config.warning_apply_duration.to_string(), "1m30s");
}

#[test]
fn command_line_errors_match_go_messages() {
    assert_usage_error(
        &["--no-such-flag"],
        "flag provided but not defined: -no-such-flag",
    );
    assert_usage_error(&["-no-such=1"], "flag provided but not defined: -no-such");
    assert_usage_error(&["---name"], "bad flag syntax: ---name");
    assert_usage_error(&["-=x"], "bad flag syntax: -=x");
    assert_usage_error(&["--name"], "flag needs an argument: -name");
    assert_usage_error(
        &["--pre-vote=yes"],
        "invalid boolean value \"yes\" for -pre-vote: parse error",
    );
    assert_usage_error(
        &["--max-wals=-1"],
        "invalid value \"-1\" for flag -max-wals: parse error",
    );
    assert_usage_error(
        &["--quota-backend-bytes", "9223372036854775808"],
        "invalid value \"9223372036854775808\" for flag -quota-backend-bytes: value out of range",
    );
    assert_usage_error(
        &["--max-concurrent-streams=4294967296"],
        "invalid value \"4294967296\" for flag -max-concurrent-streams: strconv.ParseUint: \
         parsing \"4294967296\": value out of range",
    );
    assert_usage_error(
        &["--grpc-keepalive-timeout=5"],
        "invalid value \"5\" for flag -grpc-keepalive-timeout: parse error",
    );
    assert_usage_error(
        &["--v2-deprecation", "never"],
        "invalid value \"never\" for flag -v2-deprecation: invalid value \"never\"",
    );
    assert_usage_error(
        &["--initial-cluster-state=old"],
        "invalid value \"old\" for flag -initial-cluster-state: invalid value",
    );
    assert_usage_error(
        &["--listen-client-urls=tcp://a:1"],
        "invalid value \"tcp://a:1\" for flag -listen-client-urls: URL scheme must be http, \
         https, unix, or unixs: tcp://a:1",
    );
    assert_usage_error(
        &["--feature-gates=Nonsense=true"],
        "invalid value \"Nonsense=true\" for flag -feature-gates: unrecognized feature gate: \
         Nonsense",
    );
}

#[test]
fn positional_arguments_are_rejected() {
    assert_validation_error(&["start"], "\"start\" is not a valid flag");
    assert_validation_error(&["--pre-vote", "false"], "\"false\" is not a valid flag");
    assert_validation_error(&["--name", "a", "--", "-b"], "\"-b\" is not a valid flag");
    assert_validation_error(&["-"], "\"-\" is not a valid flag");
}

#[test]
fn help_and_version_exit_successfully() {
    for argument in ["-h", "--help", "-help"] {
        let exit = parse(&[argument], &[]).expect_err("help");
        assert_eq!(exit.status, STATUS_OK);
        assert!(exit.stderr.starts_with("Usage:"));
        for flag in flags::all().filter(|flag| !flag.help.is_empty()) {
            assert!(
                exit.stdout.contains(&format!("  --{} '", flag.name)),
                "{}",
                flag.name
            );
        }
    }
    for argument in ["-version", "--version", "--version=true"] {
        let exit = parse(&[argument], &[]).expect_err("version");
        assert_eq!((exit.status, exit.stderr.as_str()), (STATUS_OK, ""));
        assert!(exit.stdout.starts_with("etcd Version: 3.7.1\n"));
    }
}

#[test]
fn environment_variables_set_flags() {
    let variables = [
        ("ETCD_NAME", "a"),
        ("ETCD_WAL_DIR", ""),
        ("ETCD_NO_SUCH", "1"),
        ("ETCD_UNSUPPORTED_ARCH", "amd64"),
        ("ETCD_VERSION", "3.5.0"),
        ("PATH", "/bin"),
    ];
    let parsed = parse(&["--pre-vote=false"], &variables).expect("valid configuration");
    assert_eq!(parsed.config.name, "a");
    assert!(!parsed.config.pre_vote);
    assert_eq!(
        log_messages(&parsed.early_lines),
        [
            "cannot set special environment variable",
            "recognized and used environment variable",
            "unrecognized environment variable",
            "unrecognized environment variable",
        ]
    );
    assert_eq!(
        parsed.early_lines[1].field_value("variable-name"),
        Some(&"ETCD_NAME".into())
    );
    assert_eq!(
        parsed.early_lines[1].field_value("variable-value"),
        Some(&"a".into())
    );
    assert_eq!(
        parsed.early_lines[3].field_value("environment-variable"),
        Some(&"ETCD_NO_SUCH=1".into())
    );
}

#[test]
fn setting_both_flag_and_variable_is_fatal() {
    let exit = parse(&["--name", "a"], &[("ETCD_NAME", "a")]).expect_err("a conflict");
    assert_eq!(exit.status, STATUS_FAILED);
    let line = exit.lines.last().expect("at least one log line");
    assert_eq!(line.level(), kvorum_logging::LogLevel::Fatal);
    assert_eq!(
        line.message(),
        "conflicting environment variable is shadowed by corresponding command-line flag (either \
         unset environment variable or disable flag))"
    );
    assert_eq!(
        line.field_value("environment-variable"),
        Some(&"ETCD_NAME".into())
    );
}

#[test]
fn invalid_variable_error_names_the_variable() {
    let exit = parse(&[], &[("ETCD_MAX_WALS", "many")]).expect_err("a bad variable");
    assert_eq!(
        validation_error(&exit),
        "invalid value \"many\" for ETCD_MAX_WALS: parse error"
    );
}

#[test]
fn lists_of_urls_are_sorted_and_unique() {
    let config = parse_valid(&[
        "--listen-client-urls=http://127.0.0.1:2,http://127.0.0.1:1,http://127.0.0.1:2",
        "--advertise-client-urls=http://127.0.0.1:1",
        "--listen-peer-urls=",
        "--log-outputs=stdout,stderr,stdout",
    ]);
    let urls = ["http://127.0.0.1:1", "http://127.0.0.1:2"];
    assert_eq!(to_strings(&config.listen_client_urls), urls);
    assert_eq!(
        to_strings(&config.listen_peer_urls),
        ["http://localhost:2380"]
    );
    let outputs: Vec<_> = config.log.outputs.iter().collect();
    assert_eq!(outputs, ["stderr", "stdout"]);
}

#[test]
fn string_lists_drop_empty_items() {
    let config = parse_valid(&[
        "--host-whitelist=\"a\", b,",
        "--peer-cert-allowed-cn=,c,,d",
        "--log-outputs=stderr, /var/log/etcd.log,",
    ]);
    assert_eq!(to_strings(&config.host_whitelist), ["a", "b"]);
    assert_eq!(config.peer_tls.allowed_cns, ["c", "d"]);
    let outputs = ["/var/log/etcd.log", "stderr"].map(OsString::from);
    assert_eq!(config.log.outputs, outputs.into());
}

#[test]
fn invalid_configurations_get_etcd_errors() {
    assert_validation_error(
        &["--listen-client-urls=http://127.0.0.1:1"],
        "--advertise-client-urls is required when --listen-client-urls is set explicitly",
    );
    assert_validation_error(
        &["--listen-peer-urls=http://example.com:1"],
        "expected IP in URL for binding (http://example.com:1)",
    );
    assert_validation_error(
        &["--initial-advertise-peer-urls=http://:1"],
        "--initial-advertise-peer-urls \"http://:1\" must be \"host:port\" (unexpected empty host \
         (http://:1))",
    );
    assert_validation_error(
        &["--advertise-client-urls=http://:1"],
        "--advertise-client-urls \"http://:1\" must be in the format \"host:port\", \
         \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" (unexpected empty host (http://:1))",
    );
    assert_validation_error(
        &["--discovery-srv=a.b", "--initial-cluster=a=http://h:1"],
        "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
         \"discovery-endpoints\" or \"discovery-srv\"",
    );
    assert_validation_error(
        &["--discovery-token=x"],
        "both --discovery-token and --discovery-endpoints must be set",
    );
    assert_validation_error(
        &["--heartbeat-interval=0"],
        "--heartbeat-interval must be >0 (set to 0ms)",
    );
    assert_validation_error(
        &["--election-timeout=0"],
        "--election-timeout must be >0 (set to 0ms)",
    );
    assert_validation_error(
        &["--election-timeout=100"],
        "--election-timeout[100ms] should be at least as 5 times as --heartbeat-interval[100ms]",
    );
    assert_validation_error(
        &["--election-timeout=50001"],
        "--election-timeout[50001ms] is too long, and should be set less than 50000ms",
    );
    assert_validation_error(
        &["--auto-compaction-mode=x"],
        "unknown auto-compaction-mode \"x\"",
    );
    assert_validation_error(
        &["--auto-compaction-retention=soon"],
        "error parsing CompactionRetention: time: invalid duration \"soon\"",
    );
    assert_validation_error(
        &["--compact-hash-check-time=0s"],
        "--compact-hash-check-time must be >0 (set to 0s)",
    );
    assert_validation_error(&["--logger=x"], "unknown logger option \"x\"");
    assert_validation_error(&["--log-level=loud"], "unrecognized level: \"loud\"");
    assert_validation_error(
        &["--log-outputs=default,stdout"],
        "multi logoutput for \"default\" is not supported yet",
    );
    assert_validation_error(
        &["--enable-log-rotation"],
        "--log-outputs requires a single file path when --log-rotate-config-json is defined",
    );
    assert_validation_error(
        &["--feature-gates=LeaseCheckpointPersist=true"],
        "enabling feature gate LeaseCheckpointPersist requires enabling feature gate \
         LeaseCheckpoint",
    );
    let tracing = "--enable-distributed-tracing";
    assert_validation_error(
        &[tracing, "--distributed-tracing-sampling-rate=-1"],
        "distributed tracing configurition is not valid: (tracing sampling rate must be positive)",
    );
    assert_validation_error(
        &[tracing, "--distributed-tracing-sampling-rate=1000001"],
        "distributed tracing configurition is not valid: (tracing sampling rate must be less than \
         1000000)",
    );
}

#[test]
fn inconsistent_tls_flags_are_rejected() {
    assert_validation_error(
        &["--listen-metrics-urls=https://127.0.0.1:1"],
        "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
    );
    assert_validation_error(
        &[
            "--listen-client-urls=https://127.0.0.1:1",
            "--advertise-client-urls=https://127.0.0.1:1",
        ],
        "TLS key/cert (--cert-file, --key-file) must be provided for client url \
         https://127.0.0.1:1 with HTTPS scheme",
    );
    assert_validation_error(
        &["--listen-peer-urls=https://127.0.0.1:1"],
        "cannot listen on TLS for 127.0.0.1:1: KeyFile and CertFile are not presented",
    );
    assert_validation_error(
        &["--listen-client-http-urls=http://localhost:2379"],
        "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url \
         http://localhost:2379",
    );
    assert_validation_error(
        &["--cert-file=f"],
        "KeyFile and CertFile must both be present[key: , cert: f]",
    );
    assert_validation_error(
        &["--auto-tls", "--client-cert-auth"],
        "--client-cert-auth cannot be used with --auto-tls, which does not verify clients; use --cert-file and --key-file",
    );
    assert_validation_error(
        &["--peer-client-key-file=f"],
        "ClientKeyFile and ClientCertFile must both be present or both absent: key: f, cert: ]",
    );
    assert_validation_error(
        &[
            "--peer-cert-allowed-cn=a",
            "--peer-cert-allowed-hostname=b,c",
        ],
        "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[a], hostnames=[b c])",
    );
    assert_validation_error(
        &["--tls-min-version=TLS1.1"],
        "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)",
    );
    assert_validation_error(
        &["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
        "min version (TLS1.3) is greater than max version (TLS1.2)",
    );
    assert_validation_error(
        &["--tls-min-version=TLS1.3", "--cipher-suites=a"],
        "cipher suites cannot be configured when only TLS1.3 is enabled",
    );
    assert_validation_error(
        &["--cipher-suites=TLS_AES_128_GCM_SHA256,TLS_NO"],
        "unexpected TLS cipher suite \"TLS_NO\"",
    );
    assert_validation_error(
        &["--peer-auto-tls", "--self-signed-cert-validity=0"],
        "selfSignedCertValidity is invalid,it should be greater than 0",
    );
    assert_validation_error(
        &["--cipher-suites=TLS_RSA_WITH_AES_128_GCM_SHA256"],
        "none of the configured TLS cipher suites is supported (the first is \
         \"TLS_RSA_WITH_AES_128_GCM_SHA256\"): each lacks forward secrecy or uses a weak cipher; \
         add an ECDHE suite with GCM or CHACHA20",
    );
}

#[test]
fn changing_an_ignored_flag_logs_a_warning() {
    let parsed = parse(
        &[
            "--name=a",
            "--backend-batch-limit=5",
            "--max-wals=5",
            "--corrupt-check-time=2s",
            "--raft-write-timeout=9s",
            "--feature-gates=AllBeta=false",
        ],
        &[],
    );
    let notices = parsed.expect("valid configuration").notices;
    let named = |what: &str| -> Vec<String> {
        let values = notices.iter().filter_map(|line| line.field_value(what));
        to_strings(values.filter_map(|value| value.as_str()))
    };
    assert_eq!(
        named("flag"),
        ["backend-batch-limit", "raft-write-timeout",]
    );
    assert_eq!(
        named("gate"),
        ["FastLeaseKeepAlive", "TxnModeWriteWithSharedBuffer"]
    );
}

#[test]
fn peer_source_address_is_first_routable_advertised_ip() {
    let check = |gate: bool, urls: &str, expected: &str| {
        let gate = format!("--feature-gates=SetMemberLocalAddr={gate}");
        let urls = format!("--initial-advertise-peer-urls={urls}");
        let parsed = parse(&["--name=a", &gate, &urls], &[]).expect("valid configuration");
        assert_eq!(
            parsed.config.peer_source_address(),
            expected.parse().ok(),
            "{urls}"
        );
    };
    check(true, "http://127.0.0.1:1,http://192.0.2.7:1", "192.0.2.7");
    check(true, "http://[2001:db8::7]:1", "2001:db8::7");
    check(true, "http://localhost:1,http://[::1]:1", "");
    check(false, "http://192.0.2.7:1", "");
}

#[test]
fn supported_flags_log_no_warning() {
    let parsed = parse(
        &[
            "--name=a",
            "--cors=http://a:80",
            "--host-whitelist=a",
            "--snapshot-count=10",
            "--snapshot-catchup-entries=5",
            "--compaction-batch-limit=10",
            "--compaction-sleep-interval=1ms",
            "--auto-compaction-mode=revision",
            "--auto-compaction-retention=1000",
        ],
        &[],
    );
    let parsed = parsed.expect("valid configuration");
    assert!(
        parsed
            .notices
            .iter()
            .all(|line| line.field_value("flag").is_none())
    );
    assert_eq!(parsed.config.compaction_step_records(), 10);
    let steps =
        |limit: &str| parse_valid(&["--compaction-batch-limit", limit]).compaction_step_records();
    assert_eq!((steps("0"), steps("-1")), (1000, usize::MAX));
}

#[test]
fn deprecated_flags_warn_and_v2_deprecation_value_is_ignored() {
    let parsed = parse(&["--max-snapshots=5", "--v2-deprecation=gone"], &[]);
    let parsed = parsed.expect("valid configuration");
    assert_eq!(parsed.config.v2_deprecation, "write-only");
    let messages = log_messages(&parsed.notices);
    for text in [
        "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.",
        "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is \
         enforced, ignoring user input.",
    ] {
        assert!(messages.contains(&text), "{messages:?}");
    }
}

#[test]
fn name_without_initial_cluster_forms_single_member_cluster() {
    let config = parse_valid(&["--name=a"]);
    assert_eq!(config.initial_cluster, "a=http://localhost:2380");
    assert_eq!(config.data_dir, "a.etcd");
    assert_eq!(
        config
            .validated_founding_members()
            .expect("one member")
            .len(),
        1
    );
}

#[test]
fn wildcard_listener_advertises_the_default_host() {
    let host = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 7));
    let arguments = [
        "--name=a",
        "--listen-peer-urls=http://0.0.0.0:7",
        "--data-dir=d",
    ];
    let parsed = parse_with_host(&arguments, &[], Some(host)).expect("valid configuration");
    assert_eq!(
        to_strings(&parsed.config.initial_advertise_peer_urls),
        ["http://10.0.0.7:7"]
    );
    assert_eq!(
        to_strings(&parsed.config.advertise_client_urls),
        ["http://localhost:2379"]
    );
    assert_eq!(parsed.config.initial_cluster, "a=http://10.0.0.7:7");
    let line = parsed.notices.last().expect("at least one log line");
    assert_eq!(line.message(), "detected default host for advertise");
}

#[test]
fn peer_listen_port_zero_is_accepted() {
    let config = parse_valid(&["--listen-peer-urls=http://127.0.0.1:0"]);
    assert_eq!(config.listen_peer_urls[0].port(), "0");
    assert_eq!(
        config
            .validated_founding_members()
            .expect("one member")
            .len(),
        1
    );
}

#[test]
fn raft_read_timeout_is_raised_to_the_minimum() {
    let parsed = parse(&["--raft-read-timeout=1s"], &[]).expect("valid configuration");
    assert_eq!(parsed.config.raft_read_timeout.to_string(), "5s");
    assert_eq!(
        log_messages(&parsed.early_lines),
        ["raft-read-timeout increased to minimum value: 5s"]
    );
}

#[test]
fn startup_log_line_shows_the_configuration() {
    let config = parse_valid(&["--snapshot-catchup-entries=1000"]);
    let line = config.startup_log_line(false);
    assert_eq!(line.message(), "starting an etcd server");
    for (field, value) in [
        ("etcd-version", serde_json::json!("3.7.1")),
        ("snapshot-catchup-entries", serde_json::json!(1000)),
        ("v2-deprecation", serde_json::json!("write-only")),
        ("quota-backend-bytes", serde_json::json!(2_147_483_648_u64)),
        ("election-timeout", serde_json::json!("1s")),
        (
            "listen-client-urls",
            serde_json::json!(["http://localhost:2379"]),
        ),
        (
            "initial-cluster",
            serde_json::json!("default=http://localhost:2380"),
        ),
    ] {
        assert_eq!(line.field_value(field), Some(&value), "{field}");
    }
}

/// A directory name that is not valid UTF-8.
const LATIN_1: &[u8] = b"caf\xe9";

#[test]
fn paths_need_not_be_utf8() {
    let path = OsStr::from_bytes(LATIN_1);
    let flag = |name: &str| OsString::from_vec([name.as_bytes(), b"=", LATIN_1].concat());
    let arguments = [
        flag("--data-dir"),
        "--wal-dir".into(),
        path.to_owned(),
        flag("--peer-trusted-ca-file"),
        flag("--log-outputs=stderr,"),
    ];
    let arguments: Vec<&OsStr> = arguments.iter().map(OsString::as_os_str).collect();
    let config = parse_with_default_host(&arguments, &[], || None)
        .expect("valid configuration")
        .config;
    assert_eq!((&*config.data_dir, &*config.wal_dir), (path, path));
    assert_eq!(config.peer_tls.trusted_ca_file, path);
    let variables = [("ETCD_DATA_DIR".into(), path.to_owned())];
    let config = parse_with_default_host(&[], &variables, || None)
        .expect("valid configuration")
        .config;
    assert_eq!(config.data_dir, path);
}

#[test]
fn non_path_flags_reject_invalid_utf8() {
    let value = OsStr::from_bytes(LATIN_1);
    for flag in [
        "name",
        "initial-cluster-token",
        "listen-peer-urls",
        "snapshot-count",
    ] {
        let name = format!("--{flag}");
        let exit =
            parse_with_default_host(&[OsStr::new(&name), value], &[], || None).expect_err(flag);
        let error = format!("invalid value \"caf\\xE9\" for flag -{flag}: not valid UTF-8\n");
        assert!(exit.stderr.starts_with(&error), "{}", exit.stderr);
    }
    let exit = parse_with_default_host(&[], &[("ETCD_NAME".into(), value.to_owned())], || None)
        .expect_err("the name is not UTF-8");
    assert_eq!(
        validation_error(&exit),
        "invalid value \"caf\\xE9\" for ETCD_NAME: not valid UTF-8"
    );
}

#[test]
fn nonexistent_paths_with_stray_characters_are_rejected() {
    for (path, reason) in [
        ("\"/var/lib/etcd\"", "surrounding quotes"),
        ("'d'", "surrounding quotes"),
        ("d\r", "a trailing carriage return"),
        (" d", "leading or trailing whitespace"),
        ("/var/lib/etcd # the disk", "a trailing comment"),
    ] {
        let exit = parse(&[], &[("ETCD_DATA_DIR", path)]).expect_err(path);
        let error = format!(
            "invalid value {path:?} for ETCD_DATA_DIR: the path does not exist and looks mistyped: it has {reason}"
        );
        assert_eq!(validation_error(&exit), error);
    }
    assert_validation_error(
        &["--name=a\r"],
        "--name \"a\\r\" has a trailing carriage return, which would end up in the default data \
         directory's name; fix the name or set --data-dir",
    );
    let quoted = parse_valid(&["--name='a'", "--data-dir=d"]);
    assert_eq!(quoted.name, "a");
    quoted
        .validated_founding_members()
        .expect("unquoted name is in the initial cluster");
    let scratch = TempDir::new().expect("create temporary directory");
    let path = scratch.path().join("d ").display().to_string();
    std::fs::create_dir(&path).expect("create directory");
    assert_eq!(
        parse_valid(&["--data-dir", &path]).data_dir,
        OsStr::new(&path)
    );
}

#[test]
fn misspelled_variable_is_rejected_unless_the_correct_one_is_set() {
    for (variable, right) in [
        ("ETCD_DATA-DIR", "ETCD_DATA_DIR"),
        ("ETCD_data_dir", "ETCD_DATA_DIR"),
        ("etcd_data_dir", "ETCD_DATA_DIR"),
        ("ETCD_DATADIR", "ETCD_DATA_DIR"),
        ("ETCD_DATA_DRI", "ETCD_DATA_DIR"),
        ("ETCD_Name", "ETCD_NAME"),
        ("ETCD_CLIENT_CERT_AUHT", "ETCD_CLIENT_CERT_AUTH"),
        ("ETCD_PEER_CERT_ALOWED_CN", "ETCD_PEER_CERT_ALLOWED_CN"),
        ("ETCD_INITIAL_CLUSTER_STAET", "ETCD_INITIAL_CLUSTER_STATE"),
        ("ETCD_KVORUM_BACKUP_ULR", "ETCD_KVORUM_BACKUP_URL"),
        ("ETCD_QUORUM_BACKUP_URL", "ETCD_KVORUM_BACKUP_URL"),
        ("KVORUM_BACKUP_URL", "ETCD_KVORUM_BACKUP_URL"),
        ("ETCD_CONFIG-FILE", "ETCD_CONFIG_FILE"),
        ("ETCD_INITIAL-CLUSTER", "ETCD_INITIAL_CLUSTER"),
    ] {
        let exit = parse(&[], &[(variable, "x")]).expect_err(variable);
        let error =
            format!("environment variable {variable:?} is not recognized; did you mean {right}?");
        assert_eq!(validation_error(&exit), error);
    }
    assert!(parse(&[], &[("ETCD_KVORUM_BACKUP_RETENTION", "720h")]).is_err());
    let variables = [("ETCD_DATA_DIR", "right"), ("ETCD_data_dir", "wrong")];
    let parsed = parse(&["--name=a"], &variables).expect("valid configuration");
    assert_eq!(parsed.config.data_dir, "right");
}

#[test]
fn unrelated_etcd_variables_only_cause_warnings() {
    let variables = [
        // Kubernetes and Docker define these for a service named "etcd".
        ("ETCD_SERVICE_HOST", "10.0.0.1"),
        ("ETCD_SERVICE_PORT", "2379"),
        ("ETCD_SERVICE_PORT_CLIENT", "2379"),
        ("ETCD_PORT", "tcp://10.0.0.1:2379"),
        ("ETCD_PORT_2379_TCP", "tcp://10.0.0.1:2379"),
        ("ETCD_PORT_2379_TCP_ADDR", "10.0.0.1"),
        ("ETCD_KVORUM_PORT", "tcp://10.0.0.1:2379"),
        // Container images and scripts define variables like this one.
        ("ETCD_VER", "v3.7.1"),
        ("ETCD_BASE_DIR", "/opt"),
        ("ETCD_CONF_FILE", "/opt/etcd.yaml"),
        ("ETCD_ROOT_PASSWORD", "x"),
        ("ETCD_CA_FILE", "ca.pem"),
        ("ETCD_DATA-DIR", ""),
    ];
    let parsed = parse(&["--name=a"], &variables).expect("valid configuration");
    let unrecognized = "unrecognized environment variable";
    let named = log_messages(&parsed.early_lines)
        .into_iter()
        .filter(|text| *text == unrecognized);
    assert_eq!(named.count(), variables.len());
}

#[test]
fn help_explains_variables_and_precedence() {
    let exit = parse(&["--help"], &[]).expect_err("help");
    for text in [
        "--data-dir is ETCD_DATA_DIR",
        "Order of precedence: configuration file",
    ] {
        assert!(exit.stderr.contains(text), "{text}");
    }
}
