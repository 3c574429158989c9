//! Lets the members of a restore see how far the others are; see [`kvorum_member::restore`].

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use kvorum_config::Url;
use kvorum_member::restore::{RestoreAnswers, RestoreReport, Silence};

use kvorum_transport::{
    HttpRequest, HttpResponse, HttpResponseFuture, PageHandler, http_responses, is_proxied,
};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{Dialer, PeerRequest};

pub(crate) const PATH: &str = "/kvorum/restore";

/// Generous, because a former member whose host misses it is taken for stopped.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The peer port of a member that has stopped for a restore.
pub struct RestoringPort(pub watch::Receiver<RestoreReport>);

impl PageHandler for RestoringPort {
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
            let report = match fetch_report(&dialer, &url).await {
                Ok(report) => Ok(report),
                Err(error) => Err(Silence {
                    is_listening: is_listening(&dialer, &url, &error).await,
                    cause: error.to_string(),
                }),
            };
            (url, report)
        });
    }
    requests.join_all().await.into_iter().collect()
}

/// Whether the member at `url` has stopped for a restore.
pub(crate) async fn is_restoring(dialer: &Dialer, url: &str) -> bool {
    let report = fetch_report(dialer, url).await;
    report.is_ok_and(|it| it.restoring.is_some())
}

async fn fetch_report(dialer: &Dialer, url: &str) -> io::Result<RestoreReport> {
    dialer.look_up(url).await;
    let response = PeerRequest::get(PATH).send(dialer, url, TIMEOUT).await?;
    match response.status {
        200 => Ok(serde_json::from_slice(&response.body)?),
        // The peer lacks the route, so it runs but takes no part in a restore.
        404 => Ok(RestoreReport::default()),
        _ => Err(response.unexpected_status_error()),
    }
}

/// Whether a process takes connections at `url`, although a request has failed with `error`.
async fn is_listening(dialer: &Dialer, url: &str, error: &io::Error) -> bool {
    // Without TLS, the host's kernel answers even for a paused process. A proxy would answer for a dead one.
    let plain = url.replacen("s://", "://", 1);
    let is_direct = |url| Url::parse(url).is_ok_and(|it| !is_proxied(&it));
    match error.kind() {
        // The kind of a rejected certificate or a TLS alert.
        io::ErrorKind::InvalidData => true,
        io::ErrorKind::TimedOut if is_direct(url) && is_direct(&plain) => {
            dialer.dial(&plain, TIMEOUT).await.is_ok()
        }
        _ => false,
    }
}
