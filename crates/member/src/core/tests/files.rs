//! Tests for writing and reopening checkpoints.

use kvorum_storage::vfs::{OpenMode, Vfs as _, VfsFile as _};

use super::*;

impl World {
    fn puts(&mut self, numbers: std::ops::Range<u32>) {
        for number in numbers {
            self.put(&format!("key{}", number % 7), &"v".repeat(100));
            self.settle();
        }
    }

    fn checkpoint(&mut self) {
        self.core.ask_for_checkpoint();
        self.settle();
        assert_eq!(self.core.last_checkpoint(), self.core.apply().applied());
    }

    fn place(&self, start: &str) -> usize {
        let found = self.trace.iter().position(|line| line.starts_with(start));
        found.unwrap_or_else(|| panic!("no {start} in {:?}", self.trace))
    }
}

#[test]
fn a_start_begins_at_the_checkpoint_and_finds_the_same_state() {
    let mut fixture = World::leading();
    fixture.propose(Payload::LeaseGrant(LeaseGrantRequest { id: 5, ttl: 20 }));
    fixture.put_with_lease("leased", "1", 5);
    fixture.puts(0..30);
    fixture.checkpoint();
    let (index, digest) = (fixture.core.apply().applied(), fixture.core.apply().digest());
    let fixture = fixture.crash(1);
    assert_eq!(fixture.core.last_checkpoint(), index);
    assert_eq!(fixture.core.apply().applied(), index);
    assert_eq!(fixture.core.apply().digest(), digest);
    assert_eq!(fixture.core.replay(), None);
}

#[test]
fn what_came_after_a_checkpoint_is_replayed_over_it() {
    let mut fixture = World::leading();
    for round in 0..5 {
        fixture.puts(0..20);
        fixture.checkpoint();
        fixture.puts(20..30);
        fixture.core.input(Input::Flush);
        fixture.settle();
        let records = fixture.records();
        fixture = fixture.crash(round + 1);
        fixture.settle();
        assert_eq!(fixture.records(), records);
    }
}

#[test]
fn a_checkpoint_goes_from_files_to_manifest_to_log_to_removal() {
    let mut fixture = World::leading();
    fixture.puts(0..203);
    let files = |fixture: &World| fixture.disk.list(Path::new(WAL)).unwrap().len();
    let before = files(&fixture);
    assert!(
        before > 5,
        "the test needs more than {before} WAL files"
    );
    fixture.trace.clear();
    fixture.checkpoint();
    let written = fixture.place("StateJob(Store(Write");
    let manifest = fixture.place("StateJob(Manifest");
    let recorded = fixture.place("Job(");
    let done = fixture.place("Notice(Checkpointed");
    assert!(written < manifest && manifest < recorded && recorded < done);
    assert!(files(&fixture) < before, "old log files are gone");
    let records = fixture.records();
    let fixture = fixture.crash(1);
    assert_eq!(fixture.records(), records);
}

