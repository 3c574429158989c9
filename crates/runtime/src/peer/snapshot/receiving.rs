//! Taking in the snapshot that a leader sends.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use bytes::{Buf as _, Bytes, BytesMut};
use kvorum_member::disk_space;
use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb;
use kvorum_storage::checkpoint::RECEIVING_NAME;
use kvorum_storage::vfs::{OsVfs, Vfs as _};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::{info, warn};

use super::super::Links;
use super::super::intake::Claim;
use super::super::raft_requests::{check_message, check_sender, empty, of_cluster};
use super::super::wire;
use crate::lower_priority;
use kvorum_metrics::Metrics;
use kvorum_transport::answers;
use kvorum_transport::{HttpBody, HttpRequest, HttpResponse};

use super::{Form, PIECES_AHEAD, Piece, SILENCE_MAX, SnapshotRejection, TakeSnapshot, on_thread};

/// Longest message before a snapshot, in bytes.
/// Source: etcd v3.7.1 `server/etcdserver/api/rafthttp/http.go`, `snapshotLimitByte`, as its server answers.
const HEAD_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Takes a snapshot in.
pub(in crate::peer) async fn receive(
    links: &Links,
    request: &HttpRequest,
    mut body: HttpBody,
    form: Form,
) -> HttpResponse {
    if request.method != "POST" {
        return answers::method_not_allowed("POST");
    }
    if let Err(refused) = check_sender(links, request) {
        return refused;
    }
    let refuse =
        |status, text: String| of_cluster(links.local().identity, answers::error(status, &text));
    let (message, rest) = match head(&mut body).await {
        Ok(head) => head,
        Err(error) => return refuse(400, format!("failed to decode raft message ({error})")),
    };
    if !wire::is(&message, raftpb::MessageType::MsgSnap) {
        return refuse(400, "wrong raft message type".to_owned());
    }
    if let Err(refused) = check_message(links, &message) {
        return refused;
    }
    let Some(taker) = links.local().snapshots.clone() else {
        return refuse(500, "failed to save KV snapshot (not supported)".to_owned());
    };
    let Some(claim) = links.0.intake.claim(message.term()).await else {
        return refuse(
            500,
            "failed to save KV snapshot (another one is being received)".to_owned(),
        );
    };
    let from = MemberId(message.from());
    let counted = Counted::begin(Arc::clone(links.local().published.shared_metrics()), from);
    let outcome = match form {
        Form::Database => {
            let taken = take(claim, taker, message, rest, body).await;
            counted.end(taken)
        }
        Form::Files => {
            // When the sender leaves, whoever calls this is gone: what has arrived goes its way, and of the rest nothing
            // stays.
            let taken = take_files(claim, taker, message, rest, body);
            let taken = tokio::spawn(async move { counted.end(taken.await) });
            taken
                .await
                .unwrap_or_else(|error| Err(error.to_string().into()))
        }
    };
    match outcome {
        Ok(true) => {
            info!("remote-snapshot-sender-id" = %from, "received and saved database snapshot");
            of_cluster(links.local().identity, empty(204))
        }
        Ok(false) => of_cluster(links.local().identity, empty(204)),
        Err(why) => {
            let (status, error) = why.answer();
            warn!("remote-snapshot-sender-id" = %from, error, "failed to save incoming database snapshot");
            refuse(status, format!("failed to save KV snapshot ({error})"))
        }
    }
}

/// The metrics of one snapshot. It is under way until this is dropped, which may be for want of a caller.
struct Counted {
    metrics: Arc<Metrics>,
    label: String,
    started: Instant,
    is_good: bool,
}

impl Counted {
    fn begin(metrics: Arc<Metrics>, from: MemberId) -> Self {
        let label = from.to_string();
        metrics.snapshot_receive_inflights.with(&[&label]).add(1.0);
        Self {
            metrics,
            label,
            started: Instant::now(),
            is_good: false,
        }
    }

    /// What came of it.
    fn end<T, E>(mut self, outcome: Result<T, E>) -> Result<T, E> {
        self.is_good = outcome.is_ok();
        outcome
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let metrics = &self.metrics;
        let label = [self.label.as_str()];
        metrics.snapshot_receive_inflights.with(&label).add(-1.0);
        if self.is_good {
            metrics.snapshot_receive_success.with(&label).increment();
            let took = self.started.elapsed();
            metrics.snap_db_save.observe_duration(took);
            metrics
                .snapshot_receive_duration
                .with(&label)
                .observe_duration(took);
        } else {
            metrics.snapshot_receive_failures.with(&label).increment();
        }
    }
}

/// Reads length and message, and what of the snapshot came with them.
async fn head(body: &mut HttpBody) -> Result<(Box<raftpb::Message>, BytesMut), String> {
    let mut buffer = BytesMut::new();
    let mut wanted = size_of::<u64>();
    loop {
        if buffer.len() >= size_of::<u64>() && wanted == size_of::<u64>() {
            let length = buffer.get_u64();
            if length > HEAD_BYTES_MAX {
                return Err("rafthttp: error limit exceeded".to_owned());
            }
            wanted = length as usize;
            break;
        }
        buffer.extend_from_slice(&next(body).await?);
    }
    while buffer.len() < wanted {
        buffer.extend_from_slice(&next(body).await?);
    }
    let message = raftpb::Message::decode(buffer.split_to(wanted).freeze());
    let message = message.map_err(|error| error.to_string())?;
    Ok((Box::new(message), buffer))
}

