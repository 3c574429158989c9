//! Compares random histories with the model at every readable revision of every view, across sealing, segment
//! merges and crashes.

use bytes::Bytes;
use kvorum_proto::etcdserverpb::{RangeRequest, RangeResponse};
use kvorum_proto::ids::LeaseId;
use kvorum_proto::mvccpb::KeyValue;
use kvorum_storage::segment::SegmentId;
use proptest::prelude::*;
use prost::Message;

use super::disk::{FakeSegmentDisk, encode_segment};
use super::model::{ModelChange, StoreModel};
use crate::range::{PendingRange, RangePage, RangePageIter};
use crate::{
    DbRecordLength, EventBatch, HistoryPageLimits, Interval, KvRecord, PairRef, Revision,
    SavedHashes, Store, StoreImporter, StoreReadError, View, WriteTxn,
};

#[derive(Clone, Debug)]
enum TxnOp {
    Put {
        key: Bytes,
        value: Bytes,
        lease: i64,
    },
    Delete {
        interval: Interval,
    },
}

#[derive(Clone, Debug)]
enum StoreAction {
    Txn(Vec<TxnOp>),
    /// Compacts this many revisions below the current one.
    Compact(i64),
    CompactStep(usize),
    TakeView,
    Defragment,
    Seal,
    RunJob(usize),
    Merge,
    /// Starts a checkpoint, or commits the pending one.
    Checkpoint,
    Crash,
    /// A crash right after a checkpoint.
    Restart,
    /// Goes through a file of etcd, whose compaction has removed this percentage of the revisions' garbage.
    Import(i64),
}

fn key_strategy() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(b'a'..=b'c', 1..=2).prop_map(Bytes::from)
}

fn interval_strategy() -> impl Strategy<Value = (Bytes, Bytes)> {
    let end = prop_oneof![
        2 => Just(Bytes::new()),
        1 => Just(Bytes::from_static(b"\0")),
        3 => key_strategy(),
    ];
    (key_strategy(), end)
}

fn txn_op_strategy() -> impl Strategy<Value = TxnOp> {
    prop_oneof![
        5 => (key_strategy(), 0..4u8, 0..2i64).prop_map(|(key, value, lease)| {
            let value = Bytes::from(vec![b'v'; value.into()]);
            TxnOp::Put { key, value, lease }
        }),
        2 => interval_strategy().prop_map(|(key, end)| TxnOp::Delete { interval: Interval::from_wire(key, end) }),
    ]
}

fn action_strategy() -> impl Strategy<Value = StoreAction> {
    prop_oneof![
        12 => prop::collection::vec(txn_op_strategy(), 0..4).prop_map(StoreAction::Txn),
        2 => (0..12i64).prop_map(StoreAction::Compact),
        3 => (1..9usize).prop_map(StoreAction::CompactStep),
        2 => Just(StoreAction::TakeView),
        1 => Just(StoreAction::Defragment),
        1 => Just(StoreAction::Seal),
        6 => (0..4usize).prop_map(StoreAction::RunJob),
        3 => Just(StoreAction::Merge),
        4 => Just(StoreAction::Checkpoint),
        1 => Just(StoreAction::Crash),
        1 => (0..130i64).prop_map(StoreAction::Import),
    ]
}

fn range_request_strategy() -> impl Strategy<Value = RangeRequest> {
    let filters = prop::collection::vec(prop_oneof![4 => Just(0), 1 => 1..40i64], 4);
    let flags = (any::<bool>(), prop::bool::weighted(0.1));
    (
        interval_strategy(),
        -1..6i64,
        0..3i32,
        0..5i32,
        flags,
        filters,
    )
        .prop_map(
            |(
                (key, range_end),
                limit,
                sort_order,
                sort_target,
                (keys_only, count_only),
                filters,
            )| {
                RangeRequest {
                    key,
                    range_end,
                    limit,
                    sort_order,
                    sort_target,
                    keys_only,
                    count_only,
                    min_mod_revision: filters[0],
                    max_mod_revision: filters[1],
                    min_create_revision: filters[2],
                    max_create_revision: filters[3],
                    ..Default::default()
                }
            },
        )
}

