//! Generates request histories from a seed. Most requests are valid and use few keys, so that they interact;
//! some are invalid.

use bytes::Bytes;
use kvorum_proto::etcdserverpb::compare::TargetUnion;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest,
    LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest,
    RequestOp, TxnRequest,
};

use super::HistoryRequest;
use crate::rng::TestRng;

/// The keys that generated requests use: close neighbors, including bytes that are special at range
/// boundaries.
const KEYS: [&[u8]; 12] = [
    b"a",
    b"aa",
    b"ab",
    b"b",
    b"b\0",
    b"c",
    b"k/",
    b"k/1",
    b"k/2",
    b"z",
    b"\xff",
    b"\xff\xff",
];
/// The lease IDs that a generated request history may grant.
const LEASES: [i64; 4] = [1, 2, 7_587_000_000_000_000_000, -5];
/// The lease TTL in seconds; long enough that no lease expires during a test.
const TTL: i64 = 100_000;
/// One more than etcd's default `--max-txn-ops`.
const TOO_MANY_OPERATIONS: usize = 129;

/// Generates `length` random requests. The same seed gives the same requests.
pub fn generate_history(seed: u64, length: usize) -> Vec<HistoryRequest> {
    let mut generator = RequestGenerator {
        rng: TestRng::new(seed),
        estimated_revision: 1,
        compacted: 0,
    };
    (0..length).map(|_| generator.random_request()).collect()
}

struct RequestGenerator {
    rng: TestRng,
    estimated_revision: u64,
    /// The last requested compaction revision, an edge case for reads.
    compacted: i64,
}

impl RequestGenerator {
    fn random_request(&mut self) -> HistoryRequest {
        match self.rng.random_below(100) {
            0..30 => {
                self.estimated_revision += 1;
                HistoryRequest::Put(self.random_put())
            }
            30..38 => {
                self.estimated_revision += self.rng.random_below(2);
                HistoryRequest::Delete(self.random_delete())
            }
            38..58 => {
                self.estimated_revision += self.rng.random_below(2);
                HistoryRequest::Txn(self.random_txn(2))
            }
            58..78 => HistoryRequest::Range(self.random_range()),
            78..82 => HistoryRequest::RangeStream(self.random_streamed_range()),
            82..84 => {
                self.compacted = self.random_revision();
                HistoryRequest::Compact(CompactionRequest {
                    revision: self.compacted,
                    physical: self.rng.once_in(2),
                })
            }
            84..88 => HistoryRequest::Grant(self.random_lease_grant()),
            88..90 => {
                self.estimated_revision += 1;
                HistoryRequest::Revoke(LeaseRevokeRequest {
                    id: self.random_lease_id(),
                })
            }
            90..94 => HistoryRequest::TimeToLive(LeaseTimeToLiveRequest {
                id: self.random_lease_id(),
                keys: self.rng.once_in(2),
            }),
            94..95 => HistoryRequest::Leases(LeaseLeasesRequest::default()),
            _ => HistoryRequest::HashKv(HashKvRequest {
                revision: self.random_revision(),
            }),
        }
    }

    fn random_key(&mut self) -> Bytes {
        if self.rng.once_in(60) {
            return Bytes::new();
        }
        Bytes::from_static(self.rng.pick(&KEYS))
    }

    /// Picks a random `range_end`: none, unbounded, a prefix, or any other key, even a smaller one.
    fn random_range_end(&mut self, key: &Bytes) -> Bytes {
        match self.rng.random_below(8) {
            0..4 => Bytes::new(),
            4 => Bytes::from_static(b"\0"),
            5 => {
                let mut end = key.to_vec();
                if let Some(last) = end.last_mut() {
                    *last = last.wrapping_add(1);
                }
                end.into()
            }
            _ => Bytes::from_static(self.rng.pick(&KEYS)),
        }
    }

    /// Picks a random revision: the current, a past, a future or the compacted one, or a negative number.
    fn random_revision(&mut self) -> i64 {
        match self.rng.random_below(20) {
            0..8 => 0,
            8 => self.compacted,
            9 => -1,
            // Prefer recent revisions: compacted ones all give the same error.
            10..18 => {
                (self.estimated_revision - self.rng.random_below(self.estimated_revision.min(40)))
                    as i64
            }
            _ => self.rng.random_below(self.estimated_revision + 2) as i64,
        }
    }

    fn random_lease_id(&mut self) -> i64 {
        if self.rng.once_in(12) {
            404
        } else {
            self.rng.pick(&LEASES)
        }
    }

    fn random_value(&mut self) -> Bytes {
        let length = if self.rng.once_in(50) {
            3000
        } else {
            self.rng.random_below(6)
        };
        (0..length)
            .map(|_| b'a' + self.rng.random_below(3) as u8)
            .collect()
    }

    fn random_put(&mut self) -> PutRequest {
        let ignore_value = self.rng.once_in(10);
        let ignore_lease = self.rng.once_in(10);
        let is_valid = !self.rng.once_in(4);
        PutRequest {
            key: self.random_key(),
            value: if ignore_value && is_valid {
                Bytes::new()
            } else {
                self.random_value()
            },
            lease: if ignore_lease && is_valid || !self.rng.once_in(4) {
                0
            } else {
                self.random_lease_id()
            },
            prev_kv: self.rng.once_in(3),
            ignore_value,
            ignore_lease,
        }
    }

