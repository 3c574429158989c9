//! Tells whether the server at the other end of a connection still responds.
//!
//! The kernel of a frozen server keeps its sockets open, so the only sign of life is that bytes arrive.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use h2::client::Connection as H2Connection;
use h2::{Ping, PingPong};
use kvorum_net::dial::Socket;
use kvorum_net::handshake::{Filtered, ReadFilter};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Instant, sleep, timeout};

use crate::transfer::Uploads;

/// Minimum interval between HTTP/2 pings. Servers disconnect clients that ping more often than every five
/// seconds.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// A connection is retired if a caller gives up on it after at least this much silence.
const SUSPICIOUS_SILENCE_MIN: Duration = Duration::from_millis(100);

/// The state that a connection's task shares with its calls.
#[derive(Default)]
pub(crate) struct Liveness {
    pub(crate) open_calls: AtomicUsize,
    /// Number of reads from the socket.
    reads: AtomicU64,
    is_retired: AtomicBool,
    /// The requests of transfers, which a ping has to wait behind.
    pub(crate) uploads: Uploads,
}

/// The moment at which a call began to wait for a response.
pub(crate) struct WaitStart {
    time: Instant,
    reads: u64,
}

impl Liveness {
    /// Keeps new calls off the connection. Open calls continue if they can.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed)
    }

    pub(crate) fn start_wait(&self) -> WaitStart {
        WaitStart {
            time: Instant::now(),
            reads: self.reads.load(Ordering::Relaxed),
        }
    }

    /// Retires the connection if nothing at all arrived during an abandoned wait. Short calls would otherwise
    /// keep timing out on a frozen server, because they end before a ping is due.
    pub(crate) fn abandon_wait(&self, wait: &WaitStart) {
        if self.is_silent_since(wait) && wait.time.elapsed() >= SUSPICIOUS_SILENCE_MIN {
            self.retire();
        }
    }

    fn is_silent_since(&self, wait: &WaitStart) -> bool {
        self.reads.load(Ordering::Relaxed) == wait.reads
    }

    /// Pings the server while calls are open, and returns once it has been silent for `limit` after a ping.
    pub(crate) async fn ping_until_silent(
        &self,
        mut pings: PingPong,
        interval: Duration,
        limit: Duration,
    ) {
        loop {
            sleep(interval.max(PING_INTERVAL_MIN)).await;
            if self.open_calls.load(Ordering::Relaxed) == 0 {
                continue;
            }
            let mut pong = std::pin::pin!(pings.ping(Ping::opaque()));
            let mut heard_at = Instant::now();
            loop {
                let wait = self.start_wait();
                match timeout(limit, &mut pong).await {
                    Ok(Ok(_)) => break,
                    // On a slow link, the pong is queued behind megabytes of a download.
                    Err(_) if !self.is_silent_since(&wait) => heard_at = Instant::now(),
                    Err(_) if heard_at.elapsed() < self.uploads.time_needed() => {}
                    _ => return,
                }
            }
        }
    }
}

/// Drives a new connection until the server's settings have arrived. The connection must have been built with
/// an initial limit of zero streams, which those settings replace.
pub(crate) async fn wait_for_server_settings(
    connection: &mut H2Connection<ObservedSocket, bytes::Bytes>,
) -> io::Result<()> {
    std::future::poll_fn(|context| match Pin::new(&mut *connection).poll(context) {
        Poll::Pending if connection.max_concurrent_send_streams() > 0 => Poll::Ready(Ok(())),
        Poll::Pending => Poll::Pending,
        Poll::Ready(ended) => {
            let cause = match ended {
                Ok(()) => "the server closed the connection".to_owned(),
                Err(error) if error.is_library() => {
                    format!("the server does not speak HTTP/2 on this port ({error})")
                }
                Err(error) => error.to_string(),
            };
            let text = format!("error reading server preface: {cause}");
            Poll::Ready(Err(io::Error::other(text)))
        }
    })
    .await
}

/// A socket that counts its reads in a [`Liveness`].
pub(crate) type ObservedSocket = Filtered<Socket, ReadCounter>;

pub(crate) struct ReadCounter(pub(crate) Arc<Liveness>);

impl ReadFilter for ReadCounter {
    fn poll_read(
        &mut self,
        socket: Pin<&mut impl AsyncRead>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = socket.poll_read(context, buffer);
        if read.is_ready() {
            self.0.reads.fetch_add(1, Ordering::Relaxed);
        }
        read
    }
}
