//! A bare cluster for Go's client: three single-threaded processes that answer puts over HTTP/2.
//!
//! A follower forwards a put to the leader, which sends it to both followers. All three write it durably. After
//! the first acknowledgement the leader answers, or tells the follower to. They keep no keys, decode no headers,
//! answer no pings and send no heartbeats.

use std::collections::VecDeque;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use kvorum_proto::etcdserverpb::{PutResponse, ResponseHeader};
use prost::Message as _;
use rustix::process::{Signal, set_parent_process_death_signal};

use super::server::CircularLog;
use super::{BUFFER_BYTES, BareProcess, IDLE_TIMEOUT};
use crate::fields::ProtobufFields;
use crate::http2::frame::{self, Http2FrameHeader};
use crate::poller::Poller;

/// Between members, HTTP/2's frame header is reused. Its stream field holds the log index.
const FORWARD: u8 = 0x80;
const APPEND: u8 = 0x81;
const ACKNOWLEDGE: u8 = 0x82;
const ANSWER: u8 = 0x83;
/// The poller's index for the listening socket.
const LISTENER: usize = usize::MAX >> 1;
const GRPC_PREFIX_BYTES: usize = 5;

/// The leader comes first.
pub(crate) struct BareCluster(Vec<BareProcess>);

impl BareCluster {
    pub(crate) fn start(directory: &Path) -> Result<Self> {
        let mut members: Vec<BareProcess> = Vec::new();
        for _ in 0..3 {
            let leader = members.first().map(|it| it.address.to_string());
            let mut member = BareProcess::spawn_with(directory, |command, log| {
                command
                    .arg("floor-grpc-server")
                    .arg(log)
                    .args(leader)
                    .stdout(Stdio::piped());
            })?;
            let output = member
                .child
                .stdout
                .take()
                .context("the bare server has no output")?;
            let ready = BufReader::new(output).lines().next();
            ready.context("the bare server did not start")??;
            members.push(member);
        }
        Ok(Self(members))
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.0.iter().map(|it| it.child.id()).collect()
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.0.iter().map(|it| it.address).collect()
    }
}

struct Socket {
    stream: TcpStream,
    received: Vec<u8>,
    unsent: Vec<u8>,
    /// The bytes of a client's preface that are still to come.
    preface_bytes: usize,
}

/// A call that waits for its answer. For a forwarded one, the socket is that of the follower.
struct Caller {
    socket: usize,
    stream: u32,
}

struct BareMember {
    /// The links to the other members come first.
    sockets: Vec<Socket>,
    peers: usize,
    is_leader: bool,
    log: CircularLog,
    unwritten: Vec<u8>,
    last_index: u32,
    committed: u32,
    /// With the log index that each waits for; on a follower that is unused.
    callers: VecDeque<(u32, Caller)>,
}

/// Serves the listening socket passed as standard input, as a follower of `leader` or as the leader.
pub(crate) fn run_bare_member(log: &Path, leader: Option<SocketAddr>) -> Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let listener: OwnedFd = io::stdin().as_fd().try_clone_to_owned()?;
    let (listener, log) = (TcpListener::from(listener), CircularLog::create(log)?);
    let mut peers = Vec::from_iter(leader.map(TcpStream::connect).transpose()?);
    writeln!(io::stdout(), "ready")?;
    while leader.is_none() && peers.len() < 2 {
        peers.push(listener.accept()?.0);
    }
    let mut member = BareMember {
        sockets: Vec::new(),
        peers: peers.len(),
        is_leader: leader.is_none(),
        log,
        unwritten: Vec::new(),
        last_index: 0,
        committed: 0,
        callers: VecDeque::new(),
    };
    let poller = Poller::new()?;
    poller.register(&listener, LISTENER)?;
    peers
        .into_iter()
        .try_for_each(|it| member.adopt(it, &poller))?;
    let (mut ready, mut buffer) = (Vec::new(), vec![0; BUFFER_BYTES]);
    loop {
        poller.wait(IDLE_TIMEOUT, &mut ready)?;
        for &index in &ready {
            if index == LISTENER {
                member.adopt(listener.accept()?.0, &poller)?;
            } else if !member.receive(index, &mut buffer)? {
                return Ok(());
            }
        }
        member.write_log_and_send()?;
    }
}

impl BareMember {
    fn adopt(&mut self, stream: TcpStream, poller: &Poller) -> Result<()> {
        stream.set_nodelay(true)?;
        poller.register(&stream, self.sockets.len())?;
        let is_client = self.sockets.len() >= self.peers;
        let mut socket = Socket {
            stream,
            received: Vec::new(),
            unsent: Vec::new(),
            preface_bytes: if is_client { frame::PREFACE.len() } else { 0 },
        };
        if is_client {
            let window = (frame::WINDOW_BYTES_MAX - frame::WINDOW_BYTES) as u32;
            socket.queue(frame::SETTINGS, 0, 0, &[]);
            socket.queue(frame::WINDOW_UPDATE, 0, 0, &window.to_be_bytes());
        }
        self.sockets.push(socket);
        Ok(())
    }

