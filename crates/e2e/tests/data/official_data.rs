//! Tests migration of data directories and snapshots between official etcd and Kvorum, verified with HashKV.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::folder;
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::official;
use kvorum_e2e::peers::{self, ServerUnderTest, third_party_file};
use kvorum_e2e::process::{ProcessOutput, run_to_completion};
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir};
use kvorum_e2e::warnings::{self, causes};
use kvorum_proto::etcdserverpb::alarm_request::AlarmAction;
use kvorum_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AuthUserListRequest, AuthUserListResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, MemberListRequest,
    MemberListResponse,
};

const TIMEOUT: Duration = Duration::from_secs(120);
const TAKEOVER_LOG_LINE: &str =
    "took over etcd's data directory and converted it to Kvorum's format";

#[test]
fn etcd_3_4_data_migrates_to_kvorum_and_back() {
    check_migration_round_trip(ServerUnderTest::Official3423, "3.4");
}

#[test]
fn etcd_3_5_data_migrates_to_kvorum_and_back() {
    check_migration_round_trip(ServerUnderTest::Official351, "3.5.1");
}

#[test]
fn etcd_3_6_data_migrates_to_kvorum_and_back() {
    check_migration_round_trip(ServerUnderTest::Official3614, "3.6");
}

#[test]
fn etcd_3_7_data_migrates_to_kvorum_and_back() {
    check_migration_round_trip(ServerUnderTest::Official371, "3.7.1");
}

#[derive(Debug, PartialEq)]
struct ClientVisibleState {
    hash: (u32, i64, i64),
    /// Lease IDs and their key counts.
    leases: Vec<(i64, usize)>,
    alarms: usize,
    member: u64,
}

fn read_visible_state(server: &SingleMemberServer) -> ClientVisibleState {
    let port = server.port();
    block_on(async {
        let connection = RawGrpcConnection::open(port)
            .await
            .expect("the server accepts connections");
        let hash = official::hash_kv(port).await.expect("a hash");
        let method = "etcdserverpb.Lease/LeaseLeases";
        let leases = LeaseLeasesRequest {};
        let leases: LeaseLeasesResponse = connection.call(method, &leases).await.expect("leases");
        let mut ids: Vec<i64> = leases.leases.iter().map(|lease| lease.id).collect();
        ids.sort_unstable();
        let mut key_counts = Vec::new();
        for id in ids {
            let request = LeaseTimeToLiveRequest { id, keys: true };
            let method = "etcdserverpb.Lease/LeaseTimeToLive";
            let response: LeaseTimeToLiveResponse =
                connection.call(method, &request).await.expect("a lease");
            key_counts.push((id, response.keys.len()));
        }
        let alarm = AlarmRequest {
            action: AlarmAction::Get as i32,
            ..AlarmRequest::default()
        };
        let method = "etcdserverpb.Maintenance/Alarm";
        let alarms: AlarmResponse = connection.call(method, &alarm).await.expect("alarms");
        let request = MemberListRequest::default();
        let method = "etcdserverpb.Cluster/MemberList";
        let members: MemberListResponse = connection.call(method, &request).await.expect("members");
        ClientVisibleState {
            hash,
            leases: key_counts,
            alarms: alarms.alarms.len(),
            member: members.members[0].id,
        }
    })
}

fn list_users(server: &SingleMemberServer) -> Vec<String> {
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        let method = "etcdserverpb.Auth/UserList";
        let request = AuthUserListRequest {};
        let users: AuthUserListResponse = connection.call(method, &request).await.expect("users");
        users.users
    })
}

fn run_etcdutl(arguments: &[&str]) -> ProcessOutput {
    run_to_completion(
        Command::new(peers::kvorum_etcdutl_binary()).args(arguments),
        "",
        TIMEOUT,
    )
}

fn path_str(path: &Path) -> &str {
    path.to_str().expect("a UTF-8 path")
}

