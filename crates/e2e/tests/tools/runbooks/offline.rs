//! The commands of etcdctl and etcdutl 3.4 and 3.5 that work on files.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use kvorum_e2e::folder::copy_recursively;
use kvorum_e2e::peers::ServerUnderTest::{Kvorum, Official351, Official3423};
use kvorum_e2e::peers::{kvorum_etcdctl_binary, kvorum_etcdutl_binary, third_party_file};
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::transcript::OUTPUT_FORMATS;

use crate::runbooks::tools::{
    assert_fails_with, command, etcdctl, etcdctl_v2, run, start_kvorum, succeed,
};

/// The steps of a recovery playbook, with the variables that it exports for all of them.
#[test]
fn etcdctl_saves_checks_and_restores_a_snapshot_as_in_3_5() {
    let mut server = start_kvorum(&[]);
    let (data, endpoint) = (server.data_directory(), server.endpoint());
    let step = |words: &str| {
        let mut step = etcdctl(&endpoint, words);
        step.env("ETCDCTL_API", "3");
        run(step.current_dir(data.parent().unwrap()))
    };
    assert_eq!(step("put k old").stderr, "");
    step("put k saved");
    assert_eq!(step("snapshot save backup.db").code, Some(0));
    step("put k lost");
    for release in ["etcd-3.4.23", "etcd-3.5.1"] {
        let Some(official) = third_party_file(release, "etcdctl") else {
            continue;
        };
        for format in OUTPUT_FORMATS {
            let words = format!("snap stat backup.db -w {format}");
            let expected = run(command(&official, &words).current_dir(data.parent().unwrap()));
            let ours = step(&words);
            assert_eq!(
                (ours.code, ours.stdout),
                (expected.code, expected.stdout),
                "{words}"
            );
        }
    }
    server.terminate();
    fs::remove_dir_all(&data).unwrap();
    let peer = "http://127.0.0.1:0";
    let restored = step(&format!(
        "--cacert=missing.pem snapshot restore backup.db --name m --initial-cluster m={peer} \
         --initial-cluster-token t --initial-advertise-peer-urls {peer} --data-dir {}",
        data.display()
    ));
    assert_eq!(restored.code, Some(0), "{restored:?}");
    assert_eq!(
        step(&format!("defrag --data-dir {}", data.display())).code,
        Some(0)
    );
    server.launch();
    server.wait_ready();
    assert_eq!(step("get k").stdout, "k\nsaved\n");
}

#[test]
fn etcdctl_defragments_a_directory_of_etcd() {
    let Some(mut server) = SingleMemberServer::start(Official351, &[]) else {
        return;
    };
    let value = "x".repeat(100_000);
    for words in [
        &format!("put k {value}"),
        "put k small",
        "compaction 3 --physical",
    ] {
        succeed(&mut etcdctl(&server.endpoint(), words));
    }
    server.terminate();
    let size = || {
        fs::metadata(server.data_directory().join("member/snap/db"))
            .unwrap()
            .len()
    };
    assert!(size() > 100_000);
    let words = format!("defrag --data-dir {}", server.data_directory().display());
    succeed(&mut etcdctl(&server.endpoint(), &words));
    assert!(size() < 100_000);
    server.launch();
    server.wait_ready();
    assert_eq!(
        succeed(&mut etcdctl(&server.endpoint(), "get k")),
        "k\nsmall\n"
    );
}

#[test]
fn v2_commands_name_the_flag_that_enables_v2() {
    let server = start_kvorum(&[]);
    for words in [
        "set /a b",
        "ls /",
        "watch /a",
        "member list",
        "user list",
        "auth enable",
    ] {
        assert_fails_with(&mut etcdctl_v2(&server.endpoint(), words), "--enable-v2");
    }
}

#[test]
fn etcdutl_backs_up_a_directory_of_3_5() {
    let Some(mut source) = SingleMemberServer::start(Official351, &[]) else {
        return;
    };
    succeed(&mut etcdctl(&source.endpoint(), "put k v"));
    source.terminate();
    let mut copy =
        SingleMemberServer::new_unstarted(Official351, &["--force-new-cluster"]).unwrap();
    let [from, to] = [&source, &copy].map(SingleMemberServer::data_directory);
    let words = format!(
        "backup --data-dir {} --backup-dir {}",
        from.display(),
        to.display()
    );
    succeed(&mut command(&kvorum_etcdutl_binary(), &words));
    copy.launch();
    copy.wait_ready();
    assert_eq!(succeed(&mut etcdctl(&copy.endpoint(), "get k")), "k\nv\n");
    assert_fails_with(
        &mut command(&kvorum_etcdutl_binary(), "snapshot save f"),
        "etcdctl snapshot save",
    );
}

