//! The bare server: one thread that reads a batch of requests, replicates it, syncs it and responds.
//!
//! A follower is the same server with the leader as its only client.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, Result};
use rustix::process::{Signal, set_parent_process_death_signal};

use super::{
    BUFFER_BYTES, EVENT_BYTES, FILLER, Floor, FloorLoad, IDLE_TIMEOUT, MessageCounter, connect,
};
use crate::poller::Poller;

const LOG_BYTES: usize = 16 << 20;
const PAGE_BYTES: usize = 4096;

/// Serves the listening socket passed as standard input, until a connection closes.
pub(crate) fn run_bare_server(floor: Floor, log: &Path, followers: &[SocketAddr]) -> Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let load = floor.load();
    let log = load
        .is_durable
        .then(|| CircularLog::create(log))
        .transpose()
        .with_context(|| format!("cannot preallocate log file {}", log.display()))?;
    let followers = followers
        .iter()
        .copied()
        .map(connect)
        .collect::<Result<Vec<_>>>()?;
    let sockets = accept_connections(load.connections + load.watchers)
        .context("cannot accept connections on the socket passed as standard input")?;
    serve_batches(load, &sockets, &followers, log).or_else(|error| {
        match error.downcast_ref().map(io::Error::kind) {
            Some(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) => {
                Ok(())
            }
            _ => Err(error.context("the bare benchmark server cannot serve requests")),
        }
    })
}

fn accept_connections(count: usize) -> io::Result<Vec<TcpStream>> {
    let listener = TcpListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    let accept = |_| {
        let (mut socket, _) = listener.accept()?;
        socket.set_nodelay(true)?;
        socket.write_all(&[0])?;
        Ok(socket)
    };
    (0..count).map(accept).collect()
}

fn serve_batches(
    load: FloorLoad,
    sockets: &[TcpStream],
    followers: &[TcpStream],
    mut log: Option<CircularLog>,
) -> Result<()> {
    let (clients, watchers) = sockets.split_at(load.connections);
    let client_poller = Poller::for_sockets(clients)?;
    let follower_poller = Poller::for_sockets(followers)?;
    let mut requests = vec![MessageCounter::new(load.request_bytes); clients.len()];
    let mut acks = vec![MessageCounter::new(load.response_bytes); followers.len()];
    let mut entries = Vec::new();
    let (mut ready, mut batch, mut buffer) = (Vec::new(), Vec::new(), vec![0; BUFFER_BYTES]);
    let mut last_index = 0;
    loop {
        client_poller.wait(IDLE_TIMEOUT, &mut ready)?;
        for &index in &ready {
            let client = &clients[index];
            batch.push((client, requests[index].read_messages(client, &mut buffer)?));
        }
        let count: usize = batch.iter().map(|(_, count)| count).sum();
        last_index += count;
        if entries.len() < count * load.request_bytes {
            entries.resize(count * load.request_bytes, FILLER[0]);
        }
        let entries = &entries[..count * load.request_bytes];
        for mut follower in followers {
            follower.write_all(entries)?;
        }
        if let Some(log) = &mut log {
            log.append_durably(entries)
                .context("cannot write and sync the bare server's log file")?;
        }
        // The leader and one of its two followers are a majority.
        while !acks.is_empty() && acks.iter().all(|acks| acks.total() < last_index) {
            follower_poller.wait(IDLE_TIMEOUT, &mut ready)?;
            for &index in &ready {
                acks[index].read_messages(&followers[index], &mut buffer)?;
            }
        }
        for (mut client, responses) in batch.drain(..) {
            client.write_all(&FILLER[..responses * load.response_bytes])?;
        }
        for mut watcher in watchers {
            watcher.write_all(&FILLER[..count * EVENT_BYTES])?;
        }
    }
}

/// A zero-filled file that is overwritten in place, so that a sync writes no metadata.
pub(super) struct CircularLog {
    file: File,
    offset: usize,
}

impl CircularLog {
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        let mut file = File::create_new(path)?;
        // Larger writes can create large folios in the page cache, which make small syncs more expensive.
        for _ in 0..LOG_BYTES / PAGE_BYTES {
            file.write_all(&[0; PAGE_BYTES])?;
        }
        file.sync_all()?;
        Ok(Self { file, offset: 0 })
    }

    pub(super) fn append_durably(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.offset + bytes.len() > LOG_BYTES {
            self.offset = 0;
        }
        self.file.write_all_at(bytes, self.offset as u64)?;
        self.offset += bytes.len();
        self.file.sync_data()
    }
}
