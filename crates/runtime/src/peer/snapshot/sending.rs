//! Sending the snapshot to a follower that fell behind.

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

/// Bytes of a piece.
const PIECE_BYTES: usize = 64 * 1024;

/// Pairs that are sized in one step.
const SIZING_PAIRS: usize = 10_000;

/// Time that a peer gets to make a snapshot its state, after its last byte. TCP finds out earlier that its host is gone.
const CONFIRMATION: Duration = Duration::from_secs(600);

/// Pause after such an answer, before the same is tried again: it takes an operator to make room.
const NO_ROOM_PAUSE: Duration = Duration::from_secs(10);

/// Longest text of an answer that is read, in bytes.
const ANSWER_BYTES_MAX: usize = 4096;

/// Pieces that another task makes.
struct Pieces {
    first: Option<Bytes>,
    rest: mpsc::Receiver<Bytes>,
    /// Changes with each piece that is taken; true when all are.
    taken: watch::Sender<bool>,
}

impl BodyPieces for Pieces {
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let piece = match self.first.take() {
            Some(first) => Some(first),
            None => ready!(self.rest.poll_recv(cx)),
        };
        self.taken.send_replace(piece.is_none());
        Poll::Ready(piece)
    }
}

/// Ends when a peer took no piece for too long, or does not confirm what it took.
async fn silence(mut taken: watch::Receiver<bool>) {
    while !*taken.borrow_and_update() {
        match timeout(SILENCE_MAX, taken.changed()).await {
            Ok(Ok(())) => {}
            // The connection is gone, and with it the pieces: the request tells why.
            Ok(Err(_)) => break,
            Err(_) => return,
        }
    }
    sleep(CONFIRMATION).await;
}

/// Sends a snapshot in the background; consensus hears how it ended.
///
/// It has a thread of its own that gives way to others, the connection included: where clients' calls are served, a
/// connection that always has more to send and a peer that always takes more would hold them up for milliseconds.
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
    let own = Arc::clone(link);
    let send = move || {
        lower_priority();
        let runtime = Builder::new_current_thread().enable_all().build();
        let sent = runtime.and_then(|runtime| runtime.block_on(post(&own, *message, snapshot)));
        tell(&own, number, sent, started);
    };
    if let Err(error) = on_thread("snapshot-send", send) {
        tell(link, number, Err(error), started);
    }
}

/// Tells everybody how it ended.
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
    let form = form_for(link).await?;
    if form == Form::Database {
        // An official member may be of an older release than ours.
        snapshot = snapshot.written_for_cluster();
        message.snapshot = Some(snapshot.raft_snapshot());
    }
    let mut head = BytesMut::new();
    head.put_u64(message.encoded_len() as u64);
    message.encode_raw(&mut head);
    let (pieces, mut rest) = mpsc::channel(PIECES_AHEAD);
    let throttle = Throttle::new(link.local().latency.clone());
    let encoded = on_thread("snapshot", move || {
        let out = ChunkSink {
            pieces,
            throttle,
            sent: 0,
        };
        match form {
            Form::Database => encode_database(&snapshot, head.freeze(), out),
            Form::Files => encode_files(&snapshot, head.freeze(), out),
        }
    })?;
    // None when the snapshot cannot be read: that is told in the end, and the peer refuses what is cut short.
    let first = rest.recv().await;
    let mut connection = link.dial().await?;
    let (taken, progress) = watch::channel(false);
    let body = Pieces { first, rest, taken };
    let mut headers = contact::headers(link.local(), None);
    headers.push(("Content-Type", "application/octet-stream".to_owned()));
    let request = OutgoingRequest {
        method: "POST",
        path: form.path().to_owned(),
        headers,
        body: AnswerBody::Pieces(Box::new(body)),
    };
    let answered = async {
        let response = connection.send(request).await?;
        let status = response.status;
        let text = response.body.whole(ANSWER_BYTES_MAX).await;
        io::Result::Ok((status, text.unwrap_or_default()))
    };
    let (status, text) = tokio::select! {
        answer = answered => answer?,
        () = silence(progress) => return Err(io::ErrorKind::TimedOut.into()),
    };
    if status == NO_SPACE_STATUS {
        let text = String::from_utf8_lossy(&text);
        return Err(io::Error::new(io::ErrorKind::StorageFull, text.trim()));
    }
    pipeline::check(link, status, &text)?;
    let bytes = encoded.await.map_err(io::Error::other)??;
    link.sent_bytes.add(bytes);
    Ok((form, bytes))
}

/// Asks the peer in which form it takes a snapshot.
async fn form_for(link: &Link) -> io::Result<Form> {
    let asked = async {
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
    let late = |_| io::Error::from(io::ErrorKind::TimedOut);
    let (status, text) = timeout(SILENCE_MAX, asked).await.map_err(late)??;
    Ok(form_of(status, &text))
}

/// What the answer to that question means.
fn form_of(status: u16, text: &[u8]) -> Form {
    let newest = std::str::from_utf8(text).ok();
    let newest = newest.and_then(|text| text.trim().parse::<u32>().ok());
    match newest {
        Some(newest) if status == 200 && newest >= stream::FORM => Form::Files,
        _ => Form::Database,
    }
}

/// Answers it.
pub(in crate::peer) fn forms(links: &Links) -> HttpResponse {
    let text = format!("{}\n", stream::FORM);
    of_cluster(links.local().identity, answers::ok("text/plain", text))
}

/// Where an encoded snapshot goes.
struct ChunkSink {
    pieces: mpsc::Sender<Bytes>,
    throttle: Throttle,
    /// Bytes of the snapshot so far.
    sent: u64,
}

impl ChunkSink {
    /// Passes bytes on, as soon as they may go; false when nobody takes them.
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
    while let Some(piece) = encoding.blob(PIECE_BYTES).map_err(io::Error::other)? {
        if !out.send(piece) {
            break;
        }
    }
    Ok(out.sent)
}

/// The same with the files of the snapshot.
fn encode_files(snapshot: &Backend, head: Bytes, mut out: ChunkSink) -> io::Result<u64> {
    let mut sending = Sending::new(snapshot);
    if out.pieces.blocking_send(head).is_err() {
        return Ok(0);
    }
    loop {
        let is_taken = match sending.step().map_err(io::Error::other)? {
            SendStep::Read(_) => !out.pieces.is_closed(),
            SendStep::Bytes(bytes) => out.send(bytes),
            SendStep::End => false,
        };
        if !is_taken {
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
