//! A TCP socket with optional TLS.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, ensure};
use rustls::ClientConnection;

pub(super) struct MaybeTlsSocket {
    pub(super) socket: TcpStream,
    tls: Option<Box<TlsSession>>,
}

struct TlsSession {
    session: ClientConnection,
    unread_bytes: usize,
}

impl MaybeTlsSocket {
    /// Completes the TLS handshake, if any. `socket` must be in blocking mode.
    pub(super) fn open(mut socket: TcpStream, tls: Option<ClientConnection>) -> Result<Self> {
        let Some(mut session) = tls else {
            return Ok(Self { socket, tls: None });
        };
        while session.is_handshaking() {
            session
                .complete_io(&mut socket)
                .context("TLS handshake failed")?;
        }
        ensure!(
            session.alpn_protocol() == Some(b"h2"),
            "the server did not select HTTP/2 (ALPN h2) in the TLS handshake"
        );
        // Application data may have arrived together with the handshake.
        let unread_bytes = session.process_new_packets()?.plaintext_bytes_to_read();
        let secured = TlsSession {
            session,
            unread_bytes,
        };
        Ok(Self {
            socket,
            tls: Some(Box::new(secured)),
        })
    }

    /// Whether decrypted data is waiting to be read. The poller does not report it.
    pub(super) fn has_buffered_plaintext(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.unread_bytes > 0)
    }

    /// Reads from the socket. Returns 0 if the server closed the connection.
    pub(super) fn read(&mut self, space: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else {
            return self.socket.read(space);
        };
        while tls.unread_bytes == 0 {
            if tls.session.read_tls(&mut self.socket)? == 0 {
                return Ok(0);
            }
            let state = tls.session.process_new_packets();
            let state = state.map_err(io::Error::other)?;
            tls.unread_bytes = state.plaintext_bytes_to_read();
            if tls.unread_bytes == 0 && state.peer_has_closed() {
                return Ok(0);
            }
        }
        let read = tls.session.reader().read(space)?;
        tls.unread_bytes -= read;
        Ok(read)
    }

    /// With TLS, accepted bytes may stay buffered until `flush_tls`.
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.flush_tls()?;
        match &mut self.tls {
            None => self.socket.write(bytes),
            Some(tls) => tls.session.writer().write(bytes),
        }
    }

    pub(super) fn flush_tls(&mut self) -> io::Result<()> {
        if let Some(tls) = &mut self.tls {
            while tls.session.wants_write() {
                tls.session.write_tls(&mut self.socket)?;
            }
        }
        Ok(())
    }
}
