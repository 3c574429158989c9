//! A worker that sends random requests and records their outcomes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::response_op::Response;
use kvorum_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, Compare, DeleteRangeRequest, LeaseGrantRequest,
    LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest,
    LeaseRevokeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    ResponseHeader, TxnRequest, TxnResponse,
};
use tokio::time::timeout;

use super::load::{SharedWorkloadState, WorkloadValueSize, connect_to_any_member};
use super::{CasCondition, KeepAliveOutcome, PutOrDelete, RecordedOperation};
use crate::grpc::{RawGrpcConnection, RawGrpcError};
use crate::rng::TestRng;

/// Number of keys that only one worker writes. Two more keys are shared by all workers.
const KEYS: u64 = 6;
/// Number of keys per short-TTL lease, and of keys shared by a worker's long-TTL leases.
const LEASED_KEYS: u64 = 3;
/// The substring that identifies keys attached to short-TTL leases.
const SHORT_KEYS: &str = "/short-";
/// Maximum number of leases per worker.
const LEASES_MAX: usize = 4;
/// Average number of keep-alives before a lease is abandoned, so that short leases span several TTLs.
const KEEP_ALIVES_PER_END: u64 = 40;
/// TTL of leases that get revoked. Longer than any test.
const LONG_TTL: Duration = Duration::from_secs(1_000_000);
/// TTL of leases that are left to expire. The server's minimum.
pub(super) const SHORT_TTL: Duration = Duration::from_secs(2);
/// How far behind the watcher compaction stays, in revisions.
const KEPT_REVISIONS: i64 = 100;
/// The size to which a value is padded, by the suffix of its key.
const PADDED_SIZES: [(&str, usize); 2] = [("/medium", 32 << 10), ("/large", 1 << 20)];
/// Separates a value from its padding.
const FILL_MARK: char = '|';
const FILL: u8 = b'.';
const LEASE_NOT_FOUND: &str = "requested lease not found";
/// The range of the recorded keys.
pub(super) const FIRST_KEY: Bytes = Bytes::from_static(b"\0");
pub(super) const RANGE_END: Bytes = Bytes::from_static(super::UNRECORDED_PREFIX.as_bytes());

#[derive(Clone, Copy, PartialEq)]
struct GrantedLease {
    id: i64,
    short: bool,
}

pub(super) struct RecordingWorker {
    id: u64,
    rng: TestRng,
    /// The value size. Only used by workers that write large values.
    size: WorkloadValueSize,
    shared: Arc<SharedWorkloadState>,
    operations: Vec<RecordedOperation>,
    leases: Vec<GrantedLease>,
    /// The last mod revision that this worker saw for each shared key.
    changed_at: BTreeMap<String, i64>,
    /// Request counter, which makes values and lease IDs unique.
    count: u64,
}

impl RecordingWorker {
    /// The first [`SharedWorkloadState::workers`] workers send a mix of requests; the rest write large values.
    pub(super) fn new(
        id: u64,
        seed: u64,
        size: WorkloadValueSize,
        shared: Arc<SharedWorkloadState>,
    ) -> Self {
        let dice = TestRng::new(seed.wrapping_mul(1_000) + id);
        Self {
            id,
            rng: dice,
            size,
            shared,
            operations: Vec::new(),
            leases: Vec::new(),
            changed_at: BTreeMap::new(),
            count: 0,
        }
    }

    pub(super) async fn run_until_stopped(mut self) -> Vec<RecordedOperation> {
        let shared = Arc::clone(&self.shared);
        let mut index = self.id as usize;
        while let Some(connection) = connect_to_any_member(&mut index, &shared).await {
            let mut ticker = shared.request_ticker();
            while !shared.stop.load(Ordering::Relaxed) {
                if !shared.is_below_target_write_rate() {
                    ticker.tick().await;
                }
                // If the request fails or times out, its outcome stays unknown. Continue on the next member.
                let Ok(Ok(())) = timeout(
                    shared.request_timeout,
                    self.send_random_request(&connection),
                )
                .await
                else {
                    index += 1;
                    break;
                };
                shared.answered.fetch_add(1, Ordering::Relaxed);
            }
        }
        self.operations
    }

