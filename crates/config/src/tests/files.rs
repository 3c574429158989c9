//! Tests of configuration files.

use std::ffi::OsStr;

use super::{parse, to_strings, validation_error};
use crate::settings::Config;
use crate::{EarlyExit, ParsedConfig, STATUS_FAILED};
use tempfile::TempDir;

pub(super) fn parse_file(bytes: impl AsRef<[u8]>) -> Result<ParsedConfig, EarlyExit> {
    let scratch = TempDir::new().expect("create temporary directory");
    let path = scratch.path().join("etcd.yaml").display().to_string();
    std::fs::write(&path, bytes).expect("write configuration file");
    parse(&["--config-file", &path], &[])
}

fn parse_valid_file(text: impl AsRef<[u8]>) -> Config {
    let parsed = parse_file(text.as_ref());
    let shown = String::from_utf8_lossy(text.as_ref());
    parsed
        .unwrap_or_else(|exit| panic!("{shown}: {exit:?}"))
        .config
}

fn assert_file_error(bytes: impl AsRef<[u8]>, error: &str) {
    let exit = parse_file(bytes.as_ref()).expect_err("the file should be rejected");
    let shown = String::from_utf8_lossy(bytes.as_ref());
    assert_eq!(validation_error(&exit), error, "{shown}");
}

#[test]
fn flags_and_variables_are_ignored_when_a_config_file_is_given() {
    let scratch = TempDir::new().expect("create temporary directory");
    let path = scratch.path().join("etcd.yaml").display().to_string();
    std::fs::write(&path, "name: filed\n").expect("write configuration file");
    let arguments = ["--name=flagged", "--max-txn-ops=7", "--config-file", &path];
    let variables = [("ETCD_NAME", "variable"), ("ETCD_MAX_WALS", "many")];
    let parsed = parse(&arguments, &variables).expect("valid configuration");
    assert_eq!(parsed.config.name, "filed");
    assert_eq!(parsed.config.max_txn_ops, 128);
    assert!(parsed.early_lines.is_empty());
    assert!(
        parsed.notices[0]
            .message()
            .starts_with("loaded server configuration, other")
    );
    let by_variable = parse(&[], &[("ETCD_CONFIG_FILE", &path)]).expect("valid configuration");
    assert_eq!(by_variable.config.name, "filed");
}

/// Guards against an empty prefix, which excludes every write from the audit log.
#[test]
fn empty_audit_prefix_in_a_file_is_dropped() {
    let config = parse_valid_file("kvorum-audit-exclude: ['', /noisy/]");
    let prefixes: Vec<_> = config.kvorum_audit_exclude.iter().collect();
    assert_eq!(prefixes, ["/noisy/"]);
}

#[test]
fn file_supports_nested_keys_lists_and_nanosecond_durations() {
    let config = parse_valid_file(
        "name: a\n\
         listen-client-urls: http://127.0.0.1:2,http://127.0.0.1:1\n\
         auto-compaction-retention: 0\n\
         grpc-keepalive-timeout: 600000000000\n\
         heartbeat-interval: 50\n\
         log-outputs: [stderr]\n\
         host-whitelist: '*'\n\
         socket-options: {reuse-port: true}\n\
         discovery-config: {client: {dial-timeout: 1000000000}}\n\
         client-transport-security: {client-cert-auth: false}\n\
         feature-gates: CompactHashCheck=true\n\
         raft-read-timeout: 1\n\
         enable-v2: true\n\
         wal-dir:\n",
    );
    let urls = ["http://127.0.0.1:1", "http://127.0.0.1:2"];
    assert_eq!(to_strings(&config.listen_client_urls), urls);
    assert_eq!(config.grpc_keepalive_timeout.to_string(), "10m0s");
    assert_eq!(config.heartbeat_interval_ms, 50);
    assert!(config.socket_reuse_port);
    assert_eq!(config.discovery.dial_timeout.to_string(), "1s");
    assert_eq!(config.feature_gates.to_string(), "CompactHashCheck=true");
    assert_eq!(config.raft_read_timeout.to_string(), "5s");
}

