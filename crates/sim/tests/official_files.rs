//! Cuts the power at every disk call of a takeover, restore, conversion back to etcd, or snapshot install.
//! The result must be the complete old directory or the complete new one.

use std::cell::Cell;
use std::path::{Path, PathBuf};

use kvorum_member::apply::{Apply, Effect, Input, Local};
use kvorum_member::backend::{Backend, Encoding, Sizing};
use kvorum_member::checkpoint;
use kvorum_member::checkpoint::stream::{Receiving, SendStep, Sending};
use kvorum_member::cluster::{Change, Member, Roster, Version};
use kvorum_member::official::{self, Founding, OfficialError, Site};
use kvorum_mvcc::StoreJob;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest, PutRequest,
};
use kvorum_proto::ids::{ClusterId, LogIndex, MemberId, RequestId};
use kvorum_proto::raftpb::{Entry, EntryType, HardState};
use kvorum_proto::walpb::Snapshot;
use kvorum_sim::disk::{Disk, Fault};
use kvorum_sim::random::Random;
use kvorum_storage::bolt::Reader;
use kvorum_storage::checkpoint::Directory;
use kvorum_storage::vfs::{DIRECTORY_MODE, FILE_MODE, OpenMode, Vfs as _, VfsFile as _};
use kvorum_storage::wal::{self, Append, Lane, Metadata, Ticket};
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

fn local() -> Local {
    Local {
        member: MEMBER,
        first_request: RequestId(u64::MAX),
    }
}

fn options() -> wal::Options {
    wal::Options {
        segment_bytes: 64 << 10,
        ahead_bytes: 8 << 10,
        ..wal::Options::default()
    }
}

fn member() -> PathBuf {
    "/data/member".into()
}

