//! The floor of a large list: moving its bytes through a socket.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::IDLE_TIMEOUT;

/// Bytes per read and write.
const CALL_BYTES: usize = 256 << 10;

/// Returns how long one thread takes to send `pages` times `page_bytes` from memory to another over TCP.
pub(crate) fn measure_transfer(pages: usize, page_bytes: usize) -> Result<Duration> {
    let measure = || -> io::Result<Duration> {
        let listener = TcpListener::bind(("127.0.0.1", 0))?;
        let receiver = TcpStream::connect(listener.local_addr()?)?;
        receiver.set_read_timeout(Some(IDLE_TIMEOUT))?;
        let (mut sender, _) = listener.accept()?;
        sender.set_nodelay(true)?;
        let page = vec![b'x'; page_bytes];
        let began = Instant::now();
        // If the sender fails, the receiver sees an early end of the stream.
        thread::spawn(move || {
            let mut calls = (0..pages).flat_map(|_| page.chunks(CALL_BYTES));
            calls.try_for_each(|bytes| sender.write_all(bytes))
        });
        receive(receiver, pages * page_bytes)?;
        Ok(began.elapsed())
    };
    measure().context("cannot measure a bare transfer on 127.0.0.1")
}

fn receive(mut socket: TcpStream, bytes: usize) -> io::Result<()> {
    let mut buffer = vec![0; CALL_BYTES];
    (0..bytes)
        .step_by(CALL_BYTES)
        .try_for_each(|done| socket.read_exact(&mut buffer[..CALL_BYTES.min(bytes - done)]))
}
