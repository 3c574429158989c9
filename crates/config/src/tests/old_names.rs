//! Tests of the names and values that only older releases have.

use kvorum_logging::{LogLevel, LogLine};

use super::files::parse_file;
use super::{assert_usage_error, parse, parse_valid, validation_error};
use crate::{FeatureGate, ParsedConfig, flags, names};

/// Each old name with a value for the command line, the same value in YAML, and the equivalent current flag.
#[rustfmt::skip]
const CASES: [(&str, &str, &str, &str); 27] = [
    ("debug", "true", "yes", "log-level=debug"),
    ("experimental-backend-bbolt-freelist-type", "array", "array", "backend-bbolt-freelist-type=array"),
    ("experimental-bootstrap-defrag-threshold-megabytes", "7", "7", "bootstrap-defrag-threshold-megabytes=7"),
    ("experimental-compact-hash-check-enabled", "true", "true", "feature-gates=CompactHashCheck=true"),
    ("experimental-compact-hash-check-time", "7s", "7e9", "compact-hash-check-time=7s"),
    ("experimental-compaction-batch-limit", "7", "7", "compaction-batch-limit=7"),
    ("experimental-compaction-sleep-interval", "7s", "7e9", "compaction-sleep-interval=7s"),
    ("experimental-corrupt-check-time", "7s", "7e9", "corrupt-check-time=7s"),
    ("experimental-distributed-tracing-address", "a:7", "a:7", "distributed-tracing-address=a:7"),
    ("experimental-distributed-tracing-instance-id", "a", "a", "distributed-tracing-instance-id=a"),
    ("experimental-distributed-tracing-sampling-rate", "7", "7", "distributed-tracing-sampling-rate=7"),
    ("experimental-distributed-tracing-service-name", "a", "a", "distributed-tracing-service-name=a"),
    ("experimental-downgrade-check-time", "7s", "7e9", "downgrade-check-time=7s"),
    ("experimental-enable-distributed-tracing", "true", "true", "enable-distributed-tracing"),
    ("experimental-enable-lease-checkpoint", "true", "true", "feature-gates=LeaseCheckpoint=true"),
    ("experimental-enable-lease-checkpoint-persist", "false", "false", "feature-gates=LeaseCheckpointPersist=false"),
    ("experimental-initial-corrupt-check", "true", "true", "feature-gates=InitialCorruptCheck=true"),
    ("experimental-memory-mlock", "true", "true", "memory-mlock"),
    ("experimental-peer-skip-client-san-verification", "true", "true", "peer-skip-client-san-verification"),
    ("experimental-snapshot-catch-up-entries", "7", "7", "snapshot-catchup-entries=7"),
    ("experimental-snapshot-catchup-entries", "7", "7", "snapshot-catchup-entries=7"),
    ("experimental-stop-grpc-service-on-defrag", "true", "true", "feature-gates=StopGRPCServiceOnDefrag=true"),
    ("experimental-txn-mode-write-with-shared-buffer", "false", "false", "feature-gates=TxnModeWriteWithSharedBuffer=false"),
    ("experimental-warning-apply-duration", "7s", "7e9", "warning-apply-duration=7s"),
    ("experimental-warning-unary-request-duration", "7s", "7e9", "warning-unary-request-duration=7s"),
    ("experimental-watch-progress-notify-interval", "7s", "7e9", "watch-progress-notify-interval=7s"),
    ("log-output", "stdout", "[stdout]", "log-outputs=stdout"),
];

/// The warnings that mention `text`.
fn warnings_about(parsed: &ParsedConfig, text: &str) -> Vec<LogLine> {
    let lines = parsed.early_lines.iter().chain(&parsed.notices);
    let is_match =
        |line: &&LogLine| line.level() == LogLevel::Warn && format!("{line:?}").contains(text);
    lines.filter(is_match).cloned().collect()
}

#[test]
fn old_names_take_effect_as_flags_variables_and_keys() {
    assert_eq!(names::old().count(), CASES.len());
    let defaults = parse_valid(&[]).changed_flags();
    for (name, value, yaml, current) in CASES {
        let expected = parse_valid(&[&format!("--{current}")]).changed_flags();
        assert_ne!(expected, defaults, "{current}");
        let variable = flags::variable_name(name);
        for (spelling, parsed) in [
            (name, parse(&[&format!("--{name}={value}")], &[])),
            (&variable, parse(&[], &[(&variable, value)])),
            (name, parse_file(format!("{name}: {yaml}"))),
        ] {
            let parsed = parsed.unwrap_or_else(|exit| panic!("{name}: {exit:?}"));
            let mut changed = parsed.config.changed_flags();
            changed.remove("config-file");
            assert_eq!(changed, expected, "{spelling}");
            assert_eq!(warnings_about(&parsed, spelling).len(), 1, "{spelling}");
        }
    }
}

