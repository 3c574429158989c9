//! Starts each official release on each kind of directory that Kvorum writes, and then Kvorum again. etcd must serve
//! all the data or exit, and Kvorum must still have it.

use std::fs;
use std::path::{Path, PathBuf};

use kvorum_e2e::grpc::block_on;
use kvorum_e2e::peers::ServerUnderTest::{
    self, Kvorum, Official351, Official371, Official3423, Official3536, Official3614,
};
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::warnings::{self, causes};
use kvorum_e2e::{folder, official};
use kvorum_proto::etcdserverpb::PutRequest;

use crate::switching::releases::{self, FAST, RELEASES, TIMEOUT};
use crate::switching::state::{self, StoredData};

#[derive(Clone, Copy, Debug, PartialEq)]
enum DirectoryKind {
    /// Founded by Kvorum, with no checkpoint yet.
    New,
    /// Founded by Kvorum, and killed after several checkpoints.
    Running,
    Restored,
    /// Restored by a release that wrote no `member/snap`, and opened by this one.
    OpenedAfterUpgrade,
    TakenOver,
    Converted,
    /// Taken over with `--kvorum-db-marker`, and restarted.
    Marked,
    MarkedAndConverted,
}

use DirectoryKind::{
    Converted, Marked, MarkedAndConverted, New, OpenedAfterUpgrade, Restored, Running, TakenOver,
};

#[test]
fn etcd_3_4_serves_all_data_or_refuses() {
    check_every_kind_of_directory(Official3423);
}

#[test]
fn etcd_3_5_1_serves_all_data_or_refuses() {
    check_every_kind_of_directory(Official351);
}

#[test]
fn late_etcd_3_5_serves_all_data_or_refuses() {
    check_every_kind_of_directory(Official3536);
}

#[test]
fn etcd_3_6_serves_all_data_or_refuses() {
    check_every_kind_of_directory(Official3614);
}

#[test]
fn etcd_3_7_serves_all_data_or_refuses() {
    check_every_kind_of_directory(Official371);
}

fn unstarted(server: ServerUnderTest, flags: &[&str]) -> SingleMemberServer {
    warnings::allow(causes::SWITCH);
    let flags = [&FAST, flags].concat();
    SingleMemberServer::new_unstarted(server, &flags).expect("the binary is installed")
}

/// Returns an unstarted server that has taken the directory of `previous`.
fn hand_over(mut previous: SingleMemberServer, server: ServerUnderTest) -> SingleMemberServer {
    previous.kill();
    let next = unstarted(server, &[]);
    fs::rename(previous.data_directory(), next.data_directory()).expect("the directory is moved");
    next
}

fn read_data(server: &SingleMemberServer) -> StoredData {
    server.poll_until("the data", || state::read_data(server.port()).ok())
}

fn put(server: &SingleMemberServer, key: &str) {
    let put = PutRequest {
        key: key.to_owned().into(),
        ..PutRequest::default()
    };
    server.poll_until("a put", || {
        state::call::<()>(server.port(), "KV/Put", &put).ok()
    });
}

fn start_with_data(server: ServerUnderTest, flags: &[&str]) -> (SingleMemberServer, StoredData) {
    let mut server = unstarted(server, flags);
    server.restart();
    block_on(official::populate_with_sample_data(server.port())).expect("the test data is written");
    let data = read_data(&server);
    (server, data)
}

/// A stopped server of an official release, its data, and a snapshot of it.
struct Origin {
    server: SingleMemberServer,
    data: StoredData,
    snapshot: PathBuf,
}

impl Origin {
    fn new(release: ServerUnderTest) -> Option<Self> {
        release.etcd_binary()?;
        let (mut server, data) = start_with_data(release, &[]);
        let snapshot = server.data_directory().with_file_name("saved");
        let file = block_on(official::download_snapshot_bytes(server.port())).expect("a snapshot");
        fs::write(&snapshot, file).expect("the write succeeds");
        server.terminate();
        Some(Self {
            server,
            data,
            snapshot,
        })
    }

    /// Restores the snapshot as earlier releases did: with the founding entries in the WAL, which etcd's tool
    /// writes too, and without `member/snap`.
    fn restore_unguarded(&self, data: &Path) {
        let release = self.server.server_under_test();
        releases::restore(release, &self.snapshot, data, &[]);
        let ours = data.with_file_name("ours");
        releases::restore(Kvorum, &self.snapshot, &ours, &[]);
        fs::remove_dir_all(data.join("member/snap")).expect("etcd's files are removed");
        fs::rename(ours.join("member/state"), data.join("member/state")).expect("a checkpoint");
    }

