//! A TCP or unix connection, with or without TLS.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use kvorum_net::handshake::ServerStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

use crate::ClientBudget;
use crate::send_buffer::{SendBuffer, truncated};
use crate::tls::PeriodicRevocationCheck;

/// The encrypted output that waits for a client's socket: one record, or rustls's default if the client is fast.
const SLOW_TLS_BUFFER_BYTES: usize = 16 << 10;
const FAST_TLS_BUFFER_BYTES: usize = 64 << 10;

/// An accepted connection.
pub(super) enum AcceptedSocket {
    Tcp(TcpStream),
    Unix(UnixStream),
    /// A client's TCP or Unix socket.
    Metered(Box<MeteredSocket>),
    /// TLS over TCP or a Unix socket.
    Tls(Box<TlsSocket>),
}

/// A socket whose output counts against the memory limit while the kernel holds it.
pub(super) struct MeteredSocket {
    socket: AcceptedSocket,
    buffer: SendBuffer,
}

impl MeteredSocket {
    /// Returns the socket, unless its client has stalled while others need the memory.
    fn socket_unless_stalled(&mut self, cx: &mut Context<'_>) -> io::Result<&mut AcceptedSocket> {
        self.buffer.poll_measurement(cx, self.socket.as_fd())?;
        Ok(&mut self.socket)
    }

    fn poll_write_vectored(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let offered = slices.iter().map(|slice| slice.len()).sum();
        let allowed = ready!(self.buffer.poll_capacity(cx, self.socket.as_fd(), offered))?;
        let written = ready!(match allowed < offered {
            true => (self.socket).poll_write_vectored(cx, &truncated(slices, allowed)),
            false => self.socket.poll_write_vectored(cx, slices),
        })?;
        self.buffer.on_written(cx, self.socket.as_fd(), written);
        Poll::Ready(Ok(written))
    }

    /// Waits until the client has received most of the output, which counts only while the socket is open.
    fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.socket_unless_stalled(cx)?.poll_shutdown(cx))?;
        match self.buffer.is_nearly_empty() {
            true => Poll::Ready(Ok(())),
            false => Poll::Pending,
        }
    }
}

impl Drop for MeteredSocket {
    fn drop(&mut self) {
        self.buffer.on_close(self.socket.as_fd());
    }
}

/// A connection after its TLS handshake.
pub(super) struct TlsSocket {
    pub(super) stream: ServerStream<RewoundSocket>,
    /// Rechecks the client's certificate against the CRL. `None` without a revocation list or a client
    /// certificate.
    pub(super) revocation: Option<PeriodicRevocationCheck>,
}

impl TlsSocket {
    fn underlying_socket(&self) -> &AcceptedSocket {
        &self.stream.get_ref().0.stream.socket
    }

    /// Returns the stream, unless the client's certificate has been revoked.
    fn stream_unless_revoked(
        &mut self,
        cx: &mut Context<'_>,
    ) -> io::Result<Pin<&mut ServerStream<RewoundSocket>>> {
        if let Some(revocation) = &mut self.revocation {
            revocation.poll(cx)?;
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl AsFd for AcceptedSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tcp(stream) => stream.as_fd(),
            Self::Unix(stream) => stream.as_fd(),
            Self::Metered(metered) => metered.socket.as_fd(),
            Self::Tls(tls) => tls.underlying_socket().as_fd(),
        }
    }
}

impl AcceptedSocket {
    /// Makes the output to the client at `address` count against `budget`.
    pub(super) fn metered(self, budget: &Arc<ClientBudget>, address: &str) -> Self {
        let buffer = SendBuffer::new(self.as_fd(), Arc::clone(budget), address.to_owned());
        Self::Metered(Box::new(MeteredSocket {
            socket: self,
            buffer,
        }))
    }

    /// See [`SendBuffer::is_fast`]. A peer counts as fast.
    pub(super) fn is_fast(&self) -> bool {
        match self {
            Self::Tcp(_) | Self::Unix(_) => true,
            Self::Metered(metered) => metered.buffer.is_fast(),
            Self::Tls(tls) => tls.underlying_socket().is_fast(),
        }
    }

    pub(super) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Unix(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Metered(metered) => metered.socket_unless_stalled(cx)?.poll_read(cx, buffer),
            Self::Tls(tls) => tls.stream_unless_revoked(cx)?.poll_read(cx, buffer),
        }
    }

    pub(super) fn poll_write_vectored(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self {
            // `send` is cheaper than `writev`, which goes through the kernel's file layer.
            Self::Tcp(stream) if slices.len() == 1 => Pin::new(stream).poll_write(cx, &slices[0]),
            Self::Tcp(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            Self::Unix(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            Self::Metered(metered) => metered.poll_write_vectored(cx, slices),
            Self::Tls(tls) => {
                let bytes = match tls.underlying_socket().is_fast() {
                    true => FAST_TLS_BUFFER_BYTES,
                    false => SLOW_TLS_BUFFER_BYTES,
                };
                tls.stream.get_mut().1.set_buffer_limit(Some(bytes));
                tls.stream_unless_revoked(cx)?
                    .poll_write_vectored(cx, slices)
            }
        }
    }

    /// Sends the part of a TLS record that did not fit the socket buffer.
    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(_) | Self::Unix(_) => Poll::Ready(Ok(())),
            Self::Metered(metered) => metered.socket_unless_stalled(cx)?.poll_flush(cx),
            Self::Tls(tls) => Pin::new(&mut tls.stream).poll_flush(cx),
        }
    }

    /// Shuts down the socket's write half.
    pub(super) fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Unix(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Metered(metered) => metered.poll_shutdown(cx),
            Self::Tls(tls) => Pin::new(&mut tls.stream).poll_shutdown(cx),
        }
    }
}

/// A socket that first replays the bytes consumed by protocol detection.
pub(super) struct RewoundSocket {
    pub(super) first: Bytes,
    pub(super) socket: AcceptedSocket,
}

impl AsyncRead for RewoundSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.first.is_empty() {
            return this.socket.poll_read(cx, buffer);
        }
        let taken = this.first.len().min(buffer.remaining());
        buffer.put_slice(&this.first[..taken]);
        this.first.advance(taken);
        if this.first.is_empty() {
            // The bytes from protocol detection have been replayed. Free their allocation, which an empty
            // `Bytes` still holds.
            this.first = Bytes::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for RewoundSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.socket.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // TLS passes one slice per record; they are written in one system call.
        self.socket.poll_write_vectored(cx, slices)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().socket.poll_shutdown(cx)
    }
}