/// Takes over the directory of a killed official server with a torn tail, then migrates it back.
fn check_migration_round_trip(subject: ServerUnderTest, version: &str) {
    warnings::allow(causes::ALARM);
    let Some(mut theirs) = SingleMemberServer::start(subject, &["--snapshot-count", "15"]) else {
        return;
    };
    block_on(official::populate_with_sample_data(theirs.port())).expect("the test data is written");
    block_on(official::raise_nospace_alarm(theirs.port())).expect("an alarm");
    let before = read_visible_state(&theirs);
    theirs.kill();
    official::append_torn_wal_record(&theirs.last_wal());

    let mut ours =
        SingleMemberServer::new_unstarted(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    folder::copy_recursively(&theirs.data_directory(), &ours.data_directory());
    ours.launch();
    ours.wait_ready();
    assert!(ours.wait_for_log_line(TAKEOVER_LOG_LINE, TIMEOUT));
    let member = ours.data_directory().join("member");
    assert!(member.join("official-1/db").exists());
    assert!(!member.join("snap/db").exists());
    assert_eq!(read_visible_state(&ours), before);
    // Imported data survives a restart.
    ours.restart();
    assert_eq!(read_visible_state(&ours), before);
    disarm_nospace_alarm(&ours, before.member);
    block_on(async {
        let connection = RawGrpcConnection::open(ours.port())
            .await
            .expect("the server accepts connections");
        let put = official::put_one(&connection, "by-ours", vec![7; 100]);
        put.await.expect("a put");
    });
    let before = read_visible_state(&ours);
    let data = ours.data_directory();
    let line = [
        "migrate",
        "--data-dir",
        path_str(&data),
        "--to-etcd",
        version,
    ];
    let busy = run_etcdutl(&line);
    assert_eq!(
        busy.code,
        Some(1),
        "migrate must fail while the server runs: {busy:?}"
    );
    ours.terminate();
    let outcome = run_etcdutl(&line);
    assert_eq!(outcome.code, Some(0), "{outcome:?}");

    let mut back =
        SingleMemberServer::new_unstarted(subject, &[]).expect("the release is installed");
    folder::copy_recursively(&data, &back.data_directory());
    back.launch();
    back.wait_ready();
    assert_eq!(read_visible_state(&back), before);
    assert_eq!(list_users(&back), [official::USER]);
    back.terminate();

    // Take over the same directory a second time.
    let mut again =
        SingleMemberServer::new_unstarted(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    folder::copy_recursively(&back.data_directory(), &again.data_directory());
    again.launch();
    again.wait_ready();
    assert_eq!(read_visible_state(&again), before);
}

fn disarm_nospace_alarm(server: &SingleMemberServer, member_id: u64) {
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        let alarm = AlarmRequest {
            action: AlarmAction::Deactivate as i32,
            member_id,
            alarm: 1,
        };
        let method = "etcdserverpb.Maintenance/Alarm";
        let _: AlarmResponse = connection.call(method, &alarm).await.expect("disarmed");
    });
}

