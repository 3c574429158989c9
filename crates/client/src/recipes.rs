//! Client-side locks and elections, built on leases, transactions and watches.
//!
//! Each contender for the lock `n` writes the key `n/<lease in hex>`, attached to its lease. The key with the
//! lowest create revision holds the lock; the others wait until all older keys are gone. If the holder dies,
//! its lease expires and the key is deleted. So is the key of a waiter, which therefore has won only if its own
//! key still exists after the wait. The layout matches etcd's recipes, so the two interoperate.
//!
//! Source: v3.7.1 `client/v3/concurrency`.

use std::convert::Infallible;
use std::future::Future;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::compare::CompareResult;
use kvorum_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_proto::etcdserverpb::response_op::Response;
use kvorum_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, ResponseHeader, TxnResponse,
};
use kvorum_proto::ids::LeaseId;
use kvorum_proto::mvccpb::event::EventType;
use kvorum_proto::mvccpb::{Event, KeyValue};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::client::Client;
use crate::error::Error;
use crate::fence::Fence;
use crate::kv::KeyRange;
use crate::lease::ttl_duration;
use crate::txn::{Txn, compare_create_revision};

/// A lease that a background task keeps alive until the session is dropped or closed.
pub struct Session {
    client: Client,
    lease: LeaseId,
    keep_alive_task: JoinHandle<()>,
    /// Closed when the keep-alive task exits.
    is_renewed: watch::Receiver<()>,
}

impl Session {
    /// Grants a lease of `ttl_seconds` and keeps it alive.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn open(client: &Client, ttl_seconds: i64) -> Result<Self, Error> {
        // Locks and elections only write the session's own key, so retrying their writes is safe.
        let client = &client.with_write_retries();
        let granted = client.lease_grant(ttl_seconds).await?;
        let lease = LeaseId(granted.id);
        let mut keeper = client.keep_alive_with_ttl(lease, ttl_duration(granted.ttl));
        let (renewing, is_renewed) = watch::channel(());
        let keeper = tokio::spawn(async move {
            while let Ok(Some(_)) = keeper.next().await {}
            drop(renewing);
        });
        Ok(Self {
            client: client.clone(),
            lease,
            keep_alive_task: keeper,
            is_renewed,
        })
    }

    /// The lease of the session.
    pub fn lease(&self) -> LeaseId {
        self.lease
    }

    /// Waits until the lease is lost, or returns at once if it already is. Cancel safe.
    pub async fn expired(&mut self) {
        // Nothing is ever sent, so this returns only when the channel closes.
        let _ = self.is_renewed.changed().await;
    }

    /// Revokes the session's lease, which deletes its keys.
    ///
    /// # Errors
    /// The server rejects the request. The lease then expires after its TTL.
    pub async fn close(self) -> Result<(), Error> {
        self.keep_alive_task.abort();
        self.client.lease_revoke(self.lease).await.map(drop)
    }

    fn contender_key(&self, name: &[u8]) -> Bytes {
        [name, format!("/{:x}", self.lease.0).as_bytes()]
            .concat()
            .into()
    }

    /// Runs `work` until the lease is lost, which also ends it while no server can be reached.
    async fn unless_expired<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let mut is_renewed = self.is_renewed.clone();
        tokio::select! {
            biased;
            _ = is_renewed.changed() => Err(Error::SessionExpired),
            result = work => result,
        }
    }

    /// Runs a contender's wait for its turn. If that fails, removes its key, which would block the queue.
    async fn wait_or_leave_queue<T>(
        &self,
        key: &Bytes,
        wait: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let result = self.unless_expired(wait).await;
        // After `SessionExpired`, the key is about to expire or belongs to a later call of this session.
        if !matches!(result, Ok(_) | Err(Error::SessionExpired)) {
            self.leave_queue(key).await;
        }
        result
    }

    async fn leave_queue(&self, key: &Bytes) {
        let delete = DeleteRangeRequest::for_key(key.clone());
        // If deleting the key fails, it expires with the lease.
        let _ = self.unless_expired(self.client.delete(&delete)).await;
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.keep_alive_task.abort();
    }
}