fn entries() -> Vec<Entry> {
    let add = Change::Add(Member::new(MEMBER, vec!["http://m:1".to_owned()], false));
    let add = add.to_wire(0, &Roster::new()).encode_to_vec();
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

fn apply_to(apply: &mut Apply, entries: &[Entry]) {
    apply.input(Input::Committed(entries.to_vec()));
    while let Some(effect) = apply.take_effect() {
        assert!(!matches!(effect, Effect::Stop(_)), "{effect:?}");
    }
}

/// Finishes any compaction and returns a fingerprint of the state.
fn digest(apply: &mut Apply) -> String {
    while apply.compaction_pending() {
        apply.input(Input::CompactStep { records_max: 100 });
    }
    while apply.take_effect().is_some() {}
    apply.check_invariants();
    let hash = apply.read_view().keys.hash_kv(0).expect("the state is undamaged");
    format!("{} {hash:?}", apply.digest())
}

fn expected() -> String {
    let mut apply = Apply::new(local());
    apply_to(&mut apply, &entries());
    digest(&mut apply)
}

/// Returns an etcd database file with the first `to` entries applied.
fn database(to: usize) -> Vec<u8> {
    let mut apply = Apply::new(local());
    apply_to(&mut apply, &entries()[..to]);
    let backend = Backend::new(&apply).written_for(OLD);
    let mut sizing = Sizing::new(&backend);
    while sizing.step(100).expect("the database can be encoded") {}
    let layout = sizing.finish().expect("the database can be encoded");
    let mut encoding = Encoding::new(&backend, layout).expect("the database can be encoded");
    let mut file = Vec::new();
    while let Some(blob) = encoding.blob(1 << 20).expect("the database can be encoded") {
        file.extend_from_slice(&blob);
    }
    file
}

fn write(disk: &Disk, path: &Path, bytes: &[u8]) {
    let mode = OpenMode::CreateNew { mode: FILE_MODE };
    let mut file = disk.open(path, mode).expect("a new file");
    file.write_at(0, bytes).expect("the disk has free space");
    file.sync().expect("sync succeeds");
    let above = path.parent().expect("the path has a parent");
    disk.sync_directory(above).expect("sync succeeds");
}

fn make_directory(disk: &Disk, path: &Path) {
    disk.create_directory(path, DIRECTORY_MODE).expect("the directory does not exist yet");
    let above = path.parent().expect("the path has a parent");
    disk.sync_directory(above).expect("sync succeeds");
}

/// A disk with an empty data directory.
fn empty_disk() -> Disk {
    let disk = Disk::new(Random::new(7));
    make_directory(&disk, Path::new("/data"));
    disk
}

fn official_disk() -> Disk {
    let disk = empty_disk();
    make_directory(&disk, &member());
    make_directory(&disk, &member().join("snap"));
    write(&disk, &member().join("snap/db"), &database(IN_DATABASE));
    make_log(&disk);
    disk
}

fn make_log(disk: &Disk) {
    let record = Snapshot {
        index: Some(BEFORE_LOG),
        term: Some(TERM),
        conf_state: None,
    };
    make_log_of(disk, entries(), Some(&record));
}

fn make_log_of(disk: &Disk, entries: Vec<Entry>, record: Option<&Snapshot>) {
    let metadata = Metadata {
        node: MEMBER,
        cluster: ClusterId(3),
    };
    let log = member().join("wal");
    let mut opened = wal::create(disk, &log, metadata, options()).expect("a new log");
    opened.log.append(Append {
        ticket: Ticket(1),
        hard_state: Some(HardState {
            term: Some(TERM),
            vote: Some(MEMBER.0),
            commit: Some(entries.len() as u64),
        }),
        entries,
        must_sync: true,
    });
    if let Some(record) = record {
        opened.log.append_snapshot(Ticket(2), record, None);
    }
    run_log(&mut opened).expect("WAL writes succeed");
}

fn run_log(opened: &mut wal::Opened<Disk>) -> Result<(), wal::WalError> {
    while let Some(output) = opened.log.take_output() {
        if let wal::Output::Job(job) = output {
            match job.lane() {
                Lane::Foreground => opened.executor.run(&job)?,
                Lane::Background => opened.background.run(&job)?,
            }
            opened.log.done(job.id);
        }
    }
    Ok(())
}

/// Opens the directory as the server does and returns the digest of its state.
fn start(disk: &Disk) -> Result<String, Box<dyn std::error::Error>> {
    let member = member();
    official::settle(disk, &member)?;
    let opened = wal::open(disk, &member.join("wal"), options())?;
    if disk.exists(&member.join("snap/db"))? {
        official::take_over(
            disk,
            &member,
            &opened.recovered,
            local(),
            official::V2Data::Refuse,
        )?;
    }
    let directory = Directory::new(disk.clone(), member.join("state"));
    let state = checkpoint::open(&directory, opened.recovered, local())?;
    let mut apply = state.apply;
    let commit = state.recovered.hard_state.commit();
    let entries = state.recovered.entries;
    let committed: Vec<Entry> = entries
        .into_iter()
        .filter(|entry| entry.index() <= commit)
        .collect();
    apply_to(&mut apply, &committed);
    Ok(digest(&mut apply))
}

/// Runs `work` with a power loss before and after each disk call, and `check` after each. Returns the number
/// of calls.
fn with_each_crash<T>(
    prepared: &Disk,
    work: impl Fn(&Disk) -> Result<T, Box<dyn std::error::Error>>,
    check: impl Fn(&Disk, &str),
) -> u64 {
    let whole = prepared.copy();
    let before = whole.calls();
    assert!(work(&whole).is_ok(), "{:?}", work(&whole).err());
    let calls = whole.calls() - before;
    for call in 0..calls {
        for fault in [Fault::CrashBefore, Fault::CrashAfter] {
            let disk = prepared.copy();
            disk.plan(disk.calls() + call, fault);
            let crashed = work(&disk);
            let context = format!("{fault:?} at call {call} of {calls}");
            assert!(crashed.is_err() || fault == Fault::CrashAfter, "{context}");
            disk.forget_plan();
            disk.restart();
            check(&disk, &context);
        }
    }
    calls
}

#[test]
fn a_take_over_that_is_interrupted_is_not_begun_or_is_done() {
    let expected = expected();
    let calls = with_each_crash(&official_disk(), start, |disk, context| {
        let found = start(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
        assert_eq!(found, expected, "{context}");
        let snap = disk.exists(&member().join("snap")).expect("the path can be checked");
        let kept = disk
            .exists(&member().join("official-1/db"))
            .expect("the path can be checked");
        assert!(!snap && kept, "{context}: the official files are kept");
    });
    assert!(calls > 30, "{calls} disk calls are too few for a takeover");
}

/// Fails each disk call of `work` in turn, and runs `check` whenever `work` returns an error.
fn with_each_failure(
    prepared: &Disk,
    work: impl Fn(&Disk) -> Result<(), Box<dyn std::error::Error>>,
    check: impl Fn(&Disk, &str),
) {
    let whole = prepared.copy();
    let before = whole.calls();
    assert!(work(&whole).is_ok(), "{:?}", work(&whole).err());
    let calls = whole.calls() - before;
    let mut failed = 0;
    for call in 0..calls {
        for fault in [Fault::Fail, Fault::Full] {
            let disk = prepared.copy();
            disk.plan(disk.calls() + call, fault);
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
fn failed_take_over_leaves_the_official_files_as_they_were() {
    let prepared = official_disk();
    let opened = wal::open(&prepared, &member().join("wal"), options()).expect("the WAL is intact");
    let recovered = opened.recovered.clone();
    drop(opened);
    let before = prepared.files();
    let take_over = |disk: &Disk| -> Result<(), Box<dyn std::error::Error>> {
        official::take_over(
            disk,
            &member(),
            &recovered,
            local(),
            official::V2Data::Refuse,
        )?;
        Ok(())
    };
    with_each_failure(&prepared, take_over, |disk, context| {
        assert_eq!(disk.files(), before, "{context}");
    });
    let full = prepared.copy();
    full.set_capacity(full.used_bytes() + 3_000);
    let error = take_over(&full).expect_err("the disk is too small");
    assert_eq!(full.files(), before, "{error}");
}

#[test]
fn failed_restore_leaves_nothing_behind() {
    let prepared = empty_disk();
    write(&prepared, Path::new("/saved"), &database(entries().len()));
    let before = prepared.files();
    for log in [None, Some(Path::new("/log"))] {
        let restore = |disk: &Disk| restore_with_log(disk, log);
        with_each_failure(&prepared, restore, |disk, context| {
            assert_eq!(disk.files(), before, "{context}");
            restore(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
        });
    }
}

#[test]
fn failed_way_back_leaves_a_directory_that_starts_and_no_half_database() {
    let expected = expected();
    let prepared = official_disk();
    start(&prepared).expect("no fault is planned");
    with_each_failure(&prepared, give_back, |disk, context| {
        let half = member().join("snap.new/db");
        assert!(!disk.exists(&half).expect("the path can be checked"), "{context}");
        let found = start(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
        assert_eq!(found, expected, "{context}");
    });
}

fn restore(disk: &Disk) -> Result<(), Box<dyn std::error::Error>> {
    restore_with_log(disk, None)
}

fn restore_with_log(disk: &Disk, log: Option<&Path>) -> Result<(), Box<dyn std::error::Error>> {
    let path = Path::new("/saved");
    let file = disk.open(path, OpenMode::Read)?;
    let founding = Founding {
        members: vec![Member::new(MEMBER, vec!["http://m:2".to_owned()], false)],
        this: MEMBER,
        bump_revision: 100,
    };
    let site = Site {
        data: Path::new("/data"),
        log,
    };
    Ok(official::found(
        disk,
        path,
        Reader::open(file)?,
        &founding,
        site,
    )?)
}

#[test]
fn a_restore_that_is_interrupted_left_nothing_or_is_done() {
    let prepared = empty_disk();
    write(&prepared, Path::new("/saved"), &database(entries().len()));
    let whole = prepared.copy();
    restore(&whole).expect("no fault is planned");
    let expected = start(&whole).expect("the restored directory opens");
    let calls = with_each_crash(&prepared, restore, |disk, context| {
        if !disk.exists(&member()).expect("the path can be checked") {
            let data = Path::new("/data");
            assert!(official::is_free(disk, data).expect("the path can be checked"), "{context}");
            restore(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
        }
        let found = start(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
        assert_eq!(found, expected, "{context}");
    });
    assert!(calls > 30, "{calls} disk calls are too few for a restore");
}

fn give_back(disk: &Disk) -> Result<(), Box<dyn std::error::Error>> {
    official::give_back(disk, &member(), &member().join("wal"), OLD)?;
    Ok(())
}

#[test]
fn a_way_back_that_is_interrupted_leaves_a_directory_of_one_of_the_two() {
    let expected = expected();
    let prepared = official_disk();
    start(&prepared).expect("no fault is planned");
    with_each_crash(&prepared.copy(), give_back, |disk, context| {
        // etcd must be able to start: the database exists and matches the WAL.
        let state = disk.exists(&member().join("state")).expect("the path can be checked");
        if !state {
            let file = disk.open(&member().join("snap/db"), OpenMode::Read);
            let reader = Reader::open(file.expect(context)).expect(context);
            let imported = kvorum_member::backend::import::Imported::read(&reader).expect(context);
            let log = wal::read(disk, &member().join("wal")).expect(context);
            assert_eq!(imported.applied.0, log.snapshot.index(), "{context}");
        }
        // Kvorum must be able to start either way.
        let found = start(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
        assert_eq!(found, expected, "{context}");
    });
}

/// The receiver's checkpoint index and last WAL index when the snapshot arrives.
const CHECKPOINT: usize = 6;
const OWN_LOG: usize = 8;

fn behind_disk() -> Disk {
    let disk = empty_disk();
    make_directory(&disk, &member());
    make_directory(&disk, &member().join("state"));
    make_log_of(&disk, entries()[..OWN_LOG].to_vec(), None);
    let executor = checkpoint::Executor::new(state_directory(&disk));
    let mut own = Apply::new(local());
    apply_to(&mut own, &entries()[..CHECKPOINT]);
    assert!(checkpoint::receive(&executor, &mut own).expect("the disk has free space"));
    executor
        .run(checkpoint::Job::Adopt, |_| ())
        .expect("the first checkpoint is adopted");
    disk
}

fn state_directory(disk: &Disk) -> Directory<Disk> {
    Directory::new(disk.clone(), member().join("state"))
}

/// Small, so that loading a snapshot writes several segments.
const SEGMENT_BYTES: u64 = 200;

/// A resent snapshot must not collide with the segments of its first copy. If consensus discarded that copy,
/// the new one must replace it, or the follower never catches up.
#[test]
fn the_same_state_sent_again_is_not_needed() {
    let database = &database(entries().len())[..];
    let disk = behind_disk();
    let executor = checkpoint::Executor::new(state_directory(&disk));
    let snapshot_index = LogIndex(entries().len() as u64);
    let take = |snapshot_index| checkpoint::take_in(&executor, database, snapshot_index, local(), SEGMENT_BYTES);
    let before = disk.files();
    let refused = take(LogIndex(snapshot_index.0 + 1)).expect_err("the announced index is wrong");
    assert!(
        matches!(refused, checkpoint::ReceiveError::OtherEntry { found, .. } if found == snapshot_index),
        "{refused}"
    );
    assert_eq!(disk.files(), before, "the rejected snapshot left files behind");
    let mut state = take(snapshot_index).expect("the disk has free space").expect("the snapshot is newer");
    assert!(disk.files().len() > before.len(), "segments are written");
    assert!(checkpoint::receive(&executor, &mut state).expect("the disk has free space"));
    let received = disk.files();
    let mut state = take(snapshot_index)
        .expect("the disk has free space")
        .expect("the first snapshot was not adopted");
    assert!(checkpoint::receive(&executor, &mut state).expect("the disk has free space"));
    assert_eq!(
        disk.files(),
        received,
        "the second snapshot replaces the first"
    );
    let adopted = executor.run(checkpoint::Job::Adopt, |_| ());
    adopted.expect("the received snapshot exists");
    assert!(take(snapshot_index).expect("the disk has free space").is_none());
}

/// Returns the sample state in the snapshot format used between Kvorum members.
fn files() -> Vec<u8> {
    let (all, disk) = (entries().len(), behind_disk());
    let executor = checkpoint::Executor::new(state_directory(&disk));
    let (file, snapshot_index) = (&database(all)[..], LogIndex(all as u64));
    let taken = checkpoint::take_in(&executor, file, snapshot_index, local(), SEGMENT_BYTES);
    let mut apply = taken.expect("the disk has free space").expect("the snapshot is newer");
    assert!(checkpoint::receive(&executor, &mut apply).expect("the disk has free space"));
    let files = apply.files().len();
    assert!(files > 1, "expected several segments, got {files}");
    let mut sending = Sending::new(&Backend::new(&apply));
    let mut stream = Vec::new();
    loop {
        match sending.step().expect("the state is undamaged") {
            SendStep::Read(_) => {}
            SendStep::Bytes(bytes) => stream.extend_from_slice(&bytes),
            SendStep::End => return stream,
        }
    }
}

const ARRIVING_BYTES: usize = 300;

fn take_files(
    executor: &checkpoint::Executor<Disk>,
    stream: &[u8],
    snapshot_index: LogIndex,
) -> Result<Apply, Box<dyn std::error::Error>> {
    let mut receiving = Receiving::begin(executor, snapshot_index)?.expect("the snapshot is newer");
    for bytes in stream.chunks(ARRIVING_BYTES) {
        receiving.input(bytes)?;
    }
    Ok(receiving.finish(local())?)
}

#[derive(Clone, Copy)]
enum Sent<'a> {
    Database(&'a [u8]),
    Files(&'a [u8]),
}

/// Performs the same steps, in the same order, as a running member.
fn install(disk: &Disk, sent: Sent<'_>) -> Result<(), Box<dyn std::error::Error>> {
    let directory = state_directory(disk);
    let mut opened = wal::open(disk, &member().join("wal"), options())?;
    let old = directory.manifest()?.expect("the member has a checkpoint");
    let executor = checkpoint::Executor::new(directory);
    let snapshot_index = LogIndex(entries().len() as u64);
    let mut state = match sent {
        Sent::Database(file) => {
            let taken = checkpoint::take_in(&executor, file, snapshot_index, local(), SEGMENT_BYTES)?;
            taken.expect("the snapshot is newer")
        }
        Sent::Files(stream) => take_files(&executor, stream, snapshot_index)?,
    };
    assert!(checkpoint::receive(&executor, &mut state)?, "the snapshot is newer");
    let index = state.applied();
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
    let ticket = Ticket(1);
    opened
        .log
        .append_snapshot(ticket, &record, Some(hard_state));
    run_log(&mut opened)?;
    executor.run(checkpoint::Job::Adopt, |_| ())?;
    let ids = old.segments.iter().map(|segment| segment.id).collect();
    let remove = checkpoint::Job::Store(StoreJob::Remove(ids));
    executor.run(remove, |_| ())?;
    opened.log.release(index);
    Ok(run_log(&mut opened)?)
}

#[test]
fn a_snapshot_that_is_interrupted_while_it_is_installed_leaves_the_old_state_or_the_new() {
    check_install(Sent::Database(&database(entries().len())));
}

#[test]
fn files_that_are_interrupted_while_they_are_installed_leave_the_old_state_or_the_new() {
    check_install(Sent::Files(&files()));
}

fn check_install(sent: Sent<'_>) {
    let prepared = behind_disk();
    let old = start(&prepared.copy()).expect("the original directory opens");
    let whole = prepared.copy();
    install(&whole, sent).expect("no fault is planned");
    let new = start(&whole).expect("the installed snapshot opens");
    assert_ne!(old, new);
    let (seen_old, seen_new) = (Cell::new(0), Cell::new(0));
    let calls = with_each_crash(
        &prepared,
        |disk| install(disk, sent),
        |disk, context| {
            let found = start(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
            assert!(found == old || found == new, "{context}: {found}");
            let seen = if found == old { &seen_old } else { &seen_new };
            seen.set(seen.get() + 1);
            // Leftover files must not block the next snapshot.
            if found == old {
                install(disk, sent).unwrap_or_else(|error| panic!("{context}: {error}"));
                assert_eq!(start(disk).expect("the installed snapshot opens"), new, "{context}");
            }
        },
    );
    assert!(calls > 20, "{calls} disk calls are too few for an install");
    assert!(seen_old.get() > 10 && seen_new.get() > 3);
}

#[test]
fn a_damaged_database_stays_where_it_is() {
    let disk = official_disk();
    let path = member().join("snap/db");
    disk.flip_bit(&path, 2 * 4096 + 3, 1);
    let error = start(&disk).expect_err("a damaged page").to_string();
    assert!(error.contains("snap/db: page"), "{error}");
    assert!(disk.exists(&path).expect("the path can be checked"));
    let opened = wal::open(&disk, &member().join("wal"), options()).expect("the WAL is intact");
    let again = official::take_over(
        &disk,
        &member(),
        &opened.recovered,
        local(),
        official::V2Data::Refuse,
    );
    assert!(matches!(again, Err(OfficialError::Database { .. })));
}
