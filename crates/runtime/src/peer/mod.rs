//! Communication with other members over etcd's peer protocol.
//!
//! # Overview
//!
//! Members speak HTTP/1.1 on their peer ports. Each member requests two long-lived responses from each peer,
//! the *streams*: one for appends in a compact encoding, and one for all other messages (`wire`). A message
//! therefore travels on a connection opened by its receiver. Without a stream, each message is sent as a
//! separate request (`pipeline`), as snapshots always are. `raft_requests` handles all of these requests.
//!
//! Members also query each other for member lists, versions and leases, whose deadlines only the leader knows
//! (`rpc`, `leases`). Those requests share their connections (`request`, `pool`). Their handlers need the state
//! machines, so they live one layer up, in `peer_port`.
//!
//! [`PeerRoutes`] decides which peers have a link. One that is not in the member list gets only the pipeline.
//!
//! ```text
//!  core thread ── send ──► Link ── Outbox ──► body of a stream (peer port) ──► peer
//!       ▲                   │ └── pipeline ──► POST /raft ──────────────────► peer
//!       └── deliver ── reader (dials the peer, reads its streams) ◄────────── peer
//! ```
//!
//! # Invariants
//!
//! - The core thread never waits for a peer. Outgoing queues are bounded; on overflow the message is dropped
//!   and the peer is reported as unreachable. A slow or dead peer therefore delays nothing else.
//! - Incoming data is bounded too: reading pauses while too many bytes are waiting for the core thread.
//! - Messages are rejected if the sender is in another cluster, has an incompatible version, or was removed.
//!
//! Source: etcd v3.7.1 `server/etcdserver/api/rafthttp`.

pub(crate) mod admission;
mod commit_notices;
mod dialing;
pub(crate) mod digests;
mod first_links;
pub mod fuzzing;
pub(crate) mod hashes;
pub(crate) mod history;
pub(crate) mod leases;
mod link;
mod link_tasks;
mod outbox;
mod pipeline;
mod pool;
pub(crate) mod position;
pub(crate) mod prefix_limits;
mod probe;
pub(crate) mod raft_requests;
mod reader;
mod request;
pub mod restore;
pub(crate) mod rpc;
pub(crate) mod shortage_notices;
mod snapshot;
mod snapshot_slot;
pub(crate) mod state;
mod status;
pub(crate) mod store_use;
mod throttle;
mod wire;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::{Duration, Instant};

use kvorum_member::backend::BackendExport;
use kvorum_member::cluster::{Membership, PeerRoutes, Route};
use kvorum_member::consensus::ShortageNotice;
use kvorum_member::consensus::SnapshotNumber;
use kvorum_member::core;
use kvorum_member::history::HistoryStamp;
use kvorum_member::reconfiguration::Contact;
use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb;
use kvorum_transport::{HttpRequest, HttpResponse, http_responses};

use crate::commands::command::CoreCommand;
use crate::commands::command_queue::CommandQueue;
use crate::memory::MemoryPressure;
use crate::{MemberIdentity, PublishedState, WalLatency};
use first_links::FirstLinks;
use link::PeerLink;
use snapshot_slot::IncomingSnapshotSlot;

pub use dialing::Dialer;
pub(crate) use dialing::sender_id;
pub use outbox::OUTBOX_BYTES_MAX;
pub(crate) use outbox::PendingFlush;
pub(crate) use request::FOUNDING_REVISION_HEADER;
pub use request::{PeerRequest, PeerResponse};
pub(crate) use snapshot::SnapshotInstaller;

