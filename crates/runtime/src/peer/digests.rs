//! Requests for the digest of a span of log entries; `docs/design/digest.md` has the format.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::divergence::{Answer, DIGEST_SCHEME, EntrySpan, SpanDigest, Sums};
use kvorum_proto::ids::{LogIndex, MemberId};
use kvorum_transport::{AnswerBody, HttpConnection, OutgoingRequest};
use serde_json::{Value, json};
use tokio::time::timeout;
use tracing::debug;

use super::link::Link;
use super::{Links, contact};

pub(crate) const PATH: &str = "/kvorum/digest";

/// The HTTP status returned by a member that knows it has diverged.
pub(crate) const STATUS_DIVERGED: u16 = 409;

/// A hung peer delays each comparison by this much.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);

const ANSWER_BYTES_MAX: usize = 4096;

/// Fetches digests from one peer over a persistent connection.
#[derive(Debug, Default)]
pub(crate) struct DigestClient(Option<HttpConnection>);

impl DigestClient {
    /// Returns `None` if the peer is unreachable, has none of the entries, or has no digests of our scheme.
    pub(crate) async fn ask(
        &mut self,
        links: &Links,
        peer: MemberId,
        span: EntrySpan,
    ) -> Option<Answer> {
        let link = links.link(peer).filter(|_| links.is_connected(peer))?;
        self.exchange(&link, span).await.unwrap_or_else(|error| {
            debug!(remote_peer_id = %peer, %error, "failed to get a digest");
            None
        })
    }

    async fn exchange(&mut self, link: &Link, span: EntrySpan) -> io::Result<Option<Answer>> {
        let mut connection = match self.0.take().filter(HttpConnection::is_open) {
            Some(connection) => connection,
            None => timeout(contact::DIAL_TIMEOUT, link.dial()).await??,
        };
        let EntrySpan { first, last } = span;
        let request = OutgoingRequest {
            method: "GET",
            path: format!("{PATH}?scheme={DIGEST_SCHEME}&from={first}&to={last}"),
            headers: contact::headers(link.local(), Some(link.id)),
            body: AnswerBody::Whole(Bytes::new()),
        };
        let response = timeout(ANSWER_LIMIT, connection.send(request)).await??;
        let body = timeout(ANSWER_LIMIT, response.body.whole(ANSWER_BYTES_MAX)).await?;
        let body = body.map_err(io::Error::other)?;
        // Drop the connection after a rejection: another member may now own the peer's old address.
        self.0 = matches!(response.status, 200 | 404 | STATUS_DIVERGED).then_some(connection);
        Ok(match response.status {
            200 => decode(&body).map(Answer::Digest),
            STATUS_DIVERGED => Some(Answer::Diverged),
            _ => None,
        })
    }
}

/// Reads the scheme and the span from the query of a request.
pub(crate) fn parse_query(query: &str) -> Option<(u64, EntrySpan)> {
    let number = |name: &str| -> Option<u64> {
        let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        pairs.find(|(key, _)| *key == name)?.1.parse().ok()
    };
    let (first, last) = (LogIndex(number("from")?), LogIndex(number("to")?));
    Some((number("scheme")?, EntrySpan { first, last }))
}

pub(crate) fn encode(SpanDigest { span, sums }: SpanDigest) -> String {
    let (from, to) = (span.first.0, span.last.0);
    json!({"from": from, "to": to, "log": sums.log, "state": sums.state}).to_string()
}

fn decode(body: &[u8]) -> Option<SpanDigest> {
    let fields: Value = serde_json::from_slice(body).ok()?;
    let index = |name: &str| fields[name].as_u64().map(LogIndex);
    let sum = |name: &str| u32::try_from(fields[name].as_u64()?).ok();
    Some(SpanDigest {
        span: EntrySpan {
            first: index("from")?,
            last: index("to")?,
        },
        sums: Sums {
            log: sum("log")?,
            state: sum("state")?,
        },
    })
}
