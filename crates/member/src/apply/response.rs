//! Responses to applied requests.
//!
//! Responses hold already encoded records, which [`ApplyResponse::encode`] copies directly into the output.
//!
//! The responding member fills in the header's cluster ID, member ID and term; the revision is the one at
//! which the request was applied. Membership responses have no revision. Headers inside a transaction carry
//! only a revision, and a nested transaction's header is empty.
//!
//! Source: etcd v3.7.1 server/etcdserver/txn/txn.go (newTxnResp), api/v3rpc/header.go.

use bytes::{BufMut, Bytes};
use kvorum_mvcc::range::PendingRange;
use kvorum_mvcc::{KvRecord, RangeReply, SmallList};
use kvorum_proto::authpb::Permission;
use kvorum_proto::etcdserverpb::{AlarmMember, Member, ResponseHeader};
use kvorum_proto::ids::{LeaseId, LogIndex};
use prost::Message as _;

use super::wire::{BufferSink, ByteCounter, NestedMessage, PendingFields, ProtoSink};
use crate::auth;

/// The response to a successfully applied request.
#[derive(Clone, Debug, PartialEq)]
pub enum ApplyResponse {
    /// Response to a range request that went through the Raft log.
    Range(RangeResult),
    /// Response to `Put`.
    Put(PutResult),
    /// Response to `DeleteRange`.
    DeleteRange(DeleteRangeResult),
    /// Response to `Txn`.
    Txn(TxnResult),
    /// Response to `Compact`.
    Compaction {
        /// The store's revision.
        revision: i64,
    },
    /// Response to `LeaseGrant`.
    LeaseGrant {
        /// The store's revision.
        revision: i64,
        /// The ID of the granted lease.
        id: LeaseId,
        /// The granted TTL.
        ttl_seconds: i64,
    },
    /// Response to `LeaseRevoke`.
    LeaseRevoke {
        /// The store's revision after deleting the lease's keys.
        revision: i64,
    },
    /// Response to `Alarm`.
    Alarm {
        /// The store's revision.
        revision: i64,
        /// The alarms listed or changed.
        alarms: Vec<AlarmMember>,
    },
    /// Response to `AuthStatus`.
    AuthStatus {
        /// The store's revision.
        revision: i64,
        /// Whether authentication is enabled, and the auth revision.
        status: auth::AuthStatus,
    },
    /// Response to any other auth request.
    Auth {
        /// The store's revision.
        revision: i64,
        /// The body of the auth response.
        result: AuthResult,
    },
    /// Response to `MemberAdd`.
    MemberAdd {
        /// The new member.
        member: Member,
        /// The member list after the addition.
        members: Vec<Member>,
    },
    /// Response to any other membership change.
    Members(Vec<Member>),
    /// Response to an internal proposal: lease checkpoint, cluster version, member attributes or downgrade.
    Done {
        /// The store's revision.
        revision: i64,
    },
}

/// The result of a request about users or roles.
#[derive(Clone, Debug, PartialEq)]
pub enum AuthResult {
    /// The user or role change succeeded.
    Changed,
    /// Names of users or roles.
    Names(Vec<Bytes>),
    /// The permissions of a role.
    Permissions(Vec<Permission>),
    /// A login succeeded. Holds the index of the log entry that registered its token.
    LoggedIn(LogIndex),
}

/// The result of a range request.
#[derive(Clone, Debug, PartialEq)]
pub struct RangeResult {
    /// The store's revision. Inside a transaction, it includes the changes made so far.
    pub revision: i64,
    /// The key-value pairs that the range request returned.
    pub reply: RangeReply,
}

/// The result of a put.
#[derive(Clone, Debug, PartialEq)]
pub struct PutResult {
    /// The revision of the put.
    pub revision: i64,
    /// The previous key-value pair, if requested and present.
    pub previous: Option<KvRecord>,
}

/// The result of a delete.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DeleteRangeResult {
    /// The store's revision after the delete.
    pub revision: i64,
    /// How many pairs were deleted.
    pub deleted: i64,
    /// The deleted key-value pairs, if requested.
    pub previous: Vec<KvRecord>,
    /// Takes the place of `previous` if that is too large to read at once.
    pub pending_previous: Option<Box<PendingRange>>,
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq)]
pub struct TxnResult {
    /// The store's revision after the transaction; 0 for a nested one, whose header is empty.
    pub revision: i64,
    /// Whether the transaction's comparisons succeeded.
    pub succeeded: bool,
    /// One result per operation of the executed transaction branch.
    pub responses: SmallList<TxnOpResult>,
}

/// The result of one operation in a transaction.
#[derive(Clone, Debug, PartialEq)]
pub enum TxnOpResult {
    /// Result of a range; `None` if it was skipped because no client is waiting.
    Range(Option<RangeResult>),
    /// A range that is too large to evaluate at once.
    PendingRange(Box<PendingRange>),
    /// Result of a put.
    Put(PutResult),
    /// Result of a delete.
    DeleteRange(DeleteRangeResult),
    /// Result of a nested transaction.
    Txn(Box<TxnResult>),
    /// Result of a transaction operation that holds no request. Kvorum never proposes one.
    Empty,
}

