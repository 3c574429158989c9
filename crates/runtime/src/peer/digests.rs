//! Requests for the digest of a span of log entries; `docs/design/digest.md` has the format.

use std::time::Duration;

use kvorum_member::divergence::{
    DIGEST_SCHEME, DigestResponse, EntryChecksums, EntrySpan, SpanDigest,
};
use kvorum_proto::ids::{LogIndex, MemberId};
use serde_json::{Value, json};
use tracing::debug;

use super::{PeerLinks, PeerRequest, PeerResponse, dialing};

pub(crate) const PATH: &str = "/kvorum/digest";

/// The HTTP status returned by a member that knows it has diverged.
pub(crate) const STATUS_DIVERGED: u16 = 409;

/// Timeout of a digest request. A hung peer delays each comparison by this much.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns `None` if the peer is unreachable, has none of the entries, or has no digests of our scheme.
pub(crate) async fn fetch_digest(
    links: &PeerLinks,
    peer: MemberId,
    EntrySpan { first, last }: EntrySpan,
) -> Option<DigestResponse> {
    if !links.is_connected(peer) {
        return None;
    }
    let request = PeerRequest::get(format!(
        "{PATH}?scheme={DIGEST_SCHEME}&from={first}&to={last}"
    ))
    .with_headers(dialing::peer_request_headers(
        links.local_context(),
        Some(peer),
    ));
    let parse = |response: PeerResponse| match response.status {
        200 => Ok(decode_digest_json(&response.body).map(DigestResponse::Digest)),
        STATUS_DIVERGED => Ok(Some(DigestResponse::Diverged)),
        404 => Ok(None),
        _ => Err(response.unexpected_status_error()),
    };
    let response = links
        .request(peer, &request, RESPONSE_TIMEOUT, parse)
        .await?;
    let response = response.inspect_err(|error| {
        debug!(
            remote_peer_id = %peer, %error,
            "failed to get a peer's digest of applied entries for the corruption check"
        );
    });
    response.ok()?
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
