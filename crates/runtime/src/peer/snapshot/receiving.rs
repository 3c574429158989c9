//! Receives a snapshot from the leader.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use bytes::{Buf as _, Bytes, BytesMut};
use kvorum_member::condition::{Resource, Supply};
use kvorum_member::consensus::StoreFootprint;
use kvorum_member::core::CoreInput;
use kvorum_member::disk_space;
use kvorum_proto::ids::MemberId;
use kvorum_proto::progress::Progress;
use kvorum_proto::raftpb;
use kvorum_storage::checkpoint::RECEIVING_NAME;
use kvorum_storage::vfs::{OsVfs, Vfs as _, is_disk_full};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::task::block_in_place;
use tokio::time::timeout;
use tracing::{info, warn};

use super::super::PeerLinks;
use super::super::raft_requests::{admit_message, check_sender_cluster_and_version};
use super::super::snapshot_slot::SnapshotReceivePermit;
use super::super::wire;
use crate::lower_priority;
use kvorum_metrics::Metrics;
use kvorum_transport::http_responses;
use kvorum_transport::{HttpBody, HttpRequest, HttpResponse};

use super::compression::BlockDecoder;
use super::{
    BUFFERED_CHUNKS_MAX, COMPRESSION_HEADER, DISK_HEADER, IDLE_TIMEOUT, MEMORY_HEADER,
    SnapshotChunk, SnapshotFormat, SnapshotInstaller, SnapshotRejection, run_on_new_thread,
};

/// Size limit of the Raft message that precedes a snapshot.
/// Source: etcd v3.7.1 `server/etcdserver/api/rafthttp/http.go`, `snapshotLimitByte`.
const RAFT_MESSAGE_BYTES_MAX: u64 = 64 * 1024 * 1024;

pub(in crate::peer) async fn handle_snapshot_request(
    links: &PeerLinks,
    request: &HttpRequest,
    mut body: HttpBody,
    format: SnapshotFormat,
) -> Result<HttpResponse, HttpResponse> {
    http_responses::require_method(request, "POST")?;
    check_sender_cluster_and_version(links, request)?;
    let local = links.local_context();
    let (message, rest) = read_leading_raft_message(&mut body)
        .await
        .map_err(|error| local.refusal(400, &format!("failed to decode raft message ({error})")))?;
    if !wire::has_message_type(&message, raftpb::MessageType::MsgSnap) {
        return Err(local.refusal(400, "wrong raft message type"));
    }
    admit_message(links, request, &message)?;
    let not_saved = |status, cause: &str| {
        local.refusal(status, &format!("failed to save KV snapshot ({cause})"))
    };
    let installer = Arc::clone(&local.snapshot_installer);
    let Some(permit) = links.0.snapshot_slot.acquire_for_term(message.term()).await else {
        return Err(not_saved(500, "another one is being received"));
    };
    let from = MemberId(message.from());
    let metrics_guard =
        ReceiveMetricsGuard::new(Arc::clone(local.published.shared_metrics()), from);
    let outcome = match (check_memory(links, request), format) {
        (Err(rejection), _) => Err(rejection),
        (Ok(()), SnapshotFormat::Database) => {
            let installed =
                receive_and_install_database(permit, installer, message, rest, body).await;
            metrics_guard.record_outcome(installed)
        }
        (Ok(()), SnapshotFormat::Files) => {
            // This future is dropped if the sender disconnects. Spawn a task so that a complete snapshot is
            // still installed and a partial one is cleaned up.
            let is_compressed = request.header(COMPRESSION_HEADER.0) == Some(COMPRESSION_HEADER.1);
            let installed =
                receive_and_install_files(permit, installer, message, rest, body, is_compressed);
            let installed =
                tokio::spawn(async move { metrics_guard.record_outcome(installed.await) });
            installed
                .await
                .unwrap_or_else(|error| Err(error.to_string().into()))
        }
    };
    let is_installed = outcome.map_err(|mut rejection| {
        if let SnapshotRejection::NoSpace(resource, text) = &mut rejection
            && let missing_bytes @ 1.. = report_lack_of_room(links, request, *resource)
        {
            *text = format!("{text} (about {} MB more are needed)", missing_bytes.div_ceil(1_000_000));
        }
        let (status, error) = rejection.http_status_and_message();
        warn!("remote-snapshot-sender-id" = %from, error, "failed to save incoming database snapshot");
        not_saved(status, error)
    })?;
    if is_installed {
        info!("remote-snapshot-sender-id" = %from, "received and saved database snapshot");
    }
    Ok(local.acknowledgement())
}

