//! Tests that hand-encoded responses match prost's encoding.

use kvorum_proto::etcdserverpb::{
    self as pb, AlarmMember, ResponseHeader, TxnResponse, response_op,
};
use kvorum_proto::ids::LeaseId;

use super::*;
use crate::auth;

const HEADER: ResponseHeader = ResponseHeader {
    cluster_id: 1,
    member_id: 2,
    revision: 99,
    raft_term: 4,
};

fn header_at_revision(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..HEADER })
}

fn nested_header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader {
        revision,
        ..ResponseHeader::default()
    })
}

#[track_caller]
fn assert_encodes_as<M: prost::Message + Default + PartialEq + std::fmt::Debug>(
    response: &ApplyResponse,
    message: M,
) {
    let mut out = bytes::BytesMut::new();
    response.encode(&HEADER, &mut out);
    assert_eq!(M::decode(&out[..]).unwrap(), message);
    assert_eq!(out, message.encode_to_vec());
    assert_eq!(response.encoded_len(&HEADER), out.len());
}

#[test]
fn responses_without_stored_records_encode_like_prost() {
    let member = pb::Member {
        id: 3,
        name: "m".to_owned(),
        ..pb::Member::default()
    };
    let members = vec![member.clone(), pb::Member::default()];
    assert_encodes_as(
        &ApplyResponse::Compaction { revision: 7 },
        pb::CompactionResponse {
            header: header_at_revision(7),
        },
    );
    assert_encodes_as(
        &ApplyResponse::LeaseRevoke { revision: 7 },
        pb::LeaseRevokeResponse {
            header: header_at_revision(7),
        },
    );
    assert_encodes_as(
        &ApplyResponse::LeaseGrant {
            revision: 7,
            id: LeaseId(-1),
            ttl_seconds: 5,
        },
        pb::LeaseGrantResponse {
            header: header_at_revision(7),
            id: -1,
            ttl: 5,
            error: String::new(),
        },
    );
    let alarms = vec![
        AlarmMember {
            member_id: 5,
            alarm: 1,
        },
        AlarmMember::default(),
    ];
    assert_encodes_as(
        &ApplyResponse::Alarm {
            revision: 7,
            alarms: alarms.clone(),
        },
        pb::AlarmResponse {
            header: header_at_revision(7),
            alarms,
        },
    );
    assert_encodes_as(
        &ApplyResponse::AuthStatus {
            revision: 7,
            status: auth::AuthStatus {
                enabled: true,
                revision: 9,
            },
        },
        pb::AuthStatusResponse {
            header: header_at_revision(7),
            enabled: true,
            auth_revision: 9,
        },
    );
    let (header, members) = (header_at_revision(0), members);
    assert_encodes_as(
        &ApplyResponse::MemberAdd {
            member: member.clone(),
            members: members.clone(),
        },
        pb::MemberAddResponse {
            header,
            member: Some(member),
            members: members.clone(),
        },
    );
    assert_encodes_as(
        &ApplyResponse::Members(members.clone()),
        pb::MemberListResponse { header, members },
    );
}

#[test]
fn responses_with_stored_records_encode_like_prost() {
    let mut fixture = ApplyFixture::new();
    fixture.grant_lease(7);
    for value in ["1", "2"] {
        let put = PutRequest {
            value: bytes(value),
            prev_kv: true,
            ..put_with_lease("a", 7)
        };
        let response = fixture.apply_ok(Payload::Put(put));
        let prev_kv = match &response {
            ApplyResponse::Put(put) => put.previous.as_ref().map(|pair| pair.to_key_value()),
            _ => None,
        };
        assert_eq!(prev_kv.is_some(), value == "2");
        assert_encodes_as(
            &response,
            pb::PutResponse {
                header: header_at_revision(fixture.revision()),
                prev_kv,
            },
        );
    }
    let all = RangeRequest {
        range_end: bytes("\0"),
        limit: 1,
        ..range("a", 0)
    };
    let found = fixture
        .apply
        .read_view()
        .keys
        .range(&all)
        .unwrap()
        .to_message(header_at_revision(3));
    assert_encodes_as(&fixture.apply_ok(Payload::Range(all)), found.clone());
    let delete = DeleteRangeRequest {
        prev_kv: true,
        ..delete("a", "z")
    };
    let response = fixture.apply_ok(Payload::DeleteRange(delete));
    assert_encodes_as(
        &response,
        pb::DeleteRangeResponse {
            header: header_at_revision(4),
            deleted: 1,
            prev_kvs: found.kvs,
        },
    );
}

