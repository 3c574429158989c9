//! Tests for writing and reopening checkpoints.

use kvorum_storage::segment::SegmentId;
use kvorum_storage::vfs::{OpenMode, Vfs as _, VfsFile as _};

use super::*;

impl CoreFixture {
    fn put_numbered_keys(&mut self, numbers: std::ops::Range<u32>) {
        for number in numbers {
            self.put(&format!("key{}", number % 7), &"v".repeat(100));
            self.run_until_idle();
        }
    }

    fn take_checkpoint(&mut self) {
        self.core.input(CoreInput::Checkpoint);
        self.run_until_idle();
        assert_eq!(
            self.core.last_checkpoint(),
            self.core.applied_state().applied_index()
        );
    }

    fn position_in_trace(&self, start: &str) -> usize {
        let found = self.trace.iter().position(|line| line.starts_with(start));
        found.unwrap_or_else(|| panic!("no {start} in {:?}", self.trace))
    }
}

#[test]
fn restart_restores_the_checkpointed_state() {
    let mut fixture = CoreFixture::single_leader();
    fixture.propose(Payload::LeaseGrant(LeaseGrantRequest { id: 5, ttl: 20 }));
    fixture.put_with_lease("leased", "1", 5);
    fixture.put_numbered_keys(0..30);
    fixture.take_checkpoint();
    let (index, digest) = (
        fixture.core.applied_state().applied_index(),
        fixture.core.applied_state().digest(),
    );
    let fixture = fixture.crash_and_restart(1);
    assert_eq!(fixture.core.last_checkpoint(), index);
    assert_eq!(fixture.core.applied_state().applied_index(), index);
    assert_eq!(fixture.core.applied_state().digest(), digest);
    assert_eq!(fixture.core.replay_progress(), None);
}

#[test]
fn entries_after_a_checkpoint_are_replayed() {
    let mut fixture = CoreFixture::single_leader();
    for round in 0..5 {
        fixture.put_numbered_keys(0..20);
        fixture.take_checkpoint();
        fixture.put_numbered_keys(20..30);
        fixture.core.input(CoreInput::Flush);
        fixture.run_until_idle();
        let records = fixture.records();
        fixture = fixture.crash_and_restart(round + 1);
        fixture.run_until_idle();
        assert_eq!(fixture.records(), records);
    }
}

#[test]
fn checkpoint_writes_segments_then_manifest_then_wal_record() {
    let mut fixture = CoreFixture::single_leader();
    fixture.put_numbered_keys(0..203);
    let files = |fixture: &CoreFixture| fixture.disk.list(Path::new(WAL)).unwrap().len();
    let before = files(&fixture);
    assert!(before > 5, "the test needs more than {before} WAL files");
    fixture.trace.clear();
    fixture.take_checkpoint();
    let written = fixture.position_in_trace("StateJob(Store(Write");
    let manifest = fixture.position_in_trace("StateJob(Manifest");
    let recorded = fixture.position_in_trace("Job(");
    let done = fixture.position_in_trace("Notice(Checkpointed");
    assert!(written < manifest && manifest < recorded && recorded < done);
    assert!(files(&fixture) < before, "old log files are gone");
    let records = fixture.records();
    let fixture = fixture.crash_and_restart(1);
    assert_eq!(fixture.records(), records);
}

#[test]
fn checkpoint_writes_only_new_data() {
    let mut fixture = CoreFixture::single_leader();
    // Make segments too large to be merged.
    fixture.core.set_flush_threshold_bytes(64 << 10);
    fixture.put_numbered_keys(0..400);
    fixture.take_checkpoint();
    let segments = |fixture: &CoreFixture| -> BTreeMap<String, u64> {
        let state = Path::new(STATE);
        let names = fixture.disk.list(state).unwrap().into_iter();
        let segments = names.filter(|name| name.ends_with(".seg"));
        let open = |name: &String| {
            fixture
                .disk
                .open(&state.join(name), OpenMode::Read)
                .unwrap()
        };
        let sized = segments.map(|name| (open(&name).length().unwrap(), name));
        sized.map(|(bytes, name)| (name, bytes)).collect()
    };
    let before = segments(&fixture);
    fixture.put_numbered_keys(0..3);
    fixture.trace.clear();
    fixture.core.input(CoreInput::Checkpoint);
    fixture.run_until_idle();
    let written: Vec<&String> = fixture
        .trace
        .iter()
        .filter(|line| line.starts_with("StateJob(Store(Write"))
        .collect();
    assert_eq!(written.len(), 1, "expected one new segment: {written:?}");
    let after = segments(&fixture);
    assert!(
        before
            .iter()
            .all(|(name, bytes)| after.get(name) == Some(bytes))
    );
    let new: u64 = after
        .iter()
        .filter(|(name, _)| !before.contains_key(*name))
        .map(|(_, bytes)| bytes)
        .sum();
    let existing: u64 = before.values().sum();
    assert!(new < existing / 20, "{new} new bytes, {existing} existing");
}

#[test]
fn small_segments_are_merged() {
    let mut fixture = CoreFixture::single_leader();
    fixture.put_numbered_keys(0..400);
    fixture.take_checkpoint();
    fixture.propose(Payload::Compaction(CompactionRequest {
        revision: 390,
        physical: false,
    }));
    fixture.run_until_idle();
    fixture.put_numbered_keys(0..2);
    fixture.take_checkpoint();
    fixture.put_numbered_keys(0..2);
    fixture.take_checkpoint();
    let files = fixture.disk.list(Path::new(STATE)).unwrap();
    assert!(files.len() < 20, "{files:?}");
    let records = fixture.records();
    let fixture = fixture.crash_and_restart(1);
    assert_eq!(fixture.records(), records);
    assert_eq!(
        fixture.disk.list(Path::new(STATE)).unwrap().len(),
        fixture.core.applied_state().segment_files().len() + 1
    );
}

