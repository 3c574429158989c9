//! Accepts connections and shuts them down.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::io::ReadBuf;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use super::connection::{Connection, Shared};
use super::opening::{OpenedConnection, Opener};
use super::routes::Routes;
use super::sniff::Protocol;
use super::socket::{Rewound, Socket};
use super::stopping::stopped;
use super::{Gate, HttpHandler, Listener, Peer, Service, Settings, http1};

/// Pause after a failed accept, so that a lack of file descriptors does not turn into a busy loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How long a client has to read the final frames before the socket is closed.
const LINGER: Duration = Duration::from_millis(500);

/// The running listeners and their connections.
#[derive(Debug)]
pub struct Server {
    stop: watch::Sender<bool>,
    accepting: JoinSet<()>,
    drain_timeout: Duration,
}

/// Shared by all connections of a listener.
struct Endpoint {
    grpc: Option<Arc<Shared>>,
    /// Used for connections that arrive before the gate opens.
    gated: Option<(Gate, Arc<Shared>)>,
    http: Option<Arc<dyn HttpHandler>>,
    opener: Opener,
    settings: Settings,
    stop: watch::Receiver<bool>,
}

impl Endpoint {
    /// Chooses what serves a new HTTP/2 connection. gRPC clients wait for the gate; requests for pages do not.
    async fn open_or_gated<'a>(
        &'a self,
        open: &'a Arc<Shared>,
        offers_http1: bool,
    ) -> &'a Arc<Shared> {
        match &self.gated {
            Some((_, gated)) if offers_http1 => gated,
            Some((gate, gated)) if !gate.opens_for_connection().await => gated,
            _ => open,
        }
    }
}

impl Server {
    /// Starts accepting on all listeners. Must be called within a tokio runtime.
    #[must_use]
    pub fn start(listeners: Vec<Listener>, settings: Settings) -> Self {
        let (stop, stopped) = watch::channel(false);
        let mut accepting = JoinSet::new();
        for listener in listeners {
            let share = |service: Arc<dyn Service>| {
                Arc::new(Shared {
                    routes: Routes::new(&*service),
                    settings: settings.clone(),
                    metrics: settings.metrics.grpc(service.methods()),
                    service,
                })
            };
            let service = listener.config.service.as_ref();
            let gated = service.zip(settings.gate.clone()).map(|(service, gate)| {
                let shared = share(gate.guard(Arc::clone(service)));
                (gate, shared)
            });
            let endpoint = Arc::new(Endpoint {
                grpc: service.map(|service| share(Arc::clone(service))),
                gated,
                http: listener.config.http.clone(),
                opener: Opener {
                    tls: listener.config.tls.clone(),
                    takes_plain: listener.config.takes_plain,
                    serves_http2: service.is_some(),
                    side: settings.side,
                    sniff_timeout: settings.sniff_timeout,
                },
                settings: settings.clone(),
                stop: stopped.clone(),
            });
            accepting.spawn(accept_all(listener, endpoint));
        }
        Self {
            stop,
            accepting,
            drain_timeout: settings.drain_timeout,
        }
    }

    /// Stops accepting, waits up to [`Settings::drain_timeout`] for in-flight calls, then closes all
    /// connections.
    pub async fn shutdown(mut self) {
        self.stop.send_replace(true);
        let drained = async { while self.accepting.join_next().await.is_some() {} };
        if tokio::time::timeout(self.drain_timeout, drained)
            .await
            .is_err()
        {
            // The accept tasks own the connection tasks, so this aborts those too.
            self.accepting.shutdown().await;
        }
    }
}

