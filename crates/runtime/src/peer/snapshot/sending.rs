//! Sends a snapshot to a lagging follower.

use std::io::{self};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{BufMut as _, Bytes, BytesMut};
use kvorum_member::backend::{Backend, Encoding, Sizing};
use kvorum_member::checkpoint::stream::{self, SendStep, Sending};
use kvorum_member::consensus::SnapshotNumber;
use kvorum_member::core;
use kvorum_proto::raftpb;
use prost::Message as _;
use tokio::runtime::Builder;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::super::link::Link;
use super::super::raft_requests::of_cluster;
use super::super::throttle::Throttle;
use super::super::{Links, contact, pipeline};
use crate::lower_priority;
use kvorum_transport::answers;
use kvorum_transport::{AnswerBody, BodyPieces, HttpResponse, OutgoingRequest};

use super::{FILES_PATH, Form, NO_SPACE_STATUS, PIECES_AHEAD, SILENCE_MAX, on_thread};

const PIECE_BYTES: usize = 64 * 1024;

/// Key-value pairs visited per step when computing the file size.
const SIZING_PAIRS: usize = 10_000;

/// How long the peer may take to install the snapshot after its last byte. TCP keepalive detects a dead host
/// sooner.
const CONFIRMATION: Duration = Duration::from_secs(600);

/// Long, because freeing space on the peer takes an operator.
const NO_ROOM_PAUSE: Duration = Duration::from_secs(10);

const ANSWER_BYTES_MAX: usize = 4096;

/// A request body fed by the encoder thread.
struct Pieces {
    first: Option<Bytes>,
    rest: mpsc::Receiver<Bytes>,
    /// Updated for every chunk sent; true after the last.
    taken: watch::Sender<bool>,
}

impl BodyPieces for Pieces {
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let chunk = match self.first.take() {
            Some(first) => Some(first),
            None => ready!(self.rest.poll_recv(cx)),
        };
        self.taken.send_replace(chunk.is_none());
        Poll::Ready(chunk)
    }
}

/// Completes if the peer stops reading, or does not confirm the snapshot in time.
async fn silence(mut progress: watch::Receiver<bool>) {
    while !*progress.borrow_and_update() {
        match timeout(SILENCE_MAX, progress.changed()).await {
            Ok(Ok(())) => {}
            // The body was dropped with the connection. The request reports the error.
            Ok(Err(_)) => break,
            Err(_) => return,
        }
    }
    sleep(CONFIRMATION).await;
}

/// Sends a snapshot in the background and reports the result to consensus.
///
/// The transfer, including its connection, runs on a dedicated low-priority thread. On a shared worker, a
/// connection that is always writable would delay client requests by milliseconds.
pub(in crate::peer) fn send(
    link: &Arc<Link>,
    number: SnapshotNumber,
    message: Box<raftpb::Message>,
    snapshot: Backend,
) {
    let started = Instant::now();
    let label = link.id.to_string();
    let metrics = link.local().published.metrics();
    metrics.snapshot_send_inflights.with(&[&label]).add(1.0);
    info!("remote-peer-id" = %link.id, "sending database snapshot");
    let thread_link = Arc::clone(link);
    let send = move || {
        lower_priority();
        let runtime = Builder::new_current_thread().enable_all().build();
        let sent = runtime.and_then(|runtime| runtime.block_on(post(&thread_link, *message, snapshot)));
        tell(&thread_link, number, sent, started);
    };
    if let Err(error) = on_thread("snapshot-send", send) {
        tell(link, number, Err(error), started);
    }
}

/// Reports the result to the log, the metrics and consensus.
fn tell(link: &Link, number: SnapshotNumber, sent: io::Result<(Form, u64)>, started: Instant) {
    let (to, took) = (link.id, started.elapsed());
    let label = to.to_string();
    let metrics = link.local().published.metrics();
    metrics.snapshot_send_inflights.with(&[&label]).add(-1.0);
    match &sent {
        Ok((form, bytes)) => {
            let form = form.name();
            info!("remote-peer-id" = %to, form, bytes, took = %format_args!("{took:?}"), "sent database snapshot");
            link.status.activate();
            metrics.snapshot_send_success.with(&[&label]).increment();
            metrics
                .snapshot_send_duration
                .with(&[&label])
                .observe_duration(took);
        }
        Err(error) => {
            warn!("remote-peer-id" = %to, %error, "failed to send database snapshot");
            metrics.snapshot_send_failures.with(&[&label]).increment();
            link.status.deactivate("send snapshot", error);
            if error.kind() == io::ErrorKind::StorageFull {
                std::thread::sleep(NO_ROOM_PAUSE);
            }
        }
    }
    let received = sent.is_ok();
    link.local()
        .tell_machines(core::Input::SnapshotSent { number, received });
}