    async fn send_random_request(
        &mut self,
        connection: &RawGrpcConnection,
    ) -> Result<(), RawGrpcError> {
        self.count += 1;
        if self.id >= self.shared.workers {
            return self.put_and_maybe_delete_large_value(connection).await;
        }
        match self.rng.random_below(24) {
            19..23 if self.shared.uses_leases.load(Ordering::Relaxed) => {
                self.send_random_lease_request(connection).await
            }
            0..12 | 19..23 => {
                let change = self.generate_random_put();
                self.send_put(connection, change).await.map(|_| ())
            }
            12..14 => self.send_put_and_delete_txns(connection).await,
            14..16 => self.send_compare_and_swap(connection).await,
            16..19 => {
                let linearizable = !self.rng.once_in(3);
                let floor = linearizable.then(|| self.shared.highest_revision());
                let read = read_all_keys(connection, floor).await?;
                if let RecordedOperation::Read { revision, .. } = read {
                    self.shared.observe_revision(revision);
                }
                self.operations.push(read);
                Ok(())
            }
            _ => self.compact_watched_history(connection).await,
        }
    }

    fn unique_value(&self) -> String {
        format!("{}-{}", self.id, self.count)
    }

    /// Generates a put of a unique value to a private, shared or leased key.
    fn generate_random_put(&mut self) -> PutOrDelete {
        let value = Some(self.unique_value());
        if let Some(lease) = self.pick_lease().filter(|_| self.rng.once_in(3)) {
            return self.generate_put_for_lease(lease, value);
        }
        let number = self.rng.random_below(KEYS + 2);
        let owner = if number < KEYS {
            self.id
        } else {
            self.shared.workers
        };
        PutOrDelete {
            key: format!("{owner}/{number}"),
            value,
            lease: 0,
        }
    }

    /// Generates a put to one of a lease's keys. Short leases have dedicated keys, which would otherwise be
    /// reassigned before they expire. Keys of long leases move between leases and are sometimes detached.
    fn generate_put_for_lease(
        &mut self,
        lease: GrantedLease,
        value: Option<String>,
    ) -> PutOrDelete {
        let number = self.rng.random_below(LEASED_KEYS);
        let GrantedLease { id, short } = lease;
        let (key, lease) = match short {
            true => (format!("{}{SHORT_KEYS}{id}-{number}", self.id), id),
            false => {
                let detached = self.rng.once_in(5);
                let lease = if detached { 0 } else { id };
                (format!("{}/long-{number}", self.id), lease)
            }
        };
        PutOrDelete { key, value, lease }
    }

    fn pick_lease(&mut self) -> Option<GrantedLease> {
        (!self.leases.is_empty()).then(|| self.rng.pick(&self.leases))
    }

    async fn send_put(
        &mut self,
        connection: &RawGrpcConnection,
        change: PutOrDelete,
    ) -> Result<bool, RawGrpcError> {
        let request = put_request(&change);
        self.send_and_record_write(None, vec![change], async {
            let response: PutResponse = connection.call("etcdserverpb.KV/Put", &request).await?;
            Ok(response.header)
        })
        .await
    }

    /// Records the write before sending it, in case no response arrives. Returns `false` if it was rejected
    /// because its lease no longer exists.
    async fn send_and_record_write(
        &mut self,
        condition: Option<CasCondition>,
        changes: Vec<PutOrDelete>,
        call: impl Future<Output = Result<Option<ResponseHeader>, RawGrpcError>>,
    ) -> Result<bool, RawGrpcError> {
        let at = self.operations.len();
        let sent = self.shared.elapsed();
        let floor = self.shared.highest_revision();
        self.operations.push(RecordedOperation::Write {
            condition: condition.clone(),
            changes: changes.clone(),
            floor,
            revision: None,
        });
        let header = match call.await {
            Err(RawGrpcError::Status { message, .. }) if message.contains(LEASE_NOT_FOUND) => {
                let lease = changes.iter().find(|change| change.lease != 0);
                self.record_lease_not_found(lease.map_or(0, |change| change.lease), sent);
                return Ok(false);
            }
            response => response?,
        };
        let revision = header.map(|header| header.revision);
        self.shared.observe_revision(revision.unwrap_or_default());
        self.operations[at] = RecordedOperation::Write {
            condition,
            changes,
            floor,
            revision,
        };
        self.shared.record_acknowledged_write();
        Ok(true)
    }

