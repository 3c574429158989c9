//! Writes numbered keys through every member and the proxy, renews a lease, and remembers what was acknowledged.
//!
//! Unlike a recorded history, the ledger outlives recoveries and restores.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use futures_util::future::{join, join_all};
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on, frame};
use kvorum_e2e::recorder::Connector;
use kvorum_proto::etcdserverpb::{LeaseKeepAliveRequest, PutRequest};
use prost::Message as _;
use tokio::time::{sleep, timeout};

use super::clients::log_in;

/// After all other keys.
pub(super) const PREFIX: &str = "~~/";
pub(super) const LEASE: i64 = 0x1ed6e4;
pub(super) const LEASE_TTL_SECONDS: i64 = 20;
const DIGITS: usize = 9;
const WRITE_PAUSE: Duration = Duration::from_millis(100);
const WRITES_PER_RENEWAL: usize = 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const KEYS_KEPT: usize = 1000;

#[derive(Default)]
struct Book {
    next_number: u64,
    /// When each write was sent, and when it was acknowledged.
    acknowledged: BTreeMap<u64, Range<Instant>>,
    /// Writes that a restore has taken back.
    undone: BTreeSet<u64>,
    /// Writes that were sent before this count for nothing. `None` stands for all.
    counts_from: Option<Instant>,
    /// Whether to write through each host.
    targets: Vec<bool>,
    /// When the last write that the proxy has acknowledged was sent.
    last_proxied: Option<Instant>,
    is_stopped: bool,
}

#[derive(Default)]
pub(super) struct Ledger {
    book: Arc<Mutex<Book>>,
    writers: Option<JoinHandle<()>>,
}

pub(super) fn key(number: u64) -> String {
    format!("{PREFIX}{number:0DIGITS$}")
}

/// Finds the ledger's keys in a response or a snapshot file.
pub(super) fn numbers_in(bytes: &[u8]) -> BTreeSet<u64> {
    let text = String::from_utf8_lossy(bytes);
    text.split(PREFIX)
        .skip(1)
        .filter_map(|rest| rest.get(..DIGITS)?.parse().ok())
        .collect()
}

fn lock(book: &Mutex<Book>) -> MutexGuard<'_, Book> {
    book.lock().expect("no writer panics with the lock")
}

impl Ledger {
    pub(super) fn start(&mut self, hosts: Vec<SocketAddr>, connect: Connector, proxy: SocketAddr) {
        lock(&self.book).is_stopped = false;
        self.count_from_now();
        let book = Arc::clone(&self.book);
        self.writers = Some(thread::spawn(move || {
            let writers = hosts
                .iter()
                .enumerate()
                .map(|(host, &address)| write_through(host, address, &connect, &book));
            block_on(join(join_all(writers), write_through_proxy(proxy, &book)));
        }));
    }

    pub(super) fn stop(&mut self) {
        lock(&self.book).is_stopped = true;
        let _ = self.writers.take().map(JoinHandle::join);
    }

    pub(super) fn set_targets(&self, targets: Vec<bool>) {
        lock(&self.book).targets = targets;
    }

    /// For as long as the operator runs a cluster that is to be thrown away.
    pub(super) fn stop_counting(&self) {
        lock(&self.book).counts_from = None;
    }

    pub(super) fn count_from_now(&self) {
        lock(&self.book).counts_from = Some(Instant::now());
    }

    /// The operator was warned that writes since `kept` may be lost. Those sent after `undone` must be.
    pub(super) fn write_off(&self, kept: Instant, undone: Option<Instant>) {
        let book = &mut *lock(&self.book);
        book.counts_from = Some(Instant::now());
        let lost = book
            .acknowledged
            .extract_if(.., |_, times| times.end >= kept);
        let undone = lost.filter(|(_, times)| undone.is_some_and(|it| times.start > it));
        book.undone.extend(undone.map(|(number, _)| number));
    }

    pub(super) fn has_write_since(&self, time: Instant) -> bool {
        lock(&self.book)
            .acknowledged
            .values()
            .any(|times| times.start > time)
    }

    pub(super) fn has_proxied_write_since(&self, time: Instant) -> bool {
        lock(&self.book).last_proxied > Some(time)
    }