/// The size of the snapshot's state. etcd does not say.
fn announced_footprint(request: &HttpRequest) -> Option<StoreFootprint> {
    let announced = |name| request.header(name)?.parse().ok();
    Some(StoreFootprint {
        disk_bytes: announced(DISK_HEADER)?,
        memory_bytes: announced(MEMORY_HEADER)?,
    })
}

/// The others may have gone on without this member, until their store has outgrown its memory.
fn check_memory(links: &PeerLinks, request: &HttpRequest) -> Result<(), SnapshotRejection> {
    let local = links.local_context();
    let fits = match announced_footprint(request) {
        Some(store) => local.memory.missing_bytes_for(store) == 0,
        None => local.published.condition().memory < Supply::Aside || !local.memory.is_tight(),
    };
    fits.then_some(()).ok_or_else(|| {
        let text = "not enough memory for the snapshot; raise this member's memory limit, or delete keys and compact";
        SnapshotRejection::NoSpace(Resource::Memory, text.to_owned())
    })
}

/// Tells consensus, which keeps the leader from trying again at once. Returns about how many bytes are missing, or 0 if
/// that is unknown.
fn report_lack_of_room(links: &PeerLinks, request: &HttpRequest, resource: Resource) -> u64 {
    let (local, store) = (links.local_context(), announced_footprint(request));
    let (installer, metrics) = (&local.snapshot_installer, local.published.metrics());
    let missing_bytes = store.map_or(0, |store| match resource {
        Resource::Memory => local.memory.missing_bytes_for(store),
        Resource::Disk => (installer.vfs.disk_space(&installer.directory)).map_or(0, |disk| {
            let kept_bytes = disk_space::kept_beside_snapshot(disk, store.disk_bytes);
            // The reserve is released as the snapshot arrives.
            let free_bytes = disk.free_bytes + metrics.disk_reserve.value() as u64;
            (store.disk_bytes.saturating_add(kept_bytes)).saturating_sub(free_bytes)
        }),
    });
    metrics.snapshot_missing.set(missing_bytes as f64);
    metrics
        .disk_refusals
        .add((resource == Resource::Disk).into());
    local.send_core_input(CoreInput::NoRoomForSnapshot(resource));
    missing_bytes
}

/// Counts an incoming snapshot as in flight, and records its outcome in the metrics on drop, so that canceled
/// transfers are counted too.
struct ReceiveMetricsGuard {
    metrics: Arc<Metrics>,
    label: String,
    started: Instant,
    succeeded: bool,
}

impl ReceiveMetricsGuard {
    fn new(metrics: Arc<Metrics>, from: MemberId) -> Self {
        let label = from.to_string();
        metrics
            .snapshot_receive_inflights
            .with_labels(&[&label])
            .add(1.0);
        Self {
            metrics,
            label,
            started: Instant::now(),
            succeeded: false,
        }
    }

    fn record_outcome<T, E>(mut self, outcome: Result<T, E>) -> Result<T, E> {
        self.succeeded = outcome.is_ok();
        outcome
    }
}

impl Drop for ReceiveMetricsGuard {
    fn drop(&mut self) {
        let metrics = &self.metrics;
        let label = [self.label.as_str()];
        metrics.snapshot_received_bytes.set(0.0);
        metrics
            .snapshot_receive_inflights
            .with_labels(&label)
            .add(-1.0);
        if self.succeeded {
            metrics
                .snapshot_receive_success
                .with_labels(&label)
                .increment();
            let took = self.started.elapsed();
            metrics.snap_db_save.observe_duration(took);
            metrics
                .snapshot_receive_duration
                .with_labels(&label)
                .observe_duration(took);
        } else {
            metrics
                .snapshot_receive_failures
                .with_labels(&label)
                .increment();
        }
    }
}

