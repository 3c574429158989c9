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

use super::HistoryRequest;
use super::listed_leases::without_listed_leases;
use crate::grpc::{RawGrpcConnection, RawGrpcError};

/// Tag of field 1, the header, which comes first in every response.
const HEADER_TAG: u8 = 0x0a;

pub(super) enum NormalizedResponse {
    /// A successful response: its header's revision and the encoded bytes after the header.
    Message {
        revision: i64,
        rest: Bytes,
        text: String,
    },
    /// An error or a broken stream.
    Failure(RawGrpcError),
}

impl PartialEq for NormalizedResponse {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (
                NormalizedResponse::Message { revision, rest, .. },
                NormalizedResponse::Message {
                    revision: other_revision,
                    rest: other_rest,
                    ..
                },
            ) => revision == other_revision && rest == other_rest,
            (NormalizedResponse::Failure(failure), NormalizedResponse::Failure(other)) => {
                failure == other
            }
            _ => false,
        }
    }
}

impl fmt::Display for NormalizedResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NormalizedResponse::Message { text, rest, .. } => {
                write!(f, "{text} encoded as {rest:?}")
            }
            NormalizedResponse::Failure(failure) => write!(f, "{failure}"),
        }
    }
}

pub(super) async fn send_and_normalize_response(
    connection: &RawGrpcConnection,
    step: &HistoryRequest,
) -> NormalizedResponse {
    let bytes = match step {
        HistoryRequest::RangeStream(request) => read_merged_range_stream(connection, request).await,
        _ => {
            connection
                .call_bytes(step.grpc_method(), &step.encode_request())
                .await
        }
    };
    let bytes = bytes.and_then(|bytes| without_listed_leases(step, bytes).map_err(decode_error));
    match bytes.and_then(|bytes| normalize_response(step, bytes)) {
        Ok(seen) => seen,
        Err(failure) => NormalizedResponse::Failure(failure),
    }
}

/// Reads a streamed range and merges its chunks, because servers may choose different chunk boundaries.
async fn read_merged_range_stream(
    connection: &RawGrpcConnection,
    request: &RangeRequest,
) -> Result<Bytes, RawGrpcError> {
    let mut stream = connection
        .open_stream("etcdserverpb.KV/RangeStream", request)
        .await?;
    stream.close_send()?;
    let mut whole = RangeResponse::default();
    while let Some(chunk) = stream.next::<RangeStreamResponse>().await? {
        let part = chunk.range_response.unwrap_or_default().encode_to_vec();
        whole.merge(part.as_slice()).map_err(decode_error)?;
    }
    Ok(whole.encode_to_vec().into())
}

fn normalize_response(
    step: &HistoryRequest,
    mut bytes: Bytes,
) -> Result<NormalizedResponse, RawGrpcError> {
    let whole = bytes.clone();
    let header = take_header(&mut bytes)?;
    let (rest, text) = match step {
        HistoryRequest::Range(_) | HistoryRequest::RangeStream(_) => {
            (bytes, decode_to_debug_string::<RangeResponse>(whole)?)
        }
        HistoryRequest::Put(_) => (bytes, decode_to_debug_string::<PutResponse>(whole)?),
        HistoryRequest::Delete(_) => (bytes, decode_to_debug_string::<DeleteRangeResponse>(whole)?),
        HistoryRequest::Txn(_) => (bytes, decode_to_debug_string::<TxnResponse>(whole)?),
        HistoryRequest::Compact(_) => (bytes, decode_to_debug_string::<CompactionResponse>(whole)?),
        HistoryRequest::Grant(_) => (bytes, decode_to_debug_string::<LeaseGrantResponse>(whole)?),
        HistoryRequest::Revoke(_) => (bytes, decode_to_debug_string::<LeaseRevokeResponse>(whole)?),
        HistoryRequest::HashKv(_) => (bytes, decode_to_debug_string::<HashKvResponse>(whole)?),
        HistoryRequest::TimeToLive(_) => {
            normalize_time_to_live(LeaseTimeToLiveResponse::decode(whole))
        }
        HistoryRequest::Leases(_) => normalize_lease_list(LeaseLeasesResponse::decode(whole)),
    };
    Ok(NormalizedResponse::Message {
        revision: header.revision,
        rest,
        text,
    })
}