    pub(super) fn oldest(&self) -> Option<u64> {
        lock(&self.book).acknowledged.keys().next().copied()
    }

    pub(super) fn forget(&self, number: u64) {
        lock(&self.book).acknowledged.remove(&number);
    }

    /// Notes that a key has just been written again.
    pub(super) fn rewrite(&self, number: u64) {
        if let Some(times) = lock(&self.book).acknowledged.get_mut(&number) {
            times.end = Instant::now();
        }
    }

    /// The writes from before `time` that are not in `found`.
    pub(super) fn missing(&self, found: &BTreeSet<u64>, time: Instant) -> Vec<u64> {
        let book = lock(&self.book);
        let due = book
            .acknowledged
            .iter()
            .filter(|(_, times)| times.end < time);
        due.map(|(&number, _)| number)
            .filter(|it| !found.contains(it))
            .collect()
    }

    pub(super) fn not_undone(&self, found: &BTreeSet<u64>) -> Vec<u64> {
        lock(&self.book)
            .undone
            .intersection(found)
            .copied()
            .collect()
    }

    /// Forgets old writes, and returns the first number that still counts.
    pub(super) fn forget_old(&self) -> u64 {
        let mut book = lock(&self.book);
        let first = book
            .acknowledged
            .keys()
            .nth_back(KEYS_KEPT)
            .copied()
            .unwrap_or(0);
        book.acknowledged = book.acknowledged.split_off(&first);
        first
    }
}

impl Drop for Ledger {
    fn drop(&mut self) {
        self.stop();
    }
}

async fn write_through(host: usize, address: SocketAddr, connect: &Connector, book: &Mutex<Book>) {
    let mut kept = None;
    for turn in 0.. {
        sleep(WRITE_PAUSE).await;
        if lock(book).is_stopped {
            return;
        }
        if !lock(book).targets[host] {
            continue;
        }
        let is_new = kept.is_none();
        let request = async {
            let connection = match kept.take() {
                Some(connection) => connection,
                None => connect(address).await?,
            };
            // A client that has just failed renews first.
            if is_new || turn % WRITES_PER_RENEWAL == 0 {
                let mut stream = connection
                    .open_stream(
                        "etcdserverpb.Lease/LeaseKeepAlive",
                        &LeaseKeepAliveRequest { id: LEASE },
                    )
                    .await?;
                stream.next_bytes().await?;
            }
            write_next(&connection, &[], book)
                .await
                .map(|()| connection)
        };
        kept = timeout(REQUEST_TIMEOUT, request)
            .await
            .ok()
            .and_then(Result::ok);
    }
}

/// The proxy's certificate names no user, so this client logs in, and does so again after any failure.
async fn write_through_proxy(proxy: SocketAddr, book: &Mutex<Book>) {
    let mut kept = None;
    while !lock(book).is_stopped {
        // This sets the rate of the load.
        sleep(WRITE_PAUSE).await;
        let sent = Instant::now();
        let request = async {
            let (connection, token) = if let Some(session) = kept.take() {
                session
            } else {
                let connection = RawGrpcConnection::open_at(proxy).await?;
                let token = log_in(&connection, "worker").await?;
                (connection, token)
            };
            write_next(&connection, &[("token", &token)], book).await?;
            lock(book).last_proxied = Some(sent);
            Ok::<_, RawGrpcError>((connection, token))
        };
        kept = timeout(REQUEST_TIMEOUT, request)
            .await
            .ok()
            .and_then(Result::ok);
    }
}

async fn write_next(
    connection: &RawGrpcConnection,
    headers: &[(&str, &str)],
    book: &Mutex<Book>,
) -> Result<(), RawGrpcError> {
    let (sent, number) = {
        let mut book = lock(book);
        book.next_number += 1;
        (Instant::now(), book.next_number)
    };
    let put = PutRequest {
        key: key(number).into(),
        ..PutRequest::default()
    };
    let mut call = connection
        .start_call("etcdserverpb.KV/Put", headers)
        .await?;
    call.send_raw(frame(&put.encode_to_vec()), true)?;
    while call.next_bytes().await?.is_some() {}
    let mut book = lock(book);
    if book.counts_from.is_some_and(|it| it <= sent) {
        book.acknowledged.insert(number, sent..Instant::now());
    }
    Ok(())
}
