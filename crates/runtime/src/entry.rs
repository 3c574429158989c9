//! Encodes requests as Raft log entries.
//!
//! An entry is an `InternalRaftRequest`: one request plus a header with its id and user. A client's request
//! only needs a tag and a length to become a field of it, so its bytes are copied rather than re-encoded.

use bytes::Bytes;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

use kvorum_transport::arena;

/// Field numbers of `InternalRaftRequest`.
mod field {
    pub(super) const PUT: u32 = 4;
    pub(super) const DELETE_RANGE: u32 = 5;
    pub(super) const TXN: u32 = 6;
    pub(super) const HEADER: u32 = 100;
}

/// One byte for the request's field tag and two for the header's.
const TAG_BYTES: usize = 3;

pub(super) enum RequestToPropose<'a> {
    /// A request built by the server, which still has to be encoded.
    Unencoded(Payload),
    /// A client's request together with its original bytes.
    Encoded(&'a Payload, &'a Bytes),
}

impl RequestToPropose<'_> {
    pub(super) fn payload(&self) -> &Payload {
        match self {
            Self::Unencoded(payload) => payload,
            Self::Encoded(payload, _) => payload,
        }
    }

    pub(super) fn encode_log_entry(self, header: RequestHeader) -> Bytes {
        let payload = match self {
            Self::Unencoded(payload) => payload,
            Self::Encoded(payload, message) => match verbatim_field_number(payload) {
                Some(field) => return wrap_encoded_request(&header, field, message),
                None => payload.clone(),
            },
        };
        let request = InternalRaftRequest {
            header: Some(header),
            id: 0,
            payload: Some(payload),
        };
        request.encode_to_vec().into()
    }
}

/// Returns the `InternalRaftRequest` field number for request types whose bytes are copied verbatim.
fn verbatim_field_number(payload: &Payload) -> Option<u32> {
    match payload {
        Payload::Put(_) => Some(field::PUT),
        Payload::DeleteRange(_) => Some(field::DELETE_RANGE),
        Payload::Txn(_) => Some(field::TXN),
        _ => None,
    }
}

fn wrap_encoded_request(header: &RequestHeader, field: u32, message: &[u8]) -> Bytes {
    let header_bytes = header.encoded_len();
    let lengths =
        encoded_len_varint(message.len() as u64) + encoded_len_varint(header_bytes as u64);
    let length = TAG_BYTES + lengths + message.len() + header_bytes;
    arena::allocate(length, |entry| {
        encode_key(field, WireType::LengthDelimited, entry);
        encode_varint(message.len() as u64, entry);
        entry.extend_from_slice(message);
        encode_key(field::HEADER, WireType::LengthDelimited, entry);
        // Encoding cannot fail: the buffer grows as needed.
        let _ = header.encode_length_delimited(entry);
    })
}

#[cfg(test)]
mod tests {
    use kvorum_member::auth::Principal;
    use kvorum_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};
    use kvorum_proto::ids::RequestId;

    use super::*;

    #[test]
    fn entry_built_from_client_bytes_equals_reencoded_request() {
        let put = PutRequest {
            key: b"key".as_slice().into(),
            value: vec![7; 300].into(),
            lease: 9,
            ..PutRequest::default()
        };
        let delete = DeleteRangeRequest {
            key: b"key".as_slice().into(),
            ..DeleteRangeRequest::default()
        };
        let cases = [
            (Payload::Put(put.clone()), put.encode_to_vec()),
            (Payload::Put(PutRequest::default()), Vec::new()),
            (Payload::DeleteRange(delete.clone()), delete.encode_to_vec()),
            (Payload::Txn(TxnRequest::default()), Vec::new()),
        ];
        for (payload, message) in cases {
            let header = || Principal::SERVER.to_header(RequestId(u64::MAX));
            let spliced =
                RequestToPropose::Encoded(&payload, &message.into()).encode_log_entry(header());
            assert_eq!(
                spliced,
                RequestToPropose::Unencoded(payload).encode_log_entry(header())
            );
            assert_eq!(
                spliced.len(),
                spliced.to_vec().capacity(),
                "capacity should equal length"
            );
        }
    }
}
