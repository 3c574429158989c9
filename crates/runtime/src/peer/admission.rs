//! The requests of an admission: the applicant's to the leader, and the leader's call back.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use kvorum_member::admission::{JoinAnswer, JoinRequest};
use kvorum_member::cluster::ClusterMember;
use kvorum_proto::ids::MemberId;
use kvorum_transport::{HttpRequest, HttpResponseFuture, PageHandler, http_responses};
use tokio::task::JoinSet;

use super::{Dialer, PeerRequest, PeerResponse};

/// A member takes a [`JoinRequest`] here. An applicant answers with its new ID.
pub(crate) const PATH: &str = "/kvorum/join";

/// A step that takes longer still completes, and the next request finds it done.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(3);

/// The peer port of an applicant with this ID.
pub(crate) struct ApplicantPort(pub(crate) MemberId);

impl PageHandler for ApplicantPort {
    fn handle(&self, request: HttpRequest) -> HttpResponseFuture {
        let response = if request.path == PATH && request.method == "GET" {
            http_responses::ok_text(self.0.to_string())
        } else {
            http_responses::error(503, "this member is waiting to join the cluster")
        };
        Box::pin(async { response })
    }
}

/// Checks that each of the applicant's peer URLs leads to the process that picked its ID.
pub(crate) async fn call_back(dialer: &Dialer, applicant: &ClusterMember) -> Result<(), String> {
    for url in &applicant.peer_urls {
        let response = PeerRequest::get(PATH)
            .send(dialer, url, CALLBACK_TIMEOUT)
            .await;
        let response = response.map_err(|error| format!("{url}: {error}"))?;
        if response.body != applicant.id().to_string() {
            return Err(format!("another process answers at {url}"));
        }
    }
    Ok(())
}

/// Sends `join` to all `urls`, and returns the leader's answer or the best explanation for its absence.
pub(crate) async fn ask_leader(
    dialer: &Dialer,
    urls: &BTreeSet<String>,
    join: &JoinRequest,
) -> JoinAnswer {
    let body = serde_json::to_vec(join).expect("strings and numbers serialize to JSON");
    let request = PeerRequest::post(PATH).with_body("application/json", body);
    let mut pending = JoinSet::new();
    for url in urls.clone() {
        let (dialer, request) = (dialer.clone(), request.clone());
        pending.spawn(async move {
            let response = request.send(&dialer, &url, REQUEST_TIMEOUT).await;
            (url, response.and_then(|it| parse_answer(&it)))
        });
    }
    let (mut leader_urls, mut without_route, mut errors) = (None, BTreeSet::new(), BTreeMap::new());
    while let Some(Ok((url, answer))) = pending.join_next().await {
        match answer {
            Ok(Some(JoinAnswer::NotLeader(urls))) => {
                leader_urls.get_or_insert_with(Vec::new).extend(urls);
            }
            Ok(Some(answer)) => return answer,
            Ok(None) => _ = without_route.insert(url),
            Err(error) => _ = errors.insert(url, error),
        }
    }
    match leader_urls {
        // A follower's answer is a reason to ask again, unless the leader that it names has turned
        // out to lack the route.
        Some(urls) if !urls.iter().any(|url| without_route.contains(url)) => {
            JoinAnswer::NotLeader(urls)
        }
        None if without_route.is_empty() => {
            let errors = errors
                .iter()
                .map(|(url, error)| format!("; {url}: {error}"));
            JoinAnswer::Wait(format!("no member responds{}", errors.collect::<String>()))
        }
        _ => JoinAnswer::Refused(format!(
            "the leader does not serve {PATH}: it runs etcd or an older release, or these are not peer URLs"
        )),
    }
}

/// Returns `None` if the peer lacks the route.
fn parse_answer(response: &PeerResponse) -> io::Result<Option<JoinAnswer>> {
    match response.status {
        200 => Ok(Some(serde_json::from_slice(&response.body)?)),
        400 | 403 => Ok(Some(JoinAnswer::Refused(
            response.unexpected_status_error().to_string(),
        ))),
        404 => Ok(None),
        _ => Err(response.unexpected_status_error()),
    }
}
