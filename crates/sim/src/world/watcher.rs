//! A watch client: one stream with several watchers, which resume after every disconnect.

use bytes::Bytes;
use kvorum_mvcc::watch::StreamId;
use kvorum_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use kvorum_proto::ids::Moment;
use kvorum_proto::mvccpb::Event;
use prost::Message as _;

use super::wire;
use crate::history::{KeySpan, RunHistory, WatchFilter, WatchMessage, WatcherHistory};
use crate::random::SimRng;
use crate::workload::random_key_range;

/// The `watch_id` of a message for all watchers of a stream.
const WHOLE_STREAM: i64 = -1;

/// Minimum and maximum number of watchers in a watch storm.
const STORM_WATCHERS: (u64, u64) = (12, 30);

pub(super) struct WatchClient {
    /// Whether the client has many watchers and reconnects often.
    pub(super) is_storm: bool,
    /// Whether the member must cancel the stream when it has no leader.
    pub(super) requires_leader: bool,
    pub(super) stream: Option<SimWatchStream>,
    pub(super) watchers: Vec<SimWatcher>,
    /// Number of messages reassembled from fragments.
    pub(super) assembled: u64,
}

pub(super) struct SimWatchStream {
    pub(super) id: StreamId,
    /// Boot number of the connected process.
    pub(super) boot: u64,
    /// Latest arrival time in each direction, used to keep messages in order.
    pub(super) to_member: Moment,
    pub(super) to_client: Moment,
}

/// A watcher's options and position.
pub(super) struct SimWatcher {
    /// Watch ID, the same on every stream.
    id: i64,
    history_index: usize,
    keys: KeySpan,
    notify: bool,
    filter: WatchFilter,
    prev_kv: bool,
    /// Whether messages may be fragmented.
    fragment: bool,
    /// Events of a fragmented message that is still incomplete.
    partial_events: Vec<Event>,
    /// The next expected revision. `None` until the first create response sets it.
    next: Option<i64>,
    /// Whether the watcher's creation was confirmed on the current stream.
    created: bool,
}

impl WatchClient {
    /// Creates a watch client. About half of its watchers start at revision 1, the others at the current
    /// revision.
    pub(super) fn with_random_watchers(
        is_storm: bool,
        random: &mut SimRng,
        history: &mut RunHistory,
    ) -> Self {
        let (low, high) = if is_storm { STORM_WATCHERS } else { (1, 3) };
        let watchers: Vec<_> = (1..=random.between(low, high) as i64)
            .map(|id| {
                let keys = random_watch_range(random);
                let next = random.chance(1, 2).then_some(1);
                let history_index = history.watchers.len();
                let filter = match random.below(8) {
                    0 => WatchFilter::NoPuts,
                    1 => WatchFilter::NoDeletes,
                    _ => WatchFilter::AllEvents,
                };
                history.watchers.push(WatcherHistory {
                    keys: Some(keys.clone()),
                    start_revision: next.unwrap_or_default(),
                    filter,
                    messages: Vec::new(),
                });
                SimWatcher {
                    id,
                    history_index,
                    keys,
                    notify: random.chance(1, 3),
                    filter,
                    prev_kv: random.chance(1, 3),
                    fragment: random.chance(1, 2),
                    partial_events: Vec::new(),
                    next,
                    created: false,
                }
            })
            .collect();
        Self {
            is_storm,
            requires_leader: random.chance(1, 3),
            stream: None,
            watchers,
            assembled: 0,
        }
    }

    /// Returns the requests that create all watchers on a new stream.
    pub(super) fn create_requests(&mut self) -> Vec<WatchCreateRequest> {
        self.watchers
            .iter_mut()
            .map(SimWatcher::create_request)
            .collect()
    }