/// An acquired distributed lock.
///
/// ```no_run
#[doc = include_str!("../docs/lock.rs")]
/// ```
pub struct Mutex {
    client: Client,
    fence: Fence,
    header: ResponseHeader,
}

impl Mutex {
    /// Acquires the lock `name`. If the future is dropped while waiting, the session stays queued until it
    /// ends; use [`Mutex::lock_or_cancel`] to cancel cleanly.
    ///
    /// # Errors
    /// [`Error::SessionExpired`], or a server error.
    pub async fn lock(session: &Session, name: &str) -> Result<Self, Error> {
        let never = std::future::pending::<Infallible>();
        let Ok(mutex) = Self::lock_or_cancel(session, name, never).await?;
        Ok(mutex)
    }

    /// Like [`Mutex::lock`], but if `stop` completes first, leaves the queue and returns its output.
    ///
    /// # Errors
    /// See [`Mutex::lock`].
    pub async fn lock_or_cancel<S>(
        session: &Session,
        name: &str,
        stop: impl Future<Output = S>,
    ) -> Result<Result<Self, S>, Error> {
        Self::lock_bytes_or_cancel(session, name.as_bytes(), stop).await
    }

    /// Like [`Mutex::lock_or_cancel`], for names that need not be UTF-8.
    ///
    /// # Errors
    /// See [`Mutex::lock`].
    pub async fn lock_bytes_or_cancel<S>(
        session: &Session,
        name: &[u8],
        stop: impl Future<Output = S>,
    ) -> Result<Result<Self, S>, Error> {
        let key = session.contender_key(name);
        let wait = Self::enqueue_and_wait_for_lock(session, name, &key);
        tokio::select! {
            locked = session.wait_or_leave_queue(&key, wait) => locked.map(Ok),
            stopped = stop => {
                session.leave_queue(&key).await;
                Ok(Err(stopped))
            }
        }
    }

    /// Queues for the lock and waits until it is acquired.
    async fn enqueue_and_wait_for_lock(
        session: &Session,
        name: &[u8],
        key: &Bytes,
    ) -> Result<Self, Error> {
        let prefix = contender_key_prefix(name);
        let read_owner = Some(oldest_key_request(&prefix));
        let (response, fence) =
            create_contender_key_if_absent(session, key, Bytes::new(), read_owner).await?;
        let header = match first_kv(&response, 1) {
            Some(owner) if owner.create_revision != fence.create_revision => {
                wait_for_turn(&session.client, &prefix, &fence).await?
            }
            _ => response.header.unwrap_or_default(),
        };
        Ok(Self {
            client: session.client.clone(),
            fence,
            header,
        })
    }

    /// The key that exists while the lock is held. Empty if it is not UTF-8; see [`Mutex::key_bytes`].
    pub fn key(&self) -> &str {
        str::from_utf8(&self.fence.key).unwrap_or_default()
    }

    /// The lock's key as bytes.
    pub fn key_bytes(&self) -> &Bytes {
        &self.fence.key
    }

    /// The header of the response that confirmed that the lock was acquired.
    pub fn header(&self) -> &ResponseHeader {
        &self.header
    }

    /// A number that is greater for each later holder of this lock. A resource that remembers the greatest token
    /// can reject a former holder that has not noticed the loss of its lease.
    pub fn fencing_token(&self) -> i64 {
        self.fence.create_revision
    }

    /// Guards writes, so that they fail once the lock is lost.
    pub fn fence(&self) -> Fence {
        self.fence.clone()
    }

