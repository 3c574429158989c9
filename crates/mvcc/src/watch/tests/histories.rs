//! Checks random histories and clients against a model of the events that each watcher must receive.
//!
//! Every response is checked on arrival: events must be the watcher's next ones, in whole revisions and with
//! the right previous pairs; progress must not be ahead of the events; and a compaction cancel must be
//! justified. At the end all streams drain, and no event may be missing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use kvorum_proto::ids::Term;
use kvorum_proto::mvccpb::{Event, KeyValue};
use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, proptest};

use super::super::body::DeferralLimits;
use super::super::{MessagesAndBytes, StreamId, WatchHubInput, WatchResponseKind};
use super::harness::{DecodedOutput, WatchHarness, WriteOp};
use super::steps::{HubAction, STREAMS, action_strategy};
use crate::Interval;

struct ClientSideWatcher {
    request: WatchCreateRequest,
    interval: Interval,
    /// The next revision that the watcher may receive.
    next: i64,
    /// Number of events of revision `next` received so far in an unfinished fragmented response.
    fragments: usize,
}

#[derive(Default)]
struct ClientSideStream {
    watchers: BTreeMap<i64, ClientSideWatcher>,
    pending_create: Option<WatchCreateRequest>,
    window: usize,
    unread: MessagesAndBytes,
}

struct WatchModelChecker {
    world: WatchHarness,
    /// All events by revision; `prev_kv` is set wherever there was a pair.
    history: BTreeMap<i64, Vec<Event>>,
    pairs: BTreeMap<Bytes, KeyValue>,
    connections: BTreeMap<u64, ClientSideStream>,
    /// The current and compacted revisions last reported to the watch hub.
    reported_revision: i64,
    reported_compacted: i64,
    /// The current stream ID for each of the `STREAMS` slots.
    stream_ids: [u64; STREAMS as usize],
}

impl WatchModelChecker {
    fn new() -> Self {
        Self {
            world: WatchHarness::new(),
            history: BTreeMap::new(),
            pairs: BTreeMap::new(),
            connections: BTreeMap::new(),
            reported_revision: 1,
            reported_compacted: -1,
            stream_ids: std::array::from_fn(|slot| slot as u64),
        }
    }

    fn apply_action(&mut self, step: HubAction) {
        match step {
            HubAction::Open {
                stream,
                window,
                requires_leader,
            } => {
                let id = self.stream_ids[stream as usize];
                if self.connections.contains_key(&id) {
                    return;
                }
                let connection = ClientSideStream {
                    window,
                    ..ClientSideStream::default()
                };
                self.connections.insert(id, connection);
                let window = MessagesAndBytes {
                    messages: window,
                    bytes: usize::MAX,
                };
                let stream = StreamId(id);
                self.world.step(WatchHubInput::StreamOpened {
                    stream,
                    window,
                    requires_leader,
                });
            }
            HubAction::Close { stream } => {
                let stream = self.stream_ids[stream as usize];
                self.world.step(WatchHubInput::StreamClosed {
                    stream: StreamId(stream),
                });
                self.remove_stream(stream);
            }
            HubAction::Create {
                stream,
                request,
                start_back,
            } => {
                self.create_watcher(self.stream_ids[stream as usize], request, start_back);
            }
            HubAction::Cancel { stream, watch_id } => {
                let stream = StreamId(self.stream_ids[stream as usize]);
                self.world.step(WatchHubInput::Cancel { stream, watch_id });
            }
            HubAction::Progress { stream } => {
                let stream = StreamId(self.stream_ids[stream as usize]);
                self.world.step(WatchHubInput::Progress { stream });
            }
            HubAction::Read { stream, messages } => {
                self.consume_messages(self.stream_ids[stream as usize], messages);
            }
            HubAction::Change {
                changes,
                notify_hub,
            } => self.write_changes(&changes, notify_hub),
            HubAction::Compact { back } => {
                let revision = self.world.store.current_revision() - back;
                if self.world.store.compact(revision).is_ok() {
                    self.reported_compacted = revision;
                    self.reported_revision = self.world.store.current_revision();
                    self.world.step(WatchHubInput::Compacted {
                        view: self.world.store.view(),
                    });
                }
            }
            HubAction::Poll { budget } => {
                self.world.hub.catch_up(budget);
            }
            HubAction::Time { seconds } => {
                self.world.now = self.world.now + Duration::from_secs(seconds);
                self.world.step(WatchHubInput::Tick);
            }
            HubAction::Leader { has_leader } => {
                self.world.step(WatchHubInput::Leadership {
                    term: Term(5),
                    has_leader,
                });
            }
        }
        self.drain_and_check_outputs();
    }