#[test]
fn file_keys_are_case_insensitive() {
    let config = parse_valid_file(
        "Data-Dir: /a\nNAME: b\nPeer-Transport-Security: {Allowed-CN: [c], ALLOWED-cn: [d]}\n",
    );
    assert_eq!((&*config.data_dir, &*config.name), (OsStr::new("/a"), "b"));
    // Uppercase sorts first, and the last key wins.
    assert_eq!(config.peer_tls.allowed_cns, ["c"]);
    assert_eq!(parse_valid_file("name: a\nName: b").name, "a");
}

#[test]
fn unknown_keys_are_rejected_with_a_suggestion() {
    let check = |text: &str, line: u32, key: &str, hint: &str| {
        let error = format!("configuration file: line {line}: unknown key {key:?}{hint}");
        assert_file_error(text, &error);
    };
    for (key, suggestion) in [
        ("data_dir", "data-dir"),
        ("dataDir", "data-dir"),
        ("data-directory", "data-dir"),
        ("wal-dri", "wal-dir"),
        ("cert-file", "client-transport-security.cert-file"),
        ("peer_cert_file", "peer-transport-security.cert-file"),
        ("backup-recipients", "kvorum-backup-recipients"),
        ("dashboard", "kvorum-dashboard"),
        ("cluster-state", "initial-cluster-state"),
        ("client-urls", "listen-client-urls"),
        ("metrics-urls", "listen-metrics-urls"),
        ("auto-compaction", "auto-compaction-retention"),
        ("data_path", "data-dir"),
        ("reuse-port", "socket-options.reuse-port"),
        ("discovery-token", "discovery-config.token"),
    ] {
        let hint = format!("; did you mean {suggestion:?}?");
        check(&format!("name: a\n{key}: x\n"), 2, key, &hint);
    }
    check(
        "client-transport-securty: {cert-file: a}",
        1,
        "client-transport-securty",
        "; did you mean \"client-transport-security\"?",
    );
    check(
        "peer-transport-security:\n  cert_file: a",
        2,
        "peer-transport-security.cert_file",
        "; did you mean \"peer-transport-security.cert-file\"?",
    );
    check(
        "peer-transport-security:\n  data-dir: a",
        2,
        "peer-transport-security.data-dir",
        "; did you mean \"data-dir\"?",
    );
    check(
        "peer-transport-security: {crl-file: a}",
        1,
        "peer-transport-security.crl-file",
        "; did you mean \"peer-crl-file\"?",
    );
    check(
        "ETCD_DATA_DIR: a",
        1,
        "ETCD_DATA_DIR",
        "; did you mean \"data-dir\"?",
    );
    for (key, value) in [
        ("etcd", "{data-dir: a}"),
        ("require-tls", "true"),
        ("require-login", "true"),
        ("https", "true"),
        ("ssl", "{enabled: true}"),
        ("insecure-port", "false"),
        ("kvorum-something", "1"),
        ("config-file", "other.yaml"),
    ] {
        check(
            &format!("{key}: {value}"),
            1,
            key,
            crate::unknown_keys::MAY_MATTER_HINT,
        );
    }
    check(
        "peer-transport-security: {peer-client-cert-auth: true}",
        1,
        "peer-transport-security.peer-client-cert-auth",
        "; did you mean \"peer-transport-security.client-cert-auth\"?",
    );
    check(
        "client-transport-security: {trusted-ca-file: ca, client_cert_auth: true}",
        1,
        "client-transport-security.client_cert_auth",
        "; did you mean \"client-transport-security.client-cert-auth\"?",
    );
}

