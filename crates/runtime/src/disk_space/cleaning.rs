//! Frees the space held by retired segments.
//!
//! A segment is deleted once no checkpoint lists it and no view reads from it. Normally later writes bring
//! about both, but a member with a full disk accepts no writes.

use std::time::{Duration, Instant};

use kvorum_member::core;
use kvorum_mvcc::watch;
use kvorum_proto::etcdserverpb::AlarmRequest;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::Member;

const PAUSE: Duration = Duration::from_secs(1);
/// Bounds the wait in case the cluster has no leader.
const LIMIT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Cleaner {
    /// Start time and task of the latest cleanup.
    last: Option<(Instant, JoinHandle<()>)>,
}

impl Cleaner {
    pub(super) fn clean(&mut self, member: &Member) {
        let is_early = |(started, task): &(Instant, JoinHandle<()>)| {
            started.elapsed() < PAUSE || !task.is_finished()
        };
        if !self.last.as_ref().is_some_and(is_early) && member.has_leader() {
            self.last = Some((Instant::now(), tokio::spawn(clean(member.clone()))));
        }
    }
}

async fn clean(member: Member) {
    let (sender, retired_count) = oneshot::channel();
    member.inspect(move |core, _| _ = sender.send(core.apply().segment_counts().retired));
    if retired_count.await.unwrap_or(0) > 0 {
        // A checkpoint needs at least one new entry. Listing alarms adds one without changing anything.
        let (done, is_done) = oneshot::channel();
        let no_op = Payload::Alarm(AlarmRequest::default());
        member.propose_inside(no_op, move |_| _ = done.send(()));
        let _ = timeout(LIMIT, is_done).await;
        member.tell_machines(core::Input::Checkpoint);
    }
    // Watchers hold the view of the last event, which pins its segments.
    let view = member.view();
    let newer = watch::Input::Compacted { view };
    member.watch().input(newer, None);
}