fn to_model_change(record: &KvRecord) -> ModelChange {
    let revision = record.mod_revision();
    ModelChange {
        main: revision.main,
        sub: revision.sub,
        key: record.key().to_vec(),
        value: (!record.is_tombstone()).then(|| record.value().to_vec()),
        lease: record.lease().0,
        create: record.create_revision(),
        version: record.version(),
        stored: record.storage_encoding().to_vec(),
    }
}

/// The pair as a `keys_only` range returns it.
fn without_value(pair: &ModelChange) -> ModelChange {
    let message = KeyValue {
        key: pair.key.clone().into(),
        create_revision: pair.create,
        mod_revision: pair.main,
        version: pair.version,
        value: Bytes::new(),
        lease: pair.lease,
    };
    ModelChange {
        value: Some(vec![]),
        stored: message.encode_to_vec(),
        ..pair.clone()
    }
}

fn apply_to_store_and_model(
    op: &TxnOp,
    txn: &mut WriteTxn<'_>,
    model: &mut StoreModel,
    main: i64,
    sub: &mut i64,
) {
    match op {
        TxnOp::Put { key, value, lease } => {
            let previous_lease = txn.put(key, value, LeaseId(*lease));
            let record = txn.view().get(key).unwrap().unwrap();
            let before = model.pair_at(key, main);
            assert_eq!(previous_lease.0, before.map_or(0, |before| before.lease));
            let expected = ModelChange {
                main,
                sub: *sub,
                key: key.to_vec(),
                value: Some(value.to_vec()),
                lease: *lease,
                create: before.map_or(main, |before| before.create),
                version: before.map_or(1, |before| before.version + 1),
                stored: record.storage_encoding().to_vec(),
            };
            assert_eq!(to_model_change(&record), expected);
            model.push(expected);
            *sub += 1;
        }
        TxnOp::Delete { interval } => {
            let live = txn.view().live_records(interval);
            let deleted: Vec<ModelChange> = live
                .map(|pair| to_model_change(&pair.expect("undamaged")))
                .collect();
            assert_eq!(deleted, model.live_pairs_at(interval, main));
            let keys: Vec<_> = deleted.iter().map(|change| change.key.clone()).collect();
            let returned = txn.delete_range(interval);
            assert_eq!(
                returned
                    .iter()
                    .map(|(key, _)| key.to_vec())
                    .collect::<Vec<_>>(),
                keys
            );
            for before in deleted {
                let stored = before.stored[..2 + before.key.len()].to_vec();
                let (create, version, lease) = (0, 0, 0);
                let key = before.key;
                let sub_now = *sub;
                model.push(ModelChange {
                    main,
                    sub: sub_now,
                    key,
                    value: None,
                    lease,
                    create,
                    version,
                    stored,
                });
                *sub += 1;
            }
        }
    }
}

fn run_txn(ops: &[TxnOp], store: &mut Store, model: &mut StoreModel) {
    let main = store.current_revision() + 1;
    let written = model.changes.len();
    let mut sub = 0;
    let mut txn = store.begin();
    for op in ops {
        apply_to_store_and_model(op, &mut txn, model, main, &mut sub);
        assert_eq!(txn.revision(), model.current);
        let all = RangeRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            ..Default::default()
        };
        let seen = txn.range(&all).expect("the newest revision can be read");
        assert_eq!(
            seen.records.iter().map(to_model_change).collect::<Vec<_>>(),
            model.range(&all, main).pairs
        );
    }
    let events: Vec<ModelChange> = txn.finish().map_or(vec![], |batch| {
        assert_eq!(batch.revision, main);
        batch
            .events
            .iter()
            .map(|event| to_model_change(&event.record))
            .collect()
    });
    assert_eq!(events, model.changes[written..]);
}

