//! Cuts the power at every disk call of a takeover, restore, conversion back to etcd, or snapshot install.
//! The result must be the complete old directory or the complete new one.

use std::cell::Cell;
use std::path::{Path, PathBuf};

use kvorum_member::apply::{Apply, ApplyEffect, ApplyInput, LocalIdentity};
use kvorum_member::backend::{BackendEncoder, BackendExport, BackendSizer};
use kvorum_member::checkpoint;
use kvorum_member::checkpoint::stream::{SendStep, SnapshotStreamDecoder, SnapshotStreamEncoder};
use kvorum_member::cluster::{ClusterMember, Membership, MembershipChange, Version};
use kvorum_member::history::HistoryFiles;
use kvorum_member::official::{self, ConversionError, RestoreClusterConfig, RestorePaths};
use kvorum_mvcc::StoreJob;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest, PutRequest,
};
use kvorum_proto::ids::{ClusterId, LogIndex, MemberId, RequestId};
use kvorum_proto::raftpb::{Entry, EntryType, HardState};
use kvorum_proto::walpb::Snapshot;
use kvorum_sim::disk::{Disk, DiskFault};
use kvorum_sim::random::SimRng;
use kvorum_storage::bolt::BoltReader;
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::vfs::{DIRECTORY_MODE, FILE_MODE, OpenMode, Vfs as _, VfsFile as _};
use kvorum_storage::wal::{self, AppendTicket, WalAppend, WalJobLane, WalMetadata};
use prost::Message as _;

const MEMBER: MemberId = MemberId(1);
const TERM: u64 = 2;
/// Index of the last entry in the database. The WAL has later ones.
const IN_DATABASE: usize = 9;
/// Index of the WAL's snapshot record, so the WAL alone cannot rebuild the state.
const BEFORE_LOG: u64 = 5;
const OLD: Version = Version {
    major: 3,
    minor: 5,
    patch: 0,
};

fn local_identity() -> LocalIdentity {
    LocalIdentity {
        member: MEMBER,
        first_request: RequestId(u64::MAX),
    }
}

fn wal_options() -> wal::WalOptions {
    wal::WalOptions {
        file_bytes: 64 << 10,
        zero_fill_bytes: 8 << 10,
        ..wal::WalOptions::default()
    }
}

fn member_directory() -> PathBuf {
    "/data/member".into()
}

fn sample_entries() -> Vec<Entry> {
    let add = MembershipChange::Add(ClusterMember::new(
        MEMBER,
        vec!["http://m:1".to_owned()],
        false,
    ));
    let add = add.to_wire(0, &Membership::new()).encode_to_vec();
    let put = |key: &'static str, value: usize| {
        Payload::Put(PutRequest {
            key: key.into(),
            value: vec![b'v'; value].into(),
            lease: if key == "b" { 7 } else { 0 },
            ..PutRequest::default()
        })
    };
    let delete = |key: &'static str| {
        Payload::DeleteRange(DeleteRangeRequest {
            key: key.into(),
            ..DeleteRangeRequest::default()
        })
    };
    let requests = [
        Payload::LeaseGrant(LeaseGrantRequest { ttl: 1000, id: 7 }),
        put("a", 10),
        put("b", 3_000),
        put("a", 20),
        put("c", 0),
        delete("a"),
        Payload::Compaction(CompactionRequest {
            revision: 4,
            physical: false,
        }),
        put("b", 5_000),
        put("d", 1),
        delete("c"),
        put("a", 30),
    ];
    let requests = requests.into_iter().map(|payload| {
        let request = InternalRaftRequest {
            header: None,
            id: 5,
            payload: Some(payload),
        };
        (EntryType::EntryNormal, request.encode_to_vec())
    });
    let all = [(EntryType::EntryConfChange, add)]
        .into_iter()
        .chain(requests);
    let entry = |(index, (kind, data)): (u64, (EntryType, Vec<u8>))| Entry {
        term: Some(TERM),
        index: Some(index),
        r#type: Some(kind as i32),
        data: Some(data.into()),
    };
    (1..).zip(all).map(entry).collect()
}