#[test]
fn a_checkpoint_costs_what_is_new_and_not_what_is_there() {
    let mut fixture = World::leading();
    // Make segments too large to be merged.
    fixture.core.set_segment_bytes(64 << 10);
    fixture.puts(0..400);
    fixture.checkpoint();
    let segments = |fixture: &World| -> BTreeMap<String, u64> {
        let state = Path::new(STATE);
        let names = fixture.disk.list(state).unwrap().into_iter();
        let segments = names.filter(|name| name.ends_with(".seg"));
        let open = |name: &String| fixture.disk.open(&state.join(name), OpenMode::Read).unwrap();
        let sized = segments.map(|name| (open(&name).length().unwrap(), name));
        sized.map(|(bytes, name)| (name, bytes)).collect()
    };
    let before = segments(&fixture);
    fixture.puts(0..3);
    fixture.trace.clear();
    fixture.core.ask_for_checkpoint();
    fixture.settle();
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
fn many_small_segments_are_copied_into_few() {
    let mut fixture = World::leading();
    fixture.puts(0..400);
    fixture.checkpoint();
    fixture.propose(Payload::Compaction(CompactionRequest {
        revision: 390,
        physical: false,
    }));
    fixture.settle();
    fixture.puts(0..2);
    fixture.checkpoint();
    fixture.puts(0..2);
    fixture.checkpoint();
    let files = fixture.disk.list(Path::new(STATE)).unwrap();
    assert!(files.len() < 20, "{files:?}");
    let records = fixture.records();
    let fixture = fixture.crash(1);
    assert_eq!(fixture.records(), records);
    assert_eq!(
        fixture.disk.list(Path::new(STATE)).unwrap().len(),
        fixture.core.apply().files().len() + 1
    );
}

#[test]
fn a_checkpoint_waits_for_its_entries_and_for_its_time() {
    let mut fixture = World::leading();
    fixture.core.set_checkpoint_policy(checkpoint::Policy {
        entries_min: 10,
        log_bytes_max: 4000,
        pause: Duration::from_secs(3),
    });
    let checkpoint_index = |fixture: &World| fixture.core.last_checkpoint().0;
    fixture.puts(0..7);
    assert_eq!(checkpoint_index(&fixture), 0, "nine entries");
    fixture.puts(7..8);
    assert_eq!(checkpoint_index(&fixture), 10);
    fixture.puts(0..20);
    assert_eq!(checkpoint_index(&fixture), 10, "the interval has not elapsed");
    assert_eq!(fixture.core.deadline(), Some(Moment(Duration::from_secs(3))));
    fixture.now = Moment(Duration::from_secs(3));
    fixture.settle();
    assert_eq!(checkpoint_index(&fixture), 30);
    fixture.puts(0..40);
    assert!(checkpoint_index(&fixture) > 30, "the size threshold overrides the interval");
}

#[test]
fn damage_in_the_state_is_refused_with_file_and_offset() {
    let mut fixture = World::leading();
    fixture.puts(0..30);
    fixture.checkpoint();
    let names = fixture.disk.list(Path::new(STATE)).unwrap();
    assert!(names.len() > 3, "{names:?}");
    for name in names {
        let path = Path::new(STATE).join(&name);
        fixture.disk.flip(&path, 70);
        let recovered = wal::read(&fixture.disk, Path::new(WAL)).unwrap();
        let directory = Directory::new(fixture.disk.clone(), STATE.into());
        let opened = checkpoint::open(&directory, recovered, fixture.core.apply().local());
        // A corrupt record is detected only when it is read.
        match opened.map(|opened| opened.apply.read_view().keys.hash_kv(0)) {
            Ok(hash) => assert!(name.ends_with(".seg") && hash.is_err(), "{name}"),
            Err(error) => {
                let error = error.to_string();
                assert!(error.contains(&name) && error.contains("offset"), "{error}");
            }
        }
        fixture.disk.flip(&path, 70);
    }
}

#[test]
fn a_state_that_was_read_before_is_used_only_while_it_counts() {
    let mut fixture = World::leading();
    let directory = Directory::new(fixture.disk.clone(), STATE.into());
    fixture.puts(0..30);
    fixture.checkpoint();
    let old = checkpoint::prepare(&directory);
    fixture.puts(30..60);
    fixture.checkpoint();
    let current = checkpoint::prepare(&directory);
    assert!(old.is_some() && current.is_some());
    let mut digests = Vec::new();
    for prepared in [None, old, current] {
        let recovered = wal::read(&fixture.disk, Path::new(WAL)).unwrap();
        let local = fixture.core.apply().local();
        let opened = checkpoint::open_prepared(&directory, prepared, recovered, local).unwrap();
        assert_eq!(opened.apply.applied(), fixture.core.last_checkpoint());
        digests.push(opened.apply.digest());
    }
    assert!(digests.iter().all(|digest| *digest == digests[0]));
}