    /// Returns the fence of the current holder of the lock `name`, for a process that works on its behalf. Check
    /// that [`Fence::key`] is the expected one.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn holder(client: &Client, name: &[u8]) -> Result<Option<Fence>, Error> {
        let request = oldest_key_request(&contender_key_prefix(name));
        let oldest = client.range(&request).await?.kvs.pop();
        Ok(oldest.map(|pair| Fence {
            key: pair.key,
            create_revision: pair.create_revision,
        }))
    }

    /// Whether the lock is still held, according to a linearizable read.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn is_held(&self) -> Result<bool, Error> {
        Ok(read_own_key(&self.client, &self.fence).await?.is_some())
    }

    /// Waits until the lock's key is deleted. Without a connection that goes unnoticed, so also wait for
    /// [`Session::expired`].
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn lost(&self) -> Result<(), Error> {
        wait_until_own_key_is_gone(&self.client, &self.fence).await
    }

    /// Releases the lock.
    ///
    /// # Errors
    /// The server rejects the request. The lock is then released when the session ends.
    pub async fn unlock(self) -> Result<(), Error> {
        let delete = DeleteRangeRequest::for_key(self.fence.key);
        self.client.delete(&delete).await.map(drop)
    }
}

/// Leadership won in an election.
///
/// ```no_run
#[doc = include_str!("../docs/election.rs")]
/// ```
pub struct Election {
    client: Client,
    lease: LeaseId,
    /// Leadership lasts while the leader's key has the fence's create revision.
    fence: Fence,
}

impl Election {
    /// Waits until this session wins the election `name`, publishing `value`. If the future is dropped while
    /// waiting, the session remains a candidate until it ends.
    ///
    /// # Errors
    /// [`Error::SessionExpired`] if the session ended or its key was deleted while it waited,
    /// [`Error::NotLeader`] if that happened while it updated its value, or a server error.
    pub async fn campaign(
        session: &Session,
        name: &str,
        value: impl Into<Bytes>,
    ) -> Result<Self, Error> {
        Self::campaign_bytes(session, name.as_bytes(), value).await
    }

    /// Like [`Election::campaign`], for names that need not be UTF-8.
    ///
    /// # Errors
    /// See [`Election::campaign`].
    pub async fn campaign_bytes(
        session: &Session,
        name: &[u8],
        value: impl Into<Bytes>,
    ) -> Result<Self, Error> {
        let key = session.contender_key(name);
        let campaign = Self::enqueue_and_wait_for_leadership(session, name, &key, value.into());
        session.wait_or_leave_queue(&key, campaign).await
    }

    async fn enqueue_and_wait_for_leadership(
        session: &Session,
        name: &[u8],
        key: &Bytes,
        value: Bytes,
    ) -> Result<Self, Error> {
        let (response, fence) =
            create_contender_key_if_absent(session, key, value.clone(), None).await?;
        let election = Self {
            client: session.client.clone(),
            lease: session.lease,
            fence,
        };
        if !response.succeeded && first_kv(&response, 0).is_some_and(|own| own.value != value) {
            election.proclaim(value).await?;
        }
        let prefix = contender_key_prefix(name);
        wait_for_turn(&session.client, &prefix, &election.fence).await?;
        Ok(election)
    }

    /// Waits until the leader's key is deleted. Without a connection that goes unnoticed, so also wait for
    /// [`Session::expired`].
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn lost(&self) -> Result<(), Error> {
        wait_until_own_key_is_gone(&self.client, &self.fence).await
    }

    /// Updates the leader's value without a new election.
    ///
    /// # Errors
    /// [`Error::NotLeader`], or a server error.
    pub async fn proclaim(&self, value: impl Into<Bytes>) -> Result<(), Error> {
        let put = PutRequest {
            lease: self.lease.0,
            ..PutRequest::for_key(self.fence.key.clone(), value.into())
        };
        let response = self
            .client
            .txn(&self.txn_if_still_leader().and_then(put).build())
            .await?;
        if response.succeeded {
            Ok(())
        } else {
            Err(Error::NotLeader)
        }
    }

