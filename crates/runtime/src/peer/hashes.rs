//! Requests for a peer's HashKV.
//!
//! Source: etcd v3.7.1 `server/etcdserver/corrupt.go` (`HashByRev`).

use std::io;
use std::time::Duration;

use kvorum_member::divergence::PeerHash;
use kvorum_mvcc::HashKv;
use kvorum_proto::ids::ClusterId;
use serde_json::{Value, json};

use super::{Dialer, PeerRequest};

pub(crate) const PATH: &str = "/members/hashkv";

/// The error message of a member that has not reached the revision to be hashed.
pub(crate) const FUTURE_REVISION: &str = "mvcc: required revision is a future revision";

/// A leader asks for the hash at this revision before it promotes a learner by itself. An ordinary learner, etcd's too,
/// answers [`FUTURE_REVISION`] at no cost. A read replica or a learner on trial refuses.
pub(crate) const PROMOTION_PROBE: i64 = i64::MAX;

/// The header of a request with [`Urgency::Background`]. etcd and Kvorum 0.4 ignore it.
pub(crate) const BACKGROUND_HEADER: &str = "x-kvorum-background";

/// How soon a hash is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// The caller gives up after a few seconds.
    Now,
    /// The hash yields to clients, and ends when its caller has gone.
    Background,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum HashError {
    #[error("the peer has not reached the revision to be hashed")]
    Behind,
    #[error(transparent)]
    Other(#[from] io::Error),
}

/// Fetches a peer's hash at `revision` (0 for the latest). `timeout` applies to each of its URLs.
pub(crate) async fn fetch_hash_kv(
    dialer: &Dialer,
    urls: &[String],
    cluster: ClusterId,
    revision: i64,
    urgency: Urgency,
    timeout: Duration,
) -> Result<PeerHash, HashError> {
    let mut failure = io::Error::other("cannot request a KV hash: the peer has no URL");
    let background = (urgency == Urgency::Background).then(|| (BACKGROUND_HEADER, "1".to_owned()));
    let request = PeerRequest::get(PATH)
        .with_headers(background)
        .with_headers([("X-Etcd-Cluster-ID", cluster.to_string())])
        .with_body(
            "application/json",
            json!({"revision": revision}).to_string(),
        );
    for url in urls {
        failure = match request.send(dialer, url, timeout).await {
            // The peer itself has answered, so its other URLs would give the same result.
            Ok(response) if response.body.starts_with(FUTURE_REVISION.as_bytes()) => {
                return Err(HashError::Behind);
            }
            Ok(response) if response.status != 200 => response.unexpected_status_error(),
            // Early 3.5 releases do not check the request's cluster ID.
            Ok(response) if response.cluster != Some(cluster) => {
                io::Error::other("cluster ID mismatch")
            }
            Ok(response) => match decode_hash_response(&response.body, revision) {
                Some(hash) => return Ok(hash),
                None => io::Error::other("malformed HashKV response from peer"),
            },
            Err(error) => error,
        };
    }
    Err(failure.into())
}

/// Decodes a peer's hash response. etcd omits fields that are 0, and does not report the hashed revision
/// before 3.6.
pub(super) fn decode_hash_response(body: &[u8], requested_revision: i64) -> Option<PeerHash> {
    let fields: Value = serde_json::from_slice(body).ok()?;
    let number = |name: &str| fields.get(name).map_or(Some(0), Value::as_i64);
    let current_revision = fields["header"]["revision"].as_i64()?;
    let hash = HashKv {
        hash: u32::try_from(number("hash")?).ok()?,
        revision: if requested_revision == 0 {
            current_revision
        } else {
            requested_revision
        },
        compact_revision: number("compact_revision")?,
    };
    Some(PeerHash {
        hash,
        current_revision,
    })
}