/// The local member's state and settings, shared by all peer links.
pub(crate) struct LocalMemberContext {
    /// Provides the membership and metrics.
    pub(crate) published: Arc<PublishedState>,
    /// Delivers peer messages and events to the state machines.
    pub(crate) queue: Arc<CommandQueue>,
    pub(crate) identity: MemberIdentity,
    /// This member's advertised peer URLs.
    pub(crate) peer_urls: Vec<String>,
    pub(crate) dialer: Dialer,
    /// A Raft stream is closed after being idle this long (`--raft-read-timeout`).
    pub(crate) read_timeout: Duration,
    /// Maximum bytes of appends queued per peer, in either direction.
    pub(crate) outbox_bytes_max: usize,
    /// The latest notice for all peers.
    pub(crate) shortage_notices: tokio::sync::watch::Sender<Option<ShortageNotice>>,
    pub(crate) memory: Arc<MemoryPressure>,
    pub(crate) snapshot_installer: Arc<SnapshotInstaller>,
    /// The WAL write latency, used to throttle outgoing snapshots.
    pub(crate) latency: WalLatency,
    pub(crate) runtime: tokio::runtime::Handle,
}

impl LocalMemberContext {
    /// An error response that names this member's cluster.
    fn refusal(&self, status: u16, text: &str) -> HttpResponse {
        raft_requests::with_cluster_id_header(self.identity, http_responses::error(status, text))
    }

    fn acknowledgement(&self) -> HttpResponse {
        raft_requests::with_cluster_id_header(self.identity, http_responses::empty(204))
    }

    fn send_core_input(&self, input: core::CoreInput) {
        self.queue.send(CoreCommand::Input(input));
    }

    /// Called when a peer reports that this member was removed from the cluster.
    fn report_removal_notice(&self, peer: MemberId, history: HistoryStamp) {
        self.send_core_input(core::CoreInput::Removed(peer, history));
    }
}

/// The links to all peers. Clones share them.
#[derive(Clone)]
pub(crate) struct PeerLinks(Arc<PeerLinksInner>);

struct PeerLinksInner {
    local: Arc<LocalMemberContext>,
    table: RwLock<LinkTable>,
    snapshot_slot: IncomingSnapshotSlot,
    first_links: FirstLinks,
}

struct LinkTable {
    routes: PeerRoutes,
    /// One link per route, or none once the member has stopped.
    links: BTreeMap<MemberId, Arc<PeerLink>>,
    is_stopped: bool,
}

impl LinkTable {
    /// Starts, updates and stops links to match the routes.
    fn follow_routes(&mut self, local: &Arc<LocalMemberContext>) {
        if self.is_stopped {
            // A request that arrives during the shutdown must not start the tasks of a link again.
            return;
        }
        self.links.retain(|id, link| {
            let keep = self.routes.route(*id).is_some();
            if !keep {
                link.discard();
            }
            keep
        });
        for (id, route) in self.routes.iter() {
            let urls = route.urls().to_vec();
            let link = self.links.entry(id);
            let link = link.or_insert_with(|| link_tasks::start_link(local, id, urls.clone()));
            link.urls.set_urls(urls);
            if matches!(route, Route::Listed(_)) && !link.is_listed() {
                link_tasks::start_streams_and_probes(link);
            }
        }
    }
}

impl PeerLinks {
    /// `initial_peers` are those that a joining member was told of.
    pub(crate) fn start(
        local: LocalMemberContext,
        initial_peers: BTreeMap<MemberId, Vec<String>>,
    ) -> Self {
        let local = Arc::new(local);
        let mut table = LinkTable {
            routes: PeerRoutes::new(local.identity.member, initial_peers),
            links: BTreeMap::new(),
            is_stopped: false,
        };
        table.follow_routes(&local);
        Self(Arc::new(PeerLinksInner {
            local,
            table: RwLock::new(table),
            snapshot_slot: IncomingSnapshotSlot::new(),
            first_links: FirstLinks::new(),
        }))
    }

    pub(crate) fn local_context(&self) -> &LocalMemberContext {
        &self.0.local
    }

    fn read_lock(&self) -> RwLockReadGuard<'_, LinkTable> {
        // A panic under this lock leaves the table valid.
        self.0.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write_lock(&self) -> RwLockWriteGuard<'_, LinkTable> {
        self.0.table.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts, updates and stops peer links to match the membership.
    pub(crate) fn sync_with_membership(&self, membership: &Membership) {
        let mut table = self.write_lock();
        table.routes.set_membership(membership);
        table.follow_routes(&self.0.local);
    }