async fn next(body: &mut HttpBody) -> Result<Bytes, String> {
    piece(body)
        .await?
        .ok_or_else(|| "unexpected EOF".to_owned())
}

/// What comes next; `None` at the end.
async fn piece(body: &mut HttpBody) -> Result<Option<Bytes>, String> {
    let piece = timeout(SILENCE_MAX, body.piece()).await;
    let piece = piece.map_err(|_| "i/o timeout".to_owned())?;
    piece.map_err(|error| error.to_string())
}

/// Writes the snapshot to a file and hands it on.
async fn take(
    claim: Claim,
    taker: Arc<dyn TakeSnapshot>,
    message: Box<raftpb::Message>,
    first: BytesMut,
    body: HttpBody,
) -> Result<bool, SnapshotRejection> {
    let path = taker.directory().join(RECEIVING_NAME);
    let file = Cleaned(path.clone());
    tokio::select! {
        saved = save(&path, first, body) => saved?,
        () = claim.replaced() => return Err("another one follows".to_owned().into()),
    }
    claim.arrived();
    // Claim and file go along: when the sender leaves now, nobody waits for this any more, and it goes on.
    let taken = tokio::task::spawn_blocking(move || {
        let taken = taker.take(&path, message);
        drop(file);
        if taken == Ok(true) {
            claim.hand_over();
        }
        taken
    });
    taken.await.map_err(|error| error.to_string())?
}

/// Hands the files of a snapshot on as they arrive.
async fn take_files(
    claim: Claim,
    taker: Arc<dyn TakeSnapshot>,
    message: Box<raftpb::Message>,
    first: BytesMut,
    body: HttpBody,
) -> Result<bool, SnapshotRejection> {
    let (pieces, arriving) = mpsc::channel(PIECES_AHEAD);
    let taken = on_thread("receive", move || {
        lower_priority();
        taker.take_files(arriving, message)
    });
    let taken = taken.map_err(|error| error.to_string())?;
    let fed = tokio::select! {
        fed = feed(&pieces, first, body) => fed,
        () = claim.replaced() => Err("another one follows".to_owned().into()),
    };
    if fed.is_ok() {
        claim.arrived();
        // Who takes them may have refused already.
        let _ = pieces.send(None).await;
    }
    drop(pieces);
    // Also when it is given up: files and place go together.
    let taken = taken.await.map_err(|error| error.to_string())?;
    if taken == Ok(true) {
        claim.hand_over();
    }
    fed.and(taken)
}

/// Passes on what arrives, until the end of the body or until nobody takes it: who does not, says why.
async fn feed(
    pieces: &mpsc::Sender<Piece>,
    first: BytesMut,
    mut body: HttpBody,
) -> Result<(), SnapshotRejection> {
    let mut next = Some(first.freeze());
    while let Some(bytes) = next {
        if pieces.send(Some(bytes)).await.is_err() {
            return Ok(());
        }
        next = piece(&mut body).await?;
    }
    Ok(())
}

/// Writes what arrives to a file.
async fn save(path: &Path, first: BytesMut, mut body: HttpBody) -> Result<(), SnapshotRejection> {
    let text = |error: io::Error| error.to_string();
    let directory = path.parent().unwrap_or(path);
    let mut file = File::create(path).map_err(text)?;
    file.write_all(&first).map_err(text)?;
    while let Some(piece) = piece(&mut body).await? {
        let disk = OsVfs::default().space(directory).map_err(text)?;
        disk_space::room(disk, piece.len() as u64)
            .map_err(|error| SnapshotRejection::NoSpace(error.to_string()))?;
        // Page-cache writes of small pieces: the sender is paced.
        file.write_all(&piece).map_err(text)?;
    }
    Ok(())
}

/// Removes a file that is no longer needed, however its use ended.
struct Cleaned(PathBuf);

impl Drop for Cleaned {
    fn drop(&mut self) {
        // It may not be there; nothing depends on it.
        let _ = std::fs::remove_file(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_that_came_or_broke_off_is_under_way_no_more() {
        let metrics = Arc::new(Metrics::new(false));
        let begin = || Counted::begin(Arc::clone(&metrics), MemberId(0xab));
        let told = |name: &str| {
            let line = format!("etcd_network_snapshot_receive_{name}{{From=\"ab\"}} ");
            let page = metrics.render();
            let value = page.lines().find_map(|it| it.strip_prefix(&line));
            value.map_or(0, |value| value.parse().expect("a count"))
        };
        let all = || ["inflights_total", "success", "failures"].map(told);
        let counted = begin();
        assert_eq!(all(), [1, 0, 0]);
        assert!(counted.end(Ok::<_, SnapshotRejection>(true)).is_ok());
        assert_eq!(all(), [0, 1, 0]);
        let refused = SnapshotRejection::Refused("given up".to_owned());
        assert!(begin().end(Err::<bool, _>(refused)).is_err());
        assert_eq!(all(), [0, 1, 1]);
        // The request is dropped before it finishes.
        drop(begin());
        assert_eq!(all(), [0, 1, 2]);
    }
}
