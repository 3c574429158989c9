//! The ways in which a member is made to diverge. All start from the key `k` with the value `v`, attached to lease 1.

use kvorum_member::cluster::MembershipChange;
use kvorum_proto::etcdserverpb::alarm_request::AlarmAction;
use kvorum_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use crate::replicas::{EntryContent, StateCorruption, add_member_entry, member_id_at};

pub(crate) enum DivergenceCause {
    /// The faulty member applies this content instead of the committed entry.
    Misapplied(EntryContent),
    /// The member restarted with a damaged state some time before the entry, which is the first to depend on the damage.
    Dormant(StateCorruption),
}

/// Each kind of divergence: its name, the entry at which it has to be found, and its cause.
#[rustfmt::skip]
pub(crate) fn divergence_cases() -> Vec<(&'static str, EntryContent, DivergenceCause)> {
    let skipped = || DivergenceCause::Misapplied(EntryContent::request(Payload::Txn(TxnRequest::default())));
    let key = |change| DivergenceCause::Dormant(StateCorruption::Key(change));
    let metadata = |change| DivergenceCause::Dormant(StateCorruption::Metadata(change));
    vec![
        ("skipped put", put("k", "w", 0), skipped()),
        ("skipped delete", delete("k", ""), skipped()),
        ("skipped grant", grant(2), skipped()),
        ("skipped revoke", revoke(1), skipped()),
        ("skipped alarm", alarm(), skipped()),
        ("other value", put("k", "w", 0), DivergenceCause::Misapplied(put("k", "x", 0))),
        ("other key", put("m", "w", 0), DivergenceCause::Misapplied(put("n", "w", 0))),
        ("lease attached on one member", put("m", "w", 0), DivergenceCause::Misapplied(put("m", "w", 1))),
        ("other branch", put_if("k", "v"), DivergenceCause::Misapplied(put_if("k", "w"))),
        ("other compaction", compact(2), DivergenceCause::Misapplied(compact(1))),
        ("learner added as voter", add_member_entry(8, true), DivergenceCause::Misapplied(add_member_entry(8, false))),
        ("range delete misses a key", delete("k", "l"), key(|pair| pair.key = "j".into())),
        ("changed value", put_if("k", "v"), key(|pair| pair.value = "x".into())),
        ("changed version", put("k", "w", 0), key(|pair| pair.version += 1)),
        ("changed create revision", put("k", "w", 0), key(|pair| pair.create_revision -= 1)),
        ("detached key", revoke(1), key(|pair| pair.lease = 0)),
        ("lost lease", put("m", "w", 1), metadata(|state| state.leases.retain(|it| it.id != 1))),
        ("stray removal", add_member_entry(8, true), metadata(|state| state.cluster.membership.apply(MembershipChange::Remove(member_id_at(8))))),
    ]
}

fn put_request(key: &str, value: &str, lease: i64) -> PutRequest {
    PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        lease,
        ..PutRequest::default()
    }
}

pub(crate) fn put(key: &str, value: &str, lease: i64) -> EntryContent {
    EntryContent::request(Payload::Put(put_request(key, value, lease)))
}

/// Writes the key if it has this value, and reads it otherwise.
pub(crate) fn put_if(key: &str, value: &str) -> EntryContent {
    let only = |request| {
        vec![RequestOp {
            request: Some(request),
        }]
    };
    let read = RangeRequest {
        key: key.to_owned().into(),
        ..RangeRequest::default()
    };
    EntryContent::request(Payload::Txn(TxnRequest {
        compare: vec![Compare {
            key: key.to_owned().into(),
            target: CompareTarget::Value as i32,
            target_union: Some(TargetUnion::Value(value.to_owned().into())),
            ..Compare::default()
        }],
        success: only(Request::RequestPut(put_request(key, "swapped", 0))),
        failure: only(Request::RequestRange(read)),
    }))
}

pub(crate) fn delete(key: &str, range_end: &str) -> EntryContent {
    EntryContent::request(Payload::DeleteRange(DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        prev_kv: true,
    }))
}

pub(crate) fn grant(id: i64) -> EntryContent {
    EntryContent::request(Payload::LeaseGrant(LeaseGrantRequest { ttl: 60, id }))
}

pub(crate) fn revoke(id: i64) -> EntryContent {
    EntryContent::request(Payload::LeaseRevoke(LeaseRevokeRequest { id }))
}

pub(crate) fn compact(revision: i64) -> EntryContent {
    let physical = true;
    EntryContent::request(Payload::Compaction(CompactionRequest {
        revision,
        physical,
    }))
}

pub(crate) fn alarm() -> EntryContent {
    EntryContent::request(Payload::Alarm(AlarmRequest {
        action: AlarmAction::Activate as i32,
        member_id: 1,
        alarm: AlarmType::Nospace as i32,
    }))
}
