//! Encodes requests as Raft log entries.
//!
//! An entry is an `InternalRaftRequest`: one request plus a header with its id and user. A client's request
//! only needs a tag and a length to become a field of it, so its bytes are copied rather than re-encoded.

use bytes::Bytes;
use kvorum_proto::FieldBuffer;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use prost::Message;

use kvorum_transport::arena;

/// Field numbers of `InternalRaftRequest`.
mod field {
    pub(crate) const PUT: u32 = 4;
    pub(crate) const DELETE_RANGE: u32 = 5;
    pub(crate) const TXN: u32 = 6;
    pub(crate) const HEADER: u32 = 100;
}

/// Field numbers of `RequestHeader`.
mod header_field {
    pub(crate) const ID: u32 = 1;
    pub(crate) const USERNAME: u32 = 2;
    pub(crate) const AUTH_REVISION: u32 = 3;
}

pub(crate) enum RequestToPropose<'a> {
    /// A request built by the server, which still has to be encoded.
    Unencoded(Payload),
    /// A client's request together with its original bytes.
    Encoded(&'a Payload, &'a Bytes),
}

impl RequestToPropose<'_> {
    pub(crate) fn payload(&self) -> &Payload {
        match self {
            Self::Unencoded(payload) => payload,
            Self::Encoded(payload, _) => payload,
        }
    }

    pub(crate) fn encode_log_entry(self, header: RequestHeader) -> Bytes {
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
    let RequestHeader {
        id,
        username,
        auth_revision,
    } = header;
    let mut before_message = FieldBuffer::default();
    before_message.put_length_prefix(field, message.len());
    let mut before_username = FieldBuffer::default();
    before_username.put_length_prefix(field::HEADER, header.encoded_len());
    before_username.put_nonzero_varint(header_field::ID, *id);
    before_username.put_nonzero_length_prefix(header_field::USERNAME, username.len());
    let mut after_username = FieldBuffer::default();
    after_username.put_nonzero_varint(header_field::AUTH_REVISION, *auth_revision);
    arena::concat(&[
        &before_message,
        message,
        &before_username,
        username.as_bytes(),
        &after_username,
    ])
}

#[cfg(test)]
mod tests {
    use kvorum_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};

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
        let of_user = RequestHeader {
            id: u64::MAX,
            username: "ü".repeat(100),
            auth_revision: 300,
        };
        for (payload, message) in cases {
            let message = Bytes::from(message);
            for header in [&RequestHeader::default(), &of_user] {
                let spliced = RequestToPropose::Encoded(&payload, &message);
                let reencoded = RequestToPropose::Unencoded(payload.clone());
                assert_eq!(
                    spliced.encode_log_entry(header.clone()),
                    reencoded.encode_log_entry(header.clone())
                );
            }
        }
    }
}
