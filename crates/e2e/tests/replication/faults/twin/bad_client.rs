//! One client that misbehaves towards some members. Its own errors are not judged, only what the others suffer. The exception
//! is the client behind a slow link, which does nothing wrong and must keep its lease.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, frame};
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest,
};
use prost::Message as _;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

use super::probe::ClientPort;
use super::site::STOCK_PREFIX;

pub(super) const WATCH: &str = "etcdserverpb.Watch/Watch";
/// The client acts once in this time, which bounds the CPU that it takes from the other two clusters.
const PACE: Duration = Duration::from_millis(100);
/// Just below the default limit of a request.
const UPLOAD_BYTES: usize = 1_400_000;
const GREEDY_VALUE_BYTES: usize = 64 << 10;
/// Long enough for an election, and short enough to end well within a fault.
const LEASE_TTL_SECONDS: i64 = 6;

#[derive(Clone, Copy, Debug)]
pub(super) enum Habit {
    /// Uploads a large value at this speed, and never reads its watch of all keys. With 0, the upload stops halfway.
    Slow { bytes_per_second: usize },
    /// Lists the whole stock and writes a large value, on each of this many connections, twice a second.
    Greedy { connections: usize },
    /// Opens connections with this many watchers on each, ten a second, and closes none.
    Leaky { watchers: usize },
    /// Lists the whole stock over a link of this speed, and renews a lease on the same connection every second.
    Distant { bytes_per_second: u32 },
    /// Holds this many connections, and does nothing with them.
    Idle { connections: usize },
}

/// Dropping this closes all of its connections.
pub(super) struct BadClient {
    _runtime: Runtime,
}

impl BadClient {
    /// Adds the leases that it loses to `lost_leases`.
    pub(super) fn start(
        habit: Habit,
        members: &[ClientPort],
        lost_leases: &Arc<AtomicU64>,
    ) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build();
        let runtime = runtime.expect("failed to build runtime");
        let copies = match habit {
            Habit::Greedy { connections } | Habit::Idle { connections } => connections,
            Habit::Slow { .. } | Habit::Leaky { .. } | Habit::Distant { .. } => 1,
        };
        for member in members
            .iter()
            .flat_map(|it| std::iter::repeat_n(it.clone(), copies))
        {
            let lost_leases = Arc::clone(lost_leases);
            runtime.spawn(async move {
                // It starts over after any error, such as that of a member that has not started yet.
                loop {
                    let _ = misbehave(habit, &member, &lost_leases).await;
                    // A refused connection must not become a busy loop.
                    sleep(5 * PACE).await;
                }
            });
        }
        Self { _runtime: runtime }
    }
}

async fn misbehave(
    habit: Habit,
    member: &ClientPort,
    lost_leases: &AtomicU64,
) -> Result<(), RawGrpcError> {
    let connection = member.connect().await?;
    match habit {
        Habit::Slow { bytes_per_second } => {
            upload_slowly(&connection, member, bytes_per_second).await
        }
        Habit::Greedy { .. } => {
            let list = range_of_prefix(STOCK_PREFIX).encode_to_vec();
            connection
                .call_bytes("etcdserverpb.KV/Range", &list)
                .await?;
            connection
                .put_value_of_size("greedy", GREEDY_VALUE_BYTES)
                .await
                .map(drop)
        }
        Habit::Leaky { watchers } => {
            let (mut pace, mut leaks) = (interval(PACE), JoinSet::new());
            loop {
                pace.tick().await;
                let connection = member.connect().await?;
                leaks.spawn(hold_watchers(connection, leaks.len(), watchers));
            }
        }
        Habit::Distant { bytes_per_second } => {
            download_until_lease_is_lost(&connection, member, bytes_per_second).await?;
            lost_leases.fetch_add(1, Ordering::Relaxed);
            Ok(())
        }
        Habit::Idle { .. } => pending().await,
    }
}