fn check_range(view: &View, model: &StoreModel, request: &RangeRequest, revision: i64) {
    let mut expected = model.range(request, revision);
    if request.keys_only {
        for pair in &mut expected.pairs {
            *pair = without_value(pair);
        }
    }
    let request = RangeRequest {
        revision,
        ..request.clone()
    };
    let reply = view.range(&request).expect("readable");
    let pairs: Vec<ModelChange> = reply.records.iter().map(to_model_change).collect();
    assert_eq!(
        (pairs, reply.more, reply.count),
        (expected.pairs, expected.more, expected.count)
    );
    for header in [None, Some(&b"\x18\x07"[..])] {
        let bytes = reply.encode(header);
        assert_eq!(bytes.len(), reply.encoded_len(header));
        let lazy = PendingRange::new(view, request.clone())
            .evaluate()
            .expect("readable");
        assert_eq!(lazy.encoded_len(header), bytes.len());
        let chunks = lazy.into_chunks(header);
        let chunks: Vec<Bytes> = chunks.map(|chunk| chunk.expect("undamaged")).collect();
        assert_eq!(chunks.concat(), bytes);
        let message = RangeResponse::decode(bytes).expect("a response decodes");
        assert_eq!(message, reply.to_message(message.header));
        assert_eq!(
            message.header.map(|header| header.revision),
            header.map(|_| 7)
        );
    }
}

fn assert_batched_lookup_matches_get(view: &View) {
    const HEADER: &[u8] = b"header";
    let indexed = view.index.iter().map(|(key, _)| key.to_bytes());
    let keys: Vec<_> = indexed.chain(["missing".into()]).collect();
    for keys in keys.chunks(crate::PREFETCH_KEYS_MAX) {
        let keys: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
        for (key, change) in keys.iter().zip(view.look_up_many(&keys)) {
            let request = RangeRequest {
                key: key.to_vec().into(),
                ..RangeRequest::default()
            };
            let expected = view.range(&request).unwrap().encode(Some(HEADER));
            let (reply, mut encoded) = (view.single_key_reply(change).unwrap(), Vec::new());
            reply.encode_into(HEADER, &mut encoded);
            assert_eq!(encoded, expected);
            assert_eq!(reply.encoded_len(HEADER), expected.len());
        }
    }
}

fn assert_stream_matches_range(view: &View, request: &RangeRequest, revision: i64) {
    let request = RangeRequest {
        revision,
        ..request.clone()
    };
    for target in [8, 1 << 20] {
        let Ok(pages) = RangePageIter::new(view.clone(), &request, target) else {
            return;
        };
        let read = |page: RangePage| (page.last, page.reply.read_all().expect("undamaged"));
        let pages: Vec<_> = pages.map(|page| read(page.expect("undamaged"))).collect();
        let ((is_last, last), front) = pages.split_last().expect("there is a last message");
        assert!(
            *is_last
                && front
                    .iter()
                    .all(|(is_last, page)| !is_last && page.count == 0)
        );
        assert!(pages[0].1.records.len() <= 10);
        let mut joined = last.clone();
        joined.records = pages
            .iter()
            .flat_map(|(_, page)| page.records.to_vec())
            .collect();
        let whole = view.range(&RangeRequest {
            sort_target: 0,
            ..request.clone()
        });
        assert_eq!(Ok(joined), whole);
    }
}

fn check_history(
    view: &View,
    model: &StoreModel,
    from: i64,
    revisions_max: usize,
    bytes_max: usize,
) {
    let bounds = HistoryPageLimits {
        revisions_max,
        bytes_max,
        revision_events_max: usize::MAX,
    };
    let (mut next, mut batches) = (from, Vec::<EventBatch>::new());
    while next <= model.current {
        let history = view.history_page(next, bounds).expect("not compacted");
        assert!(history.batches.len() <= revisions_max && history.next_revision > next);
        batches.extend(history.batches);
        next = history.next_revision;
    }
    let mut events = Vec::new();
    for batch in &batches {
        for event in &batch.events {
            assert_eq!(event.record.mod_revision().main, batch.revision);
            let seen = to_model_change(&event.record);
            assert_eq!(
                view.previous_pair(event)
                    .expect("undamaged")
                    .as_ref()
                    .map(to_model_change)
                    .as_ref(),
                model.previous_pair(&seen),
                "{event:?}"
            );
            events.push(seen);
        }
    }
    let rows: Vec<_> = model
        .rows
        .iter()
        .filter(|row| row.main >= from)
        .cloned()
        .collect();
    assert_eq!(events, rows);
}