fn apply_entries(apply: &mut Apply, entries: &[Entry]) {
    apply.input(ApplyInput::Committed(entries.to_vec()));
    while let Some(effect) = apply.take_effect() {
        assert!(!matches!(effect, ApplyEffect::Stop(_)), "{effect:?}");
    }
}

/// Finishes any compaction and returns a fingerprint of the state.
fn state_digest(apply: &mut Apply) -> String {
    while apply.compaction_pending() {
        apply.input(ApplyInput::CompactStep { records_max: 100 });
    }
    while apply.take_effect().is_some() {}
    apply.check_invariants();
    let hash = apply
        .read_view()
        .keys
        .hash_kv(0)
        .expect("the state is undamaged");
    format!("{} {hash:?}", apply.digest())
}

fn expected_digest() -> String {
    let mut apply = Apply::new(local_identity());
    apply_entries(&mut apply, &sample_entries());
    state_digest(&mut apply)
}

/// Returns an etcd database file with the first `to` entries applied.
fn etcd_database(to: usize) -> Vec<u8> {
    etcd_database_after(&sample_entries()[..to])
}

fn etcd_database_after(entries: &[Entry]) -> Vec<u8> {
    let mut apply = Apply::new(local_identity());
    apply_entries(&mut apply, entries);
    let backend = BackendExport::new(&apply).with_format_version(OLD);
    let layout = BackendSizer::new(&backend).finish();
    let layout = layout.expect("the database can be encoded");
    let mut encoding = BackendEncoder::new(&backend, layout).expect("the database can be encoded");
    let mut file = Vec::new();
    while let Some(blob) = encoding
        .next_chunk(1 << 20)
        .expect("the database can be encoded")
    {
        file.extend_from_slice(&blob);
    }
    file
}

fn write_synced_file(disk: &Disk, path: &Path, bytes: &[u8]) {
    let mode = OpenMode::CreateNew { mode: FILE_MODE };
    let mut file = disk.open(path, mode).expect("a new file");
    file.write_at(0, bytes).expect("the disk has free space");
    file.sync().expect("sync succeeds");
    let above = path.parent().expect("the path has a parent");
    disk.sync_directory(above).expect("sync succeeds");
}

fn make_directory(disk: &Disk, path: &Path) {
    disk.create_directory(path, DIRECTORY_MODE)
        .expect("the directory does not exist yet");
    let above = path.parent().expect("the path has a parent");
    disk.sync_directory(above).expect("sync succeeds");
}

/// A disk with an empty data directory.
fn disk_with_empty_data_directory() -> Disk {
    let disk = Disk::new(SimRng::new(7));
    make_directory(&disk, Path::new("/data"));
    disk
}

fn disk_with_etcd_directory() -> Disk {
    let disk = disk_with_empty_data_directory();
    make_directory(&disk, &member_directory());
    make_directory(&disk, &member_directory().join("snap"));
    write_synced_file(
        &disk,
        &member_directory().join("snap/db"),
        &etcd_database(IN_DATABASE),
    );
    create_sample_wal(&disk);
    disk
}

fn create_sample_wal(disk: &Disk) {
    let record = Snapshot {
        index: Some(BEFORE_LOG),
        term: Some(TERM),
        conf_state: None,
    };
    create_committed_wal(disk, sample_entries(), Some(&record));
}

fn create_committed_wal(disk: &Disk, entries: Vec<Entry>, record: Option<&Snapshot>) {
    let metadata = WalMetadata {
        node: MEMBER,
        cluster: ClusterId(3),
    };
    let log = member_directory().join("wal");
    let mut opened = wal::create(disk, &log, metadata, wal_options()).expect("a new log");
    opened.log.append(WalAppend {
        ticket: AppendTicket(1),
        hard_state: Some(HardState {
            term: Some(TERM),
            vote: Some(MEMBER.0),
            commit: Some(entries.len() as u64),
        }),
        entries,
        must_sync: true,
    });
    if let Some(record) = record {
        opened.log.append_snapshot(AppendTicket(2), record, None);
    }
    run_wal_jobs(&mut opened).expect("WAL writes succeed");
}

