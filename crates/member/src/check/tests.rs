use std::time::Duration;

use kvorum_proto::etcdserverpb::{
    AlarmRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest,
    RequestOp, TxnRequest,
};

use super::*;

fn put_op(key: &'static str) -> RequestOp {
    let put = PutRequest {
        key: key.into(),
        ..PutRequest::default()
    };
    RequestOp {
        request: Some(Request::RequestPut(put)),
    }
}

fn delete_op(key: &'static str, range_end: &'static str) -> RequestOp {
    let delete = DeleteRangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        prev_kv: false,
    };
    RequestOp {
        request: Some(Request::RequestDeleteRange(delete)),
    }
}

fn range_op(key: &'static str, serializable: bool) -> RequestOp {
    let range = RangeRequest {
        key: key.into(),
        serializable,
        ..RangeRequest::default()
    };
    RequestOp {
        request: Some(Request::RequestRange(range)),
    }
}

fn txn_with_branches(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> TxnRequest {
    TxnRequest {
        success,
        failure,
        ..TxnRequest::default()
    }
}

fn nested_txn_op(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
    RequestOp {
        request: Some(Request::RequestTxn(txn_with_branches(success, failure))),
    }
}

#[test]
fn malformed_or_oversized_requests_fail_validation_with_etcd_errors() {
    let check_range = |key: &'static str, sort_order, sort_target| {
        range(&RangeRequest {
            key: key.into(),
            sort_order,
            sort_target,
            ..Default::default()
        })
    };
    assert_eq!(check_range("k", 2, 4), Ok(()));
    assert_eq!(check_range("", 9, 9), Err(RequestError::EmptyKey));
    assert_eq!(check_range("k", 3, 0), Err(RequestError::InvalidSortOption));
    assert_eq!(
        check_range("k", 0, -1),
        Err(RequestError::InvalidSortOption)
    );

    let plain = PutRequest {
        key: "k".into(),
        value: "v".into(),
        lease: 7,
        ..Default::default()
    };
    assert_eq!(put(&plain), Ok(()));
    let bad = PutRequest {
        ignore_value: true,
        ..plain.clone()
    };
    assert_eq!(put(&bad), Err(RequestError::ValueProvided));
    let bad = PutRequest {
        ignore_lease: true,
        ..plain.clone()
    };
    assert_eq!(put(&bad), Err(RequestError::LeaseProvided));
    assert_eq!(put(&PutRequest::default()), Err(RequestError::EmptyKey));
    assert_eq!(
        delete_range(&DeleteRangeRequest::default()),
        Err(RequestError::EmptyKey)
    );

    let check_alarm = |action| {
        alarm(&AlarmRequest {
            action,
            ..AlarmRequest::default()
        })
    };
    assert_eq!(
        (check_alarm(2), check_alarm(3)),
        (Ok(()), Err(RequestError::UnknownMethod))
    );
    assert_eq!(proposal_size(10, 10), Ok(()));
    assert_eq!(proposal_size(11, 10), Err(RequestError::RequestTooLarge));
}

#[test]
fn lease_grant_raises_ttl_to_minimum_and_rejects_ttl_above_maximum() {
    let check = |ttl: i64| {
        let mut request = LeaseGrantRequest { ttl, id: 1 };
        lease_grant(&mut request, Duration::from_secs(1)).map(|()| request.ttl)
    };
    assert_eq!((check(-3), check(1), check(3)), (Ok(2), Ok(2), Ok(3)));
    assert_eq!(check(9_000_000_000), Ok(9_000_000_000));
    assert_eq!(check(9_000_000_001), Err(RequestError::LeaseTtlTooLarge));
}

