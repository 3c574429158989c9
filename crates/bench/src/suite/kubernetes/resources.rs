//! The keys of the Kubernetes load. Heartbeats and objects are numbered from 0, in the order of their keys.

use std::ops::Range;

use anyhow::{Result, ensure};
use kvorum_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use prost::bytes::Bytes;

use super::CALL_TIMEOUT;
use crate::api;
use crate::endpoint::ServerEndpoint;
use crate::keys::{PREFIX, XorshiftRng};

const HEARTBEAT_BYTES: usize = 485;
const OBJECT_BYTES: usize = 2500;
const EVENT_BYTES: usize = 512;
/// Each node reports this often.
const HEARTBEAT_SECONDS: f64 = 10.0;
/// The default of `--max-txn-ops`.
const KEYS_PER_TXN: usize = 128;
const LOADERS: usize = 4;
const KEYS_PER_SCAN: usize = 20_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct Resources {
    pub(super) heartbeats: usize,
    pub(super) objects: usize,
    scale: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteKind {
    Heartbeat,
    Object,
    Event,
}

impl WriteKind {
    pub(super) const ALL: [Self; 3] = [Self::Heartbeat, Self::Object, Self::Event];
}

impl Resources {
    pub(super) fn at_scale(scale: f64) -> Self {
        Self {
            heartbeats: (100_000.0 * scale).ceil() as usize,
            objects: (1_000_000.0 * scale).ceil() as usize,
            scale,
        }
    }

    pub(super) fn count(self) -> usize {
        self.heartbeats + self.objects
    }

    pub(super) fn per_second(self, kind: WriteKind) -> f64 {
        match kind {
            WriteKind::Heartbeat => self.heartbeats as f64 / HEARTBEAT_SECONDS,
            WriteKind::Object => 200.0 * self.scale,
            WriteKind::Event => 100.0 * self.scale,
        }
    }

    pub(super) fn writes_per_second(self) -> f64 {
        WriteKind::ALL.map(|it| self.per_second(it)).iter().sum()
    }

    /// The key that the write with this sequence number changes. Events have new keys, numbered after all others.
    pub(super) fn number_of(self, kind: WriteKind, sequence: usize) -> usize {
        /// A prime, so that its multiples visit all keys in a scattered order.
        const STRIDE: usize = 7919;
        match kind {
            WriteKind::Heartbeat => sequence * STRIDE % self.heartbeats,
            WriteKind::Object => self.heartbeats + sequence * STRIDE % self.objects,
            WriteKind::Event => self.count() + sequence,
        }
    }

    fn name_and_value_bytes(self, number: usize) -> (&'static str, usize) {
        if number < self.heartbeats {
            ("leases/kube-node-lease/node", HEARTBEAT_BYTES)
        } else if number < self.count() {
            ("pods/default/deployment-7d9f8b6c5", OBJECT_BYTES)
        } else {
            ("reports/default/event", EVENT_BYTES)
        }
    }

    fn key(self, number: usize) -> Bytes {
        let (name, _) = self.name_and_value_bytes(number);
        format!("{PREFIX}{name}-{number:010}").into()
    }

    fn put(self, number: usize, lease: i64, rng: &mut XorshiftRng) -> RequestOp {
        let (_, length) = self.name_and_value_bytes(number);
        let mut value = Vec::with_capacity(length + size_of::<u64>());
        while value.len() < length {
            value.extend(rng.next_below(u64::MAX).to_le_bytes());
        }
        value.truncate(length);
        RequestOp {
            request: Some(Request::RequestPut(PutRequest {
                key: self.key(number),
                value: value.into(),
                lease,
                ..PutRequest::default()
            })),
        }
    }

    /// Writes as an API server does: only if the key is still at `revision`, and otherwise reads it.
    pub(super) fn compare_and_put(
        self,
        number: usize,
        revision: i64,
        lease: i64,
        rng: &mut XorshiftRng,
    ) -> TxnRequest {
        let get = Request::RequestRange(RangeRequest {
            key: self.key(number),
            ..RangeRequest::default()
        });
        TxnRequest {
            compare: vec![Compare {
                result: CompareResult::Equal.into(),
                target: CompareTarget::Mod.into(),
                key: self.key(number),
                target_union: Some(TargetUnion::ModRevision(revision)),
                ..Compare::default()
            }],
            success: vec![self.put(number, lease, rng)],
            failure: vec![RequestOp { request: Some(get) }],
        }
    }

    /// Writes all keys, and gives them a past in which they have outlived compactions, as in any real cluster.
    pub(super) fn create(self, endpoint: &ServerEndpoint) -> Result<()> {
        std::thread::scope(|scope| {
            let loaders = (0..LOADERS).map(|it| scope.spawn(move || self.load(endpoint, it)));
            Vec::from_iter(loaders)
                .into_iter()
                .try_for_each(super::join)
        })?;
        let (_, revision) = api::key_count_and_revision(endpoint)?;
        api::compact(endpoint, revision - 1, true)?;
        api::compact(endpoint, revision, true)
    }

    fn load(self, endpoint: &ServerEndpoint, loader: usize) -> Result<()> {
        let mut rng = XorshiftRng::new(1 + loader as u64);
        for first in (loader * KEYS_PER_TXN..self.count()).step_by(LOADERS * KEYS_PER_TXN) {
            let numbers = first..self.count().min(first + KEYS_PER_TXN);
            let txn = TxnRequest {
                success: numbers.map(|it| self.put(it, 0, &mut rng)).collect(),
                ..TxnRequest::default()
            };
            api::call_unary::<TxnResponse>(endpoint, api::TXN, &txn, CALL_TIMEOUT)?;
        }
        Ok(())
    }

    /// Asks for the first `limit` of these keys, at `revision` or with 0 at the newest.
    pub(super) fn page_request(
        self,
        numbers: &Range<usize>,
        limit: usize,
        revision: i64,
    ) -> RangeRequest {
        RangeRequest {
            key: self.key(numbers.start),
            range_end: self.key(numbers.end),
            limit: limit as i64,
            revision,
            ..RangeRequest::default()
        }
    }

    pub(super) fn check_page(
        self,
        numbers: &Range<usize>,
        request: &RangeRequest,
        page: &RangeResponse,
    ) -> Result<()> {
        let expected = numbers.len().min(request.limit as usize);
        ensure!(
            page.kvs.len() == expected && page.count == numbers.len() as i64,
            "a page has {} of {} keys, expected {expected} of {}",
            page.kvs.len(),
            page.count,
            numbers.len()
        );
        for (number, found) in numbers.clone().zip(&page.kvs) {
            let (_, length) = self.name_and_value_bytes(number);
            ensure!(
                found.key == self.key(number) && (request.keys_only || found.value.len() == length),
                "a page has a wrong key or value in place of {:?}",
                self.key(number)
            );
        }
        Ok(())
    }

    /// The revision at which each heartbeat and object was last changed.
    pub(super) fn read_revisions(self, endpoint: &ServerEndpoint) -> Result<Vec<i64>> {
        let mut revisions = Vec::with_capacity(self.count());
        for first in (0..self.count()).step_by(KEYS_PER_SCAN) {
            let numbers = first..self.count().min(first + KEYS_PER_SCAN);
            let request = RangeRequest {
                keys_only: true,
                ..self.page_request(&numbers, KEYS_PER_SCAN, 0)
            };
            let page = api::call_unary(endpoint, api::RANGE, &request, api::LONG_CALL_TIMEOUT)?;
            self.check_page(&numbers, &request, &page)?;
            revisions.extend(page.kvs.iter().map(|it| it.mod_revision));
        }
        Ok(revisions)
    }
}

#[cfg(test)]
mod tests {
    use super::Resources;

    #[test]
    fn keys_sort_by_number() {
        let resources = Resources::at_scale(0.001);
        assert!(
            (0..resources.count() + 10)
                .map(|it| resources.key(it))
                .is_sorted()
        );
    }
}
