//! Tests that parse complete configurations.

mod files;

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};

use super::flags;
use super::settings::Config;
use super::{Exit, Parsed, STATUS_FAILED, STATUS_OK, STATUS_USAGE, parse_on};
use kvorum_logging::Line;
use tempfile::TempDir;

/// etcd's flags, variables and defaults, maintained independently of the flag table.
const EXPECTED_FLAGS: &str = include_str!("../testdata/flags-3.7.tsv");

/// Flags that etcd does not have.
const OWN_FLAGS: [&str; 5] = [
    "experimental-kvorum-checkpoint-pause",
    "experimental-kvorum-digest",
    "experimental-kvorum-dashboard",
    "experimental-kvorum-promote-learners",
    "experimental-kvorum-scrub-pause",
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

fn parse_with(
    arguments: &[&str],
    variables: &[(&str, &str)],
    host: Option<IpAddr>,
) -> Result<Parsed, Exit> {
    let arguments: Vec<&OsStr> = arguments.iter().map(OsStr::new).collect();
    let variables: Vec<(OsString, OsString)> = variables
        .iter()
        .map(|(name, value)| (name.into(), value.into()))
        .collect();
    parse_on(&arguments, &variables, host)
}

fn parse(arguments: &[&str], variables: &[(&str, &str)]) -> Result<Parsed, Exit> {
    parse_with(arguments, variables, None)
}

fn config(arguments: &[&str]) -> Config {
    let parsed = parse(arguments, &[]);
    parsed
        .unwrap_or_else(|exit| panic!("{arguments:?}: {exit:?}"))
        .config
}

fn texts<T: ToString>(values: impl IntoIterator<Item = T>) -> Vec<String> {
    values.into_iter().map(|value| value.to_string()).collect()
}

fn messages(lines: &[Line]) -> Vec<&str> {
    lines.iter().map(Line::message).collect()
}

/// Returns the error in the `failed to verify flags` log line.
fn refusal(exit: &Exit) -> String {
    assert_eq!(exit.status, STATUS_FAILED, "{exit:?}");
    let line = exit
        .lines
        .iter()
        .find(|line| line.message() == "failed to verify flags");
    let error = line
        .and_then(|line| line.value("error"))
        .and_then(|error| error.as_str());
    error.unwrap_or_else(|| panic!("{exit:?}")).to_owned()
}

fn check_refused(arguments: &[&str], error: &str) {
    let exit = parse(arguments, &[]).expect_err("the configuration should be rejected");
    assert_eq!(refusal(&exit), error, "{arguments:?}");
}

fn check_usage(arguments: &[&str], error: &str) {
    let exit = parse(arguments, &[]).expect_err("the command line should be rejected");
    assert_eq!(exit.status, STATUS_USAGE, "{arguments:?}");
    let (first, usage) = exit.stderr.split_once('\n').expect("error line followed by usage");
    assert_eq!(first, error, "{arguments:?}");
    assert!(usage.starts_with("Usage:"), "{usage:?}");
}

#[test]
fn the_table_holds_every_flag_of_the_release() {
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
        flags::all().partition(|flag| flag.name.starts_with("experimental-kvorum-"));
    assert_eq!(texts(own.iter().map(|flag| flag.name)), texts(OWN_FLAGS));
    let is_v2 = |name| ["enable-v2", "discovery", "discovery-proxy"].contains(&name);
    let (old, current): (Vec<_>, Vec<_>) = etcd_flags
        .into_iter()
        .filter(|flag| !is_v2(flag.name))
        .partition(|flag| flag.help.is_empty());
    assert_eq!(texts(old.iter().map(|flag| flag.name)), texts(OLD_FLAGS));
    let names =
        |names: Vec<&'static str>| names.into_iter().collect::<std::collections::BTreeSet<_>>();
    assert_eq!(
        names(current.iter().map(|flag| flag.name).collect()),
        rows.keys().copied().collect()
    );
    for flag in current {
        let (variable, default) = rows[flag.name];
        assert_eq!(flag.variable(), variable);
        let (mut ours, mut expected) = (Config::defaults(), Config::defaults());
        flag.kind.set_default(&mut expected, default);
        assert!(
            flag.kind.is_same(&mut ours, &mut expected),
            "{}: {default:?}",
            flag.name
        );
        assert_eq!(flag.default.is_empty(), default.is_empty(), "{}", flag.name);
    }
}

#[test]
fn old_flags_are_read_and_forgotten() {
    for name in OLD_FLAGS {
        let parsed = parse(&[&format!("--{name}"), &format!("-{name}=x")], &[]).expect(name);
        let notice = parsed
            .notices
            .iter()
            .find(|line| line.value("flag").is_some());
        assert_eq!(
            notice.and_then(|line| line.value("flag")),
            Some(&name.into())
        );
    }
}

#[test]
fn flags_are_written_the_way_of_go() {
    let config = config(&[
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
fn bad_command_lines_print_the_texts_of_go() {
    check_usage(
        &["--no-such-flag"],
        "flag provided but not defined: -no-such-flag",
    );
    check_usage(&["-no-such=1"], "flag provided but not defined: -no-such");
    check_usage(&["---name"], "bad flag syntax: ---name");
    check_usage(&["-=x"], "bad flag syntax: -=x");
    check_usage(&["--name"], "flag needs an argument: -name");
    check_usage(
        &["--pre-vote=yes"],
        "invalid boolean value \"yes\" for -pre-vote: parse error",
    );
    check_usage(
        &["--max-wals=-1"],
        "invalid value \"-1\" for flag -max-wals: parse error",
    );
    check_usage(
        &["--quota-backend-bytes", "9223372036854775808"],
        "invalid value \"9223372036854775808\" for flag -quota-backend-bytes: value out of range",
    );
    check_usage(
        &["--max-concurrent-streams=4294967296"],
        "invalid value \"4294967296\" for flag -max-concurrent-streams: strconv.ParseUint: \
         parsing \"4294967296\": value out of range",
    );
    check_usage(
        &["--grpc-keepalive-timeout=5"],
        "invalid value \"5\" for flag -grpc-keepalive-timeout: parse error",
    );
    check_usage(
        &["--v2-deprecation", "not-yet"],
        "invalid value \"not-yet\" for flag -v2-deprecation: invalid value \"not-yet\"",
    );
    check_usage(
        &["--initial-cluster-state=old"],
        "invalid value \"old\" for flag -initial-cluster-state: invalid value",
    );
    check_usage(
        &["--listen-client-urls=tcp://a:1"],
        "invalid value \"tcp://a:1\" for flag -listen-client-urls: URL scheme must be http, \
         https, unix, or unixs: tcp://a:1",
    );
    check_usage(
        &["--feature-gates=Nonsense=true"],
        "invalid value \"Nonsense=true\" for flag -feature-gates: unrecognized feature gate: \
         Nonsense",
    );
}

#[test]
fn stray_words_are_refused() {
    check_refused(&["start"], "\"start\" is not a valid flag");
    check_refused(&["--pre-vote", "false"], "\"false\" is not a valid flag");
    check_refused(&["--name", "a", "--", "-b"], "\"-b\" is not a valid flag");
    check_refused(&["-"], "\"-\" is not a valid flag");
}

#[test]
fn help_and_version_end_with_success() {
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
fn variables_stand_in_for_flags() {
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
        messages(&parsed.early),
        [
            "cannot set special environment variable",
            "recognized and used environment variable",
            "unrecognized environment variable",
            "unrecognized environment variable",
        ]
    );
    assert_eq!(
        parsed.early[1].value("variable-name"),
        Some(&"ETCD_NAME".into())
    );
    assert_eq!(parsed.early[1].value("variable-value"), Some(&"a".into()));
    assert_eq!(
        parsed.early[3].value("environment-variable"),
        Some(&"ETCD_NO_SUCH=1".into())
    );
}

#[test]
fn a_variable_beside_its_flag_is_fatal() {
    let exit = parse(&["--name", "a"], &[("ETCD_NAME", "a")]).expect_err("a conflict");
    assert_eq!(exit.status, STATUS_FAILED);
    let line = exit.lines.last().expect("at least one log line");
    assert_eq!(line.level(), kvorum_logging::Level::Fatal);
    assert_eq!(
        line.message(),
        "conflicting environment variable is shadowed by corresponding command-line flag (either \
         unset environment variable or disable flag))"
    );
    assert_eq!(
        line.value("environment-variable"),
        Some(&"ETCD_NAME".into())
    );
}

#[test]
fn a_bad_variable_is_named() {
    let exit = parse(&[], &[("ETCD_MAX_WALS", "many")]).expect_err("a bad variable");
    assert_eq!(
        refusal(&exit),
        "invalid value \"many\" for ETCD_MAX_WALS: parse error"
    );
}

#[test]
fn lists_of_urls_are_sorted_and_unique() {
    let config = config(&[
        "--listen-client-urls=http://127.0.0.1:2,http://127.0.0.1:1,http://127.0.0.1:2",
        "--advertise-client-urls=http://127.0.0.1:1",
        "--listen-peer-urls=",
        "--log-outputs=stdout,stderr,stdout",
    ]);
    let urls = ["http://127.0.0.1:1", "http://127.0.0.1:2"];
    assert_eq!(texts(&config.listen_client_urls), urls);
    assert_eq!(texts(&config.listen_peer_urls), ["http://localhost:2380"]);
    let outputs: Vec<_> = config.log.outputs.iter().collect();
    assert_eq!(outputs, ["stderr", "stdout"]);
}

#[test]
fn lists_of_texts_have_no_empty_items() {
    let config = config(&[
        "--host-whitelist=\"a\", b,",
        "--peer-cert-allowed-cn=,c,,d",
        "--log-outputs=stderr, /var/log/etcd.log,",
    ]);
    assert_eq!(texts(&config.host_whitelist), ["a", "b"]);
    assert_eq!(config.peer_tls.allowed_cns, ["c", "d"]);
    let outputs = ["/var/log/etcd.log", "stderr"].map(OsString::from);
    assert_eq!(config.log.outputs, outputs.into());
}

#[test]
fn wrong_configurations_are_refused_with_the_texts_of_etcd() {
    check_refused(
        &["--listen-client-urls=http://127.0.0.1:1"],
        "--advertise-client-urls is required when --listen-client-urls is set explicitly",
    );
    check_refused(
        &["--listen-peer-urls=http://example.com:1"],
        "expected IP in URL for binding (http://example.com:1)",
    );
    check_refused(
        &["--initial-advertise-peer-urls=http://:1"],
        "--initial-advertise-peer-urls \"http://:1\" must be \"host:port\" (unexpected empty host \
         (http://:1))",
    );
    check_refused(
        &["--advertise-client-urls=http://:1"],
        "--advertise-client-urls \"http://:1\" must be in the format \"host:port\", \
         \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" (unexpected empty host (http://:1))",
    );
    check_refused(
        &["--discovery-srv=a.b", "--initial-cluster=a=http://h:1"],
        "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
         \"discovery-endpoints\" or \"discovery-srv\"",
    );
    check_refused(
        &["--discovery-token=x"],
        "both --discovery-token and --discovery-endpoints must be set",
    );
    check_refused(
        &["--heartbeat-interval=0"],
        "--heartbeat-interval must be >0 (set to 0ms)",
    );
    check_refused(
        &["--election-timeout=0"],
        "--election-timeout must be >0 (set to 0ms)",
    );
    check_refused(
        &["--election-timeout=100"],
        "--election-timeout[100ms] should be at least as 5 times as --heartbeat-interval[100ms]",
    );
    check_refused(
        &["--election-timeout=50001"],
        "--election-timeout[50001ms] is too long, and should be set less than 50000ms",
    );
    check_refused(
        &["--auto-compaction-mode="],
        "undefined auto-compaction-mode",
    );
    check_refused(
        &["--auto-compaction-mode=x"],
        "unknown auto-compaction-mode \"x\"",
    );
    check_refused(
        &["--auto-compaction-retention=soon"],
        "error parsing CompactionRetention: time: invalid duration \"soon\"",
    );
    check_refused(
        &["--compact-hash-check-time=0s"],
        "--compact-hash-check-time must be >0 (set to 0s)",
    );
    check_refused(
        &["--logger=capnslog"],
        "--logger=capnslog is removed in v3.5",
    );
    check_refused(&["--logger=x"], "unknown logger option \"x\"");
    check_refused(&["--log-level=loud"], "unrecognized level: \"loud\"");
    check_refused(
        &["--log-outputs=default,stdout"],
        "multi logoutput for \"default\" is not supported yet",
    );
    check_refused(
        &["--enable-log-rotation"],
        "--log-outputs requires a single file path when --log-rotate-config-json is defined",
    );
    check_refused(
        &["--discovery-fallback=proxy"],
        "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"",
    );
    check_refused(
        &["--feature-gates=LeaseCheckpointPersist=true"],
        "enabling feature gate LeaseCheckpointPersist requires enabling feature gate \
         LeaseCheckpoint",
    );
    let tracing = "--enable-distributed-tracing";
    check_refused(
        &[tracing, "--distributed-tracing-sampling-rate=-1"],
        "distributed tracing configurition is not valid: (tracing sampling rate must be positive)",
    );
    check_refused(
        &[tracing, "--distributed-tracing-sampling-rate=1000001"],
        "distributed tracing configurition is not valid: (tracing sampling rate must be less than \
         1000000)",
    );
}

#[test]
fn tls_that_contradicts_itself_is_refused_with_the_texts_of_etcd() {
    check_refused(
        &["--listen-metrics-urls=https://127.0.0.1:1"],
        "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
    );
    check_refused(
        &[
            "--listen-client-urls=https://127.0.0.1:1",
            "--advertise-client-urls=https://127.0.0.1:1",
        ],
        "TLS key/cert (--cert-file, --key-file) must be provided for client url \
         https://127.0.0.1:1 with HTTPS scheme",
    );
    check_refused(
        &["--listen-peer-urls=https://127.0.0.1:1"],
        "cannot listen on TLS for 127.0.0.1:1: KeyFile and CertFile are not presented",
    );
    check_refused(
        &["--listen-client-http-urls=http://localhost:2379"],
        "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url \
         http://localhost:2379",
    );
    check_refused(
        &["--cert-file=f"],
        "KeyFile and CertFile must both be present[key: , cert: f]",
    );
    check_refused(
        &["--auto-tls", "--client-cert-auth"],
        "--client-cert-auth cannot be used with --auto-tls, which does not verify clients; use --cert-file and --key-file",
    );
    check_refused(
        &["--peer-client-key-file=f"],
        "ClientKeyFile and ClientCertFile must both be present or both absent: key: f, cert: ]",
    );
    check_refused(
        &[
            "--peer-cert-allowed-cn=a",
            "--peer-cert-allowed-hostname=b,c",
        ],
        "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[a], hostnames=[b c])",
    );
    check_refused(
        &["--tls-min-version=TLS1.1"],
        "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)",
    );
    check_refused(
        &["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
        "min version (TLS1.3) is greater than max version (TLS1.2)",
    );
    check_refused(
        &["--tls-min-version=TLS1.3", "--cipher-suites=a"],
        "cipher suites cannot be configured when only TLS1.3 is enabled",
    );
    check_refused(
        &["--cipher-suites=TLS_AES_128_GCM_SHA256,TLS_NO"],
        "unexpected TLS cipher suite \"TLS_NO\"",
    );
    check_refused(
        &["--peer-auto-tls", "--self-signed-cert-validity=0"],
        "selfSignedCertValidity is invalid,it should be greater than 0",
    );
    check_refused(
        &["--cipher-suites=TLS_RSA_WITH_AES_128_GCM_SHA256"],
        "TLS cipher suite \"TLS_RSA_WITH_AES_128_GCM_SHA256\" is not supported by this release: it has no forward \
         secrecy or its cipher has been broken",
    );
}

#[test]
fn flags_without_effect_are_named_when_they_are_changed() {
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
        let values = notices.iter().filter_map(|line| line.value(what));
        texts(values.filter_map(|value| value.as_str()))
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
fn local_address_is_the_first_routable_ip_of_the_advertised_peer_urls() {
    let check = |gate: bool, urls: &str, expected: &str| {
        let gate = format!("--feature-gates=SetMemberLocalAddr={gate}");
        let urls = format!("--initial-advertise-peer-urls={urls}");
        let parsed = parse(&["--name=a", &gate, &urls], &[]).expect("valid configuration");
        assert_eq!(
            parsed.config.local_address(),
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
fn flags_that_work_bring_no_notice() {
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
            .all(|line| line.value("flag").is_none())
    );
    assert_eq!(parsed.config.compaction_step_records(), 10);
    let steps =
        |limit: &str| config(&["--compaction-batch-limit", limit]).compaction_step_records();
    assert_eq!((steps("0"), steps("-1")), (1000, usize::MAX));
}

#[test]
fn deprecated_flags_are_warned_of_and_enforced() {
    let parsed = parse(&["--max-snapshots=5", "--v2-deprecation=gone"], &[]);
    let parsed = parsed.expect("valid configuration");
    assert_eq!(parsed.config.v2_deprecation, "write-only");
    let messages = messages(&parsed.notices);
    for text in [
        "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.",
        "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is \
         enforced, ignoring user input.",
    ] {
        assert!(messages.contains(&text), "{messages:?}");
    }
}

#[test]
fn a_name_alone_founds_its_own_cluster() {
    let config = config(&["--name=a"]);
    assert_eq!(config.initial_cluster, "a=http://localhost:2380");
    assert_eq!(config.data_dir, "a.etcd");
    assert_eq!(config.founding_members().expect("one member").len(), 1);
}

#[test]
fn a_listener_on_all_addresses_announces_this_machine() {
    let host = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 7));
    let arguments = [
        "--name=a",
        "--listen-peer-urls=http://0.0.0.0:7",
        "--data-dir=d",
    ];
    let parsed = parse_with(&arguments, &[], Some(host)).expect("valid configuration");
    assert_eq!(
        texts(&parsed.config.initial_advertise_peer_urls),
        ["http://10.0.0.7:7"]
    );
    assert_eq!(
        texts(&parsed.config.advertise_client_urls),
        ["http://localhost:2379"]
    );
    assert_eq!(parsed.config.initial_cluster, "a=http://10.0.0.7:7");
    let line = parsed.notices.last().expect("at least one log line");
    assert_eq!(line.message(), "detected default host for advertise");
}

#[test]
fn a_peer_port_of_zero_is_accepted_beside_the_default_peer_url() {
    let config = config(&["--listen-peer-urls=http://127.0.0.1:0"]);
    assert_eq!(config.listen_peer_urls[0].port(), "0");
    assert_eq!(config.founding_members().expect("one member").len(), 1);
}

#[test]
fn timeouts_of_peers_are_raised_to_their_least_value() {
    let parsed = parse(&["--raft-read-timeout=1s"], &[]).expect("valid configuration");
    assert_eq!(parsed.config.raft_read_timeout.to_string(), "5s");
    assert_eq!(
        messages(&parsed.early),
        ["raft-read-timeout increased to minimum value: 5s"]
    );
}

#[test]
fn the_start_line_shows_the_configuration() {
    let config = config(&["--snapshot-catchup-entries=1000"]);
    let line = config.start_line(false);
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
        assert_eq!(line.value(field), Some(&value), "{field}");
    }
}

/// A directory name that is not valid UTF-8.
const LATIN_1: &[u8] = b"caf\xe9";

#[test]
fn paths_may_hold_any_bytes() {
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
    let config = parse_on(&arguments, &[], None)
        .expect("valid configuration")
        .config;
    assert_eq!((&*config.data_dir, &*config.wal_dir), (path, path));
    assert_eq!(config.peer_tls.trusted_ca_file, path);
    let variables = [("ETCD_DATA_DIR".into(), path.to_owned())];
    let config = parse_on(&[], &variables, None)
        .expect("valid configuration")
        .config;
    assert_eq!(config.data_dir, path);
}

#[test]
fn what_must_be_text_is_refused_by_name_when_it_is_none() {
    let value = OsStr::from_bytes(LATIN_1);
    for flag in [
        "name",
        "initial-cluster-token",
        "listen-peer-urls",
        "snapshot-count",
    ] {
        let name = format!("--{flag}");
        let exit = parse_on(&[OsStr::new(&name), value], &[], None).expect_err(flag);
        let error = format!("invalid value \"caf\\xE9\" for flag -{flag}: not valid UTF-8\n");
        assert!(exit.stderr.starts_with(&error), "{}", exit.stderr);
    }
    let exit = parse_on(&[], &[("ETCD_NAME".into(), value.to_owned())], None).expect_err("the name is not UTF-8");
    assert_eq!(
        refusal(&exit),
        "invalid value \"caf\\xE9\" for ETCD_NAME: not valid UTF-8"
    );
}

#[test]
fn paths_with_quotes_blanks_or_comments_are_refused_unless_they_exist() {
    for (path, reason) in [
        ("\"/var/lib/etcd\"", "surrounding quotes"),
        ("'d'", "surrounding quotes"),
        ("d\r", "a trailing carriage return"),
        (" d", "leading or trailing whitespace"),
        ("/var/lib/etcd # the disk", "a trailing comment"),
    ] {
        let exit = parse(&[], &[("ETCD_DATA_DIR", path)]).expect_err(path);
        let error = format!("invalid value {path:?} for ETCD_DATA_DIR: the path has {reason}");
        assert_eq!(refusal(&exit), error);
    }
    check_refused(
        &["--name=a\r"],
        "--name \"a\\r\" has a trailing carriage return, and the data directory would be named \
         after it",
    );
    let quoted = config(&["--name='a'", "--data-dir=d"]);
    assert_eq!(quoted.name, "a");
    quoted.founding_members().expect("unquoted name is in the initial cluster");
    let scratch = TempDir::new().expect("create temporary directory");
    let path = scratch.path().join("d ").display().to_string();
    std::fs::create_dir(&path).expect("create directory");
    assert_eq!(config(&["--data-dir", &path]).data_dir, OsStr::new(&path));
}

#[test]
fn misspelled_variables_are_refused_while_their_flag_is_not_set() {
    for (variable, right) in [
        ("ETCD_DATA-DIR", "ETCD_DATA_DIR"),
        ("ETCD_data_dir", "ETCD_DATA_DIR"),
        ("etcd_data_dir", "ETCD_DATA_DIR"),
        ("ETCD_DATADIR", "ETCD_DATA_DIR"),
        ("ETCD_DATA_DRI", "ETCD_DATA_DIR"),
        ("ETCD_Name", "ETCD_NAME"),
        ("ETCD_CONFIG-FILE", "ETCD_CONFIG_FILE"),
        ("ETCD_INITIAL-CLUSTER", "ETCD_INITIAL_CLUSTER"),
    ] {
        let exit = parse(&[], &[(variable, "x")]).expect_err(variable);
        let error = format!("environment variable {variable:?} is not recognized; did you mean {right}?");
        assert_eq!(refusal(&exit), error);
    }
    let variables = [("ETCD_DATA_DIR", "right"), ("ETCD_data_dir", "wrong")];
    let parsed = parse(&["--name=a"], &variables).expect("valid configuration");
    assert_eq!(parsed.config.data_dir, "right");
}

#[test]
fn variables_of_others_stop_no_start() {
    let variables = [
        // Kubernetes and Docker define these for a service named "etcd".
        ("ETCD_SERVICE_HOST", "10.0.0.1"),
        ("ETCD_SERVICE_PORT", "2379"),
        ("ETCD_SERVICE_PORT_CLIENT", "2379"),
        ("ETCD_PORT", "tcp://10.0.0.1:2379"),
        ("ETCD_PORT_2379_TCP", "tcp://10.0.0.1:2379"),
        ("ETCD_PORT_2379_TCP_ADDR", "10.0.0.1"),
        // Defined by container images and scripts.
        ("ETCD_VER", "v3.7.1"),
        ("ETCD_BASE_DIR", "/opt"),
        ("ETCD_CONF_FILE", "/opt/etcd.yaml"),
        ("ETCD_ROOT_PASSWORD", "x"),
        ("ETCD_EXPERIMENTAL_ENABLE_V2V3", "true"),
        ("ETCD_LOG_OUTPUT", "stderr"),
        ("ETCD_DATA-DIR", ""),
    ];
    let parsed = parse(&["--name=a"], &variables).expect("valid configuration");
    let unrecognized = "unrecognized environment variable";
    let named = messages(&parsed.early)
        .into_iter()
        .filter(|text| *text == unrecognized);
    assert_eq!(named.count(), variables.len());
}

#[test]
fn the_help_tells_of_variables_and_precedence() {
    let exit = parse(&["--help"], &[]).expect_err("help");
    for text in [
        "--data-dir is ETCD_DATA_DIR",
        "Order of precedence: configuration file",
    ] {
        assert!(exit.stderr.contains(text), "{text}");
    }
}