/// An export must have the records that the index keeps, whatever `hashes` know about them.
fn check_export(view: &View, hashes: &SavedHashes) {
    let exported = Vec::from_iter(view.db_records(hashes).map(|it| it.expect("undamaged")));
    let kept = view
        .records()
        .map(|it| it.expect("undamaged").mod_revision());
    assert_eq!(
        Vec::from_iter(exported.iter().map(|it| it.mod_revision)),
        Vec::from_iter(kept)
    );
    let lengths = exported.iter().map(|stored| {
        Ok(DbRecordLength {
            is_tombstone: stored.is_tombstone,
            pair_bytes: stored.pair.len(),
        })
    });
    assert!(
        view.db_record_lengths(hashes).eq(lengths),
        "lengths must match the stored records"
    );
}

fn check_view(view: &View, model: &StoreModel, requests: &[RangeRequest]) {
    assert_eq!(view.current_revision(), model.current);
    assert_eq!(view.compact_revision(), model.compacted);
    let records = view
        .records()
        .map(|record| to_model_change(&record.expect("undamaged")));
    assert_eq!(records.collect::<Vec<_>>(), model.rows);
    check_export(view, &SavedHashes::default());
    for revision in model.compacted.max(1)..=model.current {
        for request in requests {
            check_range(view, model, request, revision);
            assert_stream_matches_range(view, request, revision);
        }
        assert_eq!(view.hash_kv(revision), Ok(model.hash_kv(revision)));
        let mut scan = view.scan_hash_kv(revision).expect("readable");
        let steps = std::iter::repeat_with(|| scan.step(40).expect("undamaged"));
        assert_eq!(steps.flatten().next(), Some(model.hash_kv(revision)));
        check_history(view, model, revision, 1 + revision as usize % 3, 40);
    }
    check_history(view, model, model.compacted, 1000, usize::MAX);
    for hash in model.hashes.iter().filter(|hash| hash.revision != 0) {
        assert_eq!(view.hash_kv(hash.revision), Ok(*hash));
    }
    for asked in 1..model.compacted {
        let (compacted, kept) = (model.compacted, |hash: &crate::HashKv| {
            hash.revision == asked
        });
        let refused = StoreReadError::Compacted {
            requested: asked,
            compacted,
        };
        assert_eq!(view.resolve_read_revision(asked), Err(refused));
        if !model.hashes.iter().any(kept) {
            assert_eq!(view.hash_kv(asked), Err(refused));
        }
    }
    let asked = model.current + 1;
    let future = StoreReadError::Future {
        requested: asked,
        current: model.current,
    };
    assert_eq!(view.hash_kv(asked), Err(future));
}

struct StoreHarness {
    store: Store,
    disk: FakeSegmentDisk,
    model: StoreModel,
    /// The reference model's state at the pending checkpoint and at the last durable one.
    pending: StoreModel,
    durable: StoreModel,
    views: Vec<(View, StoreModel)>,
    segment_bytes: u64,
}

impl StoreHarness {
    fn new(segment_bytes: u64) -> Self {
        let mut store = Store::new();
        store.set_flush_threshold_bytes(segment_bytes);
        StoreHarness {
            store,
            disk: FakeSegmentDisk::default(),
            model: StoreModel::new(),
            pending: StoreModel::new(),
            durable: StoreModel::new(),
            views: Vec::new(),
            segment_bytes,
        }
    }