    /// The leader's key. Empty if it is not UTF-8; see [`Election::key_bytes`].
    pub fn key(&self) -> &str {
        str::from_utf8(&self.fence.key).unwrap_or_default()
    }

    /// The leader's key as bytes.
    pub fn key_bytes(&self) -> &Bytes {
        &self.fence.key
    }

    /// Guards writes, so that they fail once the leadership ends.
    pub fn fence(&self) -> Fence {
        self.fence.clone()
    }

    /// Gives up leadership.
    ///
    /// # Errors
    /// The server rejects the request. Leadership then ends with the session.
    pub async fn resign(self) -> Result<(), Error> {
        let delete = DeleteRangeRequest::for_key(self.fence.key.clone());
        let resign = self.txn_if_still_leader().and_then(delete).build();
        self.client.txn(&resign).await.map(drop)
    }

    fn txn_if_still_leader(&self) -> Txn {
        Txn::new().when(self.fence.condition())
    }
}

/// Observes an election's leader and its value.
pub struct ElectionObserver {
    client: Client,
    prefix: Bytes,
    /// Watches the current leader's key.
    leader: Option<crate::watch::Watcher>,
    pending: Vec<RangeResponse>,
}

impl ElectionObserver {
    /// An observer of the election `name`.
    pub fn new(client: &Client, name: &str) -> Self {
        Self::of_bytes(client, name.as_bytes())
    }

    /// Like [`ElectionObserver::new`], for names that need not be UTF-8.
    pub fn of_bytes(client: &Client, name: &[u8]) -> Self {
        Self {
            client: client.clone(),
            prefix: contender_key_prefix(name),
            leader: None,
            pending: Vec::new(),
        }
    }

    /// Waits for the leader or its value to change, and returns the leader's key. Short-lived leaders may be
    /// skipped, but the latest never is.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn next(&mut self) -> Result<RangeResponse, Error> {
        loop {
            if !self.pending.is_empty() {
                return Ok(self.pending.remove(0));
            }
            let Some(leader) = &mut self.leader else {
                let (header, leader) = self.wait_for_leader().await?;
                let range = KeyRange::single(leader.key.clone());
                let request = range.into_watch_request(header.revision + 1);
                self.leader = Some(self.client.watch(request).await?);
                return Ok(RangeResponse {
                    header: Some(header),
                    kvs: vec![leader],
                    ..RangeResponse::default()
                });
            };
            let Some(response) = leader.next().await? else {
                self.leader = None;
                continue;
            };
            for event in &response.events {
                if is_delete(event) {
                    self.leader = None;
                    break;
                }
                self.pending.push(RangeResponse {
                    header: response.header,
                    kvs: event.kv.clone().into_iter().collect(),
                    ..RangeResponse::default()
                });
            }
        }
    }

    /// Waits until the election has a leader. Returns its key, and a header with the revision at which it was read.
    async fn wait_for_leader(&self) -> Result<(ResponseHeader, KeyValue), Error> {
        let answer = self.client.range(&oldest_key_request(&self.prefix)).await?;
        let header = answer.header.unwrap_or_default();
        if let Some(leader) = answer.kvs.into_iter().next() {
            return Ok((header, leader));
        }
        let range = KeyRange::prefix(self.prefix.clone());
        let mut watcher = self
            .client
            .watch(range.into_watch_request(header.revision))
            .await?;
        while let Some(response) = watcher.next().await? {
            let put = response.events.into_iter().find(|event| !is_delete(event));
            if let Some(leader) = put.and_then(|event| event.kv) {
                let mut header = response.header.unwrap_or_default();
                header.revision = leader.mod_revision;
                return Ok((header, leader));
            }
        }
        Err(Error::Protocol(
            "the watch on the election's keys ended without a cancel reason",
        ))
    }
}

