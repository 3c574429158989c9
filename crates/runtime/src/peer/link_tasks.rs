//! Starts the tasks that serve a peer link.

use std::sync::Arc;

use kvorum_proto::ids::MemberId;
use tokio::sync::{Mutex, mpsc};
use tracing::info;

use super::link::PeerLink;
use super::wire::StreamKind;
use super::{LocalMemberContext, pipeline, probe, reader};

/// Creates the link to a peer and spawns its tasks, which run until [`PeerLink::stop`].
pub(super) fn start_link(
    local: &Arc<LocalMemberContext>,
    id: MemberId,
    urls: Vec<String>,
) -> Arc<PeerLink> {
    let (sender, queue) = mpsc::channel(pipeline::QUEUED_MESSAGES_MAX);
    let link = Arc::new(PeerLink::new(local, id, urls.clone(), sender));
    let queue: pipeline::PipelineQueue = Arc::new(Mutex::new(queue));
    let runtime = &local.runtime;
    let mut tasks = Vec::new();
    for kind in StreamKind::ALL {
        let task = reader::read_stream_with_reconnect(Arc::clone(&link), kind);
        tasks.push(runtime.spawn(task).abort_handle());
    }
    for _ in 0..pipeline::CONNECTIONS {
        let task = pipeline::send_queued_messages(Arc::clone(&link), Arc::clone(&queue));
        tasks.push(runtime.spawn(task).abort_handle());
    }
    let task = probe::probe_peer_periodically(Arc::clone(&link));
    tasks.push(runtime.spawn(task).abort_handle());
    link.adopt_tasks(tasks);
    info!("remote-peer-id" = %id, "remote-peer-urls" = ?urls, "started remote peer");
    link
}