    /// Returns a stopped server with a directory of this kind, and its data.
    fn prepare(&self, kind: DirectoryKind) -> (SingleMemberServer, StoredData) {
        let is_marked = matches!(kind, Marked | MarkedAndConverted);
        let mut server = unstarted(Kvorum, &[&format!("--kvorum-db-marker={is_marked}")]);
        let (directory, mut data) = (server.data_directory(), self.data.clone());
        match kind {
            New => (server, data) = start_with_data(Kvorum, &[]),
            Running => (server, data) = start_with_data(Kvorum, &["--snapshot-count=10"]),
            Restored => releases::restore(Kvorum, &self.snapshot, &directory, &[]),
            OpenedAfterUpgrade => self.restore_unguarded(&directory),
            TakenOver | Converted | Marked | MarkedAndConverted => {
                folder::copy_recursively(&self.server.data_directory(), &directory);
            }
        }
        if is_marked {
            server.restart();
            server.kill();
        }
        if !matches!(kind, New | Running | Restored) {
            server.restart();
            put(&server, "by-kvorum");
            data = read_data(&server);
        }
        server.kill();
        assert_eq!(directory.join("member/snap/db").is_file(), is_marked);
        assert!(!directory.join("member/official-2").exists());
        if matches!(kind, Converted | MarkedAndConverted) {
            releases::convert_to_etcd(&directory, self.server.server_under_test());
        }
        (server, data)
    }
}

/// Starts etcd and returns whether it serves. Otherwise it has exited with an error.
fn launch_etcd(etcd: &mut SingleMemberServer) -> bool {
    etcd.launch();
    let serves = etcd.wait_for_log_line(etcd.server_under_test().ready_log_message(), TIMEOUT);
    assert!(serves || !etcd.wait_exit().0.success());
    serves
}

fn assert_kvorum_serves(previous: SingleMemberServer, expected: &StoredData) {
    let mut ours = hand_over(previous, Kvorum);
    ours.restart();
    assert_eq!(read_data(&ours), *expected);
    let snap = ours.data_directory().join("member/snap");
    assert!(snap.is_dir() && !snap.join("db").exists());
}

fn check_every_kind_of_directory(release: ServerUnderTest) {
    let Some(origin) = Origin::new(release) else {
        return;
    };
    for kind in [
        New,
        Running,
        Restored,
        OpenedAfterUpgrade,
        TakenOver,
        Converted,
        Marked,
        MarkedAndConverted,
    ] {
        eprintln!("{release:?} on {kind:?}");
        let (prepared, mut data) = origin.prepare(kind);
        let mut killed = unstarted(release, &[]);
        folder::copy_recursively(&prepared.data_directory(), &killed.data_directory());
        kill_during_start(&mut killed);
        assert_kvorum_serves(killed, &data);

        let mut etcd = hand_over(prepared, release);
        // The second start finds the database that the first has left.
        for _ in 0..2 {
            if launch_etcd(&mut etcd) {
                assert_ne!(kind, Marked, "etcd must exit");
                assert_eq!(read_data(&etcd), data);
                put(&etcd, "by-etcd");
                data = read_data(&etcd);
                etcd.terminate();
            } else {
                assert!(
                    !matches!(kind, Converted | MarkedAndConverted),
                    "etcd must start"
                );
                let log = etcd.log_lines().join("\n");
                // 3.4 does not log the cause, and 3.7 does not read the guard. The marker stops etcd earlier.
                let shows_remedy = kind != Marked && !matches!(release, Official3423 | Official371);
                assert!(!shows_remedy || log.contains("etcdutl migrate --to-etcd"));
            }
        }
        assert_kvorum_serves(etcd, &data);
    }
}

/// Kills etcd as soon as it has created its database, or, if there is one, when it starts on the log.
fn kill_during_start(etcd: &mut SingleMemberServer) {
    let database = etcd.data_directory().join("member/snap/db");
    let had_database = database.exists();
    etcd.launch();
    if had_database {
        etcd.wait_for_log_line("restarting local member", TIMEOUT);
    }
    while !database.exists() && etcd.is_running() {
        std::thread::yield_now();
    }
    etcd.kill();
}

