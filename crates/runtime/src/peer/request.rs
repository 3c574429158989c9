//! One HTTP request to a peer and its whole response, on a pooled connection.

#[cfg(test)]
mod tests;

use std::io;
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::history::HistoryStamp;
use kvorum_member::start::NeighbourStore;
use kvorum_proto::ids::ClusterId;
use kvorum_transport::{IncomingResponse, OutgoingHttpBody, OutgoingRequest};
use tokio::time::{Instant, timeout_at};

use super::pool::PooledConnection;
use super::{Dialer, history, store_use};

/// Size limit of a peer's response, which may list all keys of a lease.
/// Source: etcd v3.7.1 `server/lease/leasehttp/http.go`, `maxLeaseHTTPResponseSize`.
const RESPONSE_BYTES_MAX: usize = 100 * 1024 * 1024;

/// The HTTP header that carries [`PeerResponse::founding_revision`].
pub(crate) const FOUNDING_REVISION_HEADER: &str = "x-kvorum-founding-revision";

/// A request to a peer. It must be safe to repeat.
#[derive(Clone, Debug)]
pub struct PeerRequest {
    method: &'static str,
    path: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    cluster: Option<ClusterId>,
}

/// A peer's response.
#[derive(Debug)]
pub struct PeerResponse {
    /// The HTTP status code.
    pub status: u16,
    /// The whole body.
    pub body: Bytes,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) history: HistoryStamp,
    /// The peer's initial revision, if its log has only the founding entries. etcd members do not report it.
    pub(crate) founding_revision: Option<i64>,
    /// How full the peer is. Only `/version` has it.
    pub(crate) store: Option<NeighbourStore>,
    /// The time that the request took once it had a connection.
    pub(crate) round_trip: Duration,
}

impl PeerRequest {
    /// A `GET` request for a path, including its query string.
    pub fn get(path: impl Into<String>) -> Self {
        Self {
            method: "GET",
            path: path.into(),
            headers: Vec::new(),
            body: Bytes::new(),
            cluster: None,
        }
    }

    pub(crate) fn post(path: impl Into<String>) -> Self {
        Self {
            method: "POST",
            ..Self::get(path)
        }
    }

    /// Adds headers.
    #[must_use]
    pub fn with_headers(
        mut self,
        headers: impl IntoIterator<Item = (&'static str, String)>,
    ) -> Self {
        self.headers.extend(headers);
        self
    }

    pub(crate) fn with_body(mut self, content_type: &str, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self.with_headers([("Content-Type", content_type.to_owned())])
    }

    pub(crate) fn with_protobuf(self, message: &impl prost::Message) -> Self {
        self.with_body("application/protobuf", message.encode_to_vec())
    }

    /// Sends the request only to a member of `cluster`. etcd's routes for leases and promotions answer any caller,
    /// and a stranger at the leader's former address would call every lease expired.
    pub(crate) fn only_within(mut self, cluster: ClusterId) -> Self {
        self.cluster = Some(cluster);
        self
    }

    /// Sends the request to the peer at `url`. `time_limit` covers the wait for a connection and the whole response.
    ///
    /// # Errors
    /// The peer is unreachable or too slow, or its response is invalid.
    pub async fn send(
        &self,
        dialer: &Dialer,
        url: &str,
        time_limit: Duration,
    ) -> io::Result<PeerResponse> {
        let deadline = Instant::now() + time_limit;
        let timed_out = |step| {
            let text = format!("no {step} {url} within {time_limit:?}: i/o timeout");
            io::Error::new(io::ErrorKind::TimedOut, text)
        };
        loop {
            let pooled = timeout_at(deadline, dialer.pooled_connection(url)).await;
            let mut pooled = pooled.map_err(|_| timed_out("connection to"))??;
            let started = Instant::now();
            let head = timeout_at(deadline, self.send_on(&mut pooled, dialer.history.get())).await;
            let head = match head.map_err(|_| timed_out("response from"))? {
                // The peer has restarted, has moved, or closed the connection as idle just now.
                Err(_) if pooled.is_reused => continue,
                head => head?,
            };
            let response = timeout_at(deadline, PeerResponse::read(head, started)).await;
            let response = response.map_err(|_| timed_out("whole response from"))??;
            // Another member may have taken this address. The name may lead to the right one by now.
            if !response.is_from_wrong_member() {
                pooled.release();
            }
            return Ok(response);
        }
    }

    async fn send_on(
        &self,
        pooled: &mut PooledConnection,
        stamp: HistoryStamp,
    ) -> io::Result<IncomingResponse> {
        // The response to `/members` names the peer's cluster. A connection stays with one process,
        // so it is checked only once.
        if self.cluster.is_some() && !pooled.is_vetted {
            let head = pooled.connection.send(Self::get("/members").to_outgoing());
            let response = PeerResponse::read(head.await?, Instant::now()).await?;
            match response.cluster {
                None => return Err(response.unexpected_status_error()),
                other if other != self.cluster => {
                    return Err(io::Error::other("cluster ID mismatch"));
                }
                Some(_) => pooled.is_vetted = true,
            }
        }
        let mut request = self.to_outgoing();
        // The caller's headers may already have a stamp. The current one replaces it, so the header
        // is never sent twice.
        request.headers.retain(|(name, _)| *name != history::HEADER);
        if stamp != HistoryStamp::Unsupported {
            request.headers.push(history::header(stamp));
        }
        pooled.connection.send(request).await
    }

    fn to_outgoing(&self) -> OutgoingRequest {
        OutgoingRequest {
            method: self.method,
            path: self.path.clone(),
            headers: self.headers.clone(),
            body: OutgoingHttpBody::Whole(self.body.clone()),
        }
    }
}

impl PeerResponse {
    async fn read(head: IncomingResponse, started: Instant) -> io::Result<Self> {
        let cluster = parse_cluster_header(&head)?;
        let history = history::of_response(&head);
        let founding_revision =
            head.parse_header(FOUNDING_REVISION_HEADER, |it| it.parse().ok())?;
        let store = head.parse_header(store_use::HEADER, store_use::parse_header)?;
        let body = head.body.read_to_end(RESPONSE_BYTES_MAX).await;
        Ok(Self {
            status: head.status,
            body: body.map_err(io::Error::other)?,
            cluster,
            history,
            founding_revision,
            store,
            round_trip: started.elapsed(),
        })
    }

    /// The body as a message.
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).trim().to_owned()
    }

    /// Whether the peer has another cluster ID, history, member ID or role than the request expected.
    fn is_from_wrong_member(&self) -> bool {
        let refusals = [" mismatch", "not a primary lessor", "not leader"];
        self.status >= 400 && refusals.iter().any(|it| self.text().ends_with(it))
    }

    /// Turns any status but 200 into an error.
    pub(crate) fn require_ok(self) -> io::Result<Self> {
        match self.status {
            200 => Ok(self),
            _ => Err(self.unexpected_status_error()),
        }
    }

    pub(crate) fn unexpected_status_error(&self) -> io::Error {
        let (status, text) = (self.status, self.text());
        io::Error::other(format!(
            "peer returned unexpected HTTP status {status}: {text}"
        ))
    }
}

/// The cluster that a response names, if any.
///
/// # Errors
/// The header is not a cluster ID.
pub(super) fn parse_cluster_header(response: &IncomingResponse) -> io::Result<Option<ClusterId>> {
    response.parse_header("x-etcd-cluster-id", |id| {
        u64::from_str_radix(id, 16).ok().map(ClusterId)
    })
}
