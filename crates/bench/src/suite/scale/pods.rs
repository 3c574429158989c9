//! Keys that are named like Kubernetes pods, and the loads that write them.

use std::io::Write as _;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::{Result, ensure};
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, PutResponse, RequestOp, TxnRequest, TxnResponse,
};
use prost::Message;
use prost::bytes::Bytes;

use crate::api;
use crate::drive::{LoadDriver, RequestPacing, StopCondition};
use crate::endpoint::ServerEndpoint;
use crate::keys::{PREFIX, XorshiftRng};
use crate::workload::{BenchWorkload, EncodedRequest, OperationProgress};

pub(super) const KEY_BYTES: usize = 64;
pub(super) const VALUE_BYTES: usize = 64;
/// Upper bound on one encoded put.
const PUT_BYTES_MAX: usize = KEY_BYTES + VALUE_BYTES + 16;

pub(crate) const TXN_OPERATIONS: usize = 1000;
/// Enough to apply some transactions while others are synced.
const TXNS_IN_FLIGHT: usize = 8;
const PUTS_IN_FLIGHT: usize = 10_000;

/// This many consecutive keys go to the same random namespace, in random order. The index's leaves split as they
/// would with 1, but loading copies far fewer nodes.
const NAMESPACE_BURST_KEYS: u64 = 1000;
const NAMESPACES: u64 = 4096;
const DEPLOYMENTS_PER_NAMESPACE: u64 = 256;

pub(crate) fn put(number: u64) -> Request {
    Request::RequestPut(put_request(number))
}

pub(super) fn delete(number: u64) -> Request {
    Request::RequestDeleteRange(DeleteRangeRequest {
        key: pod_key(number),
        ..DeleteRangeRequest::default()
    })
}

/// Applies `operation` to the keys with these numbers, which must be distinct.
pub(crate) fn write_in_bulk(
    endpoint: &ServerEndpoint,
    numbers: impl Iterator<Item = u64> + Clone + Send + 'static,
    operation: fn(u64) -> Request,
) -> Result<()> {
    let txns = numbers.clone().count().div_ceil(TXN_OPERATIONS) as u64;
    let workload: Box<dyn BenchWorkload> = Box::new(BulkWorkload {
        operations: numbers.map(operation),
        message: Vec::new(),
    });
    LoadDriver::open(
        vec![(endpoint, workload)],
        TXNS_IN_FLIGHT,
        RequestPacing::Closed,
    )?
    .run(StopCondition::Count(txns), &AtomicU64::new(0))?;
    Ok(())
}

/// Connects a load that overwrites a random one of the first `keys` keys once per `interval`.
pub(super) fn connect_random_puts(
    endpoint: &ServerEndpoint,
    keys: u64,
    interval: Duration,
) -> Result<LoadDriver> {
    // The revision differs for each load, so none finds its keys cached by an earlier one.
    let (_, revision) = api::key_count_and_revision(endpoint)?;
    let workload: Box<dyn BenchWorkload> = Box::new(RandomPutWorkload {
        keys,
        rng: XorshiftRng::new(revision as u64),
        message: Vec::new(),
    });
    LoadDriver::open(
        vec![(endpoint, workload)],
        PUTS_IN_FLIGHT,
        RequestPacing::Open(interval),
    )
}

struct BulkWorkload<I> {
    operations: I,
    message: Vec<u8>,
}

impl<I: Iterator<Item = Request> + Send> BenchWorkload for BulkWorkload<I> {
    fn method_paths(&self) -> &'static [&'static str] {
        &[api::TXN]
    }

    fn request_bytes_max(&self) -> usize {
        TXN_OPERATIONS * PUT_BYTES_MAX
    }

    fn next_request(&mut self) -> EncodedRequest<'_> {
        let operations = self.operations.by_ref().take(TXN_OPERATIONS);
        let txn = TxnRequest {
            success: operations
                .map(|it| RequestOp { request: Some(it) })
                .collect(),
            ..TxnRequest::default()
        };
        self.message = txn.encode_to_vec();
        EncodedRequest {
            path: 0,
            number: txn.success.len() as u64,
            message: &self.message,
        }
    }

    fn check_response(&mut self, operations: u64, response: &[u8]) -> Result<OperationProgress> {
        let responses = TxnResponse::decode(response)?.responses.len() as u64;
        ensure!(
            responses == operations,
            "a transaction of {operations} operations got {responses} responses"
        );
        Ok(OperationProgress::Done)
    }
}

struct RandomPutWorkload {
    keys: u64,
    rng: XorshiftRng,
    message: Vec<u8>,
}

impl BenchWorkload for RandomPutWorkload {
    fn method_paths(&self) -> &'static [&'static str] {
        &[api::PUT]
    }

    fn request_bytes_max(&self) -> usize {
        PUT_BYTES_MAX
    }

    fn next_request(&mut self) -> EncodedRequest<'_> {
        let number = self.rng.next_below(self.keys);
        self.message = put_request(number).encode_to_vec();
        EncodedRequest {
            path: 0,
            number,
            message: &self.message,
        }
    }

    fn check_response(&mut self, _number: u64, response: &[u8]) -> Result<OperationProgress> {
        let header = PutResponse::decode(response)?.header;
        ensure!(header.is_some(), "the response to a put has no header");
        Ok(OperationProgress::Done)
    }
}

fn put_request(number: u64) -> PutRequest {
    PutRequest {
        key: pod_key(number),
        value: Bytes::from_static(&[b'v'; VALUE_BYTES]),
        ..PutRequest::default()
    }
}

fn pod_key(number: u64) -> Bytes {
    let pod = scramble(number);
    let namespace = scramble(number / NAMESPACE_BURST_KEYS) % NAMESPACES;
    let deployment = pod % DEPLOYMENTS_PER_NAMESPACE;
    let replica_set = scramble(namespace * DEPLOYMENTS_PER_NAMESPACE + deployment) >> 8;
    let mut key = Vec::with_capacity(KEY_BYTES);
    write!(
        key,
        "{PREFIX}pods/namespace-{namespace:04}/deployment-{deployment:02x}-{replica_set:010x}-{pod:012x}"
    )
    .expect("writing to a vector does not fail");
    key.into()
}

/// Permutes the 48-bit numbers. Each step can be undone, so no two keys collide.
fn scramble(mut number: u64) -> u64 {
    for _ in 0..3 {
        number = number.wrapping_mul(0x9e37_79b9_7f4b) % (1 << 48);
        number ^= number >> 24;
    }
    number
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{KEY_BYTES, pod_key};

    #[test]
    fn pod_keys_are_distinct_unordered_and_equally_long() {
        let numbers = (0..10_000).chain(49_990_000..50_000_000);
        let keys: Vec<_> = numbers.map(pod_key).collect();
        assert!(keys.iter().all(|key| key.len() == KEY_BYTES));
        assert_eq!(BTreeSet::from_iter(&keys).len(), keys.len());
        let ascents = keys.windows(2).filter(|pair| pair[0] < pair[1]).count();
        assert!((9_500..10_500).contains(&ascents), "{ascents}");
    }
}
