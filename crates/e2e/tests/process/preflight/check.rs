//! Tests that the check finds all problems with the settings at once, and leaves no trace.

use std::fs;

use kvorum_e2e::folder::fingerprint_directory;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::{SingleMemberServer, free_port};

use crate::preflight::report::{Report, Scratch, check_command, check_command_for_process};

#[test]
fn check_creates_no_log_data_directory_or_certificate() {
    let scratch = Scratch::new();
    let (client, peer) = (free_port(), free_port());
    let flags = format!(
        "--name a --data-dir new/data --wal-dir wal --auto-tls --peer-auto-tls
         --log-outputs logs/etcd.log --enable-log-rotation
         --listen-client-urls https://127.0.0.1:{client} --advertise-client-urls https://127.0.0.1:{client}
         --listen-peer-urls https://127.0.0.1:{peer} --initial-advertise-peer-urls https://127.0.0.1:{peer}"
    );
    let report = Report::run(&mut check_command(&scratch.0, &flags));
    assert_eq!(
        report.text,
        "settings: ok\ncertificates: ok\ndata: ok\nnext start: the member founds an empty cluster of 1\nno problems found\n"
    );
    assert_eq!(fs::read_dir(&scratch.0).expect("a directory").count(), 0);
}

#[test]
fn check_passes_beside_each_running_release_and_changes_nothing() {
    use ServerUnderTest::{
        Kvorum, Official351, Official371, Official3423, Official3536, Official3614,
    };
    for subject in [
        Official3423,
        Official351,
        Official3536,
        Official3614,
        Official371,
        Kvorum,
    ] {
        let Some(mut server) = SingleMemberServer::start(subject, &[]) else {
            continue;
        };
        let mut command = check_command_for_process(server.pid());
        Report::run(&mut command).assert_exactly(&[]);
        assert!(server.is_running());
        // Only a stopped member leaves its files alone, so that they can be compared.
        server.terminate();
        let before = fingerprint_directory(&server.data_directory());
        Report::run(&mut command).assert_exactly(&[]);
        assert_eq!(
            fingerprint_directory(&server.data_directory()),
            before,
            "{subject:?}"
        );
    }
}

#[test]
fn check_reports_flags_variables_certificates_and_directory_at_once() {
    let scratch = Scratch::new();
    scratch.write("file", "");
    let flags = "--name a --snapshot-cuont 5 --max-wals=many --pre-vote false --election-timeout=100
         --log-level=loud --cipher-suites=NONE --auth-token=jwt,sign-method=RS256,pub-key=missing.pub
         --log-outputs=missing/etcd.log --listen-metrics-urls=http://localhost:2380
         --enable-v2 --experimental-enable-v2v3=/v2 --kvorum-audit-log=file/audit.log
         --listen-client-urls=https://localhost:2379 --advertise-client-urls=https://localhost:2379
         --cert-file=missing.pem --key-file=missing.pem --data-dir=file --max-txn-ops=1";
    let mut command = check_command(&scratch.0, flags);
    command.envs([
        ("ETCD_NAME", "a"),
        ("ETCD_MAX_TXN_OPS", "1"),
        ("ETCD_QUOTA_BACKEND_BYTES", "8GB"),
        ("ETCD_GRPC_KEEPALIVE_TIMEOUT", "20"),
        ("ETCD_WAL_DRI", "wal"),
    ]);
    let report = Report::run(&mut command);
    for text in [
        "did you mean --snapshot-count?",
        "\"many\" for flag -max-wals",
        "\"false\" is not a valid flag",
        "--election-timeout[100ms]",
        "unrecognized level",
        "unexpected TLS cipher suite",
        "missing.pub",
        "missing/etcd.log",
        "file/audit.log",
        "both listen on localhost:2380",
        "--experimental-enable-v2v3",
        "unset ETCD_NAME",
        "unset ETCD_MAX_TXN_OPS",
        "\"8GB\" for ETCD_QUOTA_BACKEND_BYTES",
        "a duration with a unit",
        "rename it to ETCD_WAL_DIR",
    ] {
        report.assert_has("settings", text);
    }
    report.assert_has("certificates", "missing.pem");
    report.assert_has("data", "file");
}

