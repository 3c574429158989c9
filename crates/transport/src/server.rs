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
use tokio::time::Instant;

use super::connection::{GrpcContext, Http2ServerConnection};
use super::connection_slots::{ConnectionSlot, ConnectionSlots, SWEEP_INTERVAL};
use super::flusher::run_with_flusher;
use super::gate::{self, GateState};
use super::opening::{ConnectionOpener, OpenedConnection};
use super::routes::GrpcRouteTable;
use super::sniff::DetectedProtocol;
use super::socket::{AcceptedSocket, RewoundSocket};
use super::stopping::wait_for_stop_signal;
use super::wake_relay::WakeRelay;
use super::{
    HttpHandler, Listener, PortRole, ReadinessGate, RemoteClient, Service, TransportSettings, http1,
};

/// Pause after a failed accept, so that a lack of file descriptors does not turn into a busy loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How long a client has to read the final frames before the socket is closed.
const LINGER: Duration = Duration::from_millis(500);

/// Connections closed before the scheduler looks for new requests. It accepts at most as many in one round.
const CLOSES_PER_ROUND: usize = 128;

/// HTTP clients wait for the readiness gate only this long after the ports open, so that a quick restart fails none of
/// their requests.
const QUICK_START: Duration = Duration::from_secs(1);

/// The running listeners and their connections.
#[derive(Debug)]
pub struct TransportServer {
    stop: watch::Sender<bool>,
    accepting: JoinSet<()>,
    drain_timeout: Duration,
}

/// State shared by all connections of a listener.
struct ListenerContext {
    grpc: Option<Arc<GrpcContext>>,
    /// The gRPC context for connections that are let in before the readiness gate opens.
    gated: Option<Arc<GrpcContext>>,
    gate: ReadinessGate,
    quick_start_ends: Instant,
    http: Option<Arc<dyn HttpHandler>>,
    opener: ConnectionOpener,
    settings: TransportSettings,
    stop: watch::Receiver<bool>,
    closing: Semaphore,
}

impl TransportServer {
    /// Starts accepting on all listeners. Must be called within a tokio runtime.
    #[must_use]
    pub fn start(listeners: Vec<Listener>, settings: TransportSettings) -> Self {
        let (stop, mut stopped) = watch::channel(false);
        let slots = Arc::new(settings.new_connection_slots());
        let mut accepting = JoinSet::new();
        let gate = settings.gate.clone().unwrap_or_else(|| {
            let gate = ReadinessGate::default();
            gate.open(false);
            gate
        });
        for listener in listeners {
            let share = |service: Arc<dyn Service>| {
                Arc::new(GrpcContext {
                    routes: GrpcRouteTable::new(&*service),
                    settings: settings.clone(),
                    metrics: settings.metrics.get_or_init_grpc(service.methods()),
                    service,
                    // Without a relay, wake-ups only cost more.
                    relay: WakeRelay::start().ok(),
                })
            };
            let service = listener.config.service.as_ref();
            let gated = service
                .filter(|_| !gate.is_open())
                .map(|service| share(gate.wrap_service(Arc::clone(service))));
            let endpoint = Arc::new(ListenerContext {
                closing: Semaphore::new(CLOSES_PER_ROUND),
                grpc: service.map(|service| share(Arc::clone(service))),
                gated,
                gate: gate.clone(),
                quick_start_ends: Instant::now() + QUICK_START,
                http: (listener.config.http.clone())
                    .map(|it| settings.browsers.guard(settings.budget.count_pages(it))),
                opener: ConnectionOpener {
                    tls: listener.config.tls.clone(),
                    accepts_plaintext: listener.config.accepts_plaintext,
                    serves_http2: service.is_some(),
                    port_role: settings.port_role,
                    sniff_timeout: settings.sniff_timeout,
                    summaries: Default::default(),
                },
                settings: settings.clone(),
                stop: stopped.clone(),
            });
            accepting.spawn(accept_loop(listener, endpoint, Arc::clone(&slots)));
        }
        accepting.spawn(async move {
            tokio::select! {
                () = slots.sweep_while_crowded() => {}
                () = wait_for_stop_signal(&mut stopped) => {}
            }
        });
        Self {
            stop,
            accepting,
            drain_timeout: settings.drain_timeout,
        }
    }

