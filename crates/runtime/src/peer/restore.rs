//! Lets the members of a restore see how far the others are; see [`kvorum_member::restore`].

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use kvorum_member::restore::{RestoreAnswers, RestoreReport};
use kvorum_transport::{
    HttpHandler, HttpRequest, HttpResponse, HttpResponseFuture, http_responses,
};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{Dialer, PeerRequest};

pub(crate) const PATH: &str = "/kvorum/restore";
/// Generous, because a former member that misses it is taken for stopped.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The peer port of a member that has stopped for a restore.
pub struct RestoringPort(pub watch::Receiver<RestoreReport>);

impl HttpHandler for RestoringPort {
    fn handle(&self, request: HttpRequest) -> HttpResponseFuture {
        let response = match request.path.as_str() {
            PATH => respond(&request, &self.0.borrow()),
            _ => http_responses::error(503, "this member is waiting to restore the cluster"),
        };
        Box::pin(async { response })
    }
}

pub(crate) fn respond(request: &HttpRequest, report: &RestoreReport) -> HttpResponse {
    if request.method != "GET" {
        return http_responses::method_not_allowed("GET");
    }
    let body = serde_json::to_vec(report).expect("strings and numbers serialize to JSON");
    http_responses::ok("application/json", body)
}

/// Asks all `urls` at once.
pub async fn fetch_reports(dialer: &Dialer, urls: BTreeSet<String>) -> RestoreAnswers {
    let mut requests = JoinSet::new();
    for url in urls {
        let dialer = dialer.clone();
        requests.spawn(async move {
            let report = fetch_report(&dialer, &url).await;
            (url, report.map_err(|error| error.to_string()))
        });
    }
    requests.join_all().await.into_iter().collect()
}

async fn fetch_report(dialer: &Dialer, url: &str) -> io::Result<RestoreReport> {
    dialer.look_up(url).await;
    let response = PeerRequest::get(PATH).send(dialer, url, TIMEOUT).await?;
    match response.status {
        200 => Ok(serde_json::from_slice(&response.body)?),
        404 => Ok(RestoreReport::default()),
        _ => Err(response.unexpected_status_error()),
    }
}