fn run_wal_jobs(opened: &mut wal::OpenWal<Disk>) -> Result<(), wal::WalError> {
    while let Some(output) = opened.log.take_output() {
        if let wal::WalOutput::Job(job) = output {
            match job.lane() {
                WalJobLane::Foreground => opened.executor.run(&job)?,
                WalJobLane::Background => opened.background.run(&job)?,
            }
            opened.log.on_job_done(job.id);
        }
    }
    Ok(())
}

/// Opens the directory as the server does and returns the digest of its state.
fn start_and_digest(disk: &Disk) -> Result<String, Box<dyn std::error::Error>> {
    let member = member_directory();
    official::clean_up_interrupted_conversion(disk, &member)?;
    let mut opened = wal::open(disk, &member.join("wal"), wal_options())?;
    if official::has_etcd_database(disk, &member)? {
        official::take_over(
            disk,
            &member,
            &opened.recovered,
            official::V2DataPolicy::Refuse,
        )?;
    }
    let directory = CheckpointDir::new(disk.clone(), member.join("state"));
    let state = checkpoint::open(&directory, opened.recovered.clone(), local_identity())?;
    official::claim_directory(disk, &member, &mut opened, &state.recovered)?;
    let mut apply = state.apply;
    let commit = state.recovered.hard_state.commit();
    let entries = state.recovered.entries;
    let committed: Vec<Entry> = entries
        .into_iter()
        .filter(|entry| entry.index() <= commit)
        .collect();
    apply_entries(&mut apply, &committed);
    Ok(state_digest(&mut apply))
}

const GUARD: &str = "snap/0000000000000000-0000000000000000.snap";

fn member_has(disk: &Disk, name: &str) -> bool {
    let exists = disk.exists(&member_directory().join(name));
    exists.expect("the path can be checked")
}

/// With neither its database nor the guard, etcd would replay the WAL on an empty store.
fn assert_etcd_cannot_start_empty(disk: &Disk, context: &str) {
    assert!(
        member_has(disk, "snap/db") || member_has(disk, GUARD),
        "{context}"
    );
}

/// Runs `work` with a power loss before and after each disk call, and `check` after each. Returns the number
/// of calls.
fn crash_at_each_call<T>(
    prepared: &Disk,
    work: impl Fn(&Disk) -> Result<T, Box<dyn std::error::Error>>,
    check: impl Fn(&Disk, &str),
) -> u64 {
    let whole = prepared.deep_copy();
    let before = whole.call_count();
    assert!(work(&whole).is_ok(), "{:?}", work(&whole).err());
    let calls = whole.call_count() - before;
    for call in 0..calls {
        for fault in [DiskFault::CrashBefore, DiskFault::CrashAfter] {
            let disk = prepared.deep_copy();
            disk.schedule_fault(disk.call_count() + call, fault);
            let crashed = work(&disk);
            let context = format!("{fault:?} at call {call} of {calls}");
            assert!(
                crashed.is_err() || fault == DiskFault::CrashAfter,
                "{context}"
            );
            disk.clear_scheduled_faults();
            disk.restart();
            check(&disk, &context);
        }
    }
    calls
}

