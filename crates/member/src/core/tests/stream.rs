//! Tests that a native snapshot stream either arrives intact or is discarded.

use kvorum_storage::segment::SegmentId;
use kvorum_storage::vfs::Vfs as _;

use super::*;
use crate::backend::Backend;
use crate::checkpoint::ReceiveError;
use crate::checkpoint::stream::{Receiving, SendStep, Sending};

/// A member whose history lies in several segments, in sealed runs and in memory.
fn sender(puts: u32, compact_at: Option<i64>) -> World {
    let mut fixture = World::leading();
    fixture.propose(Payload::LeaseGrant(LeaseGrantRequest { id: 5, ttl: 20 }));
    fixture.put_with_lease("leased", "1", 5);
    for number in 0..puts {
        fixture.put(&format!("key{}", number % 7), &"v".repeat(100));
        fixture.settle();
        if number == puts / 2 {
            fixture.core.ask_for_checkpoint();
            fixture.settle();
        }
    }
    if let Some(revision) = compact_at {
        fixture.propose(Payload::Compaction(CompactionRequest {
            revision,
            physical: false,
        }));
        fixture.put("after", "compaction");
        fixture.settle();
    }
    fixture
}

fn stream_of(fixture: &World) -> Vec<u8> {
    let mut sending = Sending::new(&Backend::new(fixture.core.apply()));
    let mut stream = Vec::new();
    loop {
        match sending.step().expect("undamaged") {
            SendStep::Read(_) => {}
            SendStep::Bytes(bytes) => stream.extend_from_slice(&bytes),
            SendStep::End => return stream,
        }
    }
}

struct Receiver {
    disk: MemoryDisk,
    executor: checkpoint::Executor<MemoryDisk>,
}

impl Receiver {
    fn new() -> Self {
        let disk = MemoryDisk::default();
        let executor = checkpoint::Executor::new(Directory::new(disk.clone(), STATE.into()));
        Receiver { disk, executor }
    }

    fn begin(&self, index: LogIndex) -> Option<Receiving<MemoryDisk>> {
        Receiving::begin(&self.executor, index).expect("the disk works")
    }

    fn take(&self, index: LogIndex, stream: &[u8], chunk_bytes: usize) -> Result<Apply, ReceiveError> {
        let mut receiving = self.begin(index).expect("the snapshot is needed");
        for bytes in stream.chunks(chunk_bytes) {
            if let Err(error) = receiving.input(bytes) {
                receiving.give_up().expect("the disk works");
                return Err(error);
            }
        }
        receiving.finish(local())
    }

    fn segments(&self) -> usize {
        let names = self.disk.list(Path::new(STATE)).unwrap_or_default();
        let segments = names
            .iter()
            .filter(|name| SegmentId::of_file_name(name).is_some());
        segments.count()
    }
}

fn local() -> Local {
    Local {
        member: MemberId(2),
        first_request: RequestId(1 << 48),
    }
}

#[test]
fn what_arrives_is_what_was_sent() {
    for (puts, compact_at) in [(0, None), (3, None), (60, None), (60, Some(40))] {
        let fixture = sender(puts, compact_at);
        let (sent, stream) = (fixture.core.apply(), stream_of(&fixture));
        for chunk_bytes in [1, 1_000, stream.len()] {
            let receiver = Receiver::new();
            let state = receiver.take(sent.applied(), &stream, chunk_bytes);
            let mut state = state.expect("the stream is complete");
            assert_eq!(state.digest(), sent.digest(), "{puts} puts, {compact_at:?}");
            let hash = |apply: &Apply, at| apply.read_view().keys.hash_kv(at);
            for at in [0].into_iter().chain(compact_at) {
                let hashes = (hash(&state, at), hash(sent, at));
                assert_eq!(hashes.0.ok(), hashes.1.ok(), "of {at}, {compact_at:?}");
            }
            state.check_invariants();
            let is_new = checkpoint::receive(&receiver.executor, &mut state);
            assert!(is_new.expect("the disk works"));
            assert_eq!(receiver.segments(), state.files().len());
            let adopted = receiver.executor.run(checkpoint::Job::Adopt, |_| ());
            adopted.expect("the disk works");
            let again = receiver.begin(sent.applied());
            assert!(again.is_none(), "a duplicate snapshot is skipped");
            assert_eq!(receiver.segments(), state.files().len());
        }
    }
}

#[test]
fn what_was_not_wanted_makes_room_for_the_same() {
    let fixture = sender(60, None);
    let (index, stream) = (fixture.core.apply().applied(), stream_of(&fixture));
    let receiver = Receiver::new();
    for _ in 0..2 {
        let state = receiver.take(index, &stream, 4096);
        let mut state = state.expect("the previous snapshot was not adopted");
        let is_new = checkpoint::receive(&receiver.executor, &mut state);
        assert!(is_new.expect("the disk works"));
        assert_eq!(receiver.segments(), state.files().len());
    }
    assert!(receiver.begin(index).is_some());
    assert_eq!(receiver.segments(), 0, "the discarded snapshot is removed");
}