/// `observer` is a fast connection, which grants the lease and checks that it lives.
async fn download_until_lease_is_lost(
    observer: &RawGrpcConnection,
    member: &ClientPort,
    bytes_per_second: u32,
) -> Result<(), RawGrpcError> {
    let distant = RawGrpcConnection::open_with_download_rate(
        member.address,
        member.tls.as_ref(),
        bytes_per_second,
    )
    .await?;
    let grant = LeaseGrantRequest {
        ttl: LEASE_TTL_SECONDS,
        id: 0,
    };
    let LeaseGrantResponse { id, .. } = observer
        .call("etcdserverpb.Lease/LeaseGrant", &grant)
        .await?;
    let mut renewals = distant
        .start_call("etcdserverpb.Lease/LeaseKeepAlive", &[])
        .await?;
    let renew = async {
        loop {
            renewals.send(&LeaseKeepAliveRequest { id })?;
            // A client library would renew a stream that has failed, so the run starts over then.
            let replies = async {
                while renewals.next_bytes().await?.is_some() {}
                Err(RawGrpcError::Transport("the stream has ended".to_owned()))
            };
            tokio::time::timeout(10 * PACE, replies)
                .await
                .unwrap_or(Ok(()))?;
        }
    };
    let list = range_of_prefix(STOCK_PREFIX).encode_to_vec();
    let download = async {
        loop {
            distant.call_bytes("etcdserverpb.KV/Range", &list).await?;
        }
    };
    let observe = async {
        let question = LeaseTimeToLiveRequest { id, keys: false };
        loop {
            sleep(5 * PACE).await;
            let answer: LeaseTimeToLiveResponse = observer
                .call("etcdserverpb.Lease/LeaseTimeToLive", &question)
                .await?;
            if answer.ttl < 0 {
                return Ok(());
            }
        }
    };
    tokio::select! {
        ended = renew => ended,
        ended = download => ended,
        ended = observe => ended,
    }
}

async fn upload_slowly(
    connection: &RawGrpcConnection,
    member: &ClientPort,
    bytes_per_second: usize,
) -> Result<(), RawGrpcError> {
    let reader =
        RawGrpcConnection::open_at_with_window(member.address, member.tls.as_ref(), 64 << 10)
            .await?;
    let _unread = reader
        .open_stream(WATCH, &watch_request("\0", "\0"))
        .await?;
    let request = PutRequest {
        key: "slow".into(),
        value: vec![b'x'; UPLOAD_BYTES].into(),
        ..PutRequest::default()
    };
    let mut rest = frame(&request.encode_to_vec());
    let mut upload = connection.start_call("etcdserverpb.KV/Put", &[]).await?;
    if bytes_per_second == 0 {
        upload.send_raw(rest.split_to(UPLOAD_BYTES / 2), false)?;
        return pending().await;
    }
    let chunk_bytes = (bytes_per_second as f64 * PACE.as_secs_f64()) as usize;
    while !rest.is_empty() {
        upload.send_raw(rest.split_to(chunk_bytes.min(rest.len())), rest.is_empty())?;
        // The slow upload is the fault itself.
        sleep(PACE).await;
    }
    upload.next_bytes().await.map(drop)
}

async fn hold_watchers(
    connection: RawGrpcConnection,
    batch: usize,
    count: usize,
) -> Result<(), RawGrpcError> {
    let request =
        |number| frame(&watch_request(&format!("leak/{batch}/{number}"), "").encode_to_vec());
    let mut stream = connection.start_call(WATCH, &[]).await?;
    stream.send_raw(
        Vec::from_iter((0..count).map(request)).concat().into(),
        false,
    )?;
    while stream.next_bytes().await?.is_some() {}
    Ok(())
}

pub(super) fn watch_request(key: &str, end: &str) -> WatchRequest {
    let create = WatchCreateRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        ..WatchCreateRequest::default()
    };
    WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    }
}

/// The prefix ends with `/`, which `0` follows.
pub(super) fn range_of_prefix(prefix: &str) -> RangeRequest {
    RangeRequest {
        key: prefix.to_owned().into(),
        range_end: prefix.replace('/', "0").into(),
        ..RangeRequest::default()
    }
}
