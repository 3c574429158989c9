//! A minimal HTTP/2 client for generating load, with or without TLS.
//!
//! The generator must cost less than the server, or it measures itself. Header blocks and messages are
//! encoded ahead of time, responses are parsed in place, and only the gRPC status is kept from their headers.
//!
//! Padding, CONTINUATION frames and server push are not supported.
//!
//! The server's flow-control windows are respected ([`FrameWriter::can_send`]). Ours are as large as possible, so
//! that the client never slows the server down.

pub(crate) mod frame;
mod hpack;
mod reader;
mod socket;
mod writer;

use std::io;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::endpoint::ServerEndpoint;
pub(crate) use reader::{CallStatus, ConnectionEvent};
use socket::MaybeTlsSocket;
pub(crate) use writer::FrameWriter;

/// How long a server may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(60);

/// A gRPC connection that calls a fixed set of methods.
pub(crate) struct GrpcConnection {
    wire: MaybeTlsSocket,
    inbox: reader::FrameReader,
    pub(crate) outbox: FrameWriter,
}

impl GrpcConnection {
    /// Connects and waits for the server's settings. Calls select a method by its index in `paths`.
    pub(crate) fn open(endpoint: &ServerEndpoint, paths: &[&str]) -> Result<Self> {
        let address = endpoint.address;
        let socket = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)
            .with_context(|| format!("cannot connect to {address}"))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(CONNECT_TIMEOUT))?;
        let wire = MaybeTlsSocket::open(socket, endpoint.new_tls_session()?)
            .with_context(|| format!("cannot connect to {address}"))?;
        let mut connection = Self {
            wire,
            inbox: reader::FrameReader::default(),
            outbox: FrameWriter::new(paths, endpoint),
        };
        connection.flush()?;
        let started = Instant::now();
        while !connection.inbox.has_settings() {
            ensure!(
                started.elapsed() < SETTINGS_TIMEOUT,
                "{address} sent no HTTP/2 settings within {SETTINGS_TIMEOUT:?}"
            );
            connection
                .receive_events(|event, _| {
                    anyhow::bail!("the server sent {event:?} before any gRPC call was made")
                })
                .with_context(|| format!("HTTP/2 handshake with {address} failed"))?;
        }
        connection.flush()?;
        connection.wire.socket.set_nonblocking(true)?;
        Ok(connection)
    }

    /// Connects for one method, whose responses [`GrpcConnection::receive_blocking`] waits for.
    pub(crate) fn open_blocking(
        endpoint: &ServerEndpoint,
        path: &str,
        timeout: Duration,
    ) -> Result<Self> {
        let connection = Self::open(endpoint, &[path])?;
        connection.wire.socket.set_nonblocking(false)?;
        connection.wire.socket.set_read_timeout(Some(timeout))?;
        Ok(connection)
    }

    /// Makes one blocking call on a new connection.
    pub(crate) fn call_unary(
        endpoint: &ServerEndpoint,
        path: &str,
        message: &[u8],
        timeout: Duration,
    ) -> Result<Vec<u8>> {
        let mut response = None;
        Self::call_server_streaming(endpoint, path, message, timeout, |message| {
            response = Some(message.to_vec());
            Ok(())
        })?;
        response.with_context(|| format!("gRPC response from {path} has no message"))
    }

    /// Makes one blocking call on a new connection. `timeout` applies to each message.
    pub(crate) fn call_server_streaming(
        endpoint: &ServerEndpoint,
        path: &str,
        message: &[u8],
        timeout: Duration,
        on_message: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        Self::open_blocking(endpoint, path, timeout)?
            .call_blocking(path, message, timeout, on_message)
    }

    /// Like `call_unary`, but passes the response to `on_chunk` as it arrives, without copying it.
    pub(crate) fn call_unary_in_chunks(
        endpoint: &ServerEndpoint,
        path: &str,
        message: &[u8],
        timeout: Duration,
        mut on_chunk: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        let mut connection = Self::open_blocking(endpoint, path, timeout)?;
        connection.receive_in_chunks();
        let mut prefix_bytes = reader::PREFIX_BYTES;
        connection.call_blocking(path, message, timeout, |chunk| {
            let skipped = prefix_bytes.min(chunk.len());
            prefix_bytes -= skipped;
            on_chunk(&chunk[skipped..])
        })
    }

    /// Reports each DATA frame as a message, so that large responses need no memory.
    pub(crate) fn receive_in_chunks(&mut self) {
        self.inbox.emits_chunks = true;
    }

    fn call_blocking(
        mut self,
        path: &str,
        message: &[u8],
        timeout: Duration,
        mut on_message: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        self.outbox.start_server_streaming_call(message);
        self.receive_blocking(path, timeout, |message| on_message(message).map(|()| false))
    }

    /// Sends what is queued, and receives until the call ends or `on_message` returns true.
    pub(crate) fn receive_blocking(
        &mut self,
        path: &str,
        timeout: Duration,
        mut on_message: impl FnMut(&[u8]) -> Result<bool>,
    ) -> Result<()> {
        self.flush()?;
        let mut has_enough = false;
        let mut end: Option<CallStatus> = None;
        let mut last_message_at = Instant::now();
        while end.is_none() && !has_enough {
            let read = self.receive_events(|event, _| {
                match event {
                    ConnectionEvent::Message { message, .. } => {
                        last_message_at = Instant::now();
                        has_enough |= on_message(message)?;
                    }
                    ConnectionEvent::End { end: last, .. } => end = Some(last),
                    ConnectionEvent::GoAway { .. } => {}
                }
                Ok(())
            });
            read.with_context(|| format!("cannot receive the response to gRPC call {path}"))?;
            // Sends window updates and ping acknowledgements.
            self.flush()?;
            ensure!(
                end.is_some() || last_message_at.elapsed() < timeout,
                "gRPC call {path} got no response within {timeout:?}"
            );
        }
        match end {
            Some(end) if end.code != 0 => bail!(
                "gRPC call {path} failed with code {}: {}",
                end.code,
                end.text
            ),
            _ => Ok(()),
        }
    }

    /// The underlying socket, for registering with the poller.
    pub(crate) fn socket(&self) -> &TcpStream {
        &self.wire.socket
    }

    /// Writes buffered data. Returns false if the socket would block.
    pub(crate) fn flush(&mut self) -> io::Result<bool> {
        loop {
            let unsent = self.outbox.unsent_bytes();
            let written = if unsent.is_empty() {
                self.wire.flush_tls().map(|()| None)
            } else {
                self.wire.write(unsent).map(Some)
            };
            match written {
                Ok(None) => return Ok(true),
                Ok(Some(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(Some(written)) => self.outbox.mark_sent(written),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads available data and passes each event to `on_event`, which may make further calls.
    pub(crate) fn receive_events(
        &mut self,
        mut on_event: impl FnMut(ConnectionEvent<'_>, &mut FrameWriter) -> Result<()>,
    ) -> Result<()> {
        loop {
            match self.wire.read(self.inbox.compact_and_get_read_buffer()) {
                Ok(0) => anyhow::bail!("the server unexpectedly closed the gRPC connection"),
                Ok(read) => self.inbox.mark_filled(read),
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                    ) =>
                {
                    return Ok(());
                }
                Err(error) => {
                    return Err(error)
                        .context("cannot read from the gRPC connection to the server");
                }
            }
            self.inbox.process_frames(&mut self.outbox, &mut on_event)?;
            if !self.wire.has_buffered_plaintext() {
                return Ok(());
            }
        }
    }
}
