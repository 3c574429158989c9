//! Answers peers that repair their checkpoint or plan a recovery.

use kvorum_member::repair::{StateRefusal, StateRequest, offer_state};
use kvorum_transport::{HttpRequest, HttpResponse, StreamingHttpResponse, http_responses};
use serde_json::json;
use tracing::info;

use super::Answer;
use super::access::PeerPortGuard;
use crate::peer::state::{HEADER, STATUS_BUSY, STATUS_NOT_YET, stream_state};
use crate::{MemberHandle, WalLatency};

pub(super) async fn handle_state_request(
    member: &MemberHandle,
    guard: PeerPortGuard,
    latency: WalLatency,
    request: &HttpRequest,
) -> Result<StreamingHttpResponse, HttpResponse> {
    guard.check_caller(member, request).await?;
    http_responses::require_method(request, "GET")?;
    let wanted = request
        .header(HEADER)
        .and_then(|text| serde_json::from_str(text).ok());
    let wanted: StateRequest = wanted.ok_or_else(|| {
        http_responses::error(400, &format!("missing or invalid header {HEADER}"))
    })?;
    let permit = member.try_begin_sending_state();
    let permit = permit.ok_or_else(|| {
        http_responses::error(STATUS_BUSY, "this member is repairing another peer")
    })?;
    let (cluster, is_disputed) = (
        member.identity().cluster,
        member.is_disputed(wanted.member()),
    );
    let offered = member.query_core(move |core| offer_state(core, cluster, is_disputed, &wanted));
    let (offer, state) = offered.await.ok_or_else(stopping)?.map_err(|refusal| {
        let status = match refusal {
            StateRefusal::Stranger | StateRefusal::OtherHistory => 412,
            StateRefusal::Behind | StateRefusal::InDoubt => STATUS_NOT_YET,
        };
        http_responses::error(status, &refusal.to_string())
    })?;
    // Authentication may have been enabled since the first check.
    guard.check_caller(member, request).await?;
    info!(remote_peer_id = %wanted.member(), index = offer.index, "sending this member's state to a peer for its repair");
    stream_state(request, offer, state, latency, permit)
        .map_err(|error| http_responses::error(STATUS_NOT_YET, &error.to_string()))
}

pub(super) async fn handle_position_request(
    member: &MemberHandle,
    request: &HttpRequest,
) -> Answer {
    http_responses::require_method(request, "GET")?;
    let position = json!(member.position().await.ok_or_else(stopping)?);
    Ok(http_responses::ok("application/json", position.to_string()))
}

fn stopping() -> HttpResponse {
    http_responses::error(503, "this member is stopping")
}
