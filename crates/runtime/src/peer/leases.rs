//! The lease requests that a follower sends to the leader, and their responses.
//!
//! Source: etcd v3.7.1 `server/lease/leasehttp/http.go`.

use std::io;

use kvorum_member::consensus::FollowerTerm;
use kvorum_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use kvorum_proto::ids::{LeaseId, MemberId, Term};
use kvorum_proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use prost::Message as _;

use super::{PeerRequest, PeerResponse};
use crate::LeaseRequest;

/// Renews many leases at once. Only Kvorum members serve it.
pub(crate) const BATCH_PATH: &str = "/kvorum/leases";

/// Maximum number of leases in a [`KeepAliveBatch`].
pub(crate) const BATCH_LEASES_MAX: usize = 4096;

pub(crate) const LEASE_NOT_FOUND: &str = "lease not found";

/// Stands for the TTL of a lease whose keep-alive has no result yet.
const UNDECIDED: i64 = -1;

#[derive(prost::Message)]
pub(crate) struct KeepAliveBatch {
    #[prost(sfixed64, repeated, tag = "1")]
    pub(crate) ids: Vec<i64>,
    /// The sender, and its term after the keep-alives had reached it; see [`FollowerTerm`]. No leader has the term 0.
    #[prost(fixed64, tag = "2")]
    member: u64,
    #[prost(uint64, tag = "3")]
    term: u64,
}

impl KeepAliveBatch {
    pub(crate) fn request(&self) -> LeaseRequest {
        LeaseRequest::ForwardedKeepAlive(FollowerTerm {
            member: MemberId(self.member),
            term: Term(self.term),
        })
    }
}

#[derive(prost::Message)]
pub(crate) struct KeepAliveBatchResponse {
    /// One per requested lease, in seconds. 0 if the lease does not exist.
    #[prost(sint64, repeated, tag = "1")]
    ttls: Vec<i64>,
}

impl KeepAliveBatchResponse {
    pub(crate) fn new(ttls: &[Option<i64>]) -> Self {
        let ttls = ttls.iter().map(|ttl| ttl.unwrap_or(UNDECIDED)).collect();
        Self { ttls }
    }
}

pub(crate) fn batch_request(ids: &[LeaseId], sender: FollowerTerm) -> PeerRequest {
    PeerRequest::post(BATCH_PATH).with_protobuf(&KeepAliveBatch {
        ids: ids.iter().map(|id| id.0).collect(),
        member: sender.member.0,
        term: sender.term.0,
    })
}

/// Returns each lease's TTL if that is decided, or `None` if the leader lacks the route.
pub(crate) fn parse_batch(
    response: PeerResponse,
    leases: usize,
) -> io::Result<Option<Vec<Option<i64>>>> {
    let ttls = match response.status {
        200 => KeepAliveBatchResponse::decode(response.body)?.ttls,
        404 => return Ok(None),
        _ => return Err(response.unexpected_status_error()),
    };
    if ttls.len() != leases {
        return Err(wrong_lease_error());
    }
    let decided = |ttl| (ttl != UNDECIDED).then_some(ttl);
    Ok(Some(ttls.into_iter().map(decided).collect()))
}

pub(crate) fn keep_alive_request(id: LeaseId) -> PeerRequest {
    PeerRequest::post("/leases").with_protobuf(&LeaseKeepAliveRequest { id: id.0 })
}

/// Returns the lease's TTL in seconds, or 0 if it does not exist.
pub(crate) fn parse_keep_alive(response: PeerResponse, id: LeaseId) -> io::Result<i64> {
    match decode_unless_missing::<LeaseKeepAliveResponse>(response)? {
        None => Ok(0),
        Some(response) if response.id == id.0 => Ok(response.ttl),
        Some(_) => Err(wrong_lease_error()),
    }
}

pub(crate) fn time_to_live_request(request: LeaseTimeToLiveRequest) -> PeerRequest {
    PeerRequest::post("/leases/internal").with_protobuf(&LeaseInternalRequest {
        lease_time_to_live_request: Some(request),
    })
}

/// The TTL is -1 if the lease does not exist.
pub(crate) fn parse_time_to_live(
    response: PeerResponse,
    id: LeaseId,
) -> io::Result<LeaseTimeToLiveResponse> {
    let Some(response) = decode_unless_missing::<LeaseInternalResponse>(response)? else {
        return Ok(LeaseTimeToLiveResponse {
            id: id.0,
            ttl: -1,
            ..LeaseTimeToLiveResponse::default()
        });
    };
    let response = response.lease_time_to_live_response;
    response
        .filter(|it| it.id == id.0)
        .ok_or_else(wrong_lease_error)
}

/// Returns `None` if the lease does not exist.
fn decode_unless_missing<M: prost::Message + Default>(
    response: PeerResponse,
) -> io::Result<Option<M>> {
    match response.status {
        200 => Ok(Some(M::decode(response.body)?)),
        // A proxy in front of the leader has a 404 of its own, and a client that hears "not found" gives up its lease.
        404 if response.text() == LEASE_NOT_FOUND => Ok(None),
        _ => Err(response.unexpected_status_error()),
    }
}

fn wrong_lease_error() -> io::Error {
    io::Error::other("the response is about other leases than the request")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn response(status: u16, body: impl Into<bytes::Bytes>) -> PeerResponse {
        PeerResponse {
            status,
            body: body.into(),
            cluster: None,
            history: kvorum_member::history::HistoryStamp::Unsupported,
            founding_revision: None,
            store: None,
            round_trip: Duration::ZERO,
        }
    }

    #[test]
    fn only_an_answer_about_the_lease_decides_a_keep_alive() {
        let renewed = |id| {
            let header = None;
            LeaseKeepAliveResponse { header, id, ttl: 9 }.encode_to_vec()
        };
        for (response, ttl) in [
            (response(200, renewed(7)), Some(9)),
            (response(200, renewed(8)), None),
            (response(200, ""), None),
            (response(404, "lease not found\n"), Some(0)),
            (response(404, "404 page not found\n"), None),
            (response(400, "not a primary lessor\n"), None),
        ] {
            assert_eq!(parse_keep_alive(response, LeaseId(7)).ok(), ttl);
        }
    }

    #[test]
    fn batch_response_has_one_result_per_lease() {
        let ttls = vec![Some(9), Some(0), None];
        let body = KeepAliveBatchResponse::new(&ttls).encode_to_vec();
        let parse = |status, leases| parse_batch(response(status, body.clone()), leases).ok();
        assert_eq!(parse(200, 3), Some(Some(ttls)));
        assert_eq!(parse(200, 4), None);
        assert_eq!(parse(404, 3), Some(None));
    }
}
