//! Keeps connections to peers open between requests.
//!
//! A connection per request would leave a port in `TIME_WAIT` each time, and cost a name look-up and a TLS handshake.
//! A request that finds no idle connection takes whichever comes first: a new one, or one that another request has
//! finished with. So open connections keep working while the name server is silent.
//!
//! Idle connections have no time limit here. The peer closes them, and TCP keepalive finds those to a dead host.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use kvorum_threads::Mutex;
use kvorum_transport::HttpConnection;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// Maximum number of concurrent requests to one URL, and of its idle connections. Further requests wait.
pub(super) const CONNECTIONS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct ConnectionPool {
    /// Drives the connections. With `None`, that is the runtime of the request that opens one.
    runtime: Option<Handle>,
    urls: Mutex<BTreeMap<String, Arc<UrlPool>>>,
}

#[derive(Debug)]
struct UrlPool {
    requests: Arc<Semaphore>,
    state: Mutex<UrlState>,
}

/// Invariant: there are at least as many dials as requests that are still waiting.
#[derive(Debug, Default)]
struct UrlState {
    /// The most recently used is last. Taking it first lets the peer close those that only a burst needed.
    idle: Vec<Offer>,
    waiting: VecDeque<oneshot::Sender<io::Result<Offer>>>,
    dials: usize,
}

#[derive(Debug)]
struct Offer {
    connection: HttpConnection,
    is_reused: bool,
    is_vetted: bool,
}

/// A connection for one request. Dropping it closes the connection.
pub(super) struct PooledConnection {
    pub(super) connection: HttpConnection,
    /// Whether it was opened earlier, so that the peer may have closed it meanwhile.
    pub(super) is_reused: bool,
    /// Whether the peer at the other end has named the local member's cluster as its own.
    pub(super) is_vetted: bool,
    pool: Arc<UrlPool>,
    _request: OwnedSemaphorePermit,
}

impl ConnectionPool {
    pub(super) fn on_runtime(runtime: Handle) -> Self {
        Self {
            runtime: Some(runtime),
            urls: Mutex::default(),
        }
    }

    /// Returns a connection to `url`. If that takes a `dial`, the dial outlives the caller and serves a later one.
    ///
    /// # Errors
    /// The dial failed before any connection became free.
    pub(super) async fn acquire<F>(
        &self,
        url: &str,
        dial: impl FnOnce() -> F,
    ) -> io::Result<PooledConnection>
    where
        F: Future<Output = io::Result<HttpConnection>> + Send + 'static,
    {
        let pool = self.url_pool(url);
        let request = Arc::clone(&pool.requests).acquire_owned().await;
        let request = request.map_err(io::Error::other)?;
        let (sender, offer) = oneshot::channel();
        if pool.serve_or_enqueue(sender) {
            let (pool, dial) = (Arc::clone(&pool), dial());
            let runtime = self.runtime.clone().unwrap_or_else(Handle::current);
            runtime.spawn(async move { pool.on_dialed(dial.await) });
        }
        let offer = offer.await.map_err(io::Error::other)??;
        Ok(PooledConnection {
            connection: offer.connection,
            is_reused: offer.is_reused,
            is_vetted: offer.is_vetted,
            pool,
            _request: request,
        })
    }

    fn url_pool(&self, url: &str) -> Arc<UrlPool> {
        // Nothing that can panic runs under this lock.
        let mut urls = self.urls.lock();
        if let Some(pool) = urls.get(url) {
            return Arc::clone(pool);
        }
        // Forget the URLs of former members.
        urls.retain(|_, pool| {
            Arc::strong_count(pool) > 1 || pool.state.lock().idle.iter().any(Offer::is_open)
        });
        let pool = Arc::new(UrlPool {
            requests: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            state: Mutex::default(),
        });
        urls.insert(url.to_owned(), Arc::clone(&pool));
        pool
    }
}

impl PooledConnection {
    /// Returns the connection to the pool. The response must have been read to its end.
    pub(super) fn release(self) {
        self.pool.state.lock().offer(Offer {
            connection: self.connection,
            is_reused: true,
            is_vetted: self.is_vetted,
        });
    }
}

impl Offer {
    fn is_open(&self) -> bool {
        self.connection.is_open()
    }
}

impl UrlPool {
    /// Returns whether the caller must start a dial.
    fn serve_or_enqueue(&self, request: oneshot::Sender<io::Result<Offer>>) -> bool {
        let mut state = self.state.lock();
        state.waiting.retain(|it| !it.is_closed());
        state.waiting.push_back(request);
        state.idle.retain(Offer::is_open);
        if let Some(offer) = state.idle.pop() {
            state.offer(offer);
        }
        let needs_dial = state.dials < state.waiting.len();
        state.dials += usize::from(needs_dial);
        assert!(
            state.dials >= state.waiting.len(),
            "each waiting request must have a dial"
        );
        needs_dial
    }

    fn on_dialed(&self, dialed: io::Result<HttpConnection>) {
        let mut state = self.state.lock();
        assert!(state.dials > 0, "a dial must be counted before it ends");
        state.dials -= 1;
        state.waiting.retain(|it| !it.is_closed());
        match dialed {
            Ok(connection) => state.offer(Offer {
                connection,
                is_reused: false,
                is_vetted: false,
            }),
            // The request that started this dial has got another connection, or has given up.
            Err(_) if state.waiting.len() <= state.dials => {}
            Err(error) => {
                if let Some(request) = state.waiting.pop_front() {
                    let _ = request.send(Err(error));
                }
            }
        }
    }
}

impl UrlState {
    /// Gives a connection to the request that has waited longest, or keeps it.
    fn offer(&mut self, mut offer: Offer) {
        // A new connection is handed over even if it has already closed. Its dial has ended, so the
        // request would otherwise wait for nothing.
        if !offer.is_open() && offer.is_reused {
            return;
        }
        while let Some(request) = self.waiting.pop_front() {
            match request.send(Ok(offer)) {
                // That request has given up, so the next one gets the connection.
                Err(Ok(returned)) => offer = returned,
                _ => return,
            }
        }
        if self.idle.len() < CONNECTIONS_MAX {
            // The peer may close even a new connection while it is idle, so a request that fails on
            // it must be repeated.
            offer.is_reused = true;
            self.idle.push(offer);
        }
    }
}