#[test]
fn nested_txns_share_the_operation_limit() {
    let puts = |names: &[&'static str]| names.iter().copied().map(put_op).collect::<Vec<_>>();
    let outer = txn_with_branches(
        vec![put_op("x"), nested_txn_op(puts(&["a", "b"]), vec![])],
        vec![],
    );
    assert_eq!(txn(&outer, 4), Ok(()));
    assert_eq!(txn(&outer, 3), Err(RequestError::TooManyOps));
    let compares = TxnRequest {
        compare: vec![compare_on_key("k"); 3],
        ..TxnRequest::default()
    };
    assert_eq!(txn(&compares, 3), Ok(()));
    assert_eq!(txn(&compares, 2), Err(RequestError::TooManyOps));
}

fn compare_on_key(key: &'static str) -> Compare {
    Compare {
        key: key.into(),
        ..Compare::default()
    }
}

#[test]
fn txn_with_empty_key_or_empty_operation_is_rejected() {
    let empty_compare = TxnRequest {
        compare: vec![compare_on_key("")],
        ..TxnRequest::default()
    };
    assert_eq!(txn(&empty_compare, 9), Err(RequestError::EmptyKey));
    let no_content = txn_with_branches(vec![], vec![RequestOp { request: None }]);
    assert_eq!(txn(&no_content, 9), Err(RequestError::KeyNotFound));
    let deep_inside = txn_with_branches(
        vec![nested_txn_op(vec![], vec![range_op("", false)])],
        vec![],
    );
    assert_eq!(txn(&deep_inside, 9), Err(RequestError::EmptyKey));
}

#[test]
fn the_deepest_accepted_transaction_decodes_in_a_log_entry() {
    use kvorum_proto::etcdserverpb::InternalRaftRequest;
    use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
    use prost::Message as _;

    let mut innermost = txn_with_branches(vec![put_op("k")], vec![]);
    for _ in 1..TXN_DEPTH_MAX {
        let inner = RequestOp {
            request: Some(Request::RequestTxn(innermost)),
        };
        innermost = txn_with_branches(vec![inner], vec![]);
    }
    assert_eq!(txn(&innermost, TXN_OPS_MAX_DEFAULT), Ok(()));
    let entry = InternalRaftRequest {
        payload: Some(Payload::Txn(innermost.clone())),
        ..InternalRaftRequest::default()
    };
    assert_eq!(
        InternalRaftRequest::decode(&entry.encode_to_vec()[..]),
        Ok(entry)
    );
    let deeper = RequestOp {
        request: Some(Request::RequestTxn(innermost)),
    };
    let deeper = txn_with_branches(vec![deeper], vec![]);
    assert_eq!(
        txn(&deeper, TXN_OPS_MAX_DEFAULT),
        Err(RequestError::TooManyOps)
    );
}

#[test]
fn duplicate_keys_in_a_txn_branch_are_rejected() {
    let check = |success: Vec<RequestOp>, is_accepted: bool| {
        let expected = if is_accepted {
            Ok(())
        } else {
            Err(RequestError::DuplicateKey)
        };
        let request = txn_with_branches(vec![], success.clone());
        assert_eq!(txn(&request, 99), expected, "failure branch {success:?}");
        assert_eq!(
            txn(&txn_with_branches(success.clone(), vec![]), 99),
            expected,
            "{success:?}"
        );
    };
    check(vec![put_op("a"), put_op("b")], true);
    check(vec![put_op("a"), put_op("a")], false);
    check(vec![put_op("a"), delete_op("a", "")], false);
    check(vec![put_op("aa"), delete_op("a", "")], true);
    check(vec![delete_op("a", "c"), put_op("b")], false);
    check(vec![delete_op("a", "c"), put_op("c")], true);
    check(
        vec![
            delete_op("a", "c"),
            delete_op("b", "d"),
            delete_op("x", ""),
            put_op("cc"),
        ],
        false,
    );
    check(vec![delete_op("a", "c"), delete_op("b", "d")], true);
    check(vec![put_op("a"), range_op("a", false)], true);
    // A nested transaction counts as part of its parent's branch, but its own branches may overlap.
    check(
        vec![put_op("a"), nested_txn_op(vec![], vec![put_op("a")])],
        false,
    );
    check(
        vec![
            delete_op("a", "c"),
            nested_txn_op(vec![put_op("b")], vec![]),
        ],
        false,
    );
    check(
        vec![
            nested_txn_op(vec![delete_op("a", "c")], vec![]),
            put_op("b"),
        ],
        false,
    );
    check(
        vec![nested_txn_op(vec![put_op("a")], vec![put_op("a")])],
        true,
    );
    check(
        vec![nested_txn_op(vec![put_op("a")], vec![delete_op("a", "")])],
        true,
    );
    check(
        vec![
            nested_txn_op(vec![put_op("a")], vec![]),
            nested_txn_op(vec![put_op("a")], vec![]),
        ],
        false,
    );
}

/// etcd accepts these overlapping writes in a transaction, and clients may rely on that.
#[test]
fn txn_duplicate_key_check_allows_overlaps_etcd_allows() {
    let check = |success: Vec<RequestOp>| txn(&txn_with_branches(success, vec![]), 99);
    assert_eq!(check(vec![delete_op("a", "\0"), put_op("b")]), Ok(()));
    assert_eq!(check(vec![delete_op("c", "a"), put_op("b")]), Ok(()));
    let put_first = vec![
        nested_txn_op(vec![put_op("b")], vec![]),
        nested_txn_op(vec![delete_op("a", "c")], vec![]),
    ];
    assert_eq!(check(put_first.clone()), Ok(()));
    let delete_first = put_first.into_iter().rev().collect();
    assert_eq!(check(delete_first), Err(RequestError::DuplicateKey));
}

#[test]
fn only_read_only_txns_bypass_the_log() {
    let check = |success, failure, expected| {
        assert_eq!(txn_route(&txn_with_branches(success, failure)), expected);
    };
    check(vec![], vec![], RequestRoute::Serializable);
    check(
        vec![range_op("a", true)],
        vec![range_op("b", true)],
        RequestRoute::Serializable,
    );
    check(
        vec![range_op("a", true)],
        vec![range_op("b", false)],
        RequestRoute::Linearizable,
    );
    check(
        vec![range_op("a", true)],
        vec![put_op("b")],
        RequestRoute::Propose,
    );
    check(
        vec![nested_txn_op(vec![range_op("a", true)], vec![])],
        vec![],
        RequestRoute::Propose,
    );
}
