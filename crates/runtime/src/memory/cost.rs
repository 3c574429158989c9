//! How much data a write adds, as the memory limit counts it.

use kvorum_member::quota::{put_cost, request_cost, txn_cost};
use kvorum_proto::etcdserverpb::PutRequest;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;

/// Kubernetes' API server puts a revision into this key before each compaction, and skips the compaction if that fails.
const COMPACTOR_KEY: &[u8] = b"compact_rev_key";

/// Enough for a revision or a password hash.
const EXEMPT_VALUE_BYTES_MAX: usize = 256;

/// The bytes that a write adds; 0 if it must pass however full the member is.
pub(crate) fn write_cost(write: &Payload) -> u64 {
    match write {
        Payload::Put(put) if announces_compaction(put) => 0,
        Payload::Txn(txn) => txn_cost(txn, &|put| match announces_compaction(put) {
            true => 0,
            false => put_cost(put),
        }),
        // A leaked password must be replaceable.
        Payload::AuthUserChangePassword(change)
            if change.hashed_password.len() <= EXEMPT_VALUE_BYTES_MAX =>
        {
            0
        }
        Payload::AuthUserAdd(_)
        | Payload::AuthUserChangePassword(_)
        | Payload::AuthUserGrantRole(_)
        | Payload::AuthRoleAdd(_)
        | Payload::AuthRoleGrantPermission(_) => write.encoded_len() as u64,
        _ => request_cost(write),
    }
}

fn announces_compaction(put: &PutRequest) -> bool {
    put.key == COMPACTOR_KEY && put.value.len() <= EXEMPT_VALUE_BYTES_MAX && !put.ignore_value
}

#[cfg(test)]
mod tests {
    use kvorum_proto::etcdserverpb::request_op::Request;
    use kvorum_proto::etcdserverpb::{AuthUserChangePasswordRequest, RequestOp, TxnRequest};

    use super::*;

    fn put(key: &'static str, value_bytes: usize) -> PutRequest {
        PutRequest {
            key: key.into(),
            value: vec![b'1'; value_bytes].into(),
            ..PutRequest::default()
        }
    }

    fn txn<const N: usize>(puts: [PutRequest; N]) -> Payload {
        let failure = puts.map(|put| RequestOp {
            request: Some(Request::RequestPut(put)),
        });
        Payload::Txn(TxnRequest {
            failure: failure.into(),
            ..TxnRequest::default()
        })
    }

    fn password(hash_bytes: usize) -> Payload {
        Payload::AuthUserChangePassword(AuthUserChangePasswordRequest {
            hashed_password: "h".repeat(hash_bytes),
            ..AuthUserChangePasswordRequest::default()
        })
    }

    #[test]
    fn only_small_compactor_puts_and_password_changes_are_free() {
        for (write, is_free) in [
            (Payload::Put(put("compact_rev_key", 19)), true),
            (txn([put("compact_rev_key", 19)]), true),
            (txn([put("compact_rev_key", 1000)]), false),
            (txn([put("compact_rev_key2", 19)]), false),
            (txn([put("compact_rev_key", 19), put("k", 0)]), false),
            (password(80), true),
            (password(1000), false),
        ] {
            assert_eq!(write_cost(&write) == 0, is_free, "{write:?}");
        }
    }
}
