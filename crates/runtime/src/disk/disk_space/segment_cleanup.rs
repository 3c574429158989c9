//! Frees the space held by retired segments.
//!
//! A segment is deleted once no checkpoint lists it. Normally later writes bring that about,
//! but a member with a full disk accepts no writes.

use std::time::{Duration, Instant};

use kvorum_member::core;
use kvorum_proto::etcdserverpb::AlarmRequest;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::MemberHandle;

const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of the proposal made by a segment cleanup, in case the cluster has no leader.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct RetiredSegmentCleaner {
    /// Start time and task of the latest cleanup of retired segments.
    last: Option<(Instant, JoinHandle<()>)>,
}

impl RetiredSegmentCleaner {
    pub(super) fn start_cleanup_if_due(&mut self, member: &MemberHandle) {
        let is_early = |(started, task): &(Instant, JoinHandle<()>)| {
            started.elapsed() < CLEANUP_INTERVAL || !task.is_finished()
        };
        if !self.last.as_ref().is_some_and(is_early) && member.has_leader() {
            self.last = Some((
                Instant::now(),
                tokio::spawn(release_retired_segments(member.clone())),
            ));
        }
    }
}

async fn release_retired_segments(member: MemberHandle) {
    let retired_count = member.query_core(|core| core.applied_state().segment_counts().retired);
    if retired_count.await.unwrap_or(0) > 0 {
        // A checkpoint needs at least one new entry. Listing alarms adds one without changing anything.
        let no_op = Payload::Alarm(AlarmRequest::default());
        let _ = timeout(PROPOSAL_TIMEOUT, member.propose_and_wait(no_op)).await;
        member.send_core_input(core::CoreInput::Checkpoint);
    }
}