#[test]
fn takeover_is_atomic_across_power_loss() {
    let expected = expected_digest();
    let calls = crash_at_each_call(
        &disk_with_etcd_directory(),
        start_and_digest,
        |disk, context| {
            assert_etcd_cannot_start_empty(disk, context);
            let found = start_and_digest(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
            assert_eq!(found, expected, "{context}");
            let names = ["snap/db", GUARD, "official-1/db", "official-2"];
            let found = names.map(|name| member_has(disk, name));
            assert_eq!(found, [false, true, true, false], "{context}");
        },
    );
    assert!(calls > 30, "{calls} disk calls are too few for a takeover");
}

#[test]
fn marker_never_replaces_data_across_power_loss() {
    let (expected, member) = (expected_digest(), member_directory());
    let start = |disk: &Disk| -> Result<String, Box<dyn std::error::Error>> {
        let digest = start_and_digest(disk)?;
        official::set_marker(disk, &member, true)?;
        Ok(digest)
    };
    crash_at_each_call(&disk_with_etcd_directory(), start, |disk, context| {
        assert_etcd_cannot_start_empty(disk, context);
        for _ in 0..2 {
            let found = start(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
            assert_eq!(found, expected, "{context}");
        }
        let names = ["snap/db", GUARD, "official-1/db", "official-2"];
        let found = names.map(|name| member_has(disk, name));
        assert_eq!(found, [true, true, true, false], "{context}");
        let has_database = official::has_etcd_database(disk, &member);
        assert!(matches!(has_database, Ok(false)), "{context}");
    });
}

/// Fails each disk call of `work` in turn, and runs `check` whenever `work` returns an error.
fn fail_at_each_call(
    prepared: &Disk,
    work: impl Fn(&Disk) -> Result<(), Box<dyn std::error::Error>>,
    check: impl Fn(&Disk, &str),
) {
    let whole = prepared.deep_copy();
    let before = whole.call_count();
    assert!(work(&whole).is_ok(), "{:?}", work(&whole).err());
    let calls = whole.call_count() - before;
    let mut failed = 0;
    for call in 0..calls {
        for fault in [DiskFault::IoError, DiskFault::Full] {
            let disk = prepared.deep_copy();
            disk.schedule_fault(disk.call_count() + call, fault);
            if work(&disk).is_err() {
                failed += 1;
                check(&disk, &format!("{fault:?} at call {call} of {calls}"));
            }
        }
    }
    assert!(failed > calls, "{failed} failures of {calls} calls");
}

/// Opens the WAL beforehand, so that faults hit only the takeover.
#[test]
fn failed_takeover_leaves_etcd_files_unchanged() {
    let prepared = disk_with_etcd_directory();
    let opened = wal::open(&prepared, &member_directory().join("wal"), wal_options())
        .expect("the WAL is intact");
    let recovered = opened.recovered.clone();
    drop(opened);
    let before = prepared.files();
    let take_over = |disk: &Disk| -> Result<(), Box<dyn std::error::Error>> {
        official::take_over(
            disk,
            &member_directory(),
            &recovered,
            official::V2DataPolicy::Refuse,
        )?;
        Ok(())
    };
    fail_at_each_call(&prepared, take_over, |disk, context| {
        assert_eq!(disk.files(), before, "{context}");
    });
    let full = prepared.deep_copy();
    full.set_capacity(full.used_bytes() + 3_000);
    let error = take_over(&full).expect_err("the disk is too small");
    assert_eq!(full.files(), before, "{error}");
}

#[test]
fn failed_snapshot_restore_leaves_no_files() {
    let prepared = disk_with_empty_data_directory();
    write_synced_file(
        &prepared,
        Path::new("/saved"),
        &etcd_database(sample_entries().len()),
    );
    let before = prepared.files();
    for log in [None, Some(Path::new("/log"))] {
        let restore = |disk: &Disk| restore_snapshot_with_wal_directory(disk, log);
        fail_at_each_call(&prepared, restore, |disk, context| {
            assert_eq!(disk.files(), before, "{context}");
            restore(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
        });
    }
}

#[test]
fn failed_conversion_to_etcd_leaves_a_usable_directory() {
    let expected = expected_digest();
    let prepared = disk_with_etcd_directory();
    start_and_digest(&prepared).expect("no fault is planned");
    fail_at_each_call(&prepared, convert_to_etcd, |disk, context| {
        assert!(!member_has(disk, "snap/tmp.kvorum"), "{context}");
        assert_etcd_cannot_start_empty(disk, context);
        let found = start_and_digest(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
        assert_eq!(found, expected, "{context}");
    });
}

fn restore_snapshot(disk: &Disk) -> Result<(), Box<dyn std::error::Error>> {
    restore_snapshot_with_wal_directory(disk, None)
}

fn restore_snapshot_with_wal_directory(
    disk: &Disk,
    log: Option<&Path>,
) -> Result<(), Box<dyn std::error::Error>> {
    let path = Path::new("/saved");
    let file = disk.open(path, OpenMode::Read)?;
    let founding = RestoreClusterConfig {
        members: vec![ClusterMember::new(
            MEMBER,
            vec!["http://m:2".to_owned()],
            false,
        )],
        local_id: MEMBER,
        bump_revision: 100,
    };
    let site = RestorePaths {
        data: Path::new("/data"),
        log,
    };
    Ok(official::restore_member(
        disk,
        path,
        BoltReader::open(file)?,
        &founding,
        site,
    )?)
}

#[test]
fn snapshot_restore_syncs_a_large_segment_once() {
    let put = PutRequest {
        key: "large".into(),
        value: vec![7_u8; 3 << 20].into(),
        ..PutRequest::default()
    };
    let request = InternalRaftRequest {
        payload: Some(Payload::Put(put)),
        ..InternalRaftRequest::default()
    };
    let mut entries = sample_entries();
    entries[1].data = Some(request.encode_to_vec().into());
    let disk = disk_with_empty_data_directory();
    write_synced_file(
        &disk,
        Path::new("/saved"),
        &etcd_database_after(&entries[..2]),
    );
    drop(disk.take_trace());
    restore_snapshot(&disk).expect("no fault is planned");
    let mut syncs = disk.take_trace();
    syncs.retain(|it| it.contains(" sync ") && it.contains(".seg"));
    assert_eq!(syncs.len(), 1, "{syncs:?}");
}

#[test]
fn snapshot_restore_is_atomic_across_power_loss() {
    let prepared = disk_with_empty_data_directory();
    write_synced_file(
        &prepared,
        Path::new("/saved"),
        &etcd_database(sample_entries().len()),
    );
    let whole = prepared.deep_copy();
    restore_snapshot(&whole).expect("no fault is planned");
    let expected = start_and_digest(&whole).expect("the restored directory opens");
    let calls = crash_at_each_call(&prepared, restore_snapshot, |disk, context| {
        if !disk
            .exists(&member_directory())
            .expect("the path can be checked")
        {
            let data = Path::new("/data");
            assert!(
                official::is_empty_for_restore(disk, data).expect("the path can be checked"),
                "{context}"
            );
            restore_snapshot(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
        }
        assert_etcd_cannot_start_empty(disk, context);
        let found = start_and_digest(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
        assert_eq!(found, expected, "{context}");
    });
    assert!(calls > 30, "{calls} disk calls are too few for a restore");
}

fn convert_to_etcd(disk: &Disk) -> Result<(), Box<dyn std::error::Error>> {
    let files = HistoryFiles {
        vfs: disk.clone(),
        member: member_directory(),
        wal: member_directory().join("wal"),
    };
    official::migrate_to_etcd(&files, OLD)?;
    Ok(())
}

#[test]
fn conversion_to_etcd_is_atomic_across_power_loss() {
    let expected = expected_digest();
    let prepared = disk_with_etcd_directory();
    start_and_digest(&prepared).expect("no fault is planned");
    crash_at_each_call(&prepared.deep_copy(), convert_to_etcd, |disk, context| {
        assert_etcd_cannot_start_empty(disk, context);
        // etcd must be able to start: the database exists and matches the WAL.
        let state = disk
            .exists(&member_directory().join("state"))
            .expect("the path can be checked");
        if !state {
            assert!(!member_has(disk, GUARD), "{context}");
            let file = disk.open(&member_directory().join("snap/db"), OpenMode::Read);
            let reader = BoltReader::open(file.expect(context)).expect(context);
            let imported =
                kvorum_member::backend::import::BackendMetadata::read(&reader).expect(context);
            let log = wal::read(disk, &member_directory().join("wal")).expect(context);
            assert_eq!(imported.applied.0, log.snapshot.index(), "{context}");
        }
        // Kvorum must be able to start either way.
        let found = start_and_digest(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
        assert_eq!(found, expected, "{context}");
    });
}

/// The receiver's checkpoint index and last WAL index when the snapshot arrives.
const CHECKPOINT: usize = 6;
const OWN_LOG: usize = 8;

fn lagging_member_disk() -> Disk {
    let disk = disk_with_empty_data_directory();
    make_directory(&disk, &member_directory());
    make_directory(&disk, &member_directory().join("state"));
    create_committed_wal(&disk, sample_entries()[..OWN_LOG].to_vec(), None);
    let executor = checkpoint::StateJobExecutor::new(state_directory(&disk));
    let mut own = Apply::new(local_identity());
    apply_entries(&mut own, &sample_entries()[..CHECKPOINT]);
    assert!(checkpoint::persist_snapshot(&executor, &mut own).expect("the disk has free space"));
    executor
        .run(checkpoint::StateJob::AdoptSnapshot, |_| ())
        .expect("the first checkpoint is adopted");
    disk
}

/// The sample entries and a compaction at `revision`, without the entries in `skipped`.
fn history(skipped: &[u64], revision: i64) -> Vec<Entry> {
    let mut entries = sample_entries();
    let request = InternalRaftRequest {
        header: None,
        id: 5,
        payload: Some(Payload::Compaction(CompactionRequest {
            revision,
            physical: false,
        })),
    };
    entries.push(Entry {
        index: Some(entries.len() as u64 + 1),
        data: Some(request.encode_to_vec().into()),
        ..entries[1].clone()
    });
    for entry in &mut entries {
        if skipped.contains(&entry.index()) {
            entry.data = None;
        }
    }
    entries
}

/// A member on whose directory etcd has run and applied `applied`. The WAL has all of `log`.
fn disk_with_both_formats(log: &[Entry], applied: &[Entry], has_snapshot: bool) -> Disk {
    let disk = lagging_member_disk();
    let path = member_directory().join("wal");
    let mut opened = wal::open(&disk, &path, wal_options()).expect("the WAL is intact");
    let (index, term) = (Some(log.len() as u64), Some(TERM));
    opened.log.append(WalAppend {
        ticket: AppendTicket(1),
        hard_state: Some(HardState {
            commit: index,
            ..opened.recovered.hard_state
        }),
        entries: log[OWN_LOG..].to_vec(),
        must_sync: true,
    });
    if has_snapshot {
        let conf_state = None;
        let record = Snapshot {
            index,
            term,
            conf_state,
        };
        opened.log.append_snapshot(AppendTicket(2), &record, None);
    }
    run_wal_jobs(&mut opened).expect("WAL writes succeed");
    make_directory(&disk, &member_directory().join("snap"));
    let database = member_directory().join("snap/db");
    write_synced_file(&disk, &database, &etcd_database_after(applied));
    disk
}

#[test]
fn newer_database_replaces_our_state_only_if_it_follows_from_it() {
    // Our checkpoint is at revision 5.
    for compacted in [4, 8] {
        let log = history(&[], compacted);
        let mut expected = Apply::new(local_identity());
        apply_entries(&mut expected, &log);
        let expected = state_digest(&mut expected);
        let lacking_a_key = history(&[4], compacted);
        for (applied, has_snapshot) in [(&log, false), (&log, true), (&lacking_a_key, false)] {
            let disk = disk_with_both_formats(&log, applied, has_snapshot);
            let found = start_and_digest(&disk).expect("the member starts");
            assert_eq!(found, expected, "{compacted} {has_snapshot}");
        }
        let disk = disk_with_both_formats(&log, &lacking_a_key, true);
        let before = disk.files();
        let error = start_and_digest(&disk).expect_err("the database lacks a key");
        assert!(error.to_string().contains("does not follow"), "{error}");
        assert_eq!(disk.files(), before);
    }
}

fn state_directory(disk: &Disk) -> CheckpointDir<Disk> {
    CheckpointDir::new(disk.clone(), member_directory().join("state"))
}

/// A small segment size, so that loading a snapshot writes several segments.
const SEGMENT_BYTES: u64 = 200;

/// A resent snapshot must not collide with the segments of its first copy. If consensus discarded that copy,
/// the new one must replace it, or the follower never catches up.
#[test]
fn resent_snapshot_is_accepted_until_first_copy_is_installed() {
    let database = &etcd_database(sample_entries().len())[..];
    let disk = lagging_member_disk();
    let executor = checkpoint::StateJobExecutor::new(state_directory(&disk));
    let snapshot_index = LogIndex(sample_entries().len() as u64);
    let take = |snapshot_index| {
        checkpoint::import_snapshot(
            &executor,
            database,
            snapshot_index,
            local_identity(),
            SEGMENT_BYTES,
        )
    };
    let before = disk.files();
    let refused = take(LogIndex(snapshot_index.0 + 1)).expect_err("the announced index is wrong");
    assert!(
        matches!(refused, checkpoint::ReceiveError::IndexMismatch { found, .. } if found == snapshot_index),
        "{refused}"
    );
    assert_eq!(
        disk.files(),
        before,
        "the rejected snapshot left files behind"
    );
    let mut state = take(snapshot_index)
        .expect("the disk has free space")
        .expect("the snapshot is newer");
    assert!(disk.files().len() > before.len(), "segments are written");
    assert!(checkpoint::persist_snapshot(&executor, &mut state).expect("the disk has free space"));
    let received = disk.files();
    let mut state = take(snapshot_index)
        .expect("the disk has free space")
        .expect("the first snapshot was not adopted");
    assert!(checkpoint::persist_snapshot(&executor, &mut state).expect("the disk has free space"));
    assert_eq!(
        disk.files(),
        received,
        "the second snapshot replaces the first"
    );
    let adopted = executor.run(checkpoint::StateJob::AdoptSnapshot, |_| ());
    adopted.expect("the received snapshot exists");
    assert!(
        take(snapshot_index)
            .expect("the disk has free space")
            .is_none()
    );
}

/// Returns the sample state in the snapshot format used between Kvorum members.
fn snapshot_file_stream() -> Vec<u8> {
    let (all, disk) = (sample_entries().len(), lagging_member_disk());
    let executor = checkpoint::StateJobExecutor::new(state_directory(&disk));
    let (file, snapshot_index) = (&etcd_database(all)[..], LogIndex(all as u64));
    let taken = checkpoint::import_snapshot(
        &executor,
        file,
        snapshot_index,
        local_identity(),
        SEGMENT_BYTES,
    );
    let mut apply = taken
        .expect("the disk has free space")
        .expect("the snapshot is newer");
    assert!(checkpoint::persist_snapshot(&executor, &mut apply).expect("the disk has free space"));
    let files = apply.segment_files().len();
    assert!(files > 1, "expected several segments, got {files}");
    let mut sending = SnapshotStreamEncoder::new(&BackendExport::new(&apply));
    let mut stream = Vec::new();
    loop {
        match sending.step().expect("the state is undamaged") {
            SendStep::Read(_) => {}
            SendStep::Bytes(bytes) => stream.extend_from_slice(&bytes),
            SendStep::End => return stream,
        }
    }
}

const CHUNK_BYTES: usize = 300;

fn receive_file_stream(
    executor: &checkpoint::StateJobExecutor<Disk>,
    stream: &[u8],
    snapshot_index: LogIndex,
) -> Result<Apply, Box<dyn std::error::Error>> {
    let mut receiving =
        SnapshotStreamDecoder::begin(executor, snapshot_index)?.expect("the snapshot is newer");
    for bytes in stream.chunks(CHUNK_BYTES) {
        receiving.push_bytes(bytes)?;
    }
    Ok(receiving.finish(local_identity())?)
}

#[derive(Clone, Copy)]
enum SnapshotBytes<'a> {
    Database(&'a [u8]),
    Files(&'a [u8]),
}

/// Installs a snapshot with the same steps, in the same order, as a running member.
fn install_snapshot(
    disk: &Disk,
    sent: SnapshotBytes<'_>,
) -> Result<(), Box<dyn std::error::Error>> {
    let directory = state_directory(disk);
    let mut opened = wal::open(disk, &member_directory().join("wal"), wal_options())?;
    let old = directory
        .load_manifest()?
        .expect("the member has a checkpoint");
    let executor = checkpoint::StateJobExecutor::new(directory);
    let snapshot_index = LogIndex(sample_entries().len() as u64);
    let mut state = match sent {
        SnapshotBytes::Database(file) => {
            let taken = checkpoint::import_snapshot(
                &executor,
                file,
                snapshot_index,
                local_identity(),
                SEGMENT_BYTES,
            )?;
            taken.expect("the snapshot is newer")
        }
        SnapshotBytes::Files(stream) => receive_file_stream(&executor, stream, snapshot_index)?,
    };
    assert!(
        checkpoint::persist_snapshot(&executor, &mut state)?,
        "the snapshot is newer"
    );
    let index = state.applied_index();
    let record = Snapshot {
        index: Some(index.0),
        term: Some(TERM),
        conf_state: Some(state.conf_state()),
    };
    let hard_state = HardState {
        term: Some(TERM),
        vote: Some(MEMBER.0),
        commit: Some(index.0),
    };
    let ticket = AppendTicket(1);
    opened
        .log
        .append_snapshot(ticket, &record, Some(hard_state));
    run_wal_jobs(&mut opened)?;
    executor.run(checkpoint::StateJob::AdoptSnapshot, |_| ())?;
    let ids = old.segments.iter().map(|segment| segment.id).collect();
    let remove = checkpoint::StateJob::Store(StoreJob::Remove(ids));
    executor.run(remove, |_| ())?;
    opened.log.release_entries_through(index);
    Ok(run_wal_jobs(&mut opened)?)
}

#[test]
fn database_snapshot_install_is_atomic_across_power_loss() {
    assert_install_is_atomic(SnapshotBytes::Database(&etcd_database(
        sample_entries().len(),
    )));
}

#[test]
fn file_snapshot_install_is_atomic_across_power_loss() {
    assert_install_is_atomic(SnapshotBytes::Files(&snapshot_file_stream()));
}

fn assert_install_is_atomic(sent: SnapshotBytes<'_>) {
    let prepared = lagging_member_disk();
    let old = start_and_digest(&prepared.deep_copy()).expect("the original directory opens");
    let whole = prepared.deep_copy();
    install_snapshot(&whole, sent).expect("no fault is planned");
    let new = start_and_digest(&whole).expect("the installed snapshot opens");
    assert_ne!(old, new);
    let (seen_old, seen_new) = (Cell::new(0), Cell::new(0));
    let calls = crash_at_each_call(
        &prepared,
        |disk| install_snapshot(disk, sent),
        |disk, context| {
            let found = start_and_digest(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
            assert!(found == old || found == new, "{context}: {found}");
            let seen = if found == old { &seen_old } else { &seen_new };
            seen.set(seen.get() + 1);
            // Leftover files must not block the next snapshot.
            if found == old {
                install_snapshot(disk, sent).unwrap_or_else(|error| panic!("{context}: {error}"));
                assert_eq!(
                    start_and_digest(disk).expect("the installed snapshot opens"),
                    new,
                    "{context}"
                );
            }
        },
    );
    assert!(calls > 20, "{calls} disk calls are too few for an install");
    assert!(seen_old.get() > 10 && seen_new.get() > 3);
}

#[test]
fn takeover_rejects_corrupt_database_and_leaves_it_untouched() {
    let disk = disk_with_etcd_directory();
    let path = member_directory().join("snap/db");
    disk.flip_bit(&path, 2 * 4096 + 3, 1);
    let error = start_and_digest(&disk)
        .expect_err("a damaged page")
        .to_string();
    assert!(error.contains("snap/db: corrupt database page"), "{error}");
    assert!(disk.exists(&path).expect("the path can be checked"));
    let opened = wal::open(&disk, &member_directory().join("wal"), wal_options())
        .expect("the WAL is intact");
    let again = official::take_over(
        &disk,
        &member_directory(),
        &opened.recovered,
        official::V2DataPolicy::Refuse,
    );
    assert!(matches!(again, Err(ConversionError::Database { .. })));
}