    /// Checks the watch hub's queued outputs against the model. Returns whether there were any.
    fn drain_and_check_outputs(&mut self) -> bool {
        self.world.hub.check_invariants();
        let seen = self.world.drain_outputs();
        let had_output = !seen.is_empty();
        for seen in seen {
            match seen {
                DecodedOutput::NoLeader { stream } => self.remove_stream(stream),
                DecodedOutput::Response {
                    stream,
                    bytes,
                    kind,
                    response,
                } => {
                    self.check_response(stream, bytes, kind, &response);
                }
            }
        }
        let unanswered = self
            .connections
            .values()
            .any(|connection| connection.pending_create.is_some());
        assert!(!unanswered, "create requests must be answered immediately");
        had_output
    }

    fn remove_stream(&mut self, stream: u64) {
        if self.connections.remove(&stream).is_some() {
            self.stream_ids[(stream % STREAMS) as usize] += STREAMS;
        }
    }

    fn create_watcher(&mut self, stream: u64, mut request: WatchCreateRequest, start_back: i64) {
        let Some(connection) = self.connections.get_mut(&stream) else {
            return;
        };
        let current = self.world.store.current_revision();
        // A third of the watchers start at the current revision, the others at a nearby one.
        request.start_revision = if start_back > 8 {
            0
        } else {
            (current - start_back).max(1)
        };
        connection.pending_create = Some(request.clone());
        self.world.create_watcher(stream, request);
    }

    fn consume_messages(&mut self, stream: u64, messages: usize) {
        let Some(connection) = self.connections.get_mut(&stream) else {
            return;
        };
        let sent = MessagesAndBytes {
            messages: messages.min(connection.unread.messages),
            bytes: 0,
        };
        connection.unread.messages -= sent.messages;
        self.world.step(WatchHubInput::WindowFreed {
            stream: StreamId(stream),
            sent,
        });
    }

    fn write_changes(&mut self, changes: &[WriteOp], notify_hub: bool) {
        // The API rejects transactions that change a key twice.
        let mut keys = BTreeSet::new();
        let changes: Vec<_> = (changes.iter())
            .filter(|change| match change {
                WriteOp::Put(key, _) | WriteOp::Delete(key) => keys.insert(key.clone()),
            })
            .cloned()
            .collect();
        let revision = self.world.store.current_revision() + 1;
        let events: Vec<_> = changes
            .iter()
            .filter_map(|change| self.apply_to_model(change, revision))
            .collect();
        let Some(batch) = self.world.write_without_notifying_hub(&changes) else {
            assert!(events.is_empty());
            return;
        };
        assert_eq!(batch.revision, revision);
        self.history.insert(revision, events);
        if notify_hub {
            self.reported_revision = revision;
            let view = self.world.store.view();
            self.world.step(WatchHubInput::Events {
                batches: vec![batch],
                view,
            });
        }
    }