impl ApplyResponse {
    /// The revision in the response header; 0 for none.
    pub fn revision(&self) -> i64 {
        match self {
            Self::Range(range) => range.revision,
            Self::Put(put) => put.revision,
            Self::DeleteRange(delete) => delete.revision,
            Self::Txn(txn) => txn.revision,
            Self::Compaction { revision }
            | Self::LeaseGrant { revision, .. }
            | Self::LeaseRevoke { revision }
            | Self::Alarm { revision, .. }
            | Self::AuthStatus { revision, .. }
            | Self::Auth { revision, .. }
            | Self::Done { revision } => *revision,
            Self::MemberAdd { .. } | Self::Members(_) => 0,
        }
    }

    /// How many bytes [`ApplyResponse::encode`] appends.
    pub fn encoded_len(&self, header: &ResponseHeader) -> usize {
        let mut length = ByteCounter::default();
        self.write_fields(header, &mut length);
        length.0
    }

    /// Appends the encoded response, using `header` with its revision replaced.
    ///
    /// # Panics
    /// If the response [has pending reads](ApplyResponse::has_pending_reads), as does [`ApplyResponse::encoded_len`].
    pub fn encode(&self, header: &ResponseHeader, out: &mut impl BufMut) {
        self.write_fields(header, &mut BufferSink(out));
    }

    pub(super) fn write_fields(&self, header: &ResponseHeader, out: &mut impl ProtoSink) {
        out.write_header_field(&ResponseHeader {
            revision: self.revision(),
            ..*header
        });
        match self {
            Self::Range(range) => out.write_range_fields(&range.reply),
            Self::Put(put) => put.write_body(out),
            Self::DeleteRange(delete) => delete.write_body(out),
            Self::Txn(txn) => txn.write_body(out),
            Self::LeaseGrant {
                id, ttl_seconds, ..
            } => {
                out.write_int_field(2, id.0);
                out.write_int_field(3, *ttl_seconds);
            }
            Self::Alarm { alarms, .. } => {
                for alarm in alarms {
                    out.write_bytes_field(2, &alarm.encode_to_vec());
                }
            }
            Self::AuthStatus { status, .. } => {
                out.write_int_field(2, i64::from(status.enabled));
                out.write_int_field(3, status.revision as i64);
            }
            Self::Auth { result, .. } => result.write_body(out),
            Self::MemberAdd { member, members } => {
                out.write_bytes_field(2, &member.encode_to_vec());
                write_members(3, members, out);
            }
            Self::Members(members) => write_members(2, members, out),
            Self::Compaction { .. } | Self::LeaseRevoke { .. } | Self::Done { .. } => {}
        }
    }
}

impl AuthResult {
    fn write_body(&self, out: &mut impl ProtoSink) {
        match self {
            Self::Names(names) => names.iter().for_each(|name| out.write_bytes_field(2, name)),
            Self::Permissions(permissions) => {
                for permission in permissions {
                    out.write_bytes_field(2, &permission.encode_to_vec());
                }
            }
            Self::Changed | Self::LoggedIn(_) => {}
        }
    }
}

impl PutResult {
    fn write_body(&self, out: &mut impl ProtoSink) {
        if let Some(previous) = &self.previous {
            out.write_record_field(2, previous);
        }
    }
}

impl DeleteRangeResult {
    fn write_body(&self, out: &mut impl ProtoSink) {
        out.write_int_field(2, self.deleted);
        for previous in &self.previous {
            out.write_record_field(3, previous);
        }
        if let Some(previous) = &self.pending_previous {
            out.write_pending_fields(previous, PendingFields::PairsAs(3));
        }
    }
}

impl TxnResult {
    fn write_body(&self, out: &mut impl ProtoSink) {
        out.write_int_field(2, i64::from(self.succeeded));
        for response in &self.responses {
            out.write_message_field(3, response);
        }
    }
}

/// Encodes as a `ResponseOp`.
impl NestedMessage for TxnOpResult {
    fn write_fields(&self, out: &mut impl ProtoSink) {
        match self {
            Self::Range(Some(range)) => out.write_message_field(1, range),
            Self::PendingRange(range) => out.write_message_field(1, &**range),
            Self::Put(put) => out.write_message_field(2, put),
            Self::DeleteRange(delete) => out.write_message_field(3, delete),
            Self::Txn(txn) => out.write_message_field(4, &**txn),
            Self::Range(None) | Self::Empty => {}
        }
    }
}

impl NestedMessage for RangeResult {
    fn write_fields(&self, out: &mut impl ProtoSink) {
        out.write_header_field(&revision_header(self.revision));
        out.write_range_fields(&self.reply);
    }
}

impl NestedMessage for PendingRange {
    fn write_fields(&self, out: &mut impl ProtoSink) {
        out.write_header_field(&revision_header(self.revision()));
        out.write_pending_fields(self, PendingFields::RangeResponse);
    }
}

impl NestedMessage for PutResult {
    fn write_fields(&self, out: &mut impl ProtoSink) {
        out.write_header_field(&revision_header(self.revision));
        self.write_body(out);
    }
}

impl NestedMessage for DeleteRangeResult {
    fn write_fields(&self, out: &mut impl ProtoSink) {
        out.write_header_field(&revision_header(self.revision));
        self.write_body(out);
    }
}

impl NestedMessage for TxnResult {
    fn write_fields(&self, out: &mut impl ProtoSink) {
        out.write_header_field(&revision_header(self.revision));
        self.write_body(out);
    }
}

fn revision_header(revision: i64) -> ResponseHeader {
    ResponseHeader {
        revision,
        ..ResponseHeader::default()
    }
}

fn write_members(field: u32, members: &[Member], out: &mut impl ProtoSink) {
    for member in members {
        out.write_bytes_field(field, &member.encode_to_vec());
    }
}
