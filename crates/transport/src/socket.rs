//! A TCP or unix connection, with or without TLS.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use kvorum_net::handshake::ServerStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

use crate::tls::PeriodicRevocationCheck;

/// An accepted connection.
pub(super) enum AcceptedSocket {
    Tcp(TcpStream),
    Unix(UnixStream),
    /// TLS over TCP or a Unix socket.
    Tls(Box<TlsSocket>),
}

/// A connection after its TLS handshake.
pub(super) struct TlsSocket {
    pub(super) stream: ServerStream<RewoundSocket>,
    /// Rechecks the client's certificate against the CRL. `None` without a revocation list or a client
    /// certificate.
    pub(super) revocation: Option<PeriodicRevocationCheck>,
}

impl TlsSocket {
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

impl AcceptedSocket {
    pub(super) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Unix(stream) => Pin::new(stream).poll_read(cx, buffer),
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
            Self::Tls(tls) => tls
                .stream_unless_revoked(cx)?
                .poll_write_vectored(cx, slices),
        }
    }

    /// Sends the part of a TLS record that did not fit the socket buffer.
    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(_) | Self::Unix(_) => Poll::Ready(Ok(())),
            Self::Tls(tls) => Pin::new(&mut tls.stream).poll_flush(cx),
        }
    }

    /// Shuts down the socket's write half.
    pub(super) fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Unix(stream) => Pin::new(stream).poll_shutdown(cx),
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