#[test]
fn etcdutl_finds_v2_data_in_the_log_and_the_raft_snapshot() {
    for (flag, words, code, verdict) in [
        (
            "--snapshot-count=1000",
            "member list",
            0,
            "No custom content found",
        ),
        (
            "--snapshot-count=1000",
            "set /k v",
            1,
            "custom v2 content in WAL records",
        ),
        ("--snapshot-count=1", "set /k v", 1, "v2store"),
    ] {
        let Some(mut server) = SingleMemberServer::start(Official351, &["--enable-v2", flag])
        else {
            return;
        };
        for _ in 0..4 {
            succeed(&mut etcdctl_v2(&server.endpoint(), words));
        }
        server.terminate();
        let check = format!(
            "check v2store --data-dir {}",
            server.data_directory().display()
        );
        let output = run(&mut command(&kvorum_etcdutl_binary(), &check));
        assert_eq!(output.code, Some(code), "{output:?}");
        assert!(
            (output.stdout + &output.stderr).contains(verdict),
            "{flag} {words}"
        );
    }
}

/// Migrates a copy of `source`. Returns the tool's last line and the v3 keys that 3.4 then serves.
fn migrate_copy(tool: &Path, source: &Path, flags: &str) -> (String, String) {
    let mut copy = SingleMemberServer::new_unstarted(Official3423, &[]).expect("3.4 is installed");
    copy_recursively(source, &copy.data_directory());
    let words = format!(
        "migrate --data-dir {} {flags}",
        copy.data_directory().display()
    );
    let output = succeed(&mut command(tool, &words));
    copy.launch();
    copy.wait_ready();
    let keys = succeed(&mut etcdctl(&copy.endpoint(), "get / --prefix -w fields"));
    let keys = keys.lines().skip_while(|line| !line.starts_with("\"Key\""));
    (
        output.lines().last().unwrap_or_default().to_owned(),
        keys.collect(),
    )
}

#[test]
fn etcdctl_migrates_v2_keys_as_in_3_4() {
    let Some(official) = third_party_file("etcd-3.4.23", "etcdctl") else {
        return;
    };
    let mut server = SingleMemberServer::start(Official3423, &["--enable-v2"]).unwrap();
    for words in [
        "set /a 1",
        "set /a 2",
        "set /d/b <é>",
        "set /d/_hidden 3",
        "set --ttl 9000 /t 4",
        "mkdir /e",
    ] {
        succeed(&mut etcdctl_v2(&server.endpoint(), words));
    }
    server.terminate();
    let (data, ours) = (server.data_directory(), kvorum_etcdctl_binary());
    let migrated = migrate_copy(&ours, &data, "");
    assert!(
        migrated.1.contains("\"/d/b\"") && migrated.1.contains("\"/t\""),
        "{migrated:?}"
    );
    assert_eq!(migrated, migrate_copy(&official, &data, ""));

    // The transformer saves its input and answers with the key `/x` at revision 5.
    let transformer = data.with_file_name("transformer");
    let script = "#!/bin/sh\ncat >\"$0.json\"\nprintf '\\12\\0\\0\\0\\0\\0\\0\\0\\12\\2/x\\20\\5\\30\\5\\40\\1'\n";
    fs::write(&transformer, script).unwrap();
    fs::set_permissions(&transformer, fs::Permissions::from_mode(0o700)).unwrap();
    let flags = format!("--no-ttl --transformer {}", transformer.display());
    let nodes_below_root = || {
        let input = fs::read_to_string(transformer.with_extension("json")).unwrap();
        input.split_once('}').unwrap().1.to_owned()
    };
    let (_, keys) = migrate_copy(&ours, &data, &flags);
    assert!(
        keys.contains("\"/x\"") && !keys.contains("\"/a\""),
        "{keys}"
    );
    let our_input = nodes_below_root();
    // Only the input is compared: the official tool can miss the output of a transformer that exits at once.
    migrate_copy(&official, &data, &flags);
    assert_eq!(our_input, nodes_below_root());
}

#[test]
fn v2_migration_refuses_v3_keys_and_our_directories() {
    for (subject, cause) in [
        (Official351, "v3 store is not empty"),
        (Kvorum, "not Kvorum's"),
    ] {
        let Some(mut server) = SingleMemberServer::start(subject, &[]) else {
            continue;
        };
        succeed(&mut etcdctl(&server.endpoint(), "put k v"));
        server.terminate();
        let words = format!("migrate --data-dir {}", server.data_directory().display());
        assert_fails_with(&mut command(&kvorum_etcdctl_binary(), &words), cause);
    }
}
