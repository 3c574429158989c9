//! Handles peers' requests for hashes and digests.

use kvorum_member::apply::RequestError;
use kvorum_member::divergence::DIGEST_SCHEME;
use kvorum_transport::{HttpBody, HttpRequest, HttpResponse, http_responses};
use serde_json::{Value, json};

use super::Answer;
use crate::MemberHandle;
use crate::peer::{digests, hashes};

const HASH_REQUEST_BYTES_MAX: usize = 4 * 1024;

pub(super) async fn handle_hash_kv_request(
    member: &MemberHandle,
    request: &HttpRequest,
    body: HttpBody,
) -> Answer {
    check_method_and_recipient(member, request)?;
    let bytes = body.read_to_end(HASH_REQUEST_BYTES_MAX).await;
    let bytes = bytes.map_err(|_| http_responses::error(400, "error reading body"))?;
    let parsed = serde_json::from_slice::<Value>(&bytes).ok();
    let parsed = parsed.and_then(|parsed| parsed.get("revision").map_or(Some(0), Value::as_i64));
    let revision =
        parsed.ok_or_else(|| http_responses::error(400, "error unmarshalling request"))?;
    // This refusal keeps the leader from promoting a read replica by itself.
    if revision == hashes::PROMOTION_PROBE && member.settings().serves_as_learner {
        return Err(http_responses::error(404, "this is a read replica"));
    }
    let keys = member.keys_view();
    let current_revision = keys.current_revision();
    let hash = if request.header(hashes::BACKGROUND_HEADER).is_none() {
        member.hash_kv(keys, revision).await
    } else if member.condition().has_diverged() {
        // Its hash must not confirm a peer that has the same wrong data.
        return Err(diverged());
    } else if member.settings().compares_hashes {
        member.hash_kv_in_background(keys, revision).await
    } else {
        let text = "this member does not read its keys in the background";
        return Err(http_responses::error(404, text));
    };
    let hash = hash.map_err(|error| match error {
        RequestError::Compacted { .. } => {
            http_responses::error(400, "mvcc: required revision has been compacted")
        }
        RequestError::FutureRevision { .. } => http_responses::error(400, hashes::FUTURE_REVISION),
        error => http_responses::error(500, &error.to_string()),
    })?;
    let identity = member.identity();
    let response = json!({
        "header": {
            "cluster_id": identity.cluster.0,
            "member_id": identity.member.0,
            "revision": current_revision,
        },
        "hash": hash.hash,
        "compact_revision": hash.compact_revision,
        "hash_revision": hash.revision,
    });
    Ok(http_responses::ok("application/json", response.to_string()))
}

pub(super) async fn handle_digest_request(member: &MemberHandle, request: &HttpRequest) -> Answer {
    check_method_and_recipient(member, request)?;
    let Some((scheme, span)) = digests::parse_digest_query(&request.query) else {
        return Err(http_responses::error(
            400,
            "digest query parameters scheme, from and to must be numbers",
        ));
    };
    if scheme != u64::from(DIGEST_SCHEME) || !member.settings().compares_digests {
        return Err(http_responses::error(
            404,
            "this member has digest-based corruption checks disabled, or does not support the \
             requested digest scheme",
        ));
    }
    if member.condition().has_diverged() {
        return Err(diverged());
    }
    let digest = member.query_core(move |core| {
        core.applied_state()
            .digest_history()
            .digest_of_retained_entries(span)
    });
    let digest = digest.await.flatten().ok_or_else(|| {
        let text = "this member has no corruption-check digests for the requested log entries";
        http_responses::error(404, text)
    })?;
    let json = digests::encode_digest_json(digest);
    Ok(http_responses::ok("application/json", json))
}

fn diverged() -> HttpResponse {
    let text = "this member's data has diverged from the majority";
    http_responses::error(digests::STATUS_DIVERGED, text)
}

/// Rejects methods other than GET, requests meant for another cluster or member, and all requests during a trial.
fn check_method_and_recipient(
    member: &MemberHandle,
    request: &HttpRequest,
) -> Result<(), HttpResponse> {
    http_responses::require_method(request, "GET")?;
    let differs = |header, own: String| {
        let named = request.header(header);
        named.is_some_and(|named| !named.is_empty() && named != own)
    };
    if differs("x-etcd-cluster-id", member.identity().cluster.to_string()) {
        Err(http_responses::error(412, "cluster ID mismatch"))
    } else if differs("x-raft-to", member.identity().member.to_string()) {
        Err(http_responses::error(412, "to field mismatch"))
    } else if member.is_on_trial() {
        // All checks of etcd skip a peer that fails. Source: etcd v3.7.1 `server/etcdserver/corrupt.go`.
        Err(http_responses::error(404, "this learner is on trial"))
    } else {
        Ok(())
    }
}