    /// Applies a write to the model and returns the watch event that it should produce.
    fn apply_to_model(&mut self, change: &WriteOp, revision: i64) -> Option<Event> {
        match change {
            WriteOp::Put(key, value) => {
                let key = Bytes::copy_from_slice(key.as_bytes());
                let before = self.pairs.get(&key).cloned();
                let kv = KeyValue {
                    key: key.clone(),
                    value: Bytes::copy_from_slice(value.as_bytes()),
                    mod_revision: revision,
                    create_revision: before.as_ref().map_or(revision, |kv| kv.create_revision),
                    version: before.as_ref().map_or(0, |kv| kv.version) + 1,
                    lease: 0,
                };
                self.pairs.insert(key, kv.clone());
                Some(Event {
                    r#type: 0,
                    kv: Some(kv),
                    prev_kv: before,
                })
            }
            WriteOp::Delete(key) => {
                let before = self.pairs.remove(key.as_bytes())?;
                let key = before.key.clone();
                let kv = KeyValue {
                    key,
                    mod_revision: revision,
                    ..KeyValue::default()
                };
                Some(Event {
                    r#type: 1,
                    kv: Some(kv),
                    prev_kv: Some(before),
                })
            }
        }
    }

    fn check_response(
        &mut self,
        stream: u64,
        bytes: usize,
        kind: WatchResponseKind,
        response: &WatchResponse,
    ) {
        let Some(mut connection) = self.connections.remove(&stream) else {
            return;
        };
        if kind == WatchResponseKind::Events && connection.unread.messages >= connection.window {
            let watcher = &connection.watchers[&response.watch_id];
            assert!(
                watcher.fragments > 0,
                "a full stream may only receive remaining fragments"
            );
        }
        connection.unread.messages += 1;
        connection.unread.bytes += bytes;
        match kind {
            WatchResponseKind::Control if response.created => {
                self.check_create_response(&mut connection, response);
            }
            WatchResponseKind::Control => {
                assert!(response.canceled && response.events.is_empty());
                connection
                    .watchers
                    .remove(&response.watch_id)
                    .expect("canceled watcher exists");
            }
            WatchResponseKind::Events => {
                let watcher = connection.watchers.get_mut(&response.watch_id);
                self.check_events_response(
                    watcher.expect("events come after the create response"),
                    response,
                );
            }
            WatchResponseKind::Compacted => {
                let watcher = connection.watchers.remove(&response.watch_id).unwrap();
                assert!(response.canceled);
                assert_eq!(response.compact_revision, self.reported_compacted);
                assert_eq!(response.header.unwrap().revision, 0);
                assert!(
                    watcher.next < response.compact_revision,
                    "watcher was canceled although its revision is not compacted"
                );
            }
            WatchResponseKind::Progress => self.check_progress_response(&connection, response),
        }
        self.connections.insert(stream, connection);
    }

    fn check_create_response(&self, connection: &mut ClientSideStream, response: &WatchResponse) {
        let request = connection
            .pending_create
            .take()
            .expect("a create request is pending");
        let revision = response.header.unwrap().revision;
        assert_eq!(revision, self.world.store.current_revision());
        let interval = Interval::from_wire(request.key.clone(), request.range_end.clone());
        let in_use = request.watch_id != 0 && connection.watchers.contains_key(&request.watch_id);
        assert_eq!(response.canceled, in_use || interval.is_empty());
        if response.canceled {
            assert_eq!(response.watch_id, -1);
            return;
        }
        let next = if request.start_revision == 0 {
            revision + 1
        } else {
            request.start_revision
        };
        let client = ClientSideWatcher {
            request,
            interval,
            next,
            fragments: 0,
        };
        let before = connection.watchers.insert(response.watch_id, client);
        assert!(before.is_none(), "duplicate watch ID");
    }