    /// Sends a transaction with two puts, then one that deletes the second key. That key is unique, because
    /// deleting a missing key produces no event and an earlier unacknowledged transaction may still be
    /// applied.
    async fn send_put_and_delete_txns(
        &mut self,
        connection: &RawGrpcConnection,
    ) -> Result<(), RawGrpcError> {
        let first = self.generate_random_put();
        let pair = PutOrDelete {
            key: format!("{}/pair-{}", self.id, self.count),
            value: first.value.clone(),
            lease: 0,
        };
        if self.send_txn(connection, vec![first, pair.clone()]).await? {
            self.count += 1;
            let changes = vec![self.generate_random_put(), delete_same_key(&pair)];
            self.send_txn(connection, changes).await?;
        }
        Ok(())
    }

    /// Updates a shared key if it is unchanged since this worker last saw it.
    async fn send_compare_and_swap(
        &mut self,
        connection: &RawGrpcConnection,
    ) -> Result<(), RawGrpcError> {
        let number = KEYS + self.rng.random_below(2);
        let key = format!("{}/{number}", self.shared.workers);
        let changed_at = self.changed_at.get(&key).copied().unwrap_or_default();
        let change = PutOrDelete {
            key: key.clone(),
            value: Some(self.unique_value()),
            lease: 0,
        };
        let condition = CasCondition {
            key: key.clone(),
            changed_at,
        };
        let request = compare_and_swap_request(&change, changed_at);
        let floor = self.shared.highest_revision();
        let at = self.operations.len();
        let mut found = None;
        let call = async {
            let response: TxnResponse = connection.call("etcdserverpb.KV/Txn", &request).await?;
            if !response.succeeded {
                found = Some(mod_revision_from_failed_cas(&response));
            }
            Ok(response.header)
        };
        self.send_and_record_write(Some(condition.clone()), vec![change], call)
            .await?;
        let RecordedOperation::Write {
            revision: Some(revision),
            ..
        } = self.operations[at]
        else {
            return Ok(());
        };
        if found.is_some() {
            self.operations[at] = RecordedOperation::FailedCas {
                condition,
                floor,
                revision,
            };
        }
        self.changed_at.insert(key, found.unwrap_or(revision));
        Ok(())
    }

    async fn send_txn(
        &mut self,
        connection: &RawGrpcConnection,
        changes: Vec<PutOrDelete>,
    ) -> Result<bool, RawGrpcError> {
        let operation = |change: &PutOrDelete| match change.value {
            Some(_) => Request::RequestPut(put_request(change)),
            None => Request::RequestDeleteRange(DeleteRangeRequest {
                key: change.key.clone().into(),
                ..DeleteRangeRequest::default()
            }),
        };
        let operations = changes.iter().map(|change| RequestOp {
            request: Some(operation(change)),
        });
        let request = TxnRequest {
            success: operations.collect(),
            ..TxnRequest::default()
        };
        self.send_and_record_write(None, changes, async {
            let response: TxnResponse = connection.call("etcdserverpb.KV/Txn", &request).await?;
            Ok(response.header)
        })
        .await
    }