    /// Returns false once the other side has closed the socket.
    fn receive(&mut self, index: usize, buffer: &mut [u8]) -> Result<bool> {
        let socket = &mut self.sockets[index];
        let Ok(count @ 1..) = socket.stream.read(buffer) else {
            return Ok(false);
        };
        let skipped = socket.preface_bytes.min(count);
        socket.preface_bytes -= skipped;
        let mut received = std::mem::take(&mut socket.received);
        received.extend_from_slice(&buffer[skipped..count]);
        let mut rest = &received[..];
        while let Some(header) = Http2FrameHeader::read(rest)
            && let Some((payload, after)) =
                rest[frame::HEADER_BYTES..].split_at_checked(header.payload_bytes)
        {
            self.handle_frame(index, header, payload)?;
            rest = after;
        }
        received.drain(..received.len() - rest.len());
        self.sockets[index].received = received;
        Ok(true)
    }

    fn handle_frame(
        &mut self,
        socket: usize,
        header: Http2FrameHeader,
        payload: &[u8],
    ) -> Result<()> {
        let stream = header.stream;
        match header.kind {
            frame::SETTINGS if header.flags & frame::ACK == 0 => {
                self.sockets[socket].queue(frame::SETTINGS, frame::ACK, 0, &[]);
            }
            frame::DATA if !self.is_leader => {
                self.sockets[0].queue(FORWARD, 0, 0, payload);
                self.callers.push_back((0, Caller { socket, stream }));
            }
            frame::DATA | FORWARD => {
                if is_put(payload)? {
                    self.last_index += 1;
                    self.unwritten.extend_from_slice(payload);
                    for follower in &mut self.sockets[..self.peers] {
                        follower.queue(APPEND, 0, self.last_index, payload);
                    }
                }
                self.callers
                    .push_back((self.last_index, Caller { socket, stream }));
                self.answer_committed();
            }
            APPEND => {
                self.last_index = stream;
                self.unwritten.extend_from_slice(payload);
            }
            ACKNOWLEDGE => {
                self.committed = self.committed.max(stream);
                self.answer_committed();
            }
            ANSWER => {
                let (_, caller) = self.callers.pop_front().context("an answer to no call")?;
                self.sockets[caller.socket].queue_response(caller.stream, stream);
            }
            _ => {}
        }
        Ok(())
    }

    fn answer_committed(&mut self) {
        while let Some((index, caller)) = self.callers.pop_front_if(|it| it.0 <= self.committed) {
            match caller.socket < self.peers {
                true => self.sockets[caller.socket].queue(ANSWER, 0, index, &[]),
                false => self.sockets[caller.socket].queue_response(caller.stream, index),
            }
        }
    }

    /// Sends first, so that the leader writes while the followers do.
    fn write_log_and_send(&mut self) -> Result<()> {
        self.sockets.iter_mut().try_for_each(Socket::flush)?;
        if !self.unwritten.is_empty() {
            self.log.append_durably(&self.unwritten)?;
            self.unwritten.clear();
            if !self.is_leader {
                self.sockets[0].queue(ACKNOWLEDGE, 0, self.last_index, &[]);
                self.sockets[0].flush()?;
            }
        }
        Ok(())
    }
}

/// Tells a put from a get of one key, which has no second field.
fn is_put(payload: &[u8]) -> Result<bool> {
    ensure!(
        payload.len() > GRPC_PREFIX_BYTES,
        "a request is split across frames"
    );
    let mut fields = ProtobufFields(&payload[GRPC_PREFIX_BYTES..]);
    fields.next()?;
    Ok(fields.next()?.is_some())
}

impl Socket {
    fn queue(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let header = Http2FrameHeader {
            payload_bytes: payload.len(),
            kind,
            flags,
            stream,
        };
        header.write(&mut self.unsent);
        self.unsent.extend_from_slice(payload);
    }

    /// A response with only a header suits both a put and a get.
    fn queue_response(&mut self, stream: u32, index: u32) {
        const HEADERS: &[u8] = b"\x88\x0f\x10\x10application/grpc";
        const TRAILERS: &[u8] = b"\x00\x0bgrpc-status\x010";
        let response = PutResponse {
            header: Some(ResponseHeader {
                revision: i64::from(index) + 1,
                ..ResponseHeader::default()
            }),
            prev_kv: None,
        };
        let mut message = vec![0, 0, 0, 0, response.encoded_len() as u8];
        message.extend(response.encode_to_vec());
        self.queue(frame::HEADERS, frame::END_HEADERS, stream, HEADERS);
        self.queue(frame::DATA, 0, stream, &message);
        self.queue(
            frame::HEADERS,
            frame::END_HEADERS | frame::END_STREAM,
            stream,
            TRAILERS,
        );
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.unsent)?;
        self.unsent.clear();
        Ok(())
    }
}