    fn check_events_response(&self, watcher: &mut ClientSideWatcher, response: &WatchResponse) {
        assert!(!response.events.is_empty() && !response.canceled && !response.created);
        assert!(watcher.request.fragment || !response.fragment);
        let last = response
            .events
            .last()
            .unwrap()
            .kv
            .as_ref()
            .unwrap()
            .mod_revision;
        assert!(last <= response.header.unwrap().revision);
        let expected: Vec<_> = self
            .expected_events_through(watcher, last)
            .skip(watcher.fragments)
            .collect();
        let got = response.events.len();
        for (got, expected) in response.events.iter().zip(&expected) {
            assert_eq!(got, expected);
        }
        if response.fragment {
            assert!(
                got < expected.len()
                    || self.expected_events_through(watcher, i64::MAX).count() > got
            );
            watcher.fragments += got;
        } else {
            assert_eq!(got, expected.len(), "a revision is sent as a whole");
            watcher.fragments = 0;
            watcher.next = last + 1;
        }
    }

    fn expected_events_through<'a>(
        &'a self,
        watcher: &'a ClientSideWatcher,
        last: i64,
    ) -> impl Iterator<Item = Event> + 'a {
        let revisions = self.history.range(watcher.next..=last.max(watcher.next));
        let events = revisions.flat_map(|(_, events)| events);
        let events = events.filter(|event| {
            watcher.interval.contains(&event.kv.as_ref().unwrap().key)
                && !watcher.request.filters.contains(&event.r#type)
        });
        events.map(|event| {
            let mut event = event.clone();
            let before = event.kv.as_ref().unwrap().mod_revision - 1;
            if !watcher.request.prev_kv || before < self.reported_compacted {
                event.prev_kv = None;
            }
            event
        })
    }

    /// Checks a watch progress notification: all events up to its revision must have been sent.
    fn check_progress_response(&self, connection: &ClientSideStream, response: &WatchResponse) {
        assert!(response.events.is_empty() && !response.canceled && !response.created);
        let revision = response.header.unwrap().revision;
        assert!(revision <= self.reported_revision);
        let whole_stream = response.watch_id == -1;
        let mut covered = 0;
        for (id, watcher) in &connection.watchers {
            if whole_stream || *id == response.watch_id {
                covered += 1;
                let start = watcher.request.start_revision;
                assert!(
                    start <= revision,
                    "progress reported before the start revision"
                );
                assert!(whole_stream || watcher.request.progress_notify);
                assert_eq!(watcher.fragments, 0);
                let missing = (watcher.next <= revision)
                    .then(|| self.expected_events_through(watcher, revision).count());
                assert_eq!(missing.unwrap_or(0), 0, "progress reported ahead of events");
            }
        }
        assert!(covered > 0, "progress notification covers no watcher");
    }

    fn drain_and_assert_nothing_missing(mut self) {
        self.reported_revision = self.world.store.current_revision();
        self.world.step(WatchHubInput::Compacted {
            view: self.world.store.view(),
        });
        loop {
            for stream in self.connections.keys().copied().collect::<Vec<_>>() {
                self.consume_messages(stream, usize::MAX);
            }
            self.world.hub.catch_up(3);
            if !self.drain_and_check_outputs() && !self.world.hub.has_catch_up_work() {
                break;
            }
        }
        assert_eq!(self.world.hub.stats().slow_watchers, 0);
        for connection in self.connections.values() {
            for watcher in connection.watchers.values() {
                assert_eq!(watcher.fragments, 0);
                let missing = self.expected_events_through(watcher, i64::MAX).count();
                assert_eq!(missing, 0, "watcher missed events");
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn watchers_receive_all_events_once_and_in_order(steps in vec(action_strategy(), 1..120)) {
        let mut run = WatchModelChecker::new();
        for step in steps {
            run.apply_action(step);
        }
        run.drain_and_assert_nothing_missing();
    }

    #[test]
    fn deferred_events_are_the_same(
        steps in vec(action_strategy(), 1..120),
        revision_events_max in 0..4_usize,
        bytes_max in 0..300_usize,
    ) {
        let mut run = WatchModelChecker::new();
        run.world.hub.deferral = DeferralLimits { revision_events_max, bytes_min: 0, bytes_max };
        for step in steps {
            run.apply_action(step);
        }
        run.drain_and_assert_nothing_missing();
    }
}