    fn large_key_suffix(&self) -> &'static str {
        match self.size {
            WorkloadValueSize::Small | WorkloadValueSize::Medium => "medium",
            WorkloadValueSize::Large => "large",
        }
    }

    /// Overwrites the worker's large value, and sometimes deletes it in a transaction with a small put.
    async fn put_and_maybe_delete_large_value(
        &mut self,
        connection: &RawGrpcConnection,
    ) -> Result<(), RawGrpcError> {
        let large = PutOrDelete {
            key: format!("{}/{}", self.id, self.large_key_suffix()),
            value: Some(self.unique_value()),
            lease: 0,
        };
        self.send_put(connection, large.clone()).await?;
        if self.rng.once_in(4) {
            self.count += 1;
            let changes = vec![self.generate_random_put(), delete_same_key(&large)];
            self.send_txn(connection, changes).await?;
        }
        Ok(())
    }

    /// Grants, renews or abandons a lease. Abandoned short leases expire; long ones are revoked.
    async fn send_random_lease_request(
        &mut self,
        connection: &RawGrpcConnection,
    ) -> Result<(), RawGrpcError> {
        let Some(lease) = self.pick_lease() else {
            return self.grant_lease(connection).await;
        };
        match self.rng.random_below(KEEP_ALIVES_PER_END) {
            0 => {
                self.leases.retain(|other| *other != lease);
                if lease.short {
                    return Ok(());
                }
                self.revoke_lease(connection, lease.id).await
            }
            1..4 if self.leases.len() < LEASES_MAX => self.grant_lease(connection).await,
            _ => self.renew_lease(connection, lease.id).await,
        }
    }

    async fn grant_lease(&mut self, connection: &RawGrpcConnection) -> Result<(), RawGrpcError> {
        let lease = (self.id + 1 + self.count * self.shared.workers) as i64;
        let short = self.rng.once_in(2);
        let ttl = if short { SHORT_TTL } else { LONG_TTL };
        let at = self.operations.len();
        let sent = self.shared.elapsed();
        let ttl_unknown = RecordedOperation::Grant {
            lease,
            sent,
            ttl: None,
        };
        self.operations.push(ttl_unknown);
        let request = LeaseGrantRequest {
            ttl: ttl.as_secs() as i64,
            id: lease,
        };
        let response: LeaseGrantResponse = connection
            .call("etcdserverpb.Lease/LeaseGrant", &request)
            .await?;
        self.leases.push(GrantedLease { id: lease, short });
        let ttl = Some(Duration::from_secs(response.ttl as u64));
        self.operations[at] = RecordedOperation::Grant { lease, sent, ttl };
        Ok(())
    }

    async fn renew_lease(
        &mut self,
        connection: &RawGrpcConnection,
        lease: i64,
    ) -> Result<(), RawGrpcError> {
        let at = self.operations.len();
        let sent = self.shared.elapsed();
        let renewal = |got, answer| RecordedOperation::Renew {
            lease,
            sent,
            completed: got,
            outcome: answer,
        };
        self.operations
            .push(renewal(sent, KeepAliveOutcome::Unknown));
        let answer = send_keep_alive(connection, lease).await;
        let result = *answer.as_ref().unwrap_or(&KeepAliveOutcome::Unknown);
        self.operations[at] = renewal(self.shared.elapsed(), result);
        if result == KeepAliveOutcome::Gone {
            self.leases.retain(|other| other.id != lease);
        }
        answer.map(|_| ())
    }

    /// Records that the server reported a lease as not found. The checker decides whether it was allowed to
    /// be gone.
    fn record_lease_not_found(&mut self, lease: i64, sent: Duration) {
        self.leases.retain(|other| other.id != lease);
        self.operations.push(RecordedOperation::Renew {
            lease,
            sent,
            completed: self.shared.elapsed(),
            outcome: KeepAliveOutcome::Gone,
        });
    }

    /// Revokes a lease, and sometimes follows up with a keep-alive, which must fail.
    async fn revoke_lease(
        &mut self,
        connection: &RawGrpcConnection,
        lease: i64,
    ) -> Result<(), RawGrpcError> {
        let at = self.operations.len();
        self.operations.push(RecordedOperation::Revoke {
            lease,
            revision: None,
        });
        let request = LeaseRevokeRequest { id: lease };
        let response: LeaseRevokeResponse = connection
            .call("etcdserverpb.Lease/LeaseRevoke", &request)
            .await?;
        let revision = response.header.map(|header| header.revision);
        self.operations[at] = RecordedOperation::Revoke { lease, revision };
        if self.rng.once_in(3) {
            self.renew_lease(connection, lease).await?;
        }
        Ok(())
    }

    /// Compacts revisions that the watchers have passed. Error statuses are ignored, because another worker
    /// may have compacted first.
    async fn compact_watched_history(
        &mut self,
        connection: &RawGrpcConnection,
    ) -> Result<(), RawGrpcError> {
        let revision = self.shared.slowest_watcher_revision() - KEPT_REVISIONS;
        let request = CompactionRequest {
            revision,
            physical: self.rng.once_in(2),
        };
        let response: Result<CompactionResponse, RawGrpcError> =
            connection.call("etcdserverpb.KV/Compact", &request).await;
        match response {
            Err(RawGrpcError::Transport(text)) => Err(RawGrpcError::Transport(text)),
            _ => Ok(()),
        }
    }
}

