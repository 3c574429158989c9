//! A watch client: one stream with several watchers, which resume after every disconnect.

use bytes::Bytes;
use kvorum_mvcc::watch::StreamId;
use kvorum_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use kvorum_proto::ids::Moment;
use kvorum_proto::mvccpb::Event;
use prost::Message as _;

use super::wire;
use crate::history::{History, Keys, WatchMessage, Watched, Without};
use crate::random::Random;
use crate::workload::some_keys;

/// The `watch_id` of a message for all watchers of a stream.
const WHOLE_STREAM: i64 = -1;

/// Minimum and maximum number of watchers in a watch storm.
const STORM: (u64, u64) = (12, 30);

pub(super) struct WatchClient {
    /// Whether the client has many watchers and reconnects often.
    pub(super) storms: bool,
    /// Whether the member must cancel the stream when it has no leader.
    pub(super) requires_leader: bool,
    pub(super) stream: Option<Stream>,
    pub(super) watchers: Vec<Watcher>,
    /// Number of messages reassembled from fragments.
    pub(super) assembled: u64,
}

pub(super) struct Stream {
    pub(super) id: StreamId,
    /// Boot number of the connected process.
    pub(super) boot: u64,
    /// Latest arrival time in each direction, used to keep messages in order.
    pub(super) to_member: Moment,
    pub(super) to_client: Moment,
}

/// A watcher's options and position.
pub(super) struct Watcher {
    /// Watch ID, the same on every stream.
    id: i64,
    place: usize,
    keys: Keys,
    notify: bool,
    without: Without,
    before: bool,
    /// Whether messages may be fragmented.
    fragment: bool,
    /// Events of a fragmented message that is still incomplete.
    pieces: Vec<Event>,
    /// The next expected revision. `None` until the first create response sets it.
    next: Option<i64>,
    /// Whether the current stream has confirmed it.
    created: bool,
}

impl WatchClient {
    /// About half of the watchers start at revision 1, the others at the current revision.
    pub(super) fn draw(is_storm: bool, random: &mut Random, history: &mut History) -> Self {
        let (low, high) = if is_storm { STORM } else { (1, 3) };
        let watchers: Vec<_> = (1..=random.between(low, high) as i64)
            .map(|id| {
                let keys = keys(random);
                let next = random.chance(1, 2).then_some(1);
                let history_index = history.watchers.len();
                let filter = match random.below(8) {
                    0 => Without::Puts,
                    1 => Without::Deletes,
                    _ => Without::Nothing,
                };
                history.watchers.push(Watched {
                    keys: Some(keys.clone()),
                    start_revision: next.unwrap_or_default(),
                    without: filter,
                    messages: Vec::new(),
                });
                Watcher {
                    id,
                    place: history_index,
                    keys,
                    notify: random.chance(1, 3),
                    without: filter,
                    before: random.chance(1, 3),
                    fragment: random.chance(1, 2),
                    pieces: Vec::new(),
                    next,
                    created: false,
                }
            })
            .collect();
        Self {
            storms: is_storm,
            requires_leader: random.chance(1, 3),
            stream: None,
            watchers,
            assembled: 0,
        }
    }

    /// Returns the requests that create all watchers on a new stream.
    pub(super) fn begin(&mut self) -> Vec<WatchCreateRequest> {
        self.watchers.iter_mut().map(Watcher::request).collect()
    }