#[test]
fn snapshot_restore_matches_official_etcdutl() {
    let Some(official_tool) = third_party_file("etcd-3.7.1", "etcdutl") else {
        return;
    };
    for subject in [
        ServerUnderTest::Official3423,
        ServerUnderTest::Official351,
        ServerUnderTest::Official371,
    ] {
        let Some(mut server) = SingleMemberServer::start(subject, &[]) else {
            continue;
        };
        block_on(official::populate_with_sample_data(server.port()))
            .expect("the test data is written");
        let saved = server.data_directory().with_file_name("saved");
        let file = block_on(official::download_snapshot_bytes(server.port())).expect("a snapshot");
        fs::write(&saved, file).expect("the write succeeds");
        server.terminate();
        let database = server.data_directory().join("member/snap/db");
        for (file, flags) in [
            (&saved, &[][..]),
            (&saved, &["--bump-revision", "1000", "--mark-compacted"]),
            (&database, &["--skip-hash-check"]),
            (
                &saved,
                &[
                    "--name=m",
                    "--initial-cluster=m=http://127.0.0.1:7,m=http://127.0.0.1:6",
                    "--initial-advertise-peer-urls=http://127.0.0.1:6,http://127.0.0.1:7",
                    "--initial-cluster-token=other",
                ],
            ),
        ] {
            let restored = |subject, tool: &Path| {
                let mut server = SingleMemberServer::new_unstarted(subject, &[])
                    .expect("the binary is installed");
                let data = server.data_directory();
                let line = [
                    "snapshot",
                    "restore",
                    path_str(file),
                    "--data-dir",
                    path_str(&data),
                ];
                let line = [&line[..], flags].concat();
                let outcome = run_to_completion(Command::new(tool).args(line), "", TIMEOUT);
                assert_eq!(outcome.code, Some(0), "{outcome:?}");
                server.launch();
                server.wait_ready();
                let observed = read_visible_state(&server);
                server.terminate();
                observed
            };
            let expected = restored(ServerUnderTest::Official371, &official_tool);
            let found = restored(ServerUnderTest::Kvorum, &peers::kvorum_etcdutl_binary());
            assert_eq!(found, expected, "{subject:?} {flags:?}");
            // Kvorum also takes over a directory restored by the official tool.
            let theirs = restored(ServerUnderTest::Kvorum, &official_tool);
            assert_eq!(theirs, expected, "{subject:?} {flags:?}");
        }
    }
}

