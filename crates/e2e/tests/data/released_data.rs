//! Data directories written by release 0.1.0 stay readable.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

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
    let archives = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/testdata/release-0.1.0");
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
    unpack_member_directory("single.tar.xz", "d", &server.data_directory());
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

/// The members' peer ports are part of their data, so checkpoint and log are read without starting a server.
#[test]
fn etcdutl_migrate_preserves_hashkv_of_release_0_1_cluster_data() {
    for member in ["a", "b", "c"] {
        let folder = create_temp_dir();
        unpack_member_directory("cluster.tar.xz", member, &folder);
        let etcdutl = || Command::new(peers::kvorum_etcdutl_binary());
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