#[test]
fn unknown_key_that_changes_nothing_gets_a_warning() {
    for (text, key) in [
        ("something: else", "something"),
        ("owner: {team: storage}", "owner"),
        ("require-tls: false", "require-tls"),
        ("author: Bob", "author"),
        ("security: {}", "security"),
        ("ssl: {enabled: false}", "ssl"),
        ("data_dir: /a\ndata-dir: /a", "data_dir"),
        ("heartbeat_interval: 100", "heartbeat_interval"),
        ("peer-client-cert-auth: false", "peer-client-cert-auth"),
        (
            "peer-transport-security: {peer-client-cert-auth: true, trusted-ca-file: ca}",
            "peer-transport-security.peer-client-cert-auth",
        ),
        (
            "client-transport-security: {ca-file: ca, trusted-ca-file: ca}",
            "ca-file",
        ),
    ] {
        let parsed = parse_file(text).unwrap_or_else(|exit| panic!("{text}: {exit:?}"));
        let keys = parsed
            .notices
            .iter()
            .filter_map(|line| line.field_value("key")?.as_str());
        assert_eq!(keys.collect::<Vec<_>>(), [key], "{text}");
    }
}

#[test]
fn own_durations_are_written_with_units_or_in_nanoseconds() {
    for value in ["72h", "'72h'", "259200000000000"] {
        let config = parse_valid_file(format!("kvorum-backup-keep: {value}"));
        assert_eq!(config.kvorum_backup_keep.to_string(), "72h0m0s");
    }
    for value in ["3d", "72"] {
        let error = parse_file(format!("kvorum-compact-when-full: {value}")).map(drop);
        assert!(format!("{error:?}").contains("such as 72h"), "{error:?}");
    }
}

#[test]
fn marker_can_be_set_beside_the_file() {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&file, "name: a").expect("it is writable");
    let path = file.path().to_str().expect("its path is text");
    let parsed = parse(&["--config-file", path, "--kvorum-db-marker"], &[]);
    assert!(parsed.expect("valid configuration").config.kvorum_db_marker);
}

#[test]
fn null_extension_and_legacy_keys_are_ignored() {
    let parsed = parse_file(
        "name: a\n\
         data_dir:\n\
         x-owner: {team: storage}\n\
         proxy: 'off'\n\
         discovery: ''\n\
         discovery-config: {client: {max-request-bytes: 1, auth: {token: t}}}\n\
         discovery-fallback: proxy\n\
         peers-file: peers.txt\n\
         certificates: &certificates {cert-file: c, key-file: k}\n\
         peer-transport-security: *certificates\n",
    );
    let parsed = parsed.expect("valid configuration");
    let ignored = parsed
        .notices
        .iter()
        .filter(|line| line.message() == "ignoring a setting that was removed from etcd");
    let keys = ignored.filter_map(|line| line.field_value("key")?.as_str());
    assert_eq!(keys.collect::<Vec<_>>(), ["peers-file"]);
    assert_eq!(parsed.config.peer_tls.key_file, "k");
}

#[test]
fn removed_ca_file_key_is_rejected() {
    assert_file_error(
        "peer-transport-security: {ca-file: f}",
        "configuration file: line 1: unknown key \"peer-transport-security.ca-file\": use \
         trusted-ca-file and client-cert-auth",
    );
}

#[test]
fn yaml_merge_keys_are_supported() {
    let config = parse_valid_file(
        "x-tls: &tls\n  cert-file: c\n  key-file: k\n\
         x-names: &names {allowed-cn: [n], key-file: other}\n\
         peer-transport-security:\n  <<: [*tls, *names]\n  cert-file: own\n",
    );
    let tls = config.peer_tls;
    assert_eq!(
        (&*tls.cert_file, &*tls.key_file),
        (OsStr::new("own"), OsStr::new("k"))
    );
    assert_eq!(tls.allowed_cns, ["n"]);
    assert_file_error(
        "socket-options: {<<: 1}",
        "error converting YAML to JSON: yaml: line 1: map merge requires map or sequence of maps \
         as the value",
    );
}

