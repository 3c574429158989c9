//! Requests for the digest of a span of log entries; `docs/design/digest.md` has the format.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::divergence::{
    DIGEST_SCHEME, DigestResponse, EntryChecksums, EntrySpan, SpanDigest,
};
use kvorum_proto::ids::{LogIndex, MemberId};
use kvorum_transport::{HttpConnection, OutgoingHttpBody, OutgoingRequest};
use serde_json::{Value, json};
use tokio::time::timeout;
use tracing::debug;

use super::link::PeerLink;
use super::{PeerLinks, dialing};

pub(crate) const PATH: &str = "/kvorum/digest";

/// The HTTP status returned by a member that knows it has diverged.
pub(crate) const STATUS_DIVERGED: u16 = 409;

/// Timeout of a digest request. A hung peer delays each comparison by this much.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A larger response is discarded, and the peer is asked again in the next round.
const RESPONSE_BYTES_MAX: usize = 4096;

/// Fetches digests from one peer over a persistent connection.
#[derive(Debug, Default)]
pub(crate) struct DigestClient(Option<HttpConnection>);

impl DigestClient {
    /// Returns `None` if the peer is unreachable, has none of the entries, or has no digests of our scheme.
    pub(crate) async fn fetch_digest(
        &mut self,
        links: &PeerLinks,
        peer: MemberId,
        span: EntrySpan,
    ) -> Option<DigestResponse> {
        let link = links.link(peer).filter(|_| links.is_connected(peer))?;
        self.send_digest_request(&link, span)
            .await
            .unwrap_or_else(|error| {
                debug!(
                    remote_peer_id = %peer, %error,
                    "failed to get a peer's digest of applied entries for the corruption check"
                );
                None
            })
    }

    async fn send_digest_request(
        &mut self,
        link: &PeerLink,
        span: EntrySpan,
    ) -> io::Result<Option<DigestResponse>> {
        let mut connection = match self.0.take().filter(HttpConnection::is_open) {
            Some(connection) => connection,
            None => timeout(dialing::DIAL_TIMEOUT, link.dial()).await??,
        };
        let EntrySpan { first, last } = span;
        let request = OutgoingRequest {
            method: "GET",
            path: format!("{PATH}?scheme={DIGEST_SCHEME}&from={first}&to={last}"),
            headers: dialing::peer_request_headers(link.local_context(), Some(link.id)),
            body: OutgoingHttpBody::Whole(Bytes::new()),
        };
        let response = timeout(RESPONSE_TIMEOUT, connection.send(request)).await??;
        let body = timeout(
            RESPONSE_TIMEOUT,
            response.body.read_to_end(RESPONSE_BYTES_MAX),
        )
        .await?;
        let body = body.map_err(io::Error::other)?;
        // Drop the connection after a rejection: another member may now own the peer's old address.
        self.0 = matches!(response.status, 200 | 404 | STATUS_DIVERGED).then_some(connection);
        Ok(match response.status {
            200 => decode_digest_json(&body).map(DigestResponse::Digest),
            STATUS_DIVERGED => Some(DigestResponse::Diverged),
            _ => None,
        })
    }
}

/// Parses the digest scheme and the span of log entries from a digest request's query string.
pub(crate) fn parse_digest_query(query: &str) -> Option<(u64, EntrySpan)> {
    let number = |name: &str| -> Option<u64> {
        let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        pairs.find(|(key, _)| *key == name)?.1.parse().ok()
    };
    let (first, last) = (LogIndex(number("from")?), LogIndex(number("to")?));
    Some((number("scheme")?, EntrySpan { first, last }))
}

pub(crate) fn encode_digest_json(SpanDigest { span, sums }: SpanDigest) -> String {
    let (from, to) = (span.first.0, span.last.0);
    json!({"from": from, "to": to, "log": sums.log, "state": sums.state}).to_string()
}

pub(super) fn decode_digest_json(body: &[u8]) -> Option<SpanDigest> {
    let fields: Value = serde_json::from_slice(body).ok()?;
    let index = |name: &str| fields[name].as_u64().map(LogIndex);
    let sum = |name: &str| u32::try_from(fields[name].as_u64()?).ok();
    Some(SpanDigest {
        span: EntrySpan {
            first: index("from")?,
            last: index("to")?,
        },
        sums: EntryChecksums {
            log: sum("log")?,
            state: sum("state")?,
        },
    })
}