    /// Opens a way back to the sender of a Raft request from this cluster, if it has no link yet.
    fn note_sender(&self, sender: MemberId, request: &HttpRequest) {
        let urls = dialing::sender_urls(request);
        let mut table = self.write_lock();
        if table.routes.on_request(sender, urls) {
            table.follow_routes(&self.0.local);
        }
    }

    /// Each peer with its URLs. It appears twice if it has announced other URLs than the member list has.
    pub(crate) fn known_urls(&self) -> Vec<(MemberId, Vec<String>)> {
        let routes = &self.read_lock().routes;
        let mut known = Vec::new();
        for (id, route) in routes.iter() {
            known.push((id, route.urls().to_vec()));
            let announced = routes.announced_urls(id).filter(|it| *it != route.urls());
            known.extend(announced.map(|urls| (id, urls.to_vec())));
        }
        known
    }

    /// See [`PeerLink::request`]. Returns `None` if the peer has no link.
    pub(crate) async fn request<T>(
        &self,
        peer: MemberId,
        request: &PeerRequest,
        time_limit: Duration,
        parse: impl FnOnce(PeerResponse) -> io::Result<T>,
    ) -> Option<io::Result<T>> {
        Some(self.link(peer)?.request(request, time_limit, parse).await)
    }

    /// Queues a Raft message for its recipient. Returns `None` if it was dropped.
    pub(crate) fn send(&self, message: Box<raftpb::Message>) -> Option<PendingFlush> {
        let table = self.read_lock();
        match table.links.get(&MemberId(message.to())) {
            Some(link) => link.send(message),
            // The peer was removed, or has not said where it is. Consensus will retry.
            None => Some(PendingFlush::default()),
        }
    }

    /// Sends a snapshot in the background and reports the result to the state machines.
    pub(crate) fn send_snapshot(
        &self,
        number: SnapshotNumber,
        message: Box<raftpb::Message>,
        state: BackendExport,
    ) {
        let to = MemberId(message.to());
        match self.link(to) {
            Some(link) => snapshot::spawn_snapshot_sender(&link, number, message, state),
            None => {
                // Consensus sends this peer nothing until it has heard how the snapshot ended.
                let received = false;
                self.0
                    .local
                    .send_core_input(core::CoreInput::SnapshotSent { number, received });
            }
        }
    }

    /// Allows the next snapshot to be received, once the state machines have finished with the previous one.
    pub(crate) fn release_snapshot_slot(&self) {
        self.0.snapshot_slot.release_after_install();
    }

    fn link(&self, id: MemberId) -> Option<Arc<PeerLink>> {
        self.read_lock().links.get(&id).cloned()
    }

    /// When the peer last became reachable. `None` if it is unreachable or is the local member.
    pub(crate) fn active_since(&self, id: MemberId) -> Option<Instant> {
        self.link(id)?.status.active_since()
    }

    /// The state of the link to each peer.
    pub(crate) fn contacts(&self) -> BTreeMap<MemberId, Contact> {
        self.read_lock()
            .links
            .iter()
            .map(|(id, link)| (*id, link.status.contact()))
            .collect()
    }

    /// Whether any stream to or from the peer is open.
    pub(crate) fn is_connected(&self, id: MemberId) -> bool {
        self.link(id).is_some_and(|link| link.is_connected())
    }

    /// The peers to or from which a stream is open.
    fn connected_peers(&self) -> Vec<MemberId> {
        let table = self.read_lock();
        let connected = table.links.values().filter(|link| link.is_connected());
        connected.map(|link| link.id).collect()
    }

    pub(crate) fn stop(&self) {
        let mut table = self.write_lock();
        table.is_stopped = true;
        for link in std::mem::take(&mut table.links).into_values() {
            link.stop();
        }
    }
}
