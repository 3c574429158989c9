//! Collects responses and removes the parts in which two correct servers may differ.

use std::fmt;

use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::{Buf as _, Bytes};
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{
    CompactionResponse, DeleteRangeResponse, HashKvResponse, LeaseGrantResponse,
    LeaseLeasesResponse, LeaseRevokeResponse, LeaseTimeToLiveResponse, PutResponse, RangeRequest,
    RangeResponse, RangeStreamResponse, ResponseHeader, TxnResponse, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use kvorum_proto::mvccpb::Event;
use prost::Message;
use prost::encoding::decode_varint;

use super::Step;
use crate::grpc::{Connection, Failure};

/// Tag of field 1, the header, which comes first in every response.
const HEADER_TAG: u8 = 0x0a;

pub(super) enum Seen {
    /// The header's revision and the bytes after the header.
    Message {
        revision: i64,
        rest: Bytes,
        text: String,
    },
    /// An error or a broken stream.
    Failure(Failure),
}

impl PartialEq for Seen {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (
                Seen::Message { revision, rest, .. },
                Seen::Message {
                    revision: other_revision,
                    rest: other_rest,
                    ..
                },
            ) => revision == other_revision && rest == other_rest,
            (Seen::Failure(failure), Seen::Failure(other)) => failure == other,
            _ => false,
        }
    }
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Seen::Message { text, rest, .. } => write!(f, "{text} as {rest:?}"),
            Seen::Failure(failure) => write!(f, "{failure}"),
        }
    }
}

pub(super) async fn answer(connection: &Connection, step: &Step) -> Seen {
    let bytes = match step {
        Step::RangeStream(request) => merged_stream(connection, request).await,
        _ => connection.call_bytes(step.method(), &step.request()).await,
    };
    match bytes.and_then(|bytes| seen(step, bytes)) {
        Ok(seen) => seen,
        Err(failure) => Seen::Failure(failure),
    }
}

/// Servers may choose different chunk boundaries, so compare the merged response.
async fn merged_stream(connection: &Connection, request: &RangeRequest) -> Result<Bytes, Failure> {
    let mut stream = connection
        .open_stream("etcdserverpb.KV/RangeStream", request)
        .await?;
    stream.finish()?;
    let mut whole = RangeResponse::default();
    while let Some(chunk) = stream.next::<RangeStreamResponse>().await? {
        let part = chunk.range_response.unwrap_or_default().encode_to_vec();
        whole.merge(part.as_slice()).map_err(unreadable)?;
    }
    Ok(whole.encode_to_vec().into())
}

fn seen(step: &Step, mut bytes: Bytes) -> Result<Seen, Failure> {
    let whole = bytes.clone();
    let header = take_header(&mut bytes)?;
    let (rest, text) = match step {
        Step::Range(_) | Step::RangeStream(_) => (bytes, show::<RangeResponse>(whole)?),
        Step::Put(_) => (bytes, show::<PutResponse>(whole)?),
        Step::Delete(_) => (bytes, show::<DeleteRangeResponse>(whole)?),
        Step::Txn(_) => (bytes, show::<TxnResponse>(whole)?),
        Step::Compact(_) => (bytes, show::<CompactionResponse>(whole)?),
        Step::Grant(_) => (bytes, show::<LeaseGrantResponse>(whole)?),
        Step::Revoke(_) => (bytes, show::<LeaseRevokeResponse>(whole)?),
        Step::HashKv(_) => (bytes, show::<HashKvResponse>(whole)?),
        Step::TimeToLive(_) => remaining(LeaseTimeToLiveResponse::decode(whole)),
        Step::Leases(_) => leases(LeaseLeasesResponse::decode(whole)),
    };
    Ok(Seen::Message {
        revision: header.revision,
        rest,
        text,
    })
}

/// The remaining TTL depends on timing, and the keys are unordered.
fn remaining(response: Result<LeaseTimeToLiveResponse, prost::DecodeError>) -> (Bytes, String) {
    let mut response = response.unwrap_or_default();
    response.header = None;
    response.ttl = response.ttl.signum();
    response.keys.sort();
    (response.encode_to_vec().into(), format!("{response:?}"))
}

/// Leases are listed by expiry, so the order of leases granted together is arbitrary.
fn leases(response: Result<LeaseLeasesResponse, prost::DecodeError>) -> (Bytes, String) {
    let mut response = response.unwrap_or_default();
    response.header = None;
    response.leases.sort_by_key(|lease| lease.id);
    (response.encode_to_vec().into(), format!("{response:?}"))
}

fn show<M: Message + Default + fmt::Debug>(whole: Bytes) -> Result<String, Failure> {
    M::decode(whole)
        .map(|message| format!("{message:?}"))
        .map_err(unreadable)
}

fn unreadable(error: prost::DecodeError) -> Failure {
    Failure::Transport(error.to_string())
}

/// Removes the header, so that the rest can be compared byte for byte.
fn take_header(bytes: &mut Bytes) -> Result<ResponseHeader, Failure> {
    if bytes.first() != Some(&HEADER_TAG) {
        return Ok(ResponseHeader::default());
    }
    bytes.advance(1);
    let length = decode_varint(bytes).map_err(unreadable)? as usize;
    if length > bytes.len() {
        return Err(Failure::Transport(
            "header length exceeds response length".to_owned(),
        ));
    }
    ResponseHeader::decode(bytes.split_to(length)).map_err(unreadable)
}

/// Returns all uncompacted events in order, with `prev_kv`.
///
/// # Errors
/// The watch fails, or a revision is split across responses.
pub(super) async fn events(connection: &Connection) -> Result<Vec<Event>> {
    let all = RangeRequest {
        key: Bytes::from_static(b"\0"),
        ..RangeRequest::default()
    };
    let range: RangeResponse = connection.call("etcdserverpb.KV/Range", &all).await?;
    let current = range.header.context("response has no header")?.revision;
    match events_from(connection, 1, current).await? {
        Ok(events) => Ok(events),
        Err(compacted) => events_from(connection, compacted, current)
            .await?
            .map_err(|again| anyhow!("compacted at {compacted}, then at {again}")),
    }
}

/// Returns the events from `start` to `end`, or the compact revision if `start` is compacted.
async fn events_from(
    connection: &Connection,
    start: i64,
    end: i64,
) -> Result<Result<Vec<Event>, i64>> {
    let create = WatchCreateRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        start_revision: start,
        prev_kv: true,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let mut stream = connection
        .open_stream("etcdserverpb.Watch/Watch", &request)
        .await?;
    let mut events: Vec<Event> = Vec::new();
    // Revision 1 is the empty store and has no event. The event at the compact revision may be gone too.
    let mut reached = start.max(1);
    while reached < end {
        let response: WatchResponse = stream.next().await?.context("the watch ended")?;
        if response.canceled {
            return Ok(Err(response.compact_revision));
        }
        let revisions = response
            .events
            .iter()
            .filter_map(|event| Some(event.kv.as_ref()?.mod_revision));
        let (first, last) = (revisions.clone().next(), revisions.last());
        let split = first.is_some_and(|first| first <= reached && !events.is_empty());
        ensure!(!split, "revision {reached} is split across two responses");
        reached = last.unwrap_or(reached);
        events.extend(response.events);
    }
    Ok(Ok(events))
}
