//! Tests for leases and alarms.

use kvorum_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, CompactionRequest, LeaseCheckpoint, LeaseCheckpointRequest,
    LeaseRevokeRequest,
};
use kvorum_proto::ids::LeaseId;

use super::*;
use crate::lease;

fn lease_grant_request(id: i64, ttl: i64) -> Payload {
    Payload::LeaseGrant(LeaseGrantRequest { ttl, id })
}

fn lease_revoke_request(id: i64) -> Payload {
    Payload::LeaseRevoke(LeaseRevokeRequest { id })
}

#[test]
fn invalid_lease_requests_return_etcd_errors() {
    let mut fixture = ApplyFixture::new();
    let response = ApplyResponse::LeaseGrant {
        revision: 1,
        id: LeaseId(-7),
        ttl_seconds: 60,
    };
    assert_eq!(fixture.apply_ok(lease_grant_request(-7, 60)), response);
    assert_eq!(
        fixture.apply_expecting_error(lease_grant_request(-7, 60)),
        RequestError::LeaseExist
    );
    assert_eq!(
        fixture.apply_expecting_error(lease_grant_request(0, 60)),
        RequestError::LeaseNotFound
    );
    assert_eq!(
        fixture.apply_expecting_error(lease_grant_request(8, 9_000_000_001)),
        RequestError::LeaseTtlTooLarge
    );
    fixture.apply_ok(lease_grant_request(9, 9_000_000_000));
    assert_eq!(
        fixture.apply_expecting_error(lease_revoke_request(8)),
        RequestError::LeaseNotFound
    );
}

#[test]
fn lease_revoke_deletes_sorted_keys_in_one_revision() {
    let mut fixture = ApplyFixture::new();
    fixture.grant_lease(7);
    fixture.grant_lease(8);
    for (key, lease) in [("c", 7), ("a", 7), ("b", 7), ("b", 8), ("d", 7)] {
        fixture.apply_ok(Payload::Put(put_with_lease(key, lease)));
    }
    fixture.apply_ok(Payload::DeleteRange(delete("d", "")));
    fixture.take_effects();
    assert_eq!(
        fixture.apply_ok(lease_revoke_request(7)),
        ApplyResponse::LeaseRevoke { revision: 8 }
    );
    let effects = fixture.take_effects();
    let [
        ApplyEffect::Events(batch),
        ApplyEffect::Lease(lease::LeaseInput::Revoked(LeaseId(7))),
    ] = &effects[..]
    else {
        panic!("{effects:?}")
    };
    let keys: Vec<_> = batch
        .events
        .iter()
        .map(|event| event.record.key())
        .collect();
    assert_eq!((batch.revision, keys), (8, vec![&b"a"[..], b"c"]));
    assert!(fixture.value("b").is_some());
}

#[test]
fn revoking_lease_without_keys_keeps_the_revision() {
    let mut fixture = ApplyFixture::new();
    fixture.grant_lease(7);
    assert_eq!(
        fixture.apply_ok(lease_revoke_request(7)),
        ApplyResponse::LeaseRevoke { revision: 1 }
    );
}

#[test]
fn lease_checkpoint_stops_at_first_missing_lease() {
    let mut fixture = ApplyFixture::new();
    fixture.grant_lease(1);
    fixture.grant_lease(3);
    let checkpoints = [1, 2, 3]
        .map(|id| LeaseCheckpoint {
            id,
            remaining_ttl: 5,
        })
        .to_vec();
    let request = Payload::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints });
    assert_eq!(
        fixture.apply_expecting_error(request),
        RequestError::LeaseNotFound
    );
    let remaining = |id| {
        fixture
            .apply
            .grants()
            .lease(LeaseId(id))
            .unwrap()
            .remaining_seconds
    };
    assert_eq!((remaining(1), remaining(3)), (5, 0));
}

fn alarm_request(action: i32, member_id: u64, alarm: i32) -> Payload {
    Payload::Alarm(AlarmRequest {
        action,
        member_id,
        alarm,
    })
}

#[test]
fn alarms_are_raised_listed_and_cleared() {
    const GET: i32 = 0;
    const ACTIVATE: i32 = 1;
    const DEACTIVATE: i32 = 2;
    let mut fixture = ApplyFixture::new();
    let mut check = |action, member, kind, expected: &[(u64, i32)], changes: bool| {
        let response = fixture.apply_ok(alarm_request(action, member, kind));
        let ApplyResponse::Alarm {
            alarms,
            revision: 1,
        } = response
        else {
            panic!("{response:?}")
        };
        let found: Vec<_> = alarms
            .iter()
            .map(|a: &AlarmMember| (a.member_id, a.alarm))
            .collect();
        assert_eq!(found, expected);
        let changed = fixture
            .take_effects()
            .iter()
            .any(|e| matches!(e, ApplyEffect::AlarmsChanged));
        assert_eq!(changed, changes);
    };
    check(GET, 0, 0, &[], false);
    check(ACTIVATE, 5, 0, &[], false);
    check(ACTIVATE, 5, 1, &[(5, 1)], true);
    check(ACTIVATE, 5, 1, &[(5, 1)], false);
    check(ACTIVATE, 4, 2, &[(4, 2)], true);
    check(GET, 9, 0, &[(5, 1), (4, 2)], false);
    check(GET, 9, 2, &[(4, 2)], false);
    check(DEACTIVATE, 4, 1, &[], false);
    check(DEACTIVATE, 5, 1, &[(5, 1)], true);
    check(7, 4, 2, &[], false);
}

#[test]
fn alarms_refuse_requests_until_they_are_cleared() {
    let txn = |request| Payload::Txn(unconditional_txn(vec![request]));
    let adding_data = || {
        vec![
            Payload::Put(put("a", "1")),
            txn(Request::RequestPut(put("a", "1"))),
            lease_grant_request(9, 60),
        ]
    };
    let adding_no_data = || {
        vec![
            txn(Request::RequestRange(range("a", 0))),
            Payload::Range(range("a", 0)),
            Payload::DeleteRange(delete("a", "")),
            lease_revoke_request(7),
            Payload::Compaction(CompactionRequest {
                revision: 0,
                physical: false,
            }),
        ]
    };
    let mut fixture = ApplyFixture::new();
    fixture.grant_lease(7);
    fixture.apply_ok(alarm_request(1, 99, 1));
    for request in adding_data() {
        assert_eq!(
            fixture.apply_expecting_error(request),
            RequestError::NoSpace
        );
    }
    fixture.apply_ok(alarm_request(1, 99, 2));
    for request in adding_data().into_iter().chain(adding_no_data()) {
        assert_eq!(
            fixture.apply_expecting_error(request),
            RequestError::Corrupt
        );
    }
    fixture.apply_ok(alarm_request(2, 99, 2));
    for request in adding_no_data() {
        fixture.apply_ok(request);
    }
    assert_eq!(
        fixture.apply_expecting_error(Payload::Put(put("a", "1"))),
        RequestError::NoSpace
    );
    fixture.apply_ok(alarm_request(2, 99, 1));
    for request in adding_data() {
        fixture.apply_ok(request);
    }
}
