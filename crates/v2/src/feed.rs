//! Follows the events of all members' writes through one v3 watch.

use bytes::Bytes;
use kvorum_auth::CallUser;
use kvorum_mvcc::View;
use kvorum_mvcc::watch::StreamId;
use kvorum_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use kvorum_proto::mvccpb::KeyValue;
use kvorum_runtime::Target;
use kvorum_v2_store::{Action, Deadlines, Event, layout, path};
use prost::Message as _;
use tokio::sync::mpsc;

use crate::state::State;

/// Passes events on to watchers, deadlines and counters.
pub(crate) struct Feed<'a> {
    state: &'a State,
    stream: StreamId,
    messages: mpsc::UnboundedReceiver<Bytes>,
}

impl<'a> Feed<'a> {
    /// Starts at the newest view. Earlier watchers may have missed events, so they are closed.
    pub(crate) fn open(state: &'a State) -> Self {
        let member = &state.member;
        let (sender, messages) = mpsc::unbounded_channel();
        let stream = member
            .watch()
            .open(Target::Inside(sender), false, || member.view());
        let view = member.view();
        state.watchers.close_all();
        let request = WatchCreateRequest {
            key: layout::EVENTS.into(),
            range_end: layout::end_of(layout::EVENTS),
            start_revision: view.current_revision() + 1,
            ..WatchCreateRequest::default()
        };
        member
            .watch()
            .create(stream, request, view.clone(), Ok(CallUser::server()), None);
        *state.deadlines() = tokio::task::block_in_place(|| Deadlines::scan(&view));
        Self {
            state,
            stream,
            messages,
        }
    }

    /// Returns if the watch ends, as it does after a snapshot whose history is compacted.
    pub(crate) async fn run(mut self) {
        while let Some(message) = self.messages.recv().await
            && let Ok(response) = WatchResponse::decode(message)
            && !response.canceled
        {
            let view = self.state.member.view();
            for event in response.events {
                self.dispatch(&view, event.kv.unwrap_or_default());
                // Lets watchers drain their queues during a long run of events.
                tokio::task::consume_budget().await;
            }
        }
    }

    fn dispatch(&self, view: &View, pair: KeyValue) {
        let revision = pair.mod_revision;
        let event = Event::decode(pair.value).unwrap_or_default();
        if !path::is_below(&event.path, path::KEYS) {
            return;
        }
        match event.action() {
            Action::Expire => self.state.member.metrics().store_expires.increment(),
            action => self.state.counters.writes(action).count(true),
        }
        self.state.deadlines().observe(&event);
        // If the revision is already compacted, prefer a spurious notification to a missed one.
        let existed =
            |path: &[u8]| !matches!(view.get_at(&layout::node(path), revision - 1), Ok(None));
        self.state.watchers.notify(&event, existed);
    }
}

impl Drop for Feed<'_> {
    fn drop(&mut self) {
        self.state.member.watch().close(self.stream);
    }
}