    fn apply_action(&mut self, step: &StoreAction) {
        let StoreHarness { store, model, .. } = self;
        match step {
            StoreAction::Txn(ops) => run_txn(ops, store, model),
            StoreAction::Compact(below) => {
                let revision = model.current - below;
                let accepted = store.compact(revision).is_ok();
                assert_eq!(accepted, revision > model.compacted);
                if accepted {
                    model.compact(revision);
                }
            }
            StoreAction::CompactStep(budget) => {
                let step = store.compact_step(*budget).expect("undamaged");
                if let Some(finished) = step.finished {
                    let kept = model.hashes.iter();
                    let kept = kept.rev().find(|h| h.revision == finished.revision);
                    assert!(kept.is_none_or(|kept| *kept == finished.hash));
                }
            }
            StoreAction::TakeView => self.views.push((store.view(), model.clone())),
            StoreAction::Defragment => {
                store.defragment();
                let sizes = store.view().sizes();
                assert_eq!(sizes.total_bytes, sizes.in_use_bytes);
            }
            StoreAction::Seal => store.seal_active_run(),
            StoreAction::RunJob(index) => self.disk.run_one_job(store, *index),
            StoreAction::Merge => {
                store.try_start_merge();
            }
            StoreAction::Checkpoint => self.advance_checkpoint(),
            StoreAction::Crash => self.crash_and_restore(),
            StoreAction::Restart => self.restart(),
            StoreAction::Import(percent) => self.import(*percent),
        }
        self.store.check_invariants();
        check_export(self.store.borrow_view(), &self.store.block_hashes());
    }

    fn advance_checkpoint(&mut self) {
        if self.disk.pending_checkpoint.is_some() {
            if self.disk.try_commit_checkpoint(&mut self.store) {
                self.durable = self.pending.clone();
            }
            return;
        }
        self.begin_checkpoint();
    }

    fn begin_checkpoint(&mut self) {
        let image = self.store.checkpoint_image();
        self.pending = self.model.clone();
        // A crash loses the hashes of unfinished compactions.
        self.pending
            .hashes
            .retain(|hash| image.hashes.contains(hash));
        self.disk.pending_checkpoint = Some(image);
    }

    fn restart(&mut self) {
        self.begin_checkpoint();
        self.disk.run_all_jobs(&mut self.store);
        self.advance_checkpoint();
        self.crash_and_restore();
    }

    fn import(&mut self, removed_percent: i64) {
        let StoreHarness {
            store, disk, model, ..
        } = self;
        let removed_below = model.compacted * removed_percent / 100;
        let file = model.changes.iter();
        let file = file.filter(|it| it.main >= removed_below || model.rows.contains(it));
        let mut importer = StoreImporter::new(
            model.compacted,
            SegmentId(1),
            (self.segment_bytes, u64::MAX),
        );
        let mut segments = Vec::new();
        for &ModelChange {
            main,
            sub,
            ref value,
            ref stored,
            ..
        } in file
        {
            let pair = PairRef::decode(stored).expect("valid protobuf");
            let pushed = importer.push(Revision { main, sub }, value.is_none(), &pair);
            pushed.expect("our own records are valid");
            segments.extend(importer.take_segment());
        }
        let (last, image) = importer.finish(model.compacted);
        *disk = FakeSegmentDisk::default();
        for segment in segments.into_iter().chain(last) {
            disk.files.insert(
                segment.id(),
                encode_segment(segment).expect("a run has a record"),
            );
        }
        disk.durable = Some(image);
        *store = disk.crash_and_restore();
        store.set_flush_threshold_bytes(self.segment_bytes);
        model.hashes.clear();
        self.begin_checkpoint();
        self.disk.run_all_jobs(&mut self.store);
        self.advance_checkpoint();
    }

