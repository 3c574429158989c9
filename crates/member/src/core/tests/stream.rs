//! Tests that a native snapshot stream either arrives intact or is discarded.

use kvorum_storage::segment::SegmentId;
use kvorum_storage::vfs::Vfs as _;

use super::*;
use crate::backend::BackendExport;
use crate::checkpoint::ReceiveError;
use crate::checkpoint::stream::{SendStep, SnapshotStreamDecoder, SnapshotStreamEncoder};

/// A member whose history lies in several segments, in sealed runs and in memory.
fn populated_sender(puts: u32, compact_at: Option<i64>) -> CoreFixture {
    let mut fixture = CoreFixture::single_leader();
    fixture.propose(Payload::LeaseGrant(LeaseGrantRequest { id: 5, ttl: 20 }));
    fixture.put_with_lease("leased", "1", 5);
    for number in 0..puts {
        fixture.put(&format!("key{}", number % 7), &"v".repeat(100));
        fixture.run_until_idle();
        if number == puts / 2 {
            fixture.core.input(CoreInput::Checkpoint);
            fixture.run_until_idle();
        }
    }
    if let Some(revision) = compact_at {
        fixture.propose(Payload::Compaction(CompactionRequest {
            revision,
            physical: false,
        }));
        fixture.put("after", "compaction");
        fixture.run_until_idle();
    }
    fixture
}

fn encode_snapshot_stream(fixture: &CoreFixture) -> Vec<u8> {
    let mut sending = SnapshotStreamEncoder::new(&BackendExport::new(fixture.core.applied_state()));
    let mut stream = Vec::new();
    loop {
        match sending.step().expect("undamaged") {
            SendStep::Read(_) => {}
            SendStep::Bytes(bytes) => stream.extend_from_slice(&bytes),
            SendStep::End => return stream,
        }
    }
}

struct TestSnapshotReceiver {
    disk: MemoryDisk,
    executor: checkpoint::StateJobExecutor<MemoryDisk>,
}

impl TestSnapshotReceiver {
    fn new() -> Self {
        let disk = MemoryDisk::default();
        let executor =
            checkpoint::StateJobExecutor::new(CheckpointDir::new(disk.clone(), STATE.into()));
        TestSnapshotReceiver { disk, executor }
    }

    fn start_receiving(&self, index: LogIndex) -> Option<SnapshotStreamDecoder<MemoryDisk>> {
        SnapshotStreamDecoder::begin(&self.executor, index).expect("the disk works")
    }

    fn receive_stream(
        &self,
        index: LogIndex,
        stream: &[u8],
        chunk_bytes: usize,
    ) -> Result<Apply, ReceiveError> {
        let mut receiving = self.start_receiving(index).expect("the snapshot is needed");
        for bytes in stream.chunks(chunk_bytes) {
            if let Err(error) = receiving.push_bytes(bytes) {
                receiving.abort().expect("the disk works");
                return Err(error);
            }
        }
        receiving.finish(receiver_identity())
    }

    fn segment_count(&self) -> usize {
        let names = self.disk.list(Path::new(STATE)).unwrap_or_default();
        let segments = names
            .iter()
            .filter(|name| SegmentId::from_file_name(name).is_some());
        segments.count()
    }
}

fn receiver_identity() -> LocalIdentity {
    LocalIdentity {
        member: MemberId(2),
        first_request: RequestId(1 << 48),
    }
}

#[test]
fn received_snapshot_equals_the_sent_state() {
    for (puts, compact_at) in [(0, None), (3, None), (60, None), (60, Some(40))] {
        let fixture = populated_sender(puts, compact_at);
        let (sent, stream) = (
            fixture.core.applied_state(),
            encode_snapshot_stream(&fixture),
        );
        for chunk_bytes in [1, 1_000, stream.len()] {
            let receiver = TestSnapshotReceiver::new();
            let state = receiver.receive_stream(sent.applied_index(), &stream, chunk_bytes);
            let mut state = state.expect("the stream is complete");
            assert_eq!(state.digest(), sent.digest(), "{puts} puts, {compact_at:?}");
            let hash = |apply: &Apply, at| apply.read_view().keys.hash_kv(at);
            for at in [0].into_iter().chain(compact_at) {
                let hashes = (hash(&state, at), hash(sent, at));
                assert_eq!(hashes.0.ok(), hashes.1.ok(), "of {at}, {compact_at:?}");
            }
            state.check_invariants();
            let is_new = checkpoint::persist_snapshot(&receiver.executor, &mut state);
            assert!(is_new.expect("the disk works"));
            assert_eq!(receiver.segment_count(), state.segment_files().len());
            let adopted = receiver
                .executor
                .run(checkpoint::StateJob::AdoptSnapshot, |_| ());
            adopted.expect("the disk works");
            let again = receiver.start_receiving(sent.applied_index());
            assert!(again.is_none(), "a duplicate snapshot is skipped");
            assert_eq!(receiver.segment_count(), state.segment_files().len());
        }
    }
}

#[test]
fn discarded_snapshot_can_be_received_again() {
    let fixture = populated_sender(60, None);
    let (index, stream) = (
        fixture.core.applied_state().applied_index(),
        encode_snapshot_stream(&fixture),
    );
    let receiver = TestSnapshotReceiver::new();
    for _ in 0..2 {
        let state = receiver.receive_stream(index, &stream, 4096);
        let mut state = state.expect("the previous snapshot was not adopted");
        let is_new = checkpoint::persist_snapshot(&receiver.executor, &mut state);
        assert!(is_new.expect("the disk works"));
        assert_eq!(receiver.segment_count(), state.segment_files().len());
    }
    assert!(receiver.start_receiving(index).is_some());
    assert_eq!(
        receiver.segment_count(),
        0,
        "the discarded snapshot is removed"
    );
}