/// `snapshot restore` in 3.4 leaves the old members in the database, which releases before 3.6 ignore. Kvorum
/// must not wait for their votes.
#[test]
fn stale_members_from_3_4_restore_are_ignored() {
    let subject = ServerUnderTest::Official3423;
    let Some(cluster) = TestCluster::start(&[subject; 3], &[]) else {
        return;
    };
    cluster.put("key", "value");
    // Another member may have acknowledged the put.
    let before = cluster.wait_for_equal_hashes();
    let file =
        block_on(official::download_snapshot_bytes(cluster.client_port(0))).expect("a snapshot");
    drop(cluster);

    let mut restored =
        SingleMemberServer::new_unstarted(subject, &[]).expect("the release is installed");
    let tool = third_party_file("etcd-3.4.23", "etcdctl").expect("the release is installed");
    let data = restored.data_directory();
    let saved = data.with_file_name("saved");
    fs::write(&saved, file).expect("the write succeeds");
    let mut restore = Command::new(tool);
    restore
        .env("ETCDCTL_API", "3")
        .args(["snapshot", "restore"]);
    let outcome = run_to_completion(
        restore.args([path_str(&saved), "--data-dir", path_str(&data)]),
        "",
        TIMEOUT,
    );
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    restored.launch();
    restored.wait_ready();
    restored.terminate();

    let mut ours =
        SingleMemberServer::new_unstarted(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    folder::copy_recursively(&data, &ours.data_directory());
    ours.launch();
    ours.wait_ready();
    let (hash, revision, _) = read_visible_state(&ours).hash;
    assert_eq!((u64::from(hash), revision), before);
}

/// After a restore by etcd 3.4, the database still marks the old members as started, and the new ones have
/// the same IDs.
#[test]
fn kvorum_cluster_bootstraps_from_3_4_restore() {
    let subject = ServerUnderTest::Official3423;
    let Some(mut cluster) = TestCluster::start(&[subject; 3], &[]) else {
        return;
    };
    cluster.put("key", "value");
    // Another member may have acknowledged the put.
    let before = cluster.wait_for_equal_hashes();
    let file =
        block_on(official::download_snapshot_bytes(cluster.client_port(0))).expect("a snapshot");
    let tool = third_party_file("etcd-3.4.23", "etcdctl").expect("the release is installed");
    let list = cluster.initial_cluster_flag();
    for member in 0..3 {
        cluster.terminate(member);
        let data = cluster.data_directory(member);
        fs::remove_dir_all(&data).expect("a directory");
        let saved = data.with_extension("saved");
        fs::write(&saved, &file).expect("the write succeeds");
        let (name, url) = (format!("n{member}"), cluster.peer_url(member));
        let mut restore = Command::new(&tool);
        restore
            .env("ETCDCTL_API", "3")
            .args(["snapshot", "restore"]);
        restore.args([
            path_str(&saved),
            "--data-dir",
            path_str(&data),
            "--name",
            &name,
        ]);
        restore.args([
            "--initial-cluster",
            &list,
            "--initial-advertise-peer-urls",
            &url,
        ]);
        let outcome = run_to_completion(&mut restore, "", TIMEOUT);
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
        let ours = cluster.replace_binary(member, ServerUnderTest::Kvorum);
        ours.expect("Kvorum is built");
    }
    cluster.launch_all();
    for member in 0..3 {
        cluster.wait_ready(member);
    }
    assert_eq!(cluster.wait_for_equal_hashes(), before);
}

/// Each member is restored separately with its own implementation's etcdutl.
#[test]
fn members_restored_from_one_snapshot_form_a_cluster() {
    use ServerUnderTest::{Kvorum, Official371};
    let Some(official_tool) = third_party_file("etcd-3.7.1", "etcdutl") else {
        return;
    };
    let Some(mut source) = SingleMemberServer::start(Official371, &[]) else {
        return;
    };
    block_on(official::populate_with_sample_data(source.port())).expect("the test data is written");
    let (hash, revision, _) = block_on(official::hash_kv(source.port())).expect("a hash");
    let saved = source.data_directory().with_file_name("saved");
    let file = block_on(official::download_snapshot_bytes(source.port())).expect("a snapshot");
    fs::write(&saved, file).expect("the write succeeds");
    source.terminate();
    for subjects in [[Kvorum; 3], [Kvorum, Official371, Kvorum]] {
        let Some(mut cluster) = TestCluster::new_unstarted(&subjects, &[]) else {
            return;
        };
        let list = cluster.initial_cluster_flag();
        for (member, subject) in subjects.into_iter().enumerate() {
            let data = cluster.data_directory(member);
            let (name, url) = (format!("n{member}"), cluster.peer_url(member));
            let mut command = Command::new(match subject {
                Kvorum => peers::kvorum_etcdutl_binary(),
                _ => official_tool.clone(),
            });
            command.args([
                "snapshot",
                "restore",
                path_str(&saved),
                "--data-dir",
                path_str(&data),
            ]);
            command.args(["--name", &name, "--initial-cluster", &list]);
            command.args(["--initial-advertise-peer-urls", &url]);
            let outcome = run_to_completion(&mut command, "", TIMEOUT);
            assert_eq!(outcome.code, Some(0), "{outcome:?}");
            cluster.launch(member);
        }
        for member in 0..subjects.len() {
            cluster.wait_ready(member);
        }
        assert_eq!(
            cluster.wait_for_equal_hashes(),
            (u64::from(hash), revision),
            "{subjects:?}"
        );
        cluster.put("after", "restore");
        cluster.restart(0);
        assert_eq!(
            cluster.wait_for_equal_hashes().1,
            revision + 1,
            "{subjects:?}"
        );
        let members = cluster.etcdctl_ok(&["member", "list"]);
        assert_eq!(members.matches(", started, ").count(), 3, "{members}");
    }
}

/// Switches each member to Kvorum, and one back, while the others keep serving.
#[test]
fn rolling_migration_works_in_both_directions() {
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Official371; 3], &[]) else {
        return;
    };
    let put = |cluster: &TestCluster, key: &str| cluster.put(key, "value");
    for member in 0..3 {
        put(&cluster, &format!("before/{member}"));
        cluster.terminate(member);
        put(&cluster, &format!("meanwhile/{member}"));
        cluster
            .replace_binary(member, ServerUnderTest::Kvorum)
            .expect("Kvorum is built");
        cluster.launch(member);
        cluster.wait_ready(member);
        assert!(cluster.wait_for_log_line(member, TAKEOVER_LOG_LINE, TIMEOUT));
        cluster.wait_for_equal_hashes();
    }
    cluster.terminate(0);
    let data = cluster.data_directory(0);
    let outcome = run_etcdutl(&["migrate", "--data-dir", path_str(&data), "--to-etcd", "3.7"]);
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    put(&cluster, "last");
    cluster
        .replace_binary(0, ServerUnderTest::Official371)
        .expect("the release is installed");
    cluster.launch(0);
    cluster.wait_ready(0);
    // Seven puts, starting at revision 2, end at revision 8.
    assert_eq!(cluster.wait_for_equal_hashes().1, 8);
    let members = cluster.etcdctl_ok(&["member", "list"]);
    assert_eq!(members.matches(", started, ").count(), 3, "{members}");
}