/// Reads the Raft message that precedes a snapshot. Also returns any snapshot bytes that were read past the
/// message.
async fn read_leading_raft_message(
    body: &mut HttpBody,
) -> Result<(Box<raftpb::Message>, BytesMut), String> {
    let mut buffer = BytesMut::new();
    fill_to(&mut buffer, size_of::<u64>(), body).await?;
    let length = buffer.get_u64();
    // The length comes from the peer, so it is checked before that many bytes are buffered.
    if length > RAFT_MESSAGE_BYTES_MAX {
        return Err("rafthttp: error limit exceeded".to_owned());
    }
    let wanted = length as usize;
    fill_to(&mut buffer, wanted, body).await?;
    let message = raftpb::Message::decode(buffer.split_to(wanted).freeze());
    let message = message.map_err(|error| error.to_string())?;
    Ok((Box::new(message), buffer))
}

async fn fill_to(buffer: &mut BytesMut, length: usize, body: &mut HttpBody) -> Result<(), String> {
    while buffer.len() < length {
        let chunk = read_chunk_with_timeout(body).await?;
        buffer.extend_from_slice(&chunk.ok_or("unexpected EOF")?);
    }
    Ok(())
}

/// Reads the next snapshot chunk. Returns `None` at the end of the body.
async fn read_chunk_with_timeout(body: &mut HttpBody) -> Result<Option<Bytes>, String> {
    let chunk = timeout(IDLE_TIMEOUT, body.next_chunk()).await;
    let chunk = chunk.map_err(|_| "i/o timeout".to_owned())?;
    chunk.map_err(|error| error.to_string())
}

async fn receive_and_install_database(
    permit: SnapshotReceivePermit,
    installer: Arc<SnapshotInstaller>,
    message: Box<raftpb::Message>,
    first: BytesMut,
    body: HttpBody,
) -> Result<bool, SnapshotRejection> {
    let (vfs, directory) = (&installer.vfs, &installer.directory);
    let path = directory.join(RECEIVING_NAME);
    let file = RemoveFileOnDrop(vfs.clone(), path.clone());
    tokio::select! {
        saved = write_body_to_file(&installer, &path, first, body) => saved?,
        () = permit.wait_until_preempted() => return Err("incoming snapshot transfer superseded by a newer snapshot".to_owned().into()),
    }
    permit.mark_fully_received();
    // The task owns the snapshot permit and file, so the installation completes even if the sender
    // disconnects.
    let installed = tokio::task::spawn_blocking(move || {
        let installed = installer.install_from_database(&path, message);
        drop(file);
        if installed == Ok(true) {
            // The core now owns the files, and another snapshot must not replace them before it is done.
            permit.hold_slot_until_installed();
        }
        installed
    });
    installed.await.map_err(|error| error.to_string())?
}

/// Streams the checkpoint files to the installer as they arrive.
async fn receive_and_install_files(
    permit: SnapshotReceivePermit,
    installer: Arc<SnapshotInstaller>,
    message: Box<raftpb::Message>,
    first: BytesMut,
    body: HttpBody,
    is_compressed: bool,
) -> Result<bool, SnapshotRejection> {
    let blocks = is_compressed.then(BlockDecoder::new).transpose()?;
    let (chunks, receiver) = mpsc::channel(BUFFERED_CHUNKS_MAX);
    let installed = run_on_new_thread("receive", move || {
        lower_priority();
        installer.install_from_file_stream(receiver, blocks, message)
    });
    let installed = installed.map_err(|error| error.to_string())?;
    let forwarded = tokio::select! {
        forwarded = forward_body_chunks(&chunks, first, body) => forwarded,
        () = permit.wait_until_preempted() => Err("incoming snapshot transfer superseded by a newer snapshot".to_owned().into()),
    };
    if forwarded.is_ok() {
        permit.mark_fully_received();
        // Ignore send errors: the snapshot installer may already have failed.
        let _ = chunks.send(None).await;
    }
    drop(chunks);
    // Wait for the installer even after an abort: the snapshot slot must not be released before the files are
    // removed.
    let installed = installed.await.map_err(|error| error.to_string())?;
    if installed == Ok(true) {
        permit.hold_slot_until_installed();
    }
    forwarded.and(installed)
}