#[test]
fn empty_orphaned_merge_removes_no_file() {
    let (mut fixture, id) = (CoreFixture::single_leader(), SegmentId(1000));
    fixture.core.orphans.insert(id);
    let done = checkpoint::StateJobDone::Written { id, segment: None };
    fixture.core.input(CoreInput::StateDone(Box::new(done)));
    fixture.trace.clear();
    fixture.run_until_idle();
    assert!(fixture.core.orphans.is_empty());
    assert!(!fixture.trace.iter().any(|it| it.contains("Remove")));
}

#[test]
fn checkpoints_follow_entry_time_and_size_thresholds() {
    let mut fixture = CoreFixture::single_leader();
    fixture
        .core
        .set_checkpoint_policy(checkpoint::CheckpointPolicy {
            entries_min: 10,
            log_bytes_max: 4000,
            interval: Duration::from_secs(3),
            ..checkpoint::CheckpointPolicy::default()
        });
    let checkpoint_index = |fixture: &CoreFixture| fixture.core.last_checkpoint().0;
    fixture.put_numbered_keys(0..7);
    assert_eq!(checkpoint_index(&fixture), 0, "nine entries");
    fixture.put_numbered_keys(7..8);
    assert_eq!(checkpoint_index(&fixture), 10);
    fixture.put_numbered_keys(0..20);
    assert_eq!(
        checkpoint_index(&fixture),
        10,
        "the interval has not elapsed"
    );
    assert_eq!(
        fixture.core.deadline(),
        Some(Moment(Duration::from_secs(3)))
    );
    fixture.now = Moment(Duration::from_secs(3));
    fixture.run_until_idle();
    assert_eq!(checkpoint_index(&fixture), 30);
    fixture.put_numbered_keys(0..40);
    assert!(
        checkpoint_index(&fixture) > 30,
        "the size threshold overrides the interval"
    );
}

#[test]
fn checkpoint_corruption_is_reported_with_file_and_offset() {
    let mut fixture = CoreFixture::single_leader();
    fixture.put_numbered_keys(0..30);
    fixture.take_checkpoint();
    let names = fixture.disk.list(Path::new(STATE)).unwrap();
    assert!(names.len() > 3, "{names:?}");
    for name in names {
        let path = Path::new(STATE).join(&name);
        fixture.disk.flip_bit(&path, 70);
        let recovered = wal::read(&fixture.disk, Path::new(WAL)).unwrap();
        let directory = CheckpointDir::new(fixture.disk.clone(), STATE.into());
        let opened = checkpoint::open(
            &directory,
            recovered,
            fixture.core.applied_state().local_identity(),
        );
        // A corrupt record is detected only when it is read.
        match opened.map(|opened| opened.apply.read_view().keys.hash_kv(0)) {
            Ok(hash) => assert!(name.ends_with(".seg") && hash.is_err(), "{name}"),
            Err(error) => {
                let error = error.to_string();
                assert!(error.contains(&name) && error.contains("offset"), "{error}");
            }
        }
        fixture.disk.flip_bit(&path, 70);
    }
}

/// Without the cause, the next start would not repair the checkpoint.
#[test]
fn entry_that_reads_a_corrupt_value_stops_the_member_for_damage() {
    let mut fixture = CoreFixture::single_leader();
    fixture.put("a", &"v".repeat(100));
    fixture.run_until_idle();
    fixture.take_checkpoint();
    let (disk, opened) = fixture.lose_power();
    let names = disk.list(Path::new(STATE)).unwrap();
    let segment = names.iter().find(|it| it.contains(".seg")).unwrap();
    disk.flip_bit(&Path::new(STATE).join(segment), 70);
    let mut fixture = CoreFixture::new(1, disk, opened);
    fixture.propose(Payload::Put(PutRequest {
        key: "a".into(),
        ignore_value: true,
        ..Default::default()
    }));
    fixture.core.run_until_idle(fixture.now);
    while fixture.stopped.is_none() {
        // The check of the invariants would read the value too.
        let output = fixture.core.take_output().expect("a stop must follow");
        fixture.handle_output(output);
        if let Some(job) = fixture.jobs.pop_front() {
            fixture.executor.run(&job).unwrap();
            fixture.core.input(CoreInput::JobDone(job.id));
        }
        fixture.core.run_until_idle(fixture.now);
    }
    let cause = fixture.stopped.unwrap().cause;
    assert!(matches!(cause, Some(StopCause::Damage(_))), "{cause:?}");
}

#[test]
fn outdated_preloaded_checkpoint_is_ignored() {
    let mut fixture = CoreFixture::single_leader();
    let directory = CheckpointDir::new(fixture.disk.clone(), STATE.into());
    fixture.put_numbered_keys(0..30);
    fixture.take_checkpoint();
    let old = checkpoint::preload_checkpoint(&directory);
    fixture.put_numbered_keys(30..60);
    fixture.take_checkpoint();
    let current = checkpoint::preload_checkpoint(&directory);
    assert!(old.is_some() && current.is_some());
    let mut digests = Vec::new();
    for prepared in [None, old, current] {
        let recovered = wal::read(&fixture.disk, Path::new(WAL)).unwrap();
        let local = fixture.core.applied_state().local_identity();
        let verified = checkpoint::verify(&directory, prepared, &recovered).unwrap();
        let opened = verified.open(&directory, recovered, local).unwrap();
        assert_eq!(opened.apply.applied_index(), fixture.core.last_checkpoint());
        digests.push(opened.apply.digest());
    }
    assert!(digests.iter().all(|digest| *digest == digests[0]));
}