#[test]
fn failed_snapshot_restore_matches_official_etcdutl() {
    let Some(server) = SingleMemberServer::start(ServerUnderTest::Official371, &[]) else {
        return;
    };
    let folder = create_temp_dir();
    let tool = third_party_file("etcd-3.7.1", "etcdutl").expect("the release is installed");
    let saved = block_on(official::download_snapshot_bytes(server.port())).expect("a snapshot");
    fs::write(folder.join("saved"), &saved).expect("the write succeeds");
    fs::write(folder.join("bare"), &saved[..saved.len() - 32]).expect("the write succeeds");
    let mut flipped = saved.clone();
    flipped[saved.len() / 2] ^= 1;
    fs::write(folder.join("flipped"), flipped).expect("the write succeeds");
    fs::write(folder.join("empty"), "").expect("the write succeeds");
    fs::create_dir(folder.join("full")).expect("a directory");
    fs::write(folder.join("full/file"), "").expect("the write succeeds");
    for line in [
        "flipped",
        "bare",
        "empty",
        "nofile",
        "saved --data-dir full",
        "saved --wal-dir full",
        "saved --name other",
        "saved --bump-revision 3",
        "saved --mark-compacted",
        "saved --initial-cluster x",
        "saved --initial-cluster default=nourl",
        "saved --initial-cluster=",
        "saved --initial-cluster default=http://127.0.0.1:1",
        "saved --initial-advertise-peer-urls http://localhost",
        "saved --initial-advertise-peer-urls http://localhost:2380,http://localhost:1",
        "saved other",
        "",
    ] {
        let words = ["snapshot", "restore"]
            .into_iter()
            .chain(line.split_whitespace());
        let words: Vec<&str> = words.collect();
        let call = |tool: &Path| {
            let mut command = Command::new(tool);
            let outcome = run_to_completion(command.current_dir(&folder).args(&words), "", TIMEOUT);
            let last = outcome.stderr.trim_end().lines().last();
            let left = folder.join("default.etcd").exists();
            let _ = fs::remove_dir_all(folder.join("default.etcd"));
            ((outcome.code, last.unwrap_or_default().to_owned()), left)
        };
        assert_eq!(call(&peers::kvorum_etcdutl_binary()), call(&tool), "{line}");
    }
    let _ = fs::remove_dir_all(folder);
}

