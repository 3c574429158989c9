//! A fixture that feeds log entries to [`Apply`] and collects its replies and effects.

mod auth;
mod cluster;
mod determinism;
mod keys;
mod leases;
mod machine;
mod slices;
mod wire;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{
    DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest, PutRequest, RangeRequest,
    RequestHeader, RequestOp, TxnRequest,
};
use kvorum_proto::ids::{MemberId, RequestId};
use kvorum_proto::raftpb::{self, ConfChange, EntryType};
use prost::Message as _;

use super::{Apply, ApplyEffect, ApplyInput, ApplyResponse, LocalIdentity, RequestError};

const LOCAL_MEMBER: MemberId = MemberId(0xabcd);
const FIRST_REQUEST_ID: RequestId = RequestId(0xabcd << 48 | 1_000);

fn local_identity() -> LocalIdentity {
    LocalIdentity {
        member: LOCAL_MEMBER,
        first_request: FIRST_REQUEST_ID,
    }
}

fn raft_entry(index: u64, kind: EntryType, data: Vec<u8>) -> raftpb::Entry {
    raftpb::Entry {
        r#type: Some(kind as i32),
        term: Some(2),
        index: Some(index),
        data: (!data.is_empty()).then(|| data.into()),
    }
}

fn encode_request(id: RequestId, payload: Payload) -> Vec<u8> {
    let header = RequestHeader {
        id: id.0,
        ..RequestHeader::default()
    };
    let request = InternalRaftRequest {
        header: Some(header),
        id: 0,
        payload: Some(payload),
    };
    request.encode_to_vec()
}

struct ApplyFixture {
    apply: Apply,
    next_id: u64,
    /// Apply effects, other than replies, that the test has not inspected yet.
    effects: Vec<ApplyEffect>,
}

impl ApplyFixture {
    fn new() -> Self {
        Self {
            apply: Apply::new(local_identity()),
            next_id: FIRST_REQUEST_ID.0,
            effects: Vec::new(),
        }
    }

    /// Applies one entry and returns the reply to it.
    fn apply_entry(
        &mut self,
        kind: EntryType,
        data: Vec<u8>,
    ) -> Option<Result<ApplyResponse, RequestError>> {
        let index = self.apply.applied_index().0 + 1;
        self.input_and_take_reply(ApplyInput::Committed(vec![raft_entry(index, kind, data)]))
    }

    fn input_and_take_reply(
        &mut self,
        input: ApplyInput,
    ) -> Option<Result<ApplyResponse, RequestError>> {
        self.apply.input(input);
        self.apply.check_invariants();
        let mut reply = None;
        while let Some(effect) = self.apply.take_effect() {
            match effect {
                ApplyEffect::Reply { result, .. } => {
                    assert!(
                        reply.replace(result).is_none(),
                        "more than one reply to a request"
                    );
                }
                other => self.effects.push(other),
            }
        }
        reply
    }

    fn apply_request(&mut self, payload: Payload) -> Option<Result<ApplyResponse, RequestError>> {
        self.next_id += 1;
        self.apply_entry(
            EntryType::EntryNormal,
            encode_request(RequestId(self.next_id), payload),
        )
    }

    #[track_caller]
    fn apply_ok(&mut self, payload: Payload) -> ApplyResponse {
        self.apply_request(payload)
            .expect("a reply")
            .expect("a response")
    }

    /// Applies a request that must fail without changing the state.
    #[track_caller]
    fn apply_expecting_error(&mut self, payload: Payload) -> RequestError {
        let before = self.apply.read_view();
        let error = self
            .apply_request(payload)
            .expect("a reply")
            .expect_err("the request should fail");
        let after = self.apply.read_view();
        assert_eq!(
            after.keys.current_revision(),
            before.keys.current_revision()
        );
        assert_eq!(after.cluster, before.cluster);
        error
    }

    fn apply_conf_change(&mut self, change: &ConfChange) -> Result<ApplyResponse, RequestError> {
        let change = ConfChange {
            id: Some(FIRST_REQUEST_ID.0),
            ..change.clone()
        };
        self.apply_entry(EntryType::EntryConfChange, change.encode_to_vec())
            .expect("a reply")
    }

    /// Takes the collected apply effects, except those that every batch emits.
    fn take_effects(&mut self) -> Vec<ApplyEffect> {
        let mut effects = std::mem::take(&mut self.effects);
        effects.retain(|effect| {
            !matches!(effect, ApplyEffect::Published(_) | ApplyEffect::Applied(_))
        });
        effects
    }

    fn revision(&self) -> i64 {
        self.apply.read_view().keys.current_revision()
    }

    fn value(&self, key: &str) -> Option<Vec<u8>> {
        self.apply
            .read_view()
            .keys
            .get(key.as_bytes())
            .unwrap()
            .map(|pair| pair.value().to_vec())
    }

    fn grant_lease(&mut self, id: i64) {
        self.apply_ok(Payload::LeaseGrant(LeaseGrantRequest { ttl: 60, id }));
    }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest {
        key: bytes(key),
        value: bytes(value),
        ..PutRequest::default()
    }
}

fn put_with_lease(key: &str, lease: i64) -> PutRequest {
    PutRequest {
        lease,
        ..put(key, "v")
    }
}

fn delete(key: &str, range_end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: bytes(key),
        range_end: bytes(range_end),
        prev_kv: false,
    }
}

fn range(key: &str, revision: i64) -> RangeRequest {
    RangeRequest {
        key: bytes(key),
        revision,
        ..RangeRequest::default()
    }
}

fn txn_op(request: Request) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

fn unconditional_txn(success: Vec<Request>) -> TxnRequest {
    TxnRequest {
        success: success.into_iter().map(txn_op).collect(),
        ..TxnRequest::default()
    }
}
