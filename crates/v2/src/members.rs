//! `/v2/members` and `/v2/machines`.

use kvorum_member::apply::RequestError;
use kvorum_proto::etcdserverpb;
use kvorum_proto::ids::MemberId;
use kvorum_runtime::{Member, errors, reconfigure};
use kvorum_transport::{HttpRequest, HttpResponse, answers};
use serde::{Deserialize, Serialize};

use crate::responses::{JSON, Reply, allow, message, object, server_error, with_status};
use crate::state::State;
use crate::{auth, form};

#[derive(Serialize)]
struct Listed {
    id: String,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
}

impl From<etcdserverpb::Member> for Listed {
    fn from(member: etcdserverpb::Member) -> Self {
        Self {
            id: MemberId(member.id).to_string(),
            name: member.name,
            peer_urls: member.peer_ur_ls,
            client_urls: member.client_ur_ls,
        }
    }
}

pub(crate) fn machines(member: &Member, request: &HttpRequest) -> Reply {
    allow(request, "GET,HEAD")?;
    let mut urls: Vec<String> = list(member)
        .into_iter()
        .flat_map(|member| member.client_urls)
        .collect();
    urls.sort();
    Ok(answers::text(urls.join(", ")))
}

/// `name` is the path after `/v2/members/`.
pub(crate) async fn answer(state: &State, request: &HttpRequest, name: &str, body: &[u8]) -> Reply {
    allow(request, "GET,POST,DELETE,PUT")?;
    let member = &state.member;
    if request.method == "GET" {
        return read(member, name);
    }
    auth::require_root(state, request).await?;
    if request.method == "POST" {
        let added = reconfigure::add(member, peer_urls(request, body)?, false).await;
        return Ok(object(201, &Listed::from(added.map_err(refusal)?.0)));
    }
    if name.is_empty() {
        return Err(answers::method_not_allowed("GET,POST"));
    }
    let unknown = || message(404, format!("No such member: {name}"));
    let id = MemberId(u64::from_str_radix(name, 16).map_err(|_| unknown())?);
    let changed = if request.method == "PUT" {
        reconfigure::update(member, id, peer_urls(request, body)?).await
    } else if member.look(|view| view.cluster.roster.is_removed(id)) {
        return Err(message(410, format!("Member permanently removed: {id}")));
    } else {
        reconfigure::remove(member, id).await
    };
    match changed {
        Ok(_) => Ok(with_status(204, "")),
        Err(RequestError::MemberNotFound) => Err(unknown()),
        Err(error) => Err(refusal(error)),
    }
}

fn list(member: &Member) -> Vec<Listed> {
    let members = member.look(|view| view.cluster.roster.to_wire());
    members.into_iter().map(Listed::from).collect()
}

fn read(member: &Member, name: &str) -> Reply {
    #[derive(Serialize)]
    struct List {
        members: Vec<Listed>,
    }
    let members = list(member);
    match name {
        "" => Ok(object(200, &List { members })),
        "leader" => {
            let id = member.leader().to_string();
            let leader = members.iter().find(|member| member.id == id);
            Ok(object(
                200,
                leader.ok_or_else(|| message(503, "During election"))?,
            ))
        }
        _ => Err(message(404, "Not found")),
    }
}

fn peer_urls(request: &HttpRequest, body: &[u8]) -> Result<Vec<String>, HttpResponse> {
    #[derive(Deserialize)]
    struct Change {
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
        return Err(message(
            415,
            format!("Bad Content-Type {media_type}, accept {JSON}"),
        ));
    }
    let change: Change =
        serde_json::from_slice(body).map_err(|error| message(400, error.to_string()))?;
    reconfigure::check_urls(&change.peer_urls).map_err(|error| message(400, errors::text(error)))
}

fn refusal(error: RequestError) -> HttpResponse {
    match error {
        RequestError::MemberExist => message(409, "membership: ID exists"),
        RequestError::PeerUrlExist => message(409, "membership: peerURL exists"),
        _ => server_error(error),
    }
}