async fn post(
    link: &Link,
    mut message: raftpb::Message,
    mut snapshot: Backend,
) -> io::Result<(Form, u64)> {
    let format = form_for(link).await?;
    if format == Form::Database {
        // An etcd member may run an older release.
        snapshot = snapshot.written_for_cluster();
        message.snapshot = Some(snapshot.raft_snapshot());
    }
    let mut head = BytesMut::new();
    head.put_u64(message.encoded_len() as u64);
    message.encode_raw(&mut head);
    let (chunks, mut rest) = mpsc::channel(PIECES_AHEAD);
    let throttle = Throttle::new(link.local().latency.clone());
    let encoded = on_thread("snapshot", move || {
        let out = ChunkSink {
            pieces: chunks,
            throttle,
            sent: 0,
        };
        match format {
            Form::Database => encode_database(&snapshot, head.freeze(), out),
            Form::Files => encode_files(&snapshot, head.freeze(), out),
        }
    })?;
    // `None` if encoding failed. The peer then rejects the truncated body, so the transfer still fails.
    let first = rest.recv().await;
    let mut connection = link.dial().await?;
    let (progress_sender, progress) = watch::channel(false);
    let body = Pieces { first, rest, taken: progress_sender };
    let mut headers = contact::headers(link.local(), None);
    headers.push(("Content-Type", "application/octet-stream".to_owned()));
    let request = OutgoingRequest {
        method: "POST",
        path: format.path().to_owned(),
        headers,
        body: AnswerBody::Pieces(Box::new(body)),
    };
    let exchange = async {
        let response = connection.send(request).await?;
        let status = response.status;
        let text = response.body.whole(ANSWER_BYTES_MAX).await;
        io::Result::Ok((status, text.unwrap_or_default()))
    };
    let (status, text) = tokio::select! {
        result = exchange => result?,
        () = silence(progress) => return Err(io::ErrorKind::TimedOut.into()),
    };
    if status == NO_SPACE_STATUS {
        let text = String::from_utf8_lossy(&text);
        return Err(io::Error::new(io::ErrorKind::StorageFull, text.trim()));
    }
    pipeline::check(link, status, &text)?;
    let bytes = encoded.await.map_err(io::Error::other)??;
    link.sent_bytes.add(bytes);
    Ok((format, bytes))
}

async fn form_for(link: &Link) -> io::Result<Form> {
    let exchange = async {
        let mut connection = link.dial().await?;
        let request = OutgoingRequest {
            method: "GET",
            path: FILES_PATH.to_owned(),
            headers: contact::headers(link.local(), None),
            body: AnswerBody::Whole(Bytes::new()),
        };
        let response = connection.send(request).await?;
        let status = response.status;
        let text = response.body.whole(ANSWER_BYTES_MAX).await;
        io::Result::Ok((status, text.unwrap_or_default()))
    };
    let timed_out = |_| io::Error::from(io::ErrorKind::TimedOut);
    let (status, text) = timeout(SILENCE_MAX, exchange).await.map_err(timed_out)??;
    Ok(form_of(status, &text))
}

fn form_of(status: u16, text: &[u8]) -> Form {
    let newest = std::str::from_utf8(text).ok();
    let newest = newest.and_then(|text| text.trim().parse::<u32>().ok());
    match newest {
        Some(newest) if status == 200 && newest >= stream::FORM => Form::Files,
        _ => Form::Database,
    }
}

pub(in crate::peer) fn forms(links: &Links) -> HttpResponse {
    let text = format!("{}\n", stream::FORM);
    of_cluster(links.local().identity, answers::ok("text/plain", text))
}

struct ChunkSink {
    pieces: mpsc::Sender<Bytes>,
    throttle: Throttle,
    sent: u64,
}

impl ChunkSink {
    /// Waits for the throttle, then sends the chunk. Returns false if the receiver is gone.
    fn send(&mut self, bytes: Bytes) -> bool {
        self.sent += bytes.len() as u64;
        let pause = self.throttle.pause(bytes.len() as u64);
        if !pause.is_zero() {
            std::thread::sleep(pause);
        }
        self.pieces.blocking_send(bytes).is_ok()
    }
}

/// Streams `head` and then the database file at the pace of the peer. Stops if the peer disconnects.
fn encode_database(snapshot: &Backend, head: Bytes, mut out: ChunkSink) -> io::Result<u64> {
    let mut sizing = Sizing::new(snapshot);
    while sizing.step(SIZING_PAIRS).map_err(io::Error::other)? {
        if out.pieces.is_closed() {
            return Ok(0);
        }
    }
    let layout = sizing.finish().map_err(io::Error::other)?;
    let mut encoding = Encoding::new(snapshot, layout).map_err(io::Error::other)?;
    if out.pieces.blocking_send(head).is_err() {
        return Ok(0);
    }
    while let Some(chunk) = encoding.blob(PIECE_BYTES).map_err(io::Error::other)? {
        if !out.send(chunk) {
            break;
        }
    }
    Ok(out.sent)
}

/// Like `encode_database`, for checkpoint files.
fn encode_files(snapshot: &Backend, head: Bytes, mut out: ChunkSink) -> io::Result<u64> {
    let mut sending = Sending::new(snapshot);
    if out.pieces.blocking_send(head).is_err() {
        return Ok(0);
    }
    loop {
        let keep_going = match sending.step().map_err(io::Error::other)? {
            SendStep::Read(_) => !out.pieces.is_closed(),
            SendStep::Bytes(bytes) => out.send(bytes),
            SendStep::End => false,
        };
        if !keep_going {
            break;
        }
    }
    Ok(out.sent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_go_to_those_alone_who_say_that_they_take_them() {
        for (status, text, form) in [
            (200, "1\n", Form::Files),
            (200, "2", Form::Files),
            (200, "0", Form::Database),
            (200, "", Form::Database),
            (200, "<html>", Form::Database),
            (404, "404 page not found\n", Form::Database),
            (404, "1", Form::Database),
            (405, "Method Not Allowed\n", Form::Database),
        ] {
            assert_eq!(form_of(status, text.as_bytes()), form, "{status} {text:?}");
        }
    }
}