/// Creates the session's key if it is absent, and runs `extra_read` in the same transaction. Also returns the
/// key's fence.
async fn create_contender_key_if_absent(
    session: &Session,
    key: &Bytes,
    value: Bytes,
    extra_read: Option<RangeRequest>,
) -> Result<(TxnResponse, Fence), Error> {
    let put = PutRequest {
        lease: session.lease.0,
        ..PutRequest::for_key(key.clone(), value)
    };
    let absent = compare_create_revision(key.clone(), CompareResult::Equal, 0);
    let mut txn = Txn::new()
        .when(absent)
        .and_then(put)
        .or_else(RangeRequest::for_key(key.clone()));
    if let Some(extra_read) = extra_read {
        txn = txn.and_then(extra_read.clone()).or_else(extra_read);
    }
    let response = session.client.txn(&txn.build()).await?;
    let create_revision = if response.succeeded {
        response.header.as_ref().map_or(0, |header| header.revision)
    } else {
        let own = first_kv(&response, 0).ok_or(Error::Protocol(
            "the txn response lacks this session's existing lock or election key",
        ))?;
        own.create_revision
    };
    let fence = Fence {
        key: key.clone(),
        create_revision,
    };
    Ok((response, fence))
}

fn first_kv(response: &TxnResponse, operation: usize) -> Option<&KeyValue> {
    match response.responses.get(operation)?.response.as_ref()? {
        Response::ResponseRange(range) => range.kvs.first(),
        _ => None,
    }
}

/// Waits until the own key is the oldest under `prefix`, always watching the newest of its predecessors. Returns
/// the header of the read that confirms it.
async fn wait_for_turn(
    client: &Client,
    prefix: &Bytes,
    own: &Fence,
) -> Result<ResponseHeader, Error> {
    let request = RangeRequest {
        sort_order: SortOrder::Descend.into(),
        max_create_revision: own.create_revision - 1,
        ..oldest_key_request(prefix)
    };
    loop {
        let answer = client.range(&request).await?;
        let Some(older) = answer.kvs.into_iter().next() else {
            let header = read_own_key(client, own).await?;
            return header.ok_or(Error::SessionExpired);
        };
        let seen_at = answer.header.unwrap_or_default().revision;
        wait_for_deletion(client, older.key, seen_at).await?;
    }
}

/// Returns the read's header if the own key exists with its create revision. A recreated key has lost its place
/// in the queue.
async fn read_own_key(client: &Client, own: &Fence) -> Result<Option<ResponseHeader>, Error> {
    let request = RangeRequest::for_key(own.key.clone());
    let response = client.range(&request).await?;
    let is_own = |kv: &KeyValue| kv.create_revision == own.create_revision;
    let exists = response.kvs.iter().any(is_own);
    Ok(exists.then(|| response.header.unwrap_or_default()))
}

async fn wait_until_own_key_is_gone(client: &Client, own: &Fence) -> Result<(), Error> {
    while let Some(header) = read_own_key(client, own).await? {
        wait_for_deletion(client, own.key.clone(), header.revision).await?;
    }
    Ok(())
}

/// Waits until `key`, which exists at `revision`, may have been deleted. The caller reads it again.
async fn wait_for_deletion(client: &Client, key: Bytes, revision: i64) -> Result<(), Error> {
    let request = KeyRange::single(key).into_watch_request(revision);
    let mut watcher = client.watch(request).await?;
    loop {
        match watcher.next().await {
            Ok(Some(response)) if !response.events.iter().any(is_delete) => {}
            Ok(_) => return Ok(()),
            // A watch that resumes after a long wait finds its revision compacted.
            Err(Error::WatchCanceled(response)) if response.compact_revision > 0 => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

fn is_delete(event: &Event) -> bool {
    event.r#type() == EventType::Delete
}

fn contender_key_prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

fn oldest_key_request(prefix: &Bytes) -> RangeRequest {
    let range = KeyRange::prefix(prefix.clone());
    RangeRequest {
        key: range.key,
        range_end: range.range_end,
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}
