//! Benchmark workloads that grant and renew leases.

use anyhow::{Result, ensure};
use kvorum_proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
use prost::Message;

use super::{BenchWorkload, EncodedRequest, OperationProgress};
use crate::api;
use crate::endpoint::ServerEndpoint;
use crate::fields::ProtobufFields;

/// Time to live of the leases, in seconds: none expires during a run.
const TTL_SECONDS: i64 = 3600;

/// Renews leases round-robin on one stream.
pub(crate) struct KeepAliveWorkload {
    requests: Vec<(i64, Vec<u8>)>,
    next: usize,
}

impl KeepAliveWorkload {
    /// Grants `leases` leases, but at least one.
    pub(crate) fn with_new_leases(endpoint: &ServerEndpoint, leases: u64) -> Result<Self> {
        let mut requests = Vec::new();
        for _ in 0..leases.max(1) {
            let id = api::grant_lease(endpoint, TTL_SECONDS)?;
            requests.push((id, LeaseKeepAliveRequest { id }.encode_to_vec()));
        }
        Ok(Self { requests, next: 0 })
    }
}

impl BenchWorkload for KeepAliveWorkload {
    fn method_paths(&self) -> &'static [&'static str] {
        &[api::LEASE_KEEP_ALIVE]
    }

    fn is_stream(&self) -> bool {
        true
    }

    fn request_bytes_max(&self) -> usize {
        let lengths = self.requests.iter().map(|(_, request)| request.len());
        lengths.max().unwrap_or(0)
    }

    fn next_request(&mut self) -> EncodedRequest<'_> {
        let (id, message) = &self.requests[self.next];
        self.next = (self.next + 1) % self.requests.len();
        EncodedRequest {
            path: 0,
            number: *id as u64,
            message,
        }
    }

    fn check_response(&mut self, number: u64, response: &[u8]) -> Result<OperationProgress> {
        let (id, ttl) = parse_id_and_ttl(response)?;
        ensure!(
            id == number && ttl == TTL_SECONDS as u64,
            "keep-alive for lease {number:x} returned lease {id:x} with TTL {ttl} s, expected the same lease with its granted TTL"
        );
        Ok(OperationProgress::Done)
    }
}

/// Grants leases that outlive the run.
pub(crate) struct LeaseGrantWorkload(Vec<u8>);

impl LeaseGrantWorkload {
    pub(crate) fn new() -> Self {
        let request = LeaseGrantRequest {
            ttl: TTL_SECONDS,
            ..LeaseGrantRequest::default()
        };
        Self(request.encode_to_vec())
    }
}

impl BenchWorkload for LeaseGrantWorkload {
    fn method_paths(&self) -> &'static [&'static str] {
        &[api::LEASE_GRANT]
    }

    fn request_bytes_max(&self) -> usize {
        self.0.len()
    }

    fn next_request(&mut self) -> EncodedRequest<'_> {
        EncodedRequest {
            path: 0,
            number: 0,
            message: &self.0,
        }
    }

    fn check_response(&mut self, _number: u64, response: &[u8]) -> Result<OperationProgress> {
        let (id, ttl) = parse_id_and_ttl(response)?;
        ensure!(
            id != 0 && ttl == TTL_SECONDS as u64,
            "unexpected LeaseGrant response: lease {id:x} with TTL {ttl} s, expected a nonzero ID and the requested TTL"
        );
        Ok(OperationProgress::Done)
    }
}

/// Grant and keep-alive responses use the same field numbers.
fn parse_id_and_ttl(response: &[u8]) -> Result<(u64, u64)> {
    const ID: u64 = 2;
    const TTL: u64 = 3;
    let (mut id, mut ttl) = (0, 0);
    let mut fields = ProtobufFields(response);
    while let Some((field, value)) = fields.next()? {
        match field {
            ID => id = value.as_number(),
            TTL => ttl = value.as_number(),
            _ => {}
        }
    }
    Ok((id, ttl))
}