#[test]
fn one_warning_lists_all_old_names_with_their_replacements() {
    let parsed = parse(
        &[
            "--experimental-initial-corrupt-check",
            "--log-output",
            "stderr",
        ],
        &[("ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME", "1h")],
    );
    let warnings = warnings_about(&parsed.expect("valid configuration"), "deprecated");
    let expected = serde_json::json!([
        "ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME is ETCD_CORRUPT_CHECK_TIME",
        "--log-output is --log-outputs",
        "--experimental-initial-corrupt-check is --feature-gates=InitialCorruptCheck=true|false",
    ]);
    let lists: Vec<_> = warnings
        .iter()
        .map(|line| line.field_value("settings"))
        .collect();
    assert_eq!(lists, [Some(&expected)]);
}

#[test]
fn current_name_wins_over_old_name() {
    let (old, current) = (
        "--experimental-compaction-batch-limit=1",
        "--compaction-batch-limit=2",
    );
    for parsed in [
        parse(&[old, current], &[]),
        parse(&[current, old], &[]),
        parse(
            &[current],
            &[("ETCD_EXPERIMENTAL_COMPACTION_BATCH_LIMIT", "1")],
        ),
        parse(&[old], &[("ETCD_COMPACTION_BATCH_LIMIT", "2")]),
        parse_file("compaction-batch-limit: 2\nexperimental-compaction-batch-limit: 1"),
    ] {
        assert_eq!(
            parsed
                .expect("valid configuration")
                .config
                .compaction_batch_limit,
            2
        );
    }
    assert_eq!(
        parse_valid(&["--log-level=warn", "--debug"]).log.level,
        "warn"
    );
    assert_eq!(parse_valid(&["--debug=false"]).log.level, "info");
    for (gates, is_enabled) in [
        ("InitialCorruptCheck=false", false),
        ("AllAlpha=false", true),
        ("CompactHashCheck=true", true),
    ] {
        let gates = format!("--feature-gates={gates}");
        let config = parse_valid(&[&gates, "--experimental-initial-corrupt-check"]);
        assert_eq!(
            config
                .feature_gates
                .enabled(FeatureGate::InitialCorruptCheck),
            is_enabled,
            "{gates}"
        );
    }
}

#[test]
fn invalid_old_variables_and_keys_stop_only_where_a_release_always_refused_them() {
    for parsed in [
        parse(&[], &[("ETCD_DEBUG", "verbose")]),
        parse_file("debug: verbose"),
    ] {
        let parsed = parsed.expect("etcd 3.5 and later ignore it");
        assert_eq!(parsed.config.log.level, "info");
        assert_eq!(warnings_about(&parsed, "verbose").len(), 1);
    }
    assert_usage_error(
        &["--experimental-corrupt-check-time=5"],
        "invalid value \"5\" for flag -experimental-corrupt-check-time: parse error",
    );
}

/// A dashboard that was switched off must not come back unnoticed.
#[test]
fn own_settings_with_the_experimental_prefix_are_refused_with_their_name() {
    let variable = [("ETCD_EXPERIMENTAL_KVORUM_DASHBOARD", "off")];
    let exit = parse(&[], &variable).expect_err("an unknown variable");
    assert!(validation_error(&exit).contains("did you mean ETCD_KVORUM_DASHBOARD?"));
    let exit = parse(&["--experimental-kvorum-dashboard=off"], &[]).expect_err("an unknown flag");
    assert!(format!("{exit:?}").contains("use --kvorum-dashboard"));
    let exit = parse_file("experimental-kvorum-dashboard: 'off'").expect_err("an unknown key");
    assert!(format!("{exit:?}").contains("did you mean"));
}

#[test]
fn values_and_flags_without_a_successor_are_accepted() {
    assert_eq!(
        parse_valid(&["--auto-compaction-mode="]).auto_compaction_mode,
        "periodic"
    );
    assert!(!parse_valid(&["--discovery-fallback=proxy"]).falls_back_to_proxy());
    for (flag, value) in [
        ("v2-deprecation", "not-yet"),
        ("logger", "capnslog"),
        ("log-package-levels", "etcdmain=DEBUG"),
        ("next-cluster-version-compatible", "true"),
        ("experimental-enable-v2v3", "/v2"),
    ] {
        for parsed in [
            parse(&[&format!("--{flag}={value}")], &[]),
            parse(&[], &[(&flags::variable_name(flag), value)]),
            parse_file(format!("{flag}: {value}")),
        ] {
            assert_eq!(
                warnings_about(&parsed.expect(flag), flag).len(),
                1,
                "{flag}"
            );
        }
    }
}

#[test]
fn go_field_names_of_early_releases_work_as_keys() {
    let parsed =
        parse_file("SnapshotCatchUpEntries: 7\nSocketOpts: {ReusePort: true, ReuseAddress: true}");
    let config = parsed.expect("valid configuration").config;
    assert_eq!(config.snapshot_catchup_entries, 7);
    assert!(config.socket_reuse_port && config.socket_reuse_address);
}

#[test]
fn allowed_names_may_be_one_string_as_in_3_5_14() {
    let parsed = parse_file("peer-transport-security: {allowed-cn: 'a, b', allowed-hostname: ''}");
    let tls = parsed.expect("valid configuration").config.peer_tls;
    assert_eq!(tls.allowed_cns, ["a, b"]);
    assert!(tls.allowed_hostnames.is_empty());
}