#[test]
fn check_reports_all_problems_of_a_configuration_file() {
    let scratch = Scratch::new();
    scratch.write(
        "etcd.yaml",
        "name: a\nwal_dir: wal\nsnapshot-count: many\nlisten-metrics-urls: 127.0.0.1\nheartbeat-interval: 0\n\
         peer-transport-security: {certfile: a}\ninitial-cluster: b=http://localhost:2380\n\
         log-outputs: [\"missing/a\\nb\"]\n",
    );
    let expected = [
        "line 2: unknown key \"wal_dir\"",
        "\"snapshot-count\"",
        "listen-metrics-urls",
        "--heartbeat-interval must be >0",
        "peer-transport-security.cert-file",
        "couldn't find local name \"a\"",
        "missing/a\\nb",
    ]
    .map(|text| ("settings", text));
    Report::run(&mut check_command(&scratch.0, "--config-file etcd.yaml"))
        .assert_exactly(&expected);
    Report::run(check_command(&scratch.0, "").env("ETCD_CONFIG_FILE", "etcd.yaml"))
        .assert_exactly(&expected);

    let report = Report::run(&mut check_command(&scratch.0, "--config-file missing.yaml"));
    report.assert_exactly(&[("settings", "open missing.yaml")]);
    assert!(report.text.contains("data: not checked"), "{}", report.text);
}

#[test]
fn check_warns_of_a_forward_proxy_between_the_members() {
    let scratch = Scratch::new();
    // The check of a member that only joins asks no peer.
    let flags = "--name a --initial-advertise-peer-urls http://127.0.0.1:2380
         --initial-cluster a=http://127.0.0.1:2380,b=http://b.test:2380,c=http://c.test:2380
         --kvorum-join http://b.test:2380";
    for (exempt, warning) in [("c.test", Some(": http://b.test:2380")), (".test", None)] {
        let mut command = check_command(&scratch.0, flags);
        command.envs([("HTTP_PROXY", "127.0.0.1:1"), ("NO_PROXY", exempt)]);
        let text = Report::run(&mut command).text;
        let found = text
            .lines()
            .find_map(|line| line.split_once("through the proxy"));
        assert_eq!(found.map(|(_, urls)| urls), warning, "{text}");
    }
}

#[test]
fn bare_check_reads_the_settings_of_the_service() {
    let folder = tempfile::tempdir().expect("a folder");
    let check = |settings: Option<&str>| {
        if let Some(text) = settings {
            fs::write(folder.path().join("kvorum"), text).expect("writable");
        }
        let mut shell = std::process::Command::new("unshare");
        shell.args([
            "--mount",
            "sh",
            "-c",
            r#"mount --bind "$1" /etc/default && exec "$0" --kvorum-check"#,
        ]);
        shell
            .args(ServerUnderTest::Kvorum.etcd_binary())
            .arg(folder.path())
            .current_dir(&folder);
        kvorum_e2e::process::run_to_completion(&mut shell, "", kvorum_e2e::grpc::LIMIT)
    };
    let defaults = check(None);
    if defaults.stderr.contains("unshare") || defaults.stderr.contains("mount") {
        return kvorum_e2e::peers::record_skip("packaged_settings", &defaults.stderr);
    }
    assert!(
        defaults.stdout.contains("examines the defaults"),
        "{defaults:?}"
    );
    let checked = check(Some(
        "# mine\r\nETCD_CERT_FILE='/no such/file'\r\nETCD_LISTEN_CLIENT_URLS=https://127.0.0.1:1\r\n",
    ));
    assert!(
        checked.code == Some(1)
            && checked
                .stdout
                .starts_with("Settings from /etc/default/kvorum"),
        "{checked:?}"
    );
}