/// Changes that had not reached the database before the kill exist only in the WAL.
#[test]
fn takeover_replays_user_changes_from_wal() {
    // 3.7 also writes its database whenever it has set the storage version.
    for subject in [ServerUnderTest::Official3423, ServerUnderTest::Official351] {
        // Effectively disables periodic database commits.
        let flags = ["--backend-batch-interval", "1h"];
        let Some(mut theirs) = SingleMemberServer::start(subject, &flags) else {
            continue;
        };
        block_on(async {
            // A compaction partway through the sample data makes etcd flush its database.
            official::populate_with_sample_data(theirs.port())
                .await
                .expect("the test data is written");
            let connection = RawGrpcConnection::open(theirs.port())
                .await
                .expect("the server accepts connections");
            let added = official::add_user_named(&connection, "late").await;
            added.expect("a user");
        });
        let before = read_visible_state(&theirs);
        theirs.kill();
        let mut ours = SingleMemberServer::new_unstarted(ServerUnderTest::Kvorum, &[])
            .expect("Kvorum is built");
        folder::copy_recursively(&theirs.data_directory(), &ours.data_directory());
        ours.launch();
        ours.wait_ready();
        assert!(
            list_users(&ours).contains(&"late".to_owned()),
            "{subject:?}"
        );
        assert_eq!(read_visible_state(&ours), before, "{subject:?}");
    }
}

#[test]
fn migration_to_etcd_supports_separate_wal_dir() {
    let folder = create_temp_dir();
    let log = folder.join("log");
    let flags = ["--wal-dir", path_str(&log)];
    let mut ours =
        SingleMemberServer::start(ServerUnderTest::Kvorum, &flags).expect("Kvorum is built");
    block_on(async {
        let connection = RawGrpcConnection::open(ours.port())
            .await
            .expect("the server accepts connections");
        let put = official::put_one(&connection, "by-ours", vec![7; 100]);
        put.await.expect("a put");
    });
    let before = read_visible_state(&ours);
    ours.terminate();
    let data = ours.data_directory();
    let line = ["migrate", "--data-dir", path_str(&data), "--to-etcd", "3.7"];
    let outcome = run_etcdutl(&line);
    assert_eq!(outcome.code, Some(1), "{outcome:?}");
    assert!(
        outcome.stderr.contains("WAL not found; pass --wal-dir"),
        "{outcome:?}"
    );
    let outcome = run_etcdutl(&[&line[..], &flags].concat());
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    if let Some(mut back) = SingleMemberServer::new_unstarted(ServerUnderTest::Official371, &flags)
    {
        folder::copy_recursively(&data, &back.data_directory());
        back.launch();
        back.wait_ready();
        assert_eq!(read_visible_state(&back), before);
    }
    let _ = fs::remove_dir_all(folder);
}

#[test]
fn a_damaged_database_is_refused_with_file_and_offset() {
    let Some(mut theirs) = SingleMemberServer::start(ServerUnderTest::Official371, &[]) else {
        return;
    };
    block_on(official::populate_with_sample_data(theirs.port())).expect("the test data is written");
    theirs.terminate();
    let database = theirs.data_directory().join("member/snap/db");
    let mut bytes = fs::read(&database).expect("the database");
    for at in (2 * 4096..bytes.len()).step_by(4096) {
        bytes[at] ^= 0x55;
    }
    fs::write(&database, bytes).expect("the write succeeds");
    assert_takeover_fails(&theirs, "member/snap/db: corrupt database page ");
}

/// Asserts that the takeover fails with `expected` and leaves etcd's files unchanged.
fn assert_takeover_fails(theirs: &SingleMemberServer, expected: &str) {
    let ours =
        SingleMemberServer::new_unstarted(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    folder::copy_recursively(&theirs.data_directory(), &ours.data_directory());
    let member = ours.data_directory().join("member");
    let before = folder::fingerprint_directory(&member.join("snap"));
    let ProcessOutput { code, stderr, .. } =
        run_to_completion(&mut ours.launch_command(ours.port()), "", TIMEOUT);
    assert_eq!(code, Some(1), "{stderr}");
    assert!(stderr.contains(expected), "{stderr}");
    assert_eq!(folder::fingerprint_directory(&member.join("snap")), before);
    assert!(!member.join("state").join("manifest").exists());
}