#[test]
fn booleans_and_numbers_follow_yaml_1_1() {
    for (text, value) in [
        ("yes", true),
        ("On", true),
        ("y", true),
        ("NO", false),
        ("off", false),
        ("'yes'", true),
        ("\"false\"", false),
    ] {
        let config = parse_valid_file(format!("unsafe-no-fsync: {text}\npre-vote: {text}"));
        assert_eq!(
            (config.unsafe_no_fsync, config.pre_vote),
            (value, value),
            "{text}"
        );
    }
    for (text, number) in [
        ("10_000", 10_000),
        ("1e5", 100_000),
        ("5000.0", 5_000),
        ("0x10", 16),
        ("0o17", 15),
        ("017", 15),
        ("0b101", 5),
        ("+7", 7),
        ("08", 8),
        ("!!int '9'", 9),
        ("'5'", 5),
        ("\" 5 \"", 5),
    ] {
        let config = parse_valid_file(format!("snapshot-count: {text}"));
        assert_eq!(config.snapshot_count, number, "{text}");
    }
    for text in [
        "1.5", "'x'", "-1", "1e30", "12:30:45", "ten", "yes", "[5]", ".inf", "0xg",
    ] {
        let exit = parse_file(format!("snapshot-count: {text}")).expect_err(text);
        let error = validation_error(&exit);
        let start = "configuration file: key \"snapshot-count\": expected a non-negative integer";
        assert!(error.starts_with(start), "{error}");
    }
    assert_file_error(
        "pre-vote: 'maybe'",
        "configuration file: key \"pre-vote\": expected a boolean, found the string \"maybe\"",
    );
}

#[test]
fn string_settings_keep_number_like_values_verbatim() {
    for text in [
        "1.10",
        "007",
        "1e5",
        "yes",
        "10_000",
        "0o17",
        "0x1F",
        "12:30:45",
        "2024-01-01",
        "+5",
        ".5",
        "on",
        "True",
        "1.0",
    ] {
        let config = parse_valid_file(format!("name: {text}\ninitial-cluster-token: {text}"));
        let read = (&*config.name, &*config.initial_cluster_token);
        assert_eq!(read, (text, text));
        let config = parse_valid_file(format!("data-dir: {text}\nlog-outputs: [{text}]"));
        assert_eq!(config.data_dir, text);
        assert!(config.log.outputs.contains(OsStr::new(text)), "{text}");
    }
}

#[test]
fn json_and_empty_extra_documents_are_accepted() {
    assert_eq!(
        parse_valid_file("{\"name\": \"a\", \"max-wals\": 7}").max_wals,
        7
    );
    assert_eq!(parse_valid_file("{}").name, "default");
    assert_eq!(parse_valid_file("---\nname: a\n---\n").name, "a");
    assert_eq!(
        parse_valid_file("# of a template\n---\n---\nname: a\n...\n").name,
        "a"
    );
    assert_eq!(parse_valid_file("name: a\nname: b\n").name, "b");
    assert_file_error(
        "name: a\n---\ndata-dir: b\n",
        "error converting YAML to JSON: yaml: line 2: a second document begins, but the \
         configuration file may contain only one",
    );
}

#[test]
fn crlf_bom_and_utf16_files_are_accepted() {
    let text = "# caf\u{e9}\r\nname: caf\u{e9}\r\ndata-dir: /d\r\n";
    let units = |to_bytes: fn(u16) -> [u8; 2], mark: &str| -> Vec<u8> {
        let marked = format!("{mark}{text}");
        marked.encode_utf16().flat_map(to_bytes).collect()
    };
    for bytes in [
        text.as_bytes().to_vec(),
        format!("\u{feff}{text}").into_bytes(),
        units(u16::to_le_bytes, "\u{feff}"),
        units(u16::to_be_bytes, "\u{feff}"),
    ] {
        let config = parse_valid_file(&bytes);
        assert_eq!(
            (&*config.name, &*config.data_dir),
            ("caf\u{e9}", OsStr::new("/d"))
        );
    }
}

#[test]
fn empty_or_non_map_files_are_rejected() {
    let empty = "the configuration file is empty; write {} to start with the defaults";
    for text in ["", "\n", "# Managed by a tool\n", "---\n", "~", "\u{feff}"] {
        assert_file_error(text, empty);
    }
    for text in ["[]", "- name: a", "name", "42"] {
        assert_file_error(text, "the configuration file is not a YAML or JSON map");
    }
    assert_file_error(
        "ETCD_NAME=a\nETCD_DATA_DIR=/b\n",
        "the configuration file is not a YAML or JSON map; it looks like an environment file; load it \
         with systemd's EnvironmentFile= or Docker's --env-file",
    );
}