    /// Records a watch response. Returns a new create request if compaction canceled the watcher.
    ///
    /// # Errors
    ///
    /// If the message violates the watch protocol.
    pub(super) fn handle_message(
        &mut self,
        bytes: &Bytes,
        history: &mut RunHistory,
    ) -> Result<Option<WatchCreateRequest>, String> {
        let message = WatchResponse::decode(bytes.clone()).map_err(|error| error.to_string())?;
        let revision = message.header.map_or(0, |header| header.revision);
        let is_progress = !message.created && !message.canceled && message.events.is_empty();
        if message.watch_id == WHOLE_STREAM && is_progress {
            for watcher in self.watchers.iter_mut().filter(|watcher| watcher.created) {
                watcher.record_progress(revision, history);
            }
            return Ok(None);
        }
        let id = message.watch_id;
        let Some(watcher) = self.watchers.iter_mut().find(|watcher| watcher.id == id) else {
            return Err(format!(
                "watch message for unknown watcher {id}: {message:?}"
            ));
        };
        if !message.fragment && message.events.is_empty() && !watcher.partial_events.is_empty() {
            return Err(format!(
                "watch message without events arrived before the last fragment of a response: {message:?}"
            ));
        }
        if message.created && watcher.created {
            return Err(format!("duplicate watch create response: {message:?}"));
        }
        if !message.created && !watcher.created {
            return Err(format!(
                "watch message arrived before the create response: {message:?}"
            ));
        }
        if message.created {
            return watcher
                .on_created(&message, revision, history)
                .map(|()| None);
        }
        if message.canceled {
            return watcher.resume_after_compaction(&message, history).map(Some);
        }
        if is_progress {
            watcher.record_progress(revision, history);
            return Ok(None);
        }
        if !message.fragment && !watcher.partial_events.is_empty() {
            self.assembled += 1;
        }
        if let Some(events) = watcher.reassemble_fragments(message)? {
            watcher.record_events(events, history);
        }
        Ok(None)
    }
}

fn random_watch_range(random: &mut SimRng) -> KeySpan {
    let letter = random.between(u64::from(b'a'), u64::from(b's')) as u8;
    let end = match random.below(4) {
        0 => return KeySpan::all_keys(),
        1 => return random_key_range(random),
        2 => 0,
        _ => letter + 1,
    };
    KeySpan {
        start: vec![letter].into(),
        end: vec![end].into(),
    }
}

impl SimWatcher {
    fn create_request(&mut self) -> WatchCreateRequest {
        self.created = false;
        // The new stream resends an incomplete message from the start.
        self.partial_events.clear();
        WatchCreateRequest {
            key: self.keys.start.clone(),
            range_end: self.keys.end.clone(),
            start_revision: self.next.unwrap_or_default(),
            progress_notify: self.notify,
            watch_id: self.id,
            filters: wire::filters_to_proto(self.filter),
            prev_kv: self.prev_kv,
            fragment: self.fragment,
        }
    }

    /// Returns the events once the last fragment has arrived.
    fn reassemble_fragments(
        &mut self,
        message: WatchResponse,
    ) -> Result<Option<Vec<Event>>, String> {
        if message.fragment && !self.fragment {
            return Err(format!(
                "watch response fragment for a watcher that did not enable fragments: {message:?}"
            ));
        }
        self.partial_events.extend(message.events);
        Ok((!message.fragment).then(|| std::mem::take(&mut self.partial_events)))
    }

    fn record_events(&mut self, message: Vec<Event>, history: &mut RunHistory) {
        let mut before = Vec::new();
        let mut events = Vec::new();
        for mut event in message {
            let previous = event.prev_kv.take();
            let (revision, change) = wire::change_from_event(event);
            let previous = previous.map(|pair| wire::pair_from_proto(&pair));
            before.push((revision, change.key().clone(), previous));
            events.push((revision, change));
        }
        self.next = events.last().map(|(last, _)| last + 1);
        let messages = &mut history.watchers[self.history_index].messages;
        messages.push(WatchMessage::Events(events));
        if self.prev_kv {
            messages.push(WatchMessage::PreviousValues(before));
        }
    }

    fn on_created(
        &mut self,
        message: &WatchResponse,
        revision: i64,
        history: &mut RunHistory,
    ) -> Result<(), String> {
        if message.canceled {
            return Err(format!("watch creation was refused: {message:?}"));
        }
        self.created = true;
        if self.next.is_none() {
            self.next = Some(revision + 1);
            history.watchers[self.history_index].start_revision = revision + 1;
        }
        Ok(())
    }

    fn resume_after_compaction(
        &mut self,
        message: &WatchResponse,
        history: &mut RunHistory,
    ) -> Result<WatchCreateRequest, String> {
        let oldest = message.compact_revision;
        if self.next.is_none_or(|next| oldest <= next) {
            return Err(format!(
                "watch canceled although revision {:?} is not compacted: {message:?}",
                self.next
            ));
        }
        self.next = Some(oldest);
        history.watchers[self.history_index]
            .messages
            .push(WatchMessage::Compacted(oldest));
        Ok(self.create_request())
    }

    fn record_progress(&mut self, revision: i64, history: &mut RunHistory) {
        self.next = self.next.max(Some(revision + 1));
        history.watchers[self.history_index]
            .messages
            .push(WatchMessage::Progress(revision));
    }
}