#[test]
fn headers_inside_txn_carry_only_a_revision() {
    use response_op::Response::{ResponseDeleteRange, ResponsePut, ResponseRange, ResponseTxn};
    let mut fixture = ApplyFixture::new();
    fixture.apply_ok(Payload::Put(put("old", "1")));
    let nested = unconditional_txn(vec![Request::RequestDeleteRange(delete("old", ""))]);
    let txn = unconditional_txn(vec![
        Request::RequestRange(range("a", 0)),
        Request::RequestPut(put("a", "1")),
        Request::RequestTxn(nested),
    ]);
    let response = fixture.apply_ok(Payload::Txn(txn));
    let op = |response| pb::ResponseOp {
        response: Some(response),
    };
    let deleted = pb::DeleteRangeResponse {
        header: nested_header(3),
        deleted: 1,
        ..pb::DeleteRangeResponse::default()
    };
    let nested = TxnResponse {
        header: nested_header(0),
        succeeded: true,
        responses: vec![op(ResponseDeleteRange(deleted))],
    };
    let message = TxnResponse {
        header: header_at_revision(3),
        succeeded: true,
        responses: vec![
            op(ResponseRange(pb::RangeResponse {
                header: nested_header(2),
                ..pb::RangeResponse::default()
            })),
            op(ResponsePut(pb::PutResponse {
                header: nested_header(3),
                prev_kv: None,
            })),
            op(ResponseTxn(nested)),
        ],
    };
    assert_encodes_as(&response, message);
}

/// Hangs if the time to encode a response is exponential in its depth.
#[test]
fn deepest_txn_encodes_like_prost() {
    use response_op::Response::ResponseTxn;
    let mut txn = unconditional_txn(Vec::new());
    let mut message = TxnResponse {
        header: nested_header(0),
        succeeded: true,
        responses: Vec::new(),
    };
    for _ in 1..crate::check::TXN_DEPTH_MAX {
        txn = unconditional_txn(vec![Request::RequestTxn(txn)]);
        let response = Some(ResponseTxn(message.clone()));
        message.responses = vec![pb::ResponseOp { response }];
    }
    message.header = header_at_revision(1);
    assert_encodes_as(&ApplyFixture::new().apply_ok(Payload::Txn(txn)), message);
}

#[test]
fn read_only_txn_is_served_from_a_view() {
    let mut fixture = ApplyFixture::new();
    fixture.apply_ok(Payload::Put(put("a", "1")));
    let txn = unconditional_txn(vec![Request::RequestRange(range("a", 0))]);
    let read = |txn| super::super::read_txn(&fixture.apply.read_view().keys, txn);
    let expected = read(&txn).map(ApplyResponse::Txn);
    let future = unconditional_txn(vec![Request::RequestRange(range("a", 3))]);
    let error = RequestError::FutureRevision {
        asked: 3,
        current: 2,
    };
    assert_eq!(read(&future), Err(error));
    assert_eq!(Ok(fixture.apply_ok(Payload::Txn(txn))), expected);
}

#[test]
fn header_is_encoded_as_prost_encodes_it() {
    for number in [0, 1, 127, 128, 1 << 35, u64::MAX] {
        let header = ResponseHeader {
            cluster_id: number,
            member_id: !number,
            revision: number as i64,
            raft_term: number / 2,
        };
        let encoded = crate::apply::encode_header(&header);
        assert_eq!(*encoded, prost::Message::encode_to_vec(&header));
    }
}
