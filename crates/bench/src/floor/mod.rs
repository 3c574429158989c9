//! Floors: the cost of a load for a server that makes only the unavoidable system calls.
//!
//! The bare [`server`] runs in child processes, and the [`client`] paces it like the real load. Messages are
//! filler of a fixed size, so neither side parses anything. [`grpc`] is a floor for Go's client.

pub(crate) mod chain;
mod client;
pub(crate) mod copy;
pub(crate) mod grpc;
pub(crate) mod server;
mod transfer;

use std::io::{self, Read};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;

use crate::load::LoadJob;
use crate::measure::{self, RunDurations, RunResult};
use crate::value_name::value_name;
pub(crate) use transfer::measure_transfer;

/// Approximate sizes on the wire with 19 B keys and 256 B values, including HTTP/2 and gRPC framing.
const PUT_REQUEST_BYTES: usize = 310;
const PUT_RESPONSE_BYTES: usize = 66;
const RANGE_REQUEST_BYTES: usize = 51;
const RANGE_RESPONSE_BYTES: usize = 359;
const EVENT_BYTES: usize = 338;

const BUFFER_BYTES: usize = 64 << 10;
/// The content of all messages. Not zero, because virtual disks can skip writing zeros.
static FILLER: [u8; BUFFER_BYTES] = [b'x'; BUFFER_BYTES];

/// Maximum wait for the next message.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// A load that `bench floor` sends to a bare server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Floor {
    /// Echo with the message sizes of a range, 100 × 10
    EchoRange,
    /// Echo with the message sizes of a put, 100 × 10
    EchoPut,
    /// One durable write per batch of puts, 100 × 10
    Durable,
    /// Sequential puts, written durably by three processes and acknowledged by a majority
    Replicated,
    /// The same for 500 puts of 2 KB per second
    ReplicatedSteady,
    /// One durable write, then an event to each of 1,000 connections; counts events
    FanOut,
}

#[derive(Clone, Copy)]
struct FloorLoad {
    connections: usize,
    in_flight: usize,
    request_bytes: usize,
    response_bytes: usize,
    is_durable: bool,
    followers: usize,
    /// The time between requests; zero for a closed loop.
    interval: Duration,
    /// Additional connections, each of which receives one event per request.
    watchers: usize,
}

impl Floor {
    /// The floor's name on the command line.
    pub(crate) fn name(self) -> String {
        value_name(self)
    }

    fn load(self) -> FloorLoad {
        let (connections, in_flight) = match self {
            Self::Replicated | Self::ReplicatedSteady | Self::FanOut => (1, 1),
            _ => (100, 10),
        };
        let (request_bytes, response_bytes) = match self {
            Self::EchoRange => (RANGE_REQUEST_BYTES, RANGE_RESPONSE_BYTES),
            Self::ReplicatedSteady => (PUT_REQUEST_BYTES - 256 + 2048, PUT_RESPONSE_BYTES),
            _ => (PUT_REQUEST_BYTES, PUT_RESPONSE_BYTES),
        };
        FloorLoad {
            connections,
            in_flight,
            request_bytes,
            response_bytes,
            is_durable: !matches!(self, Self::EchoRange | Self::EchoPut),
            followers: match self {
                Self::Replicated | Self::ReplicatedSteady => 2,
                _ => 0,
            },
            interval: match self {
                Self::ReplicatedSteady => Duration::from_millis(2),
                _ => Duration::ZERO,
            },
            watchers: if self == Self::FanOut { 1000 } else { 0 },
        }
    }
}

/// Starts the bare servers of `floor`, with their logs in `directory`, and measures them once.
pub(crate) fn measure_round(
    floor: Floor,
    directory: &Path,
    times: RunDurations,
) -> Result<RunResult> {
    let load = floor.load();
    let followers = (0..load.followers).map(|_| BareProcess::spawn(floor, directory, &[]));
    let followers = followers.collect::<Result<Vec<_>>>()?;
    let leader = BareProcess::spawn(floor, directory, &followers)?;
    let pids: Vec<u32> = followers
        .iter()
        .chain([&leader])
        .map(|process| process.child.id())
        .collect();
    // The sockets outlive the job, so that the servers do not exit before their CPU time is read.
    let sockets = (0..load.connections + load.watchers).map(|_| connect(leader.address));
    let sockets = sockets.collect::<Result<Arc<[_]>>>()?;
    let shared = Arc::clone(&sockets);
    let job: LoadJob =
        Box::new(move |window, progress| client::send_requests(load, &shared, window, progress));
    let (run, ()) = measure::measure_jobs(vec![job], &pids, None, times, |_| Ok(()))?;
    Ok(run)
}

/// A bare server. Dropping it kills the process and removes its log.
struct BareProcess {
    child: Child,
    address: SocketAddr,
    log: PathBuf,
}

impl BareProcess {
    fn spawn(floor: Floor, directory: &Path, followers: &[Self]) -> Result<Self> {
        Self::spawn_with(directory, |command, log| {
            command.args(["floor-server", &floor.name()]).arg(log);
            command.args(followers.iter().map(|it| it.address.to_string()));
        })
    }

    /// Runs this program again. `add_arguments` gets the path of the log.
    fn spawn_with(
        directory: &Path,
        add_arguments: impl FnOnce(&mut Command, &Path),
    ) -> Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", 0))
            .context("cannot listen on a free port of 127.0.0.1")?;
        let address = listener.local_addr()?;
        let log = directory.join(format!(
            "kvorum-bench-{}-{}.wal",
            std::process::id(),
            address.port()
        ));
        let mut command = Command::new(std::env::current_exe()?);
        add_arguments(&mut command, &log);
        let child = command
            .stdin(OwnedFd::from(listener))
            .spawn()
            .context("cannot start a bare server")?;
        Ok(Self {
            child,
            address,
            log,
        })
    }
}

impl Drop for BareProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = std::fs::remove_file(&self.log);
    }
}

/// Connects and waits for the byte that a bare server sends once it is ready.
fn connect(address: SocketAddr) -> Result<TcpStream> {
    let open = || -> io::Result<TcpStream> {
        let mut socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(IDLE_TIMEOUT))?;
        socket.read_exact(&mut [0])?;
        Ok(socket)
    };
    open().with_context(|| format!("cannot connect to the bare benchmark server at {address}"))
}

/// Counts the fixed-size messages that arrive on one socket.
#[derive(Clone)]
struct MessageCounter {
    message_bytes: usize,
    received_bytes: usize,
}

impl MessageCounter {
    fn new(message_bytes: usize) -> Self {
        Self {
            message_bytes,
            received_bytes: 0,
        }
    }

    fn total(&self) -> usize {
        self.received_bytes / self.message_bytes
    }

    /// Reads once and returns the number of newly completed messages.
    fn read_messages(&mut self, mut socket: impl Read, buffer: &mut [u8]) -> io::Result<usize> {
        let before = self.total();
        match socket.read(buffer)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            bytes => self.received_bytes += bytes,
        }
        Ok(self.total() - before)
    }
}

#[cfg(test)]
mod tests {
    use super::MessageCounter;

    #[test]
    fn messages_split_across_reads_are_counted_once() {
        let mut counter = MessageCounter::new(4);
        let counts = [3, 1, 9, 3, 0].map(|bytes| {
            counter
                .read_messages(&[0_u8; 9][..bytes], &mut [0; 16])
                .ok()
        });
        assert_eq!(counts, [Some(0), Some(1), Some(2), Some(1), None]);
    }
}