/// Accepts until the server stops, then waits for the connections. Dropping the future aborts them.
async fn accept_all(listener: Listener, endpoint: Arc<Endpoint>) {
    let permits = endpoint
        .settings
        .max_connections
        .min(Semaphore::MAX_PERMITS);
    let permits = Arc::new(Semaphore::new(permits));
    let mut connections = JoinSet::new();
    let mut stop = endpoint.stop.clone();
    loop {
        let accepted = async {
            let permit = Arc::clone(&permits).acquire_owned().await;
            (permit, listener.accept().await)
        };
        tokio::select! {
            biased;
            () = stopped(&mut stop) => break,
            Some(_) = connections.join_next() => {}
            (permit, accepted) = accepted => match accepted {
                Ok((socket, address)) => {
                    let endpoint = Arc::clone(&endpoint);
                    connections.spawn(async move {
                        serve(socket, address, &endpoint).await;
                        drop(permit);
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a client connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

async fn serve(socket: Socket, address: String, endpoint: &Endpoint) {
    let mut stop = endpoint.stop.clone();
    let opened = tokio::select! {
        opened = endpoint.opener.open(socket, &address) => opened,
        () = stopped(&mut stop) => return,
    };
    let Some(OpenedConnection {
        protocol,
        first,
        socket,
        is_secure,
        certificate_name,
        offers_http1,
    }) = opened
    else {
        return;
    };
    let peer = Arc::new(Peer {
        address,
        certificate_name,
    });
    let reject = |error| endpoint.opener.reject(&peer.address, error);
    match (protocol, &endpoint.grpc, &endpoint.http) {
        (Protocol::Http2, Some(shared), pages) => {
            let shared = tokio::select! {
                shared = endpoint.open_or_gated(shared, offers_http1) => shared,
                () = stopped(&mut stop) => return,
            };
            // Without TLS, clients have no way to learn that pages are served over HTTP/2.
            let pages = pages.clone().filter(|_| is_secure);
            let connection = Connection::new(socket, &first, Arc::clone(shared), peer, pages);
            drop(first);
            // Boxed so that the task is not sized for both protocols and the sniffing buffer.
            Box::pin(serve_http2(
                connection,
                endpoint.settings.sniff_timeout,
                stop,
            ))
            .await;
        }
        (Protocol::Http1, _, Some(handler)) => {
            let io = Rewound { first, socket };
            Box::pin(http1::serve(
                io,
                is_secure,
                peer,
                Arc::clone(handler),
                endpoint.settings.header_timeout,
                stop,
            ))
            .await;
        }
        (Protocol::Http2, None, _) => reject("gRPC is not served here"),
        (Protocol::Http1, _, None) => reject("HTTP/1 is not served here"),
        (Protocol::Tls, ..) => reject("TLS handshake on a port without TLS"),
        (Protocol::Unknown, ..) => reject("neither HTTP/1 nor HTTP/2"),
    }
}

async fn serve_http2(
    mut connection: Connection,
    open_timeout: Duration,
    stop: watch::Receiver<bool>,
) {
    let opened = poll_fn(|cx| connection.poll_opened(cx));
    if tokio::time::timeout(open_timeout, opened).await.is_err() {
        return;
    }
    if serve_until_stopped(&mut connection, stop).await {
        connection.start_shutdown();
        (&mut connection).await;
    }
    // Closing a socket with unread input sends a TCP reset, which could discard our final frames.
    let _ = tokio::time::timeout(LINGER, linger(connection.end())).await;
}

/// Returns `true` if the server is stopping, `false` if the connection has ended.
async fn serve_until_stopped(connection: &mut Connection, stop: watch::Receiver<bool>) -> bool {
    let mut receiver = stop.clone();
    // Polled only once, so an exhausted tokio budget must not skip the waker registration.
    let mut stop_signal = std::pin::pin!(tokio::task::unconstrained(stopped(&mut receiver)));
    let mut waker_registered = false;
    poll_fn(|cx| {
        if Pin::new(&mut *connection).poll(cx).is_ready() {
            return Poll::Ready(false);
        }
        // Polling again would take a lock shared by all connections; `has_changed` is lock-free.
        if waker_registered && !stop.has_changed().unwrap_or(true) {
            return Poll::Pending;
        }
        waker_registered = true;
        stop_signal.as_mut().poll(cx).map(|()| true)
    })
    .await
}

async fn linger(socket: &mut Socket) -> io::Result<()> {
    poll_fn(|cx| socket.poll_shutdown(cx)).await?;
    let mut rest = [0; 1024];
    loop {
        let mut buffer = ReadBuf::new(&mut rest);
        poll_fn(|cx| socket.poll_read(cx, &mut buffer)).await?;
        if buffer.filled().is_empty() {
            return Ok(());
        }
    }
}