#[test]
fn what_has_no_room_is_refused_and_leaves_nothing() {
    let fixture = sender(60, None);
    let (index, stream) = (fixture.core.apply().applied(), stream_of(&fixture));
    for (times, fits) in [(1, false), (4, true)] {
        let receiver = Receiver::new();
        // A quarter of a small disk must stay free.
        receiver.disk.set_total(stream.len() as u64 * times);
        let result = receiver.take(index, &stream, 4096);
        assert_eq!(result.is_ok(), fits, "{times} times its size");
        if let Err(error) = result {
            assert!(error.is_no_room() && !error.is_of_own_disk(), "{error}");
            assert_eq!(receiver.segments(), 0, "{error}");
        }
    }
}

/// The free space check passes, but a later sync fails.
#[test]
fn what_has_no_room_any_more_is_refused_and_leaves_nothing() {
    let fixture = sender(60, None);
    let (index, stream) = (fixture.core.apply().applied(), stream_of(&fixture));
    let receiver = Receiver::new();
    for syncs in 0.. {
        receiver.disk.fill_up_after(syncs);
        let result = receiver.take(index, &stream, 4096);
        if receiver.disk.has_room_after_all() {
            assert!(result.is_ok() && syncs > 2, "after {syncs} syncs");
            break;
        }
        let error = result.expect_err("the disk is full");
        assert!(error.is_no_room() && !error.is_of_own_disk(), "{error}");
        assert_eq!(receiver.segments(), 0, "after {syncs} syncs");
    }
}

#[test]
fn a_stream_that_is_cut_short_or_goes_on_is_refused_and_leaves_nothing() {
    let fixture = sender(20, None);
    let (index, stream) = (fixture.core.apply().applied(), stream_of(&fixture));
    let receiver = Receiver::new();
    for length in (0..stream.len()).step_by(17) {
        let result = receiver.take(index, &stream[..length], 4096);
        let error = result.err().map(|error| error.to_string());
        assert_eq!(error.as_deref(), Some("snapshot stream is truncated"));
        assert_eq!(receiver.segments(), 0, "{length} bytes of {}", stream.len());
    }
    let longer = [&stream[..], b"x"].concat();
    assert!(receiver.take(index, &longer, 4096).is_err());
    assert_eq!(receiver.segments(), 0);
}

#[test]
fn every_wrong_byte_is_refused_and_leaves_nothing() {
    let fixture = sender(5, None);
    let (index, mut stream) = (fixture.core.apply().applied(), stream_of(&fixture));
    let receiver = Receiver::new();
    for at in 0..stream.len() {
        stream[at] ^= 1 << (at % 8);
        let result = receiver.take(index, &stream, 4096);
        assert!(result.is_err(), "byte {at} of {} is wrong", stream.len());
        assert_eq!(receiver.segments(), 0, "byte {at}");
        stream[at] ^= 1 << (at % 8);
    }
    let result = receiver.take(LogIndex(index.0 + 1), &stream, 4096);
    assert!(result.is_err(), "a snapshot with the wrong index was accepted");
    assert!(receiver.take(index, &stream, 4096).is_ok());
}

#[test]
fn what_an_interrupted_stream_left_does_not_stand_in_the_way() {
    let fixture = sender(60, None);
    let (index, stream) = (fixture.core.apply().applied(), stream_of(&fixture));
    let receiver = Receiver::new();
    let mut first = receiver.begin(index).expect("the snapshot is needed");
    first.input(&stream[..stream.len() / 2]).expect("undamaged");
    drop(first);
    assert!(receiver.segments() > 0, "expected leftover segments");
    assert!(receiver.take(index, &stream, 4096).is_ok());
}

#[test]
fn damage_of_the_sender_goes_no_further() {
    let fixture = sender(60, None);
    let names = fixture.disk.list(Path::new(STATE)).expect("the sender has files");
    let name = names
        .iter()
        .find(|name| SegmentId::of_file_name(name).is_some());
    let path = Path::new(STATE).join(name.expect("the sender has a segment"));
    // On this disk, mapping a file copies it, so only a restart sees the corruption.
    let (disk, opened) = fixture.lose_power();
    disk.flip(&path, 40);
    let fixture = World::new(1, disk, opened);
    let mut sending = Sending::new(&Backend::new(fixture.core.apply()));
    let damaged = loop {
        match sending.step() {
            Ok(SendStep::End) => break false,
            Ok(_) => {}
            Err(_) => break true,
        }
    };
    assert!(damaged, "a damaged record was sent");
}