    fn crash_and_restore(&mut self) {
        self.store = self.disk.crash_and_restore();
        self.store.set_flush_threshold_bytes(self.segment_bytes);
        self.model = self.durable.clone();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 120, failure_persistence: None, ..Default::default() })]

    #[test]
    fn store_matches_reference_model_after_random_operations(
        segment_bytes in prop_oneof![Just(u64::MAX), 1..400u64],
        steps in prop::collection::vec(action_strategy(), 0..70),
        requests in prop::collection::vec(range_request_strategy(), 4..8),
    ) {
        let mut world = StoreHarness::new(segment_bytes);
        for step in &steps {
            world.apply_action(step);
        }
        check_view(&world.store.view(), &world.model, &requests);
        while world.store.compact_step(3).expect("undamaged").pending {}
        world.disk.run_all_jobs(&mut world.store);
        while world.store.try_start_merge() {
            world.disk.run_all_jobs(&mut world.store);
            world.store.check_invariants();
        }
        world.views.push((world.store.view(), world.model.clone()));
        world.restart();
        world.store.check_invariants();
        world.views.push((world.store.view(), world.model.clone()));
        for (view, model) in &world.views {
            assert_batched_lookup_matches_get(view);
            check_view(view, model, &requests);
        }
    }
}

fn many_keys_put_strategy() -> impl Strategy<Value = TxnOp> {
    (prop::collection::vec(b'a'..=b'h', 2), 0..2i64).prop_map(|(key, lease)| TxnOp::Put {
        key: key.into(),
        value: Bytes::from_static(b"v"),
        lease,
    })
}

/// Many compactions over many keys, so that most segments survive some of them unchanged.
fn compaction_heavy_strategy() -> impl Strategy<Value = StoreAction> {
    prop_oneof![
        12 => prop::collection::vec(many_keys_put_strategy(), 1..4).prop_map(StoreAction::Txn),
        1 => txn_op_strategy().prop_map(|op| StoreAction::Txn(vec![op])),
        3 => (0..3i64).prop_map(StoreAction::Compact),
        12 => (1..40usize).prop_map(StoreAction::CompactStep),
        4 => (0..2usize).prop_map(StoreAction::RunJob),
        2 => Just(StoreAction::Merge),
        1 => prop_oneof![Just(StoreAction::Restart), (0..130i64).prop_map(StoreAction::Import)],
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, ..Default::default() })]

    #[test]
    fn hashkv_from_cached_segment_hashes_matches_reference_model(
        segment_bytes in 60..300u64,
        steps in prop::collection::vec(compaction_heavy_strategy(), 150..250),
    ) {
        let mut world = StoreHarness::new(segment_bytes);
        for step in &steps {
            world.apply_action(step);
        }
        while world.store.is_compacting() {
            world.apply_action(&StoreAction::CompactStep(10));
        }
    }
}

/// Hot leaves are copied by updating their previous version, which must not lose a change.
#[test]
fn overwrites_between_short_lived_views_keep_every_version() {
    let mut store = Store::new();
    for version in 1..=150 {
        for key in [b"a", b"b", b"c"] {
            let before = store.view();
            let mut txn = store.begin();
            txn.put(key, b"value", LeaseId(0));
            txn.finish();
            let versions = [before, store.view()]
                .map(|view| view.key_metadata(key).map_or(0, |it| it.version()));
            assert_eq!(versions, [version - 1, version]);
        }
    }
    store.check_invariants();
}

/// The histories of hot keys grow in place, so views find changes that are newer than themselves.
#[test]
fn views_ignore_later_changes_of_hot_keys() {
    let (mut store, mut views) = (Store::new(), Vec::new());
    let all = Interval::all();
    let observe = |view: &View| {
        let now = view.current_revision();
        let keys: Vec<_> = view.live_keys(&all).map(|(_, change)| change).collect();
        let changes: Vec<_> = view.key_changes_newest_first(b"a", i64::MAX).collect();
        let counts = [now - 1, now].map(|revision| view.count(&all, revision));
        (view.key_metadata(b"a"), keys, changes, counts)
    };
    for round in 0..200 {
        let mut txn = store.begin();
        match round % 13 {
            0 => _ = txn.put(&[b'b', round], b"cold", LeaseId(0)),
            7 => drop(txn.delete_range(&Interval::from_wire("a".into(), "".into()))),
            _ => _ = txn.put(b"a", b"hot", LeaseId(0)),
        }
        txn.finish();
        views.push((store.view(), observe(&store.view())));
    }
    for (view, observed) in &views {
        assert_eq!(observe(view), *observed);
    }
}