    fn random_delete(&mut self) -> DeleteRangeRequest {
        let key = self.random_key();
        let range_end = if self.rng.once_in(3) {
            self.random_range_end(&key)
        } else {
            Bytes::new()
        };
        DeleteRangeRequest {
            key,
            range_end,
            prev_kv: self.rng.once_in(2),
        }
    }

    fn random_revision_filter(&mut self) -> i64 {
        if self.rng.once_in(6) {
            self.rng.random_below(self.estimated_revision + 2) as i64
        } else {
            0
        }
    }

    fn random_range(&mut self) -> RangeRequest {
        let key = self.random_key();
        RangeRequest {
            range_end: self.random_range_end(&key),
            key,
            limit: self.rng.pick(&[0, 0, 0, 1, 2, 5, -1]),
            revision: self.random_revision(),
            sort_order: self.random_enum_value(3),
            sort_target: self.random_enum_value(5),
            serializable: self.rng.once_in(2),
            keys_only: self.rng.once_in(5),
            count_only: self.rng.once_in(8),
            min_mod_revision: self.random_revision_filter(),
            max_mod_revision: self.random_revision_filter(),
            min_create_revision: self.random_revision_filter(),
            max_create_revision: self.random_revision_filter(),
        }
    }

    /// Generates a range request that RangeStream usually accepts: in key order and without revision filters.
    fn random_streamed_range(&mut self) -> RangeRequest {
        let range = self.random_range();
        if self.rng.once_in(4) {
            // Unlike etcd, Kvorum rejects a sort target without an order; see docs/compatibility.md.
            let sort_target = if range.sort_order == 0 {
                0
            } else {
                range.sort_target
            };
            return RangeRequest {
                sort_target,
                ..range
            };
        }
        RangeRequest {
            sort_order: 0,
            sort_target: 0,
            min_mod_revision: 0,
            max_mod_revision: 0,
            min_create_revision: 0,
            max_create_revision: 0,
            ..range
        }
    }

    /// Returns a random enum number: usually below `known`, occasionally out of range.
    fn random_enum_value(&mut self, known: u64) -> i32 {
        if self.rng.once_in(60) {
            42
        } else {
            self.rng.random_below(known) as i32
        }
    }

    fn random_lease_grant(&mut self) -> LeaseGrantRequest {
        let ttl = self
            .rng
            .pick(&[TTL, TTL, TTL, TTL, 9_000_000_000, 9_000_000_001]);
        LeaseGrantRequest {
            ttl,
            id: self.rng.pick(&LEASES),
        }
    }

    fn random_txn(&mut self, depth: u32) -> TxnRequest {
        let compares = self.rng.random_below(3);
        let compare = (0..compares).map(|_| self.random_compare()).collect();
        let success = self.random_operations(depth);
        let failure = self.random_operations(depth);
        TxnRequest {
            compare,
            success,
            failure,
        }
    }

    fn random_operations(&mut self, depth: u32) -> Vec<RequestOp> {
        if self.rng.once_in(200) {
            return (0..TOO_MANY_OPERATIONS)
                .map(|_| self.random_operation(0))
                .collect();
        }
        let count = self.rng.random_below(4);
        (0..count).map(|_| self.random_operation(depth)).collect()
    }

    fn random_operation(&mut self, depth: u32) -> RequestOp {
        if self.rng.once_in(100) {
            return RequestOp { request: None };
        }
        let request = match self.rng.random_below(10) {
            0..3 => Request::RequestRange(self.random_range()),
            3..6 => Request::RequestPut(self.random_put()),
            6..8 => Request::RequestDeleteRange(self.random_delete()),
            _ if depth > 0 => Request::RequestTxn(self.random_txn(depth - 1)),
            _ => Request::RequestRange(self.random_range()),
        };
        RequestOp {
            request: Some(request),
        }
    }

    fn random_compare(&mut self) -> Compare {
        let key = self.random_key();
        let target = self.random_enum_value(5);
        let kind = if self.rng.once_in(20) {
            self.rng.random_below(6) as i32
        } else {
            target
        };
        let small = self.rng.random_below(4) as i64;
        let near = self.rng.random_below(self.estimated_revision + 2) as i64;
        let target_union = match kind {
            0 => Some(TargetUnion::Version(small)),
            1 => Some(TargetUnion::CreateRevision(near)),
            2 => Some(TargetUnion::ModRevision(near)),
            3 => Some(TargetUnion::Value(self.random_value())),
            4 => Some(TargetUnion::Lease(self.rng.pick(&[0, 1, 2]))),
            _ => None,
        };
        let range_end = if self.rng.once_in(4) {
            self.random_range_end(&key)
        } else {
            Bytes::new()
        };
        Compare {
            result: self.random_enum_value(4),
            target,
            key,
            range_end,
            target_union,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::generate_history;

    #[test]
    fn same_seed_generates_same_request_history() {
        let text = |seed| format!("{:?}", generate_history(seed, 300));
        assert_eq!(text(1), text(1));
        assert_ne!(text(1), text(2));
    }
}