#[test]
fn oversized_snapshot_is_rejected_without_leftovers() {
    let fixture = populated_sender(60, None);
    let (index, stream) = (
        fixture.core.applied_state().applied_index(),
        encode_snapshot_stream(&fixture),
    );
    for (times, fits) in [(1, false), (4, true)] {
        let receiver = TestSnapshotReceiver::new();
        // A quarter of a small disk must stay free.
        receiver.disk.set_capacity(stream.len() as u64 * times);
        let result = receiver.receive_stream(index, &stream, 4096);
        assert_eq!(result.is_ok(), fits, "{times} times its size");
        if let Err(error) = result {
            assert!(
                error.is_out_of_space() && !error.is_fatal_disk_error(),
                "{error}"
            );
            assert_eq!(receiver.segment_count(), 0, "{error}");
        }
    }
}

/// The disk fills up while a snapshot is received: the free space check passes, but a later sync fails.
#[test]
fn disk_filling_during_snapshot_transfer_leaves_no_files() {
    let fixture = populated_sender(60, None);
    let (index, stream) = (
        fixture.core.applied_state().applied_index(),
        encode_snapshot_stream(&fixture),
    );
    let receiver = TestSnapshotReceiver::new();
    for syncs in 0.. {
        receiver.disk.fail_with_full_disk_after(syncs);
        let result = receiver.receive_stream(index, &stream, 4096);
        if receiver.disk.cancel_full_disk_fault() {
            assert!(result.is_ok() && syncs > 2, "after {syncs} syncs");
            break;
        }
        let error = result.expect_err("the disk is full");
        assert!(
            error.is_out_of_space() && !error.is_fatal_disk_error(),
            "{error}"
        );
        assert_eq!(receiver.segment_count(), 0, "after {syncs} syncs");
    }
}

#[test]
fn truncated_or_overlong_snapshot_is_rejected_without_leftovers() {
    let fixture = populated_sender(20, None);
    let (index, stream) = (
        fixture.core.applied_state().applied_index(),
        encode_snapshot_stream(&fixture),
    );
    let receiver = TestSnapshotReceiver::new();
    for length in (0..stream.len()).step_by(17) {
        let result = receiver.receive_stream(index, &stream[..length], 4096);
        let error = result.err().map(|error| error.to_string());
        assert_eq!(error.as_deref(), Some("snapshot stream is truncated"));
        assert_eq!(
            receiver.segment_count(),
            0,
            "{length} bytes of {}",
            stream.len()
        );
    }
    let longer = [&stream[..], b"x"].concat();
    assert!(receiver.receive_stream(index, &longer, 4096).is_err());
    assert_eq!(receiver.segment_count(), 0);
}

#[test]
fn snapshot_with_corrupt_byte_is_rejected_without_leftovers() {
    let fixture = populated_sender(5, None);
    let (index, mut stream) = (
        fixture.core.applied_state().applied_index(),
        encode_snapshot_stream(&fixture),
    );
    let receiver = TestSnapshotReceiver::new();
    for at in 0..stream.len() {
        stream[at] ^= 1 << (at % 8);
        let result = receiver.receive_stream(index, &stream, 4096);
        assert!(result.is_err(), "byte {at} of {} is wrong", stream.len());
        assert_eq!(receiver.segment_count(), 0, "byte {at}");
        stream[at] ^= 1 << (at % 8);
    }
    let result = receiver.receive_stream(LogIndex(index.0 + 1), &stream, 4096);
    assert!(
        result.is_err(),
        "a snapshot with the wrong index was accepted"
    );
    assert!(receiver.receive_stream(index, &stream, 4096).is_ok());
}

#[test]
fn interrupted_snapshot_leftovers_do_not_block_retry() {
    let fixture = populated_sender(60, None);
    let (index, stream) = (
        fixture.core.applied_state().applied_index(),
        encode_snapshot_stream(&fixture),
    );
    let receiver = TestSnapshotReceiver::new();
    let mut first = receiver
        .start_receiving(index)
        .expect("the snapshot is needed");
    first
        .push_bytes(&stream[..stream.len() / 2])
        .expect("undamaged");
    drop(first);
    assert!(receiver.segment_count() > 0, "expected leftover segments");
    assert!(receiver.receive_stream(index, &stream, 4096).is_ok());
}

#[test]
fn snapshot_sender_refuses_to_stream_corrupt_segment() {
    let fixture = populated_sender(60, None);
    let names = fixture
        .disk
        .list(Path::new(STATE))
        .expect("the sender has files");
    let name = names
        .iter()
        .find(|name| SegmentId::from_file_name(name).is_some());
    let path = Path::new(STATE).join(name.expect("the sender has a segment"));
    // On this disk, mapping a file copies it, so only a restart sees the corruption.
    let (disk, opened) = fixture.lose_power();
    disk.flip_bit(&path, 40);
    let fixture = CoreFixture::new(1, disk, opened);
    let mut sending = SnapshotStreamEncoder::new(&BackendExport::new(fixture.core.applied_state()));
    let damaged = loop {
        match sending.step() {
            Ok(SendStep::End) => break false,
            Ok(_) => {}
            Err(_) => break true,
        }
    };
    assert!(damaged, "a damaged record was sent");
}
