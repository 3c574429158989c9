//! The data directories of every release stay readable. All expected values are the answers of the release itself.
//!
//! `backup::formats` does the same for their backups.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::http;
use kvorum_e2e::peers::{self, ServerUnderTest};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir};
use kvorum_e2e::warnings::{self, causes};
use serde_json::Value;

fn run_for_stdout(command: &mut Command) -> String {
    let outcome = run_to_completion(command, "", Duration::from_secs(120));
    assert_eq!(outcome.code, Some(0), "{command:?}: {outcome:?}");
    outcome.stdout
}

fn run_for_json(command: &mut Command) -> Value {
    serde_json::from_str(&run_for_stdout(command.arg("--write-out=json"))).expect("JSON")
}

fn unpack_member_directory(archive: &str, member: &str, target: &Path) {
    let archives = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/testdata");
    fs::create_dir_all(target).expect("a directory");
    let mut tar = Command::new("tar");
    tar.current_dir(target)
        .args(["--strip-components=1", "-xf"]);
    run_for_stdout(tar.arg(archives.join(archive)).arg(member));
}

#[test]
fn server_starts_on_data_from_release_0_1() {
    warnings::allow(causes::OPEN_DIRECTORY);
    let mut server =
        SingleMemberServer::new_unstarted(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    unpack_member_directory("release-0.1.0/single.tar.xz", "d", &server.data_directory());
    let endpoint = server.endpoint();
    let etcdctl = |line: &str| {
        let mut command = Command::new(peers::kvorum_etcdctl_binary());
        run_for_json(
            command
                .args(["--command-timeout=60s", "--endpoints", &endpoint])
                .args(line.split(' ').map(|word| word.trim_matches('\''))),
        )
    };
    // The second start reads what this release has added.
    for revision in [6044, 6045] {
        server.restart();
        let hash = &etcdctl("endpoint hashkv --rev=6044")[0]["HashKV"];
        assert_eq!(hash["header"]["revision"], revision);
        assert_eq!(hash["compact_revision"], 4004);
        assert_eq!(hash["hash"], 3_865_314_595_u32);
        assert_eq!(
            etcdctl("get '' --prefix --limit=1 --rev=6044")["count"],
            1667
        );
        let leases = etcdctl("lease list").to_string();
        assert!(
            leases.contains("5618700722629002617") && leases.contains("5618700722629002614"),
            "{leases}"
        );
        etcdctl("put new value");
    }
}

/// Each release has run the same script, with users, a lease and v2 keys.
#[test]
fn server_starts_on_data_with_users_from_every_release() {
    warnings::allow(&[causes::OPEN_DIRECTORY, causes::OTHER_SETTINGS].concat());
    for (archive, hash, lease) in [
        ("0.1.0/member-with-users", "3899738124", "72c7a2b703902431"),
        ("0.2.0/member-and-backup", "2137123935", "72c7a2c3326fda31"),
        ("0.3.0/member-and-backup", "3254939695", "72c7a2cf1e96ae31"),
        ("0.4.0/member-and-backup", "1908364939", "72c7a2e7eec3c531"),
    ] {
        let server = SingleMemberServer::new_unstarted(ServerUnderTest::Kvorum, &["--enable-v2"]);
        let mut server = server.expect("Kvorum is built");
        let archive = format!("release-{archive}.tar.xz");
        unpack_member_directory(&archive, "d", &server.data_directory());
        server.restart();
        for (login, line, text) in [
            ("root:rootpw", "endpoint hashkv --rev=376", hash),
            ("root:rootpw", "lease list", lease),
            ("root:rootpw", "user list", "app\nroot"),
            ("root:rootpw", "role get reader", "[/app/, /app0)"),
            ("app:apppw", "get /app/leased", "/app/leased\nx"),
            (
                "root:rootpw",
                "put after upgrade -w json",
                r#""revision":377"#,
            ),
        ] {
            let output = run_for_stdout(
                Command::new(peers::kvorum_etcdctl_binary())
                    .args(["--command-timeout=60s", "--endpoints", &server.endpoint()])
                    .args(["--user", login])
                    .args(line.split(' ')),
            );
            assert!(output.contains(text), "{archive}: {line}: {output}");
        }
        let page = http::get(server.port(), "/v2/keys/queue").expect("v2");
        assert!(page.body.contains(r#""value":"job""#), "{}", page.body);
    }
}

/// The members' peer ports are part of their data, so checkpoint and log are read without starting a server.
#[test]
fn etcdutl_preserves_hashkv_of_release_0_1_cluster_data() {
    for member in ["a", "b", "c"] {
        let folder = create_temp_dir();
        unpack_member_directory("release-0.1.0/cluster.tar.xz", member, &folder);
        let etcdutl = || Command::new(peers::kvorum_etcdutl_binary());
        let snapshot = folder.join("whole-log.db");
        run_for_stdout(
            etcdutl()
                .args(["snapshot", "save", "--data-dir"])
                .args([&folder, &snapshot]),
        );
        let hash = run_for_json(etcdutl().args(["hashkv", "--rev=2022"]).arg(snapshot));
        assert_eq!(hash["hash"], 503_955_372);

        run_for_stdout(
            etcdutl()
                .args(["migrate", "--to-etcd=3.7", "--data-dir"])
                .arg(&folder),
        );
        // The log has revision 2022 too, but only a quorum knows that it is committed.
        let hash = run_for_json(
            etcdutl()
                .args(["hashkv", "--rev=2021"])
                .arg(folder.join("member/snap/db")),
        );
        assert_eq!(hash["hash"], 3_672_521_890_u32);
        fs::remove_dir_all(folder).expect("the directory exists");
    }
}