    /// Records a message. Returns a new create request if compaction canceled the watcher.
    ///
    /// # Errors
    ///
    /// If the message violates the watch protocol.
    pub(super) fn take(
        &mut self,
        bytes: &Bytes,
        history: &mut History,
    ) -> Result<Option<WatchCreateRequest>, String> {
        let message = WatchResponse::decode(bytes.clone()).map_err(|error| error.to_string())?;
        let revision = message.header.map_or(0, |header| header.revision);
        let is_progress = !message.created && !message.canceled && message.events.is_empty();
        if message.watch_id == WHOLE_STREAM && is_progress {
            for watcher in self.watchers.iter_mut().filter(|watcher| watcher.created) {
                watcher.progress(revision, history);
            }
            return Ok(None);
        }
        let id = message.watch_id;
        let Some(watcher) = self.watchers.iter_mut().find(|watcher| watcher.id == id) else {
            return Err(format!(
                "message for unknown watcher {id}: {message:?}"
            ));
        };
        if !message.fragment && message.events.is_empty() && !watcher.pieces.is_empty() {
            return Err(format!("unexpected message between fragments: {message:?}"));
        }
        if message.created == watcher.created {
            return Err(format!("duplicate or missing create response: {message:?}"));
        }
        if message.created {
            return watcher
                .confirmed(&message, revision, history)
                .map(|()| None);
        }
        if message.canceled {
            return watcher.compacted(&message, history).map(Some);
        }
        if is_progress {
            watcher.progress(revision, history);
            return Ok(None);
        }
        if !message.fragment && !watcher.pieces.is_empty() {
            self.assembled += 1;
        }
        if let Some(events) = watcher.assemble(message)? {
            watcher.see(events, history);
        }
        Ok(None)
    }
}

fn keys(random: &mut Random) -> Keys {
    let letter = random.between(u64::from(b'a'), u64::from(b's')) as u8;
    let end = match random.below(4) {
        0 => return Keys::all(),
        1 => return some_keys(random),
        2 => 0,
        _ => letter + 1,
    };
    Keys {
        start: vec![letter].into(),
        end: vec![end].into(),
    }
}

impl Watcher {
    fn request(&mut self) -> WatchCreateRequest {
        self.created = false;
        // The new stream resends an incomplete message from the start.
        self.pieces.clear();
        WatchCreateRequest {
            key: self.keys.start.clone(),
            range_end: self.keys.end.clone(),
            start_revision: self.next.unwrap_or_default(),
            progress_notify: self.notify,
            watch_id: self.id,
            filters: wire::filters(self.without),
            prev_kv: self.before,
            fragment: self.fragment,
        }
    }

    /// Returns the events once the last fragment has arrived.
    fn assemble(&mut self, message: WatchResponse) -> Result<Option<Vec<Event>>, String> {
        if message.fragment && !self.fragment {
            return Err(format!("fragment for a watcher that did not enable fragments: {message:?}"));
        }
        self.pieces.extend(message.events);
        Ok((!message.fragment).then(|| std::mem::take(&mut self.pieces)))
    }

    fn see(&mut self, message: Vec<Event>, history: &mut History) {
        let mut before = Vec::new();
        let mut events = Vec::new();
        for mut event in message {
            let previous = event.prev_kv.take();
            let (revision, change) = wire::watched(event);
            let previous = previous.map(|pair| wire::pair(&pair));
            before.push((revision, change.key().clone(), previous));
            events.push((revision, change));
        }
        self.next = events.last().map(|(last, _)| last + 1);
        let messages = &mut history.watchers[self.place].messages;
        messages.push(WatchMessage::Events(events));
        if self.before {
            messages.push(WatchMessage::Before(before));
        }
    }

    fn confirmed(
        &mut self,
        message: &WatchResponse,
        revision: i64,
        history: &mut History,
    ) -> Result<(), String> {
        if message.canceled {
            return Err(format!("watch creation was refused: {message:?}"));
        }
        self.created = true;
        if self.next.is_none() {
            self.next = Some(revision + 1);
            history.watchers[self.place].start_revision = revision + 1;
        }
        Ok(())
    }

    fn compacted(
        &mut self,
        message: &WatchResponse,
        history: &mut History,
    ) -> Result<WatchCreateRequest, String> {
        let oldest = message.compact_revision;
        if self.next.is_none_or(|next| oldest <= next) {
            return Err(format!(
                "watch canceled although revision {:?} is not compacted: {message:?}",
                self.next
            ));
        }
        self.next = Some(oldest);
        history.watchers[self.place]
            .messages
            .push(WatchMessage::Compacted(oldest));
        Ok(self.request())
    }

    fn progress(&mut self, revision: i64, history: &mut History) {
        self.next = self.next.max(Some(revision + 1));
        history.watchers[self.place]
            .messages
            .push(WatchMessage::Progress(revision));
    }
}
