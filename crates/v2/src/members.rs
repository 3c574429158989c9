//! HTTP handlers that list, add, update and remove members (`/v2/members`, `/v2/machines`).

use std::collections::BTreeMap;

use kvorum_member::apply::RequestError;
use kvorum_proto::etcdserverpb;
use kvorum_proto::ids::MemberId;
use kvorum_runtime::cluster::reconfigure;
use kvorum_runtime::{MemberHandle, errors};
use kvorum_transport::http_responses::require_method;
use kvorum_transport::{HttpRequest, HttpResponse, http_responses};
use serde::{Deserialize, Serialize};

use crate::responses::{
    HandlerResult, JSON, error_response, json_response, raw_json_response, refuse, server_error,
};
use crate::state::V2State;
use crate::{auth, form};

#[derive(Serialize)]
struct MemberJson {
    id: String,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
}

impl From<etcdserverpb::Member> for MemberJson {
    fn from(member: etcdserverpb::Member) -> Self {
        Self {
            id: MemberId(member.id).to_string(),
            name: member.name,
            peer_urls: member.peer_ur_ls,
            client_urls: member.client_ur_ls,
        }
    }
}

pub(crate) fn list_client_urls(member: &MemberHandle, request: &HttpRequest) -> HandlerResult {
    require_method(request, "GET,HEAD")?;
    let mut urls: Vec<String> = list_members(member)
        .into_iter()
        .flat_map(|member| member.client_urls)
        .collect();
    urls.sort();
    Ok(http_responses::ok_text(urls.join(", ")))
}

/// `name` is the path after `/v2/members/`.
pub(crate) async fn handle_request(
    state: &V2State,
    request: &HttpRequest,
    name: &str,
    body: &[u8],
) -> HandlerResult {
    require_method(request, "GET,POST,DELETE,PUT")?;
    let member = &state.member;
    if request.method == "GET" {
        return get_members_or_leader(member, name);
    }
    auth::require_root(state, request).await?;
    if request.method == "POST" {
        let added = reconfigure::add_member(member, parse_peer_urls(request, body)?, false).await;
        return Ok(json_response(
            201,
            &MemberJson::from(added.map_err(membership_error_response)?.0),
        ));
    }
    if name.is_empty() {
        return Err(http_responses::method_not_allowed("GET,POST"));
    }
    let unknown = || error_response(404, format!("No such member: {name}"));
    let id = MemberId(u64::from_str_radix(name, 16).map_err(|_| unknown())?);
    let changed = if request.method == "PUT" {
        reconfigure::update_peer_urls(member, id, parse_peer_urls(request, body)?).await
    } else if member.with_read_view(|view| view.cluster.membership.is_removed(id)) {
        return refuse(410, format!("Member permanently removed: {id}"));
    } else {
        reconfigure::remove_member(member, id).await
    };
    match changed {
        Ok(_) => Ok(raw_json_response(204, "")),
        Err(RequestError::MemberNotFound) => Err(unknown()),
        Err(error) => Err(membership_error_response(error)),
    }
}

fn list_members(member: &MemberHandle) -> Vec<MemberJson> {
    let members = member.with_read_view(|view| view.cluster.membership.to_wire());
    members.into_iter().map(MemberJson::from).collect()
}

fn get_members_or_leader(member: &MemberHandle, name: &str) -> HandlerResult {
    let members = list_members(member);
    match name {
        "" => Ok(json_response(200, &BTreeMap::from([("members", members)]))),
        "leader" => {
            let id = member.leader().to_string();
            let leader = members.iter().find(|member| member.id == id);
            Ok(json_response(
                200,
                leader.ok_or_else(|| error_response(503, "During election"))?,
            ))
        }
        _ => refuse(404, "Not found"),
    }
}

fn parse_peer_urls(request: &HttpRequest, body: &[u8]) -> Result<Vec<String>, HttpResponse> {
    #[derive(Deserialize)]
    struct PeerUrlsJson {
        #[serde(
            rename = "peerURLs",
            alias = "PeerURLs",
            alias = "peerUrls",
            alias = "peerurls"
        )]
        peer_urls: Vec<String>,
    }
    let media_type = form::media_type(request);
    if !media_type.eq_ignore_ascii_case(JSON) {
        return refuse(415, format!("Bad Content-Type {media_type}, accept {JSON}"));
    }
    let change: PeerUrlsJson =
        serde_json::from_slice(body).map_err(|error| error_response(400, error.to_string()))?;
    reconfigure::validate_and_normalize_urls(&change.peer_urls)
        .map_err(|error| error_response(400, errors::error_message(error)))
}

fn membership_error_response(error: RequestError) -> HttpResponse {
    match error {
        RequestError::MemberExist => error_response(409, "membership: ID exists"),
        RequestError::PeerUrlExist => error_response(409, "membership: peerURL exists"),
        _ => server_error(error),
    }
}
