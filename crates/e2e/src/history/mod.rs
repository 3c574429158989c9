//! Differential testing: runs random request histories on two servers and compares the results.
//!
//! A history is a list of [`HistoryRequest`]s generated from a seed. Responses must match byte for byte, except for the
//! cluster ID, member ID and Raft term in the header. So must errors, the store's hash and all events since
//! the compacted revision. A failing history is shrunk before it is reported.

mod generate;
mod listed_leases;
mod responses;

use std::fmt;

use anyhow::{Context as _, Result};
use kvorum_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest, LeaseLeasesRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, TxnRequest,
};
use prost::Message as _;

use crate::grpc::{RawGrpcConnection, block_on};
use crate::peers::ServerUnderTest;
use crate::server::SingleMemberServer;

pub use generate::generate_history;
use responses::read_all_events;

const SHRINK_RUNS_MAX: usize = 60;

/// One request of a generated history.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "variants are named after their requests")]
pub enum HistoryRequest {
    Range(RangeRequest),
    RangeStream(RangeRequest),
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(CompactionRequest),
    Grant(LeaseGrantRequest),
    Revoke(LeaseRevokeRequest),
    TimeToLive(LeaseTimeToLiveRequest),
    Leases(LeaseLeasesRequest),
    HashKv(HashKvRequest),
}

impl HistoryRequest {
    fn grpc_method(&self) -> &'static str {
        match self {
            HistoryRequest::Range(_) => "etcdserverpb.KV/Range",
            HistoryRequest::RangeStream(_) => "etcdserverpb.KV/RangeStream",
            HistoryRequest::Put(_) => "etcdserverpb.KV/Put",
            HistoryRequest::Delete(_) => "etcdserverpb.KV/DeleteRange",
            HistoryRequest::Txn(_) => "etcdserverpb.KV/Txn",
            HistoryRequest::Compact(_) => "etcdserverpb.KV/Compact",
            HistoryRequest::Grant(_) => "etcdserverpb.Lease/LeaseGrant",
            HistoryRequest::Revoke(_) => "etcdserverpb.Lease/LeaseRevoke",
            HistoryRequest::TimeToLive(_) => "etcdserverpb.Lease/LeaseTimeToLive",
            HistoryRequest::Leases(_) => "etcdserverpb.Lease/LeaseLeases",
            HistoryRequest::HashKv(_) => "etcdserverpb.Maintenance/HashKV",
        }
    }

    fn encode_request(&self) -> Vec<u8> {
        match self {
            HistoryRequest::Range(request) | HistoryRequest::RangeStream(request) => {
                request.encode_to_vec()
            }
            HistoryRequest::Put(request) => request.encode_to_vec(),
            HistoryRequest::Delete(request) => request.encode_to_vec(),
            HistoryRequest::Txn(request) => request.encode_to_vec(),
            HistoryRequest::Compact(request) => request.encode_to_vec(),
            HistoryRequest::Grant(request) => request.encode_to_vec(),
            HistoryRequest::Revoke(request) => request.encode_to_vec(),
            HistoryRequest::TimeToLive(request) => request.encode_to_vec(),
            HistoryRequest::Leases(request) => request.encode_to_vec(),
            HistoryRequest::HashKv(request) => request.encode_to_vec(),
        }
    }
}

/// A case in which the two servers responded differently.
pub struct ResponseMismatch {
    /// The requests up to and including the one to which the servers responded differently.
    pub steps: Vec<HistoryRequest>,
    /// The first server's response.
    pub first: String,
    /// The second server's response.
    pub second: String,
}

impl fmt::Display for ResponseMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for step in &self.steps {
            writeln!(f, "  {step:?}")?;
        }
        write!(
            f,
            "first server: {}\nsecond server: {}",
            self.first, self.second
        )
    }
}

/// One of the two servers to compare. It always starts with an empty data directory.
#[derive(Clone, Copy)]
pub struct ServerToCompare<'a> {
    /// The server implementation to run.
    pub subject: ServerUnderTest,
    /// Additional server flags.
    pub flags: &'a [&'a str],
}

impl ServerToCompare<'_> {
    fn start(&self) -> Option<SingleMemberServer> {
        SingleMemberServer::start(self.subject, &[&["--unsafe-no-fsync"], self.flags].concat())
    }
}

/// Runs a request history on both servers and returns the first response mismatch, with the history
/// minimized. The outer `None` means that a binary is unavailable.
///
/// # Errors
/// A server is unreachable.
pub fn find_minimal_mismatch(
    sides: [ServerToCompare<'_>; 2],
    steps: &[HistoryRequest],
) -> Result<Option<Option<ResponseMismatch>>> {
    let Some(first) = compare_on_fresh_servers(sides, steps)? else {
        return Ok(None);
    };
    let Some(difference) = first else {
        return Ok(Some(None));
    };
    shrink_history(sides, difference).map(|shortest| Some(Some(shortest)))
}

/// Minimizes a failing history: removes ever smaller runs of requests while the servers still respond
/// differently.
fn shrink_history(
    sides: [ServerToCompare<'_>; 2],
    mut found: ResponseMismatch,
) -> Result<ResponseMismatch> {
    let mut runs = 0;
    let mut part = found.steps.len() / 2;
    while part > 0 {
        let mut start = 0;
        while start + part < found.steps.len() && runs < SHRINK_RUNS_MAX {
            let mut fewer = found.steps.clone();
            fewer.drain(start..start + part);
            runs += 1;
            match compare_on_fresh_servers(sides, &fewer)? {
                Some(Some(shorter)) => found = shorter,
                _ => start += part,
            }
        }
        part /= 2;
    }
    Ok(found)
}

fn compare_on_fresh_servers(
    sides: [ServerToCompare<'_>; 2],
    steps: &[HistoryRequest],
) -> Result<Option<Option<ResponseMismatch>>> {
    let [Some(first), Some(second)] = sides.map(|side| side.start()) else {
        return Ok(None);
    };
    block_on(compare_responses_and_events(
        first.port(),
        second.port(),
        steps,
    ))
    .map(Some)
}

async fn compare_responses_and_events(
    first: u16,
    second: u16,
    steps: &[HistoryRequest],
) -> Result<Option<ResponseMismatch>> {
    let first = RawGrpcConnection::open(first).await?;
    let second = RawGrpcConnection::open(second).await?;
    for (number, step) in steps.iter().enumerate() {
        let left = responses::send_and_normalize_response(&first, step).await;
        let right = responses::send_and_normalize_response(&second, step).await;
        if left != right {
            let [left, right] = [left, right].map(|seen| seen.to_string());
            let steps = steps[..=number].to_vec();
            return Ok(Some(ResponseMismatch {
                steps,
                first: left,
                second: right,
            }));
        }
    }
    let left = read_all_events(&first)
        .await
        .context("failed to read the watch events of the first server")?;
    let right = read_all_events(&second)
        .await
        .context("failed to read the watch events of the second server")?;
    let differs = left
        .iter()
        .zip(&right)
        .position(|(left, right)| left != right);
    let at = differs.or_else(|| (left.len() != right.len()).then(|| left.len().min(right.len())));
    Ok(at.map(|at| ResponseMismatch {
        steps: steps.to_vec(),
        first: format!("event {at} of {}: {:?}", left.len(), left.get(at)),
        second: format!("event {at} of {}: {:?}", right.len(), right.get(at)),
    }))
}