    /// Stops accepting, waits up to [`TransportSettings::drain_timeout`] for in-flight calls, then closes all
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
async fn accept_loop(
    listener: Listener,
    endpoint: Arc<ListenerContext>,
    slots: Arc<ConnectionSlots>,
) {
    let mut connections = JoinSet::new();
    let mut stop = endpoint.stop.clone();
    loop {
        let accepted = async { (slots.acquire().await, listener.accept().await) };
        tokio::select! {
            biased;
            () = wait_for_stop_signal(&mut stop) => break,
            Some(_) = connections.join_next() => {}
            (slot, accepted) = accepted => match accepted {
                Ok((mut socket, address)) => {
                    if listener.config.port_role == PortRole::Client {
                        socket = socket.metered(&endpoint.settings.budget, &address);
                    }
                    let endpoint = Arc::clone(&endpoint);
                    connections.spawn(async move {
                        detect_protocol_and_serve(socket, address, &endpoint, slot).await;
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

async fn detect_protocol_and_serve(
    socket: AcceptedSocket,
    address: String,
    endpoint: &ListenerContext,
    slot: ConnectionSlot,
) {
    let mut stop = endpoint.stop.clone();
    let opened = tokio::select! {
        opened = endpoint.opener.handshake_and_detect_protocol(socket, &address) => opened,
        () = wait_for_stop_signal(&mut stop) => return,
    };
    let Some(OpenedConnection {
        protocol,
        mut first,
        mut socket,
        is_secure,
        certificate_name,
        offers_http1,
    }) = opened
    else {
        return;
    };
    let mut gate = endpoint.gate.subscribe();
    if *gate.borrow() != GateState::Serving {
        let is_grpc = protocol == DetectedProtocol::Http2 && !offers_http1;
        // Boxed so that only a held connection pays for the buffer.
        let admitted = Box::pin(async {
            if is_grpc && endpoint.grpc.is_some() {
                return gate::admit_connection(&mut gate, &mut socket, &mut first).await;
            }
            gate::wait_until_open(&mut gate, endpoint.quick_start_ends).await;
            true
        });
        tokio::select! {
            is_admitted = admitted => if !is_admitted { return },
            () = wait_for_stop_signal(&mut stop) => return,
        }
    }
    let peer = Arc::new(RemoteClient {
        address,
        certificate_name,
    });
    let reject = |error| endpoint.opener.log_rejection(&peer.address, error);
    match (protocol, &endpoint.grpc, &endpoint.http) {
        (DetectedProtocol::Http2, Some(shared), pages) => {
            let gated = endpoint.gated.as_ref();
            let shared = gated.filter(|_| !endpoint.gate.is_open()).unwrap_or(shared);
            // Without TLS, clients have no way to learn that non-gRPC requests are served over HTTP/2.
            let pages = pages.clone().filter(|_| is_secure);
            let connection =
                Http2ServerConnection::new(socket, &first, Arc::clone(shared), peer, pages);
            drop(first);
            // Boxed so that the task is not sized for both protocols and the sniffing buffer.
            Box::pin(serve_http2(connection, endpoint, stop, gate, slot)).await;
        }
        (DetectedProtocol::Http1, _, Some(handler)) => {
            let io = RewoundSocket { first, socket };
            run_with_flusher(|flusher| {
                http1::serve_connection(
                    io,
                    is_secure,
                    peer,
                    Arc::clone(handler),
                    endpoint.settings.clone(),
                    (stop, slot),
                    flusher,
                )
            })
            .await;
        }
        (DetectedProtocol::Http2, None, _) => reject("gRPC is not served on this port"),
        (DetectedProtocol::Http1, _, None) => reject("HTTP/1 is not served on this port"),
        (DetectedProtocol::Tls, ..) => {
            reject("the client started a TLS handshake on a port without TLS");
        }
        (DetectedProtocol::Unknown, ..) => reject("client protocol is neither HTTP/1 nor HTTP/2"),
    }
}

async fn serve_http2(
    mut connection: Http2ServerConnection,
    endpoint: &ListenerContext,
    stop: watch::Receiver<bool>,
    mut gate: watch::Receiver<GateState>,
    slot: ConnectionSlot,
) {
    let open_timeout = endpoint.settings.sniff_timeout;
    let opened = poll_fn(|cx| connection.poll_handshake(cx));
    if tokio::time::timeout(open_timeout, opened).await.is_err() {
        return;
    }
    loop {
        tokio::select! {
            biased;
            is_open = serve_until_signal(&mut connection, &stop, &gate) => if !is_open { break },
            () = slot.next_sweep() => {
                connection.close_if_idle_for(SWEEP_INTERVAL);
                continue;
            }
        }
        if *stop.borrow() || stop.has_changed().is_err() {
            connection.start_shutdown();
            (&mut connection).await;
            break;
        }
        if *gate.borrow_and_update() == GateState::Diverting {
            connection.dismiss();
        }
    }
    let socket = connection.cancel_all_calls();
    // When a host with thousands of connections leaves, the other clients get a turn between the closes.
    if let Ok(_turn) = endpoint.closing.acquire().await {
        tokio::task::yield_now().await;
    }
    // Closing a socket with unread input sends a TCP reset, which could discard our final frames.
    let _ = tokio::time::timeout(LINGER, close_write_half_and_discard_input(socket)).await;
}

/// Returns `true` if the server is stopping or the gate has changed, `false` if the connection has ended.
async fn serve_until_signal(
    connection: &mut Http2ServerConnection,
    stop: &watch::Receiver<bool>,
    gate: &watch::Receiver<GateState>,
) -> bool {
    let (mut stops, mut changes) = (stop.clone(), gate.clone());
    // The signals are polled only once, so an exhausted tokio budget must not skip the waker registration.
    let mut signal = std::pin::pin!(tokio::task::unconstrained(async {
        tokio::select! {
            () = wait_for_stop_signal(&mut stops) => {}
            Ok(()) = changes.changed() => {}
        }
    }));
    let mut waker_registered = false;
    poll_fn(|cx| {
        if Pin::new(&mut *connection).poll(cx).is_ready() {
            return Poll::Ready(false);
        }
        // Polling the signals again would take a lock shared by all connections; `has_changed` is
        // lock-free.
        let has_changed = stop.has_changed().unwrap_or(true) || gate.has_changed().unwrap_or(false);
        if waker_registered && !has_changed {
            return Poll::Pending;
        }
        waker_registered = true;
        signal.as_mut().poll(cx).map(|()| true)
    })
    .await
}

async fn close_write_half_and_discard_input(socket: &mut AcceptedSocket) -> io::Result<()> {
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