/// Forwards snapshot chunks to the installer. Stops early without an error if the receiver is gone, since the
/// installer reports its own.
async fn forward_body_chunks(
    chunks: &mpsc::Sender<SnapshotChunk>,
    first: BytesMut,
    mut body: HttpBody,
) -> Result<(), SnapshotRejection> {
    let mut next = Some(first.freeze());
    while let Some(bytes) = next {
        if chunks.send(Some(bytes)).await.is_err() {
            return Ok(());
        }
        next = read_chunk_with_timeout(&mut body).await?;
    }
    Ok(())
}

async fn write_body_to_file(
    installer: &SnapshotInstaller,
    path: &Path,
    first: BytesMut,
    mut body: HttpBody,
) -> Result<(), SnapshotRejection> {
    let (vfs, metrics) = (&installer.vfs, installer.published.metrics());
    let text = |error: io::Error| match is_disk_full(&error) {
        true => SnapshotRejection::NoSpace(Resource::Disk, error.to_string()),
        false => SnapshotRejection::Other(error.to_string()),
    };
    let directory = path.parent().unwrap_or(path);
    // The peer links share this thread, and must not wait for the disk.
    let mut file = block_in_place(|| vfs.create_file(path)).map_err(text)?;
    block_in_place(|| file.write_all(&first)).map_err(text)?;
    let (mut progress, mut stored_bytes) = (Progress::bytes("Receiving a snapshot", 0), 0);
    while let Some(chunk) = read_chunk_with_timeout(&mut body).await? {
        metrics.snapshot_received_bytes.add(chunk.len() as f64);
        progress.add(chunk.len());
        let disk = vfs.disk_space(directory).map_err(text)?;
        disk_space::check_space_for_snapshot(disk, stored_bytes, chunk.len() as u64)
            .map_err(|error| SnapshotRejection::NoSpace(Resource::Disk, error.to_string()))?;
        stored_bytes += chunk.len() as u64;
        block_in_place(|| file.write_all(&chunk)).map_err(text)?;
    }
    Ok(())
}

struct RemoveFileOnDrop(OsVfs, PathBuf);

impl Drop for RemoveFileOnDrop {
    fn drop(&mut self) {
        // Best effort: the file may not exist.
        let _ = self.0.remove(&self.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inflight_snapshot_gauge_drops_on_every_outcome() {
        let metrics = Arc::new(Metrics::new(false));
        let begin = || ReceiveMetricsGuard::new(Arc::clone(&metrics), MemberId(0xab));
        let metric_value = |name: &str| {
            let line = format!("etcd_network_snapshot_receive_{name}{{From=\"ab\"}} ");
            let page = metrics.render();
            let value = page.lines().find_map(|it| it.strip_prefix(&line));
            value.map_or(0, |value| value.parse().expect("numeric metric value"))
        };
        let all = || ["inflights_total", "success", "failures"].map(metric_value);
        let guard = begin();
        assert_eq!(all(), [1, 0, 0]);
        assert!(
            guard
                .record_outcome(Ok::<_, SnapshotRejection>(true))
                .is_ok()
        );
        assert_eq!(all(), [0, 1, 0]);
        let refused = SnapshotRejection::Other("transfer aborted".to_owned());
        assert!(begin().record_outcome(Err::<bool, _>(refused)).is_err());
        assert_eq!(all(), [0, 1, 1]);
        // A sender that disconnects cancels the request. The in-flight snapshot gauge must not stay at 1.
        metrics.snapshot_received_bytes.set(7.0);
        drop(begin());
        assert_eq!(metrics.snapshot_received_bytes.value(), 0.0);
        assert_eq!(all(), [0, 1, 2]);
    }
}