#[test]
fn half_created_database_does_not_block_kvorum() {
    let Some(origin) = Origin::new(Official351) else {
        return;
    };
    for (kind, bytes) in [(New, 0), (Restored, 4096)] {
        let (prepared, data) = origin.prepare(kind);
        let database = prepared.data_directory().join("member/snap/db");
        fs::write(database, vec![0; bytes]).expect("the write succeeds");
        assert_kvorum_serves(prepared, &data);
    }
}

#[test]
fn restored_wal_cannot_be_replayed_even_without_member_snap() {
    let Some(origin) = Origin::new(Official351) else {
        return;
    };
    for release in RELEASES.into_iter().filter(|it| it.etcd_binary().is_some()) {
        let mut etcd = hand_over(origin.prepare(Restored).0, release);
        fs::remove_dir_all(etcd.data_directory().join("member/snap")).expect("a directory");
        assert!(!launch_etcd(&mut etcd), "{release:?}");
        assert_kvorum_serves(etcd, &origin.data);
    }
}

/// Nothing keeps etcd from serving an empty store on a directory that an earlier release has restored.
fn run_etcd_on_empty_store(origin: &Origin, flags: &[&str]) -> SingleMemberServer {
    let mut etcd = unstarted(origin.server.server_under_test(), flags);
    origin.restore_unguarded(&etcd.data_directory());
    assert!(launch_etcd(&mut etcd));
    assert_eq!(read_data(&etcd).keys, []);
    put(&etcd, "on-empty-store");
    // The reads go through the log, and so make etcd take a snapshot if the flags ask for it.
    read_data(&etcd);
    etcd.terminate();
    etcd
}

#[test]
fn kvorum_keeps_restored_data_after_etcd_served_an_empty_store() {
    for release in [Official3423, Official351, Official3614] {
        let Some(origin) = Origin::new(release) else {
            continue;
        };
        let mut ours = hand_over(run_etcd_on_empty_store(&origin, &[]), Kvorum);
        ours.restart();
        let mut keys = read_data(&ours).keys;
        let last = keys.pop().expect("a key");
        assert_eq!(
            (keys, &last.key[..]),
            (origin.data.keys, &b"on-empty-store"[..])
        );
    }
}

#[test]
fn kvorum_refuses_a_database_that_does_not_follow_from_its_state() {
    let Some(origin) = Origin::new(Official351) else {
        return;
    };
    let etcd = run_etcd_on_empty_store(&origin, &["--snapshot-count=1"]);
    let mut ours = hand_over(etcd, Kvorum);
    let member = ours.data_directory().join("member");
    let fingerprints =
        || ["snap", "state"].map(|it| folder::fingerprint_directory(&member.join(it)));
    let before = fingerprints();
    ours.launch();
    assert_eq!(ours.wait_exit().0.code(), Some(1));
    let last = ours.log_lines().pop().expect("a log line");
    assert!(
        last.contains("does not follow from Kvorum's data"),
        "{last}"
    );
    assert_eq!(fingerprints(), before);
    // The remedy that the error names.
    fs::remove_dir_all(member.join("state")).expect("a directory");
    ours.restart();
    assert_eq!(read_data(&ours).keys.len(), 1);
}

/// etcd 3.7 can run on a young directory, and then takes snapshots of its own.
#[test]
fn database_that_etcd_has_continued_is_taken_over() {
    if Official371.etcd_binary().is_none() {
        return;
    }
    let (mut ours, _) = start_with_data(Kvorum, &[]);
    ours.kill();
    let mut etcd = unstarted(Official371, &["--snapshot-count=2"]);
    fs::rename(ours.data_directory(), etcd.data_directory()).expect("the directory is moved");
    assert!(launch_etcd(&mut etcd));
    put(&etcd, "by-etcd");
    assert!(etcd.wait_for_log_line("saved snapshot", TIMEOUT));
    let data = read_data(&etcd);
    assert_kvorum_serves(etcd, &data);
}

#[test]
fn takeover_keeps_a_snap_directory_on_another_disk() {
    let Some(origin) = Origin::new(Official351) else {
        return;
    };
    let ours = hand_over(origin.server, Kvorum);
    let snap = ours.data_directory().join("member/snap");
    let elsewhere = Path::new("/dev/shm").join(format!("kvorum-e2e-{}", ours.port()));
    folder::copy_recursively(&snap, &elsewhere);
    fs::remove_dir_all(&snap).expect("a directory");
    std::os::unix::fs::symlink(&elsewhere, &snap).expect("a link");
    assert_kvorum_serves(ours, &origin.data);
    fs::remove_dir_all(elsewhere).expect("a directory");
}