/// Normalizes a LeaseTimeToLive response, whose remaining TTL depends on timing and whose keys are unordered.
fn normalize_time_to_live(
    response: Result<LeaseTimeToLiveResponse, prost::DecodeError>,
) -> (Bytes, String) {
    let mut response = response.unwrap_or_default();
    response.header = None;
    response.ttl = response.ttl.signum();
    response.keys.sort();
    (response.encode_to_vec().into(), format!("{response:?}"))
}

/// Sorts a lease list by ID. Servers list leases by expiry, so the order of leases granted together is
/// arbitrary.
fn normalize_lease_list(
    response: Result<LeaseLeasesResponse, prost::DecodeError>,
) -> (Bytes, String) {
    let mut response = response.unwrap_or_default();
    response.header = None;
    response.leases.sort_by_key(|lease| lease.id);
    (response.encode_to_vec().into(), format!("{response:?}"))
}

fn decode_to_debug_string<M: Message + Default + fmt::Debug>(
    whole: Bytes,
) -> Result<String, RawGrpcError> {
    M::decode(whole)
        .map(|message| format!("{message:?}"))
        .map_err(decode_error)
}

fn decode_error(error: prost::DecodeError) -> RawGrpcError {
    RawGrpcError::Transport(error.to_string())
}

/// Splits the `ResponseHeader` off an encoded response, so that the rest can be compared byte for byte.
fn take_header(bytes: &mut Bytes) -> Result<ResponseHeader, RawGrpcError> {
    if bytes.first() != Some(&HEADER_TAG) {
        return Ok(ResponseHeader::default());
    }
    bytes.advance(1);
    let length = decode_varint(bytes).map_err(decode_error)? as usize;
    if length > bytes.len() {
        return Err(RawGrpcError::Transport(
            "protobuf ResponseHeader length exceeds response length".to_owned(),
        ));
    }
    ResponseHeader::decode(bytes.split_to(length)).map_err(decode_error)
}

/// Returns all uncompacted events in order, with `prev_kv`.
///
/// # Errors
/// The watch fails, or a revision is split across responses.
pub(super) async fn read_all_events(connection: &RawGrpcConnection) -> Result<Vec<Event>> {
    let all = RangeRequest {
        key: Bytes::from_static(b"\0"),
        ..RangeRequest::default()
    };
    let range: RangeResponse = connection.call("etcdserverpb.KV/Range", &all).await?;
    let current = range
        .header
        .context("range response has no header")?
        .revision;
    match read_events_between(connection, 1, current).await? {
        Ok(events) => Ok(events),
        Err(compacted) => read_events_between(connection, compacted, current)
            .await?
            .map_err(|again| {
                anyhow!(
                    "cannot read events: the compact revision moved from {compacted} to {again}"
                )
            }),
    }
}

/// Returns the events from `start` to `end`, or the compact revision if `start` is compacted.
async fn read_events_between(
    connection: &RawGrpcConnection,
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
        let response: WatchResponse = stream
            .next()
            .await?
            .context("the watch ended before delivering all events")?;
        if response.canceled {
            return Ok(Err(response.compact_revision));
        }
        let revisions = response
            .events
            .iter()
            .filter_map(|event| Some(event.kv.as_ref()?.mod_revision));
        let (first, last) = (revisions.clone().next(), revisions.last());
        let split = first.is_some_and(|first| first <= reached && !events.is_empty());
        ensure!(
            !split,
            "revision {reached} is split across two watch responses"
        );
        reached = last.unwrap_or(reached);
        events.extend(response.events);
    }
    Ok(Ok(events))
}