async fn send_keep_alive(
    connection: &RawGrpcConnection,
    lease: i64,
) -> Result<KeepAliveOutcome, RawGrpcError> {
    let request = LeaseKeepAliveRequest { id: lease };
    let mut stream = connection
        .open_stream("etcdserverpb.Lease/LeaseKeepAlive", &request)
        .await?;
    let response = stream.next::<LeaseKeepAliveResponse>().await?;
    let none = || RawGrpcError::Transport("keep-alive stream closed without a response".to_owned());
    let ttl = response.ok_or_else(none)?.ttl;
    stream.close_send()?;
    Ok(match u64::try_from(ttl) {
        Ok(ttl) if ttl > 0 => KeepAliveOutcome::Alive(Duration::from_secs(ttl)),
        _ => KeepAliveOutcome::Gone,
    })
}

/// Whether only the expiry of a lease deletes this key.
pub(super) fn is_short_lease_key(key: &str) -> bool {
    key.contains(SHORT_KEYS)
}

fn delete_same_key(change: &PutOrDelete) -> PutOrDelete {
    PutOrDelete {
        key: change.key.clone(),
        value: None,
        lease: 0,
    }
}

fn put_request(change: &PutOrDelete) -> PutRequest {
    let mut value = change.value.clone().unwrap_or_default().into_bytes();
    let filled = PADDED_SIZES
        .iter()
        .find(|(end, _)| change.key.ends_with(end));
    if let Some((_, bytes)) = filled {
        value.push(FILL_MARK as u8);
        value.resize(*bytes, FILL);
    }
    PutRequest {
        key: change.key.clone().into(),
        value: value.into(),
        lease: change.lease,
        ..PutRequest::default()
    }
}

/// Converts a key or value to a string without its size padding. Corrupt padding yields a value that matches
/// no write.
pub(super) fn strip_padding(bytes: &Bytes) -> String {
    let text = String::from_utf8_lossy(bytes);
    match text.split_once(FILL_MARK) {
        None => text.into_owned(),
        Some((value, filling))
            if PADDED_SIZES
                .iter()
                .any(|(_, length)| *length == bytes.len())
                && filling.bytes().all(|byte| byte == FILL) =>
        {
            value.to_owned()
        }
        Some((value, _)) => format!("value {value} with corrupt padding ({} bytes)", bytes.len()),
    }
}

/// Reads all keys. The read is serializable if `floor` is `None`, and otherwise linearizable.
pub(super) async fn read_all_keys(
    connection: &RawGrpcConnection,
    floor: Option<i64>,
) -> Result<RecordedOperation, RawGrpcError> {
    let all = RangeRequest {
        key: FIRST_KEY,
        range_end: RANGE_END,
        serializable: floor.is_none(),
        ..RangeRequest::default()
    };
    let response: RangeResponse = connection.call("etcdserverpb.KV/Range", &all).await?;
    let pairs = response.kvs.iter().map(|pair| {
        (
            strip_padding(&pair.key),
            (strip_padding(&pair.value), pair.lease),
        )
    });
    let state: BTreeMap<_, _> = pairs.collect();
    let revision = response.header.map_or(0, |header| header.revision);
    Ok(RecordedOperation::Read {
        revision,
        floor,
        state,
    })
}

/// Builds a transaction that puts the key if its mod revision is `changed_at`, and reads it otherwise.
fn compare_and_swap_request(change: &PutOrDelete, changed_at: i64) -> TxnRequest {
    let compare = Compare {
        key: change.key.clone().into(),
        target: CompareTarget::Mod.into(),
        result: CompareResult::Equal.into(),
        target_union: Some(TargetUnion::ModRevision(changed_at)),
        ..Compare::default()
    };
    let read = RangeRequest {
        key: change.key.clone().into(),
        ..RangeRequest::default()
    };
    let operation = |request| RequestOp {
        request: Some(request),
    };
    TxnRequest {
        compare: vec![compare],
        success: vec![operation(Request::RequestPut(put_request(change)))],
        failure: vec![operation(Request::RequestRange(read))],
    }
}

/// Returns the key's mod revision, or 0 if the key does not exist.
fn mod_revision_from_failed_cas(response: &TxnResponse) -> i64 {
    let read = response
        .responses
        .first()
        .and_then(|one| one.response.as_ref());
    match read {
        Some(Response::ResponseRange(range)) => {
            range.kvs.first().map_or(0, |pair| pair.mod_revision)
        }
        _ => 0,
    }
}