#[test]
fn yaml_syntax_errors_include_the_line_number() {
    assert_file_error(
        b"name: a\ndata-dir: /caf\xe9\n",
        "error converting YAML to JSON: yaml: line 2 is not valid UTF-8: \"data-dir: /caf\u{fffd}\"",
    );
    assert_file_error(
        "name: a\n\0\0\0\0",
        "error converting YAML to JSON: yaml: line 2: control characters are not allowed",
    );
    assert_file_error(
        "name: a\ndata-dir:\u{a0}/b\nwal-dir: c\n",
        "error converting YAML to JSON: yaml: line 3: simple key expect ':'; line 2 has the \
         invisible character U+00A0",
    );
    let exit = parse_file("name: a\nwal-dir: [b\n").expect_err("unterminated list");
    let error = validation_error(&exit);
    assert!(
        error.starts_with("error converting YAML to JSON: yaml: line "),
        "{error}"
    );
    let keys = String::from_iter((0..1000).map(|number| format!("  k{number}: 1\n")));
    let exit = parse_file(format!("x-keys:\n{keys}")).expect_err("too many keys");
    let error = validation_error(&exit);
    assert!(error.contains("has more than 1000 keys"), "{error}");
    for level in ["[", "- "] {
        let exit = parse_file(level.repeat(100_000)).expect_err("nesting is too deep");
        assert!(
            validation_error(&exit).contains("yaml: line 1: "),
            "{exit:?}"
        );
    }
}

#[test]
fn invalid_value_errors_name_the_key() {
    assert_file_error(
        "grpc-keepalive-timeout: 10m",
        "configuration file: key \"grpc-keepalive-timeout\": expected a number of nanoseconds, \
         found the string \"10m\"",
    );
    assert_file_error(
        "log-outputs: stderr",
        "configuration file: key \"log-outputs\": expected a list of strings, found the string \
         \"stderr\"",
    );
    assert_file_error(
        "socket-options: 1",
        "configuration file: key \"socket-options\": expected a map, found the number 1",
    );
    assert_file_error(
        "initial-cluster-state: old",
        "unexpected clusterState \"old\"",
    );
    assert_file_error(
        "feature-gates: X=true",
        "configuration file: invalid value for key \"feature-gates\": unrecognized feature gate: X",
    );
    assert_file_error(
        "discovery-config: {token: x, client: {endpoints: [a, '']}}",
        "--discovery-endpoints must not contain empty endpoints",
    );
    super::assert_validation_error(
        &["--config-file=/no/such/file"],
        "open /no/such/file: No such file or directory (os error 2)",
    );
}

#[test]
fn invalid_url_in_file_is_reported_on_stderr() {
    let exit = parse_file("listen-peer-urls: http://a\n").expect_err("a bad URL");
    assert_eq!(exit.status, STATUS_FAILED);
    assert_eq!(
        exit.stderr,
        "unexpected error setting up listen-peer-urls: URL address does not have the form \
         \"host:port\": http://a\n"
    );
}

#[test]
fn own_keys_are_refused_if_repeated_or_misread() {
    for (text, cause) in [
        (
            "kvorum-audit-exclude: [/a]\nkvorum-audit-exclude: [/b]",
            "already set in line 1",
        ),
        ("kvorum-backup-keep: 1h\nkvorum-backup-keep:", "already set"),
        ("kvorum-digest: true\nKvorum-Digest: false", "already set"),
        ("kvorum-restore-to-revision: 100.000", "without a dot"),
        ("kvorum-leader-priority: 010", "leading zero"),
    ] {
        let error = format!("{:?}", parse_file(text).map(drop));
        assert!(error.contains(cause), "{text}: {error}");
    }
    parse_valid_file("max-txn-ops: 1\nmax-txn-ops: 100.000\nkvorum-backup-keep: 1.5h");
}
