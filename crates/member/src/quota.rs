//! The storage quota, and the cost of requests.
//!
//! Only the proposing member checks the quota. If its logical size plus the request's cost reaches it, the
//! member rejects the request and proposes a `NOSPACE` alarm. From that entry on, every member rejects
//! requests that add data, so apply never depends on local size or configuration.
//!
//! As in etcd, the reported size shrinks only on defragmentation. [`Recovery`] defragments and clears the
//! alarm automatically once enough space is free.
//!
//! Source: etcd v3.7.1 server/storage/quota.go.

use std::time::Duration;

use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{
    AlarmRequest, AlarmType, PutRequest, RequestOp, TxnRequest, alarm_request,
};
use kvorum_proto::ids::{MemberId, Moment};

use crate::request_error::RequestError;

/// The quota when none is configured, in bytes.
pub const QUOTA_BYTES_DEFAULT: u64 = 2 * 1024 * 1024 * 1024;
/// A larger quota causes a warning at startup.
pub const QUOTA_BYTES_SUGGESTED_MAX: u64 = 8 * 1024 * 1024 * 1024;
/// The estimated cost of a put, in addition to its key and value.
pub const PUT_OVERHEAD_BYTES: u64 = 256;
/// The estimated cost of a lease.
pub const LEASE_GRANT_BYTES: u64 = 64;

/// A bound on the logical bytes a member stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quota {
    /// No limit.
    Unlimited,
    /// Requests that add data are rejected at this size.
    Bytes(u64),
}

impl Quota {
    /// Interprets `--quota-backend-bytes`: 0 is the default, and a negative value is unlimited.
    pub fn from_flag(bytes: i64) -> Self {
        match u64::try_from(bytes) {
            Ok(0) => Self::Bytes(QUOTA_BYTES_DEFAULT),
            Ok(bytes) => Self::Bytes(bytes),
            Err(_) => Self::Unlimited,
        }
    }

    /// The value for status responses; -1 if unlimited.
    pub fn shown(self) -> i64 {
        match self {
            Self::Unlimited => -1,
            Self::Bytes(bytes) => i64::try_from(bytes).unwrap_or(i64::MAX),
        }
    }
}

/// Checks that a request fits in the quota, given the store's logical size. Requests with no cost always fit.
///
/// # Errors
/// `NoSpace`; the caller then proposes [`alarm`].
pub fn check(stored_bytes: u64, quota: Quota, cost_bytes: u64) -> Result<(), RequestError> {
    match quota {
        Quota::Bytes(quota)
            if cost_bytes > 0 && stored_bytes.saturating_add(cost_bytes) >= quota =>
        {
            Err(RequestError::NoSpace)
        }
        _ => Ok(()),
    }
}

/// The request that raises a member's `NOSPACE` alarm.
pub fn alarm(member: MemberId) -> AlarmRequest {
    AlarmRequest {
        action: alarm_request::AlarmAction::Activate as i32,
        member_id: member.0,
        alarm: AlarmType::Nospace as i32,
    }
}

/// The cost of a request in bytes; 0 if it adds no data.
pub fn cost(request: &Payload) -> u64 {
    match request {
        Payload::Put(put) => put_cost(put),
        Payload::Txn(txn) => txn_cost(txn),
        Payload::LeaseGrant(_) => LEASE_GRANT_BYTES,
        _ => 0,
    }
}

/// The cost of a put in bytes.
pub fn put_cost(put: &PutRequest) -> u64 {
    PUT_OVERHEAD_BYTES + put.key.len() as u64 + put.value.len() as u64
}

/// The cost of the more expensive branch, including nested transactions.
pub fn txn_cost(txn: &TxnRequest) -> u64 {
    fn branch(ops: &[RequestOp]) -> u64 {
        ops.iter()
            .map(|op| match &op.request {
                Some(Request::RequestPut(put)) => put_cost(put),
                Some(Request::RequestTxn(txn)) => txn_cost(txn),
                _ => 0,
            })
            .sum()
    }
    branch(&txn.success).max(branch(&txn.failure))
}

/// The request that clears a member's `NOSPACE` alarm.
pub fn end_of_alarm(member: MemberId) -> AlarmRequest {
    AlarmRequest {
        action: alarm_request::AlarmAction::Deactivate as i32,
        ..alarm(member)
    }
}

/// A store has recovered when it uses at most this percentage of its quota.
pub const RECOVERED_PERCENT: u64 = 90;
/// How long usage must stay low before the alarm is cleared. Long enough for etcd scripts that compact,
/// defragment and disarm to see the behavior they expect.
pub const RECOVERY_DELAY: Duration = Duration::from_secs(10);
/// The delay before members without an alarm defragment. They go first, or a put through one of them would
/// raise a new alarm.
pub const SHRINK_DELAY: Duration = Duration::from_secs(8);

/// A member's current storage usage and alarms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The quota of this member.
    pub quota: Quota,
    /// The reported size, in bytes.
    pub total_bytes: u64,
    /// The size in use, in bytes.
    pub in_use_bytes: u64,
    /// Whether this member has a `NOSPACE` alarm.
    pub has_alarm: bool,
    /// Whether any member has one.
    pub is_alarm_raised: bool,
    /// Whether the disk of this member is nearly full.
    pub is_disk_short: bool,
}

impl Usage {
    /// Whether `bytes` is at most [`RECOVERED_PERCENT`] of the quota.
    fn is_within_quota(&self, bytes: u64) -> bool {
        match self.quota {
            Quota::Unlimited => true,
            Quota::Bytes(quota) => {
                u128::from(bytes) * 100 <= u128::from(quota) * u128::from(RECOVERED_PERCENT)
            }
        }
    }
}

/// An automatic step to recover from a full store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// Defragment, which shrinks the reported size to the size in use.
    Shrink,
    /// Defragment, then propose [`end_of_alarm`].
    ShrinkAndDisarm,
}

/// Makes a full store writable again once deletes and compactions have freed enough, without `defrag` and
/// `alarm disarm`.
///
/// A member clears only its own `NOSPACE` alarm, and only once the cause is gone: its disk has free space
/// again, or a defragmentation would reclaim space. So, as in etcd, the alarm from one oversized put into a
/// nearly empty store stays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// The pending action, and since when it has applied.
    since: Option<(Remedy, Moment)>,
    /// Whether the alarm's cause is gone, or will be once the disk has free space.
    has_cause_ended: bool,
}

impl Recovery {
    /// `was_disk_short` says whether the previous run ended with a nearly full disk.
    #[must_use]
    pub fn new(was_disk_short: bool) -> Self {
        Self {
            since: None,
            has_cause_ended: was_disk_short,
        }
    }

    /// Returns the action that is due, if any. Call this periodically; an action without effect is repeated
    /// after the same delay.
    pub fn step(&mut self, now: Moment, usage: &Usage) -> Option<Remedy> {
        let remedy = self.remedy(usage);
        let since = match (self.since, remedy) {
            (_, None) => {
                self.since = None;
                return None;
            }
            (Some((before, since)), Some(remedy)) if before == remedy => since,
            (_, Some(remedy)) => {
                self.since = Some((remedy, now));
                now
            }
        };
        let delay = match remedy? {
            Remedy::Shrink => SHRINK_DELAY,
            Remedy::ShrinkAndDisarm => RECOVERY_DELAY,
        };
        if now.since(since) < delay {
            return None;
        }
        self.since = None;
        remedy
    }

    fn remedy(&mut self, usage: &Usage) -> Option<Remedy> {
        let has_freed = usage.total_bytes > usage.in_use_bytes;
        if usage.has_alarm || usage.is_disk_short {
            self.has_cause_ended |= has_freed || usage.is_disk_short;
        } else {
            self.has_cause_ended = false;
        }
        if !usage.is_within_quota(usage.in_use_bytes) {
            return None;
        }
        if usage.has_alarm {
            let is_over = self.has_cause_ended && !usage.is_disk_short;
            return is_over.then_some(Remedy::ShrinkAndDisarm);
        }
        let blocks_writes = usage.is_alarm_raised || !usage.is_within_quota(usage.total_bytes);
        (has_freed && blocks_writes).then_some(Remedy::Shrink)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: usize, value: usize) -> PutRequest {
        PutRequest {
            key: vec![b'k'; key].into(),
            value: vec![b'v'; value].into(),
            ..PutRequest::default()
        }
    }

    fn op(request: Request) -> RequestOp {
        RequestOp {
            request: Some(request),
        }
    }

    #[test]
    fn a_transaction_costs_its_dearer_branch_with_nested_ones() {
        let nested = TxnRequest {
            success: vec![op(Request::RequestPut(put(1, 0)))],
            failure: vec![op(Request::RequestPut(put(1, 10)))],
            ..TxnRequest::default()
        };
        assert_eq!(txn_cost(&nested), 267);
        let outer = TxnRequest {
            success: vec![
                op(Request::RequestTxn(nested)),
                op(Request::RequestPut(put(2, 1))),
            ],
            failure: vec![op(Request::RequestPut(put(1, 1)))],
            ..TxnRequest::default()
        };
        assert_eq!(txn_cost(&outer), 267 + 259);
        assert_eq!(txn_cost(&TxnRequest::default()), 0);
    }

    #[test]
    fn only_requests_with_a_cost_are_refused() {
        let check = |stored, quota, cost| check(stored, quota, cost).is_ok();
        assert!(check(100, Quota::Bytes(400), 299));
        assert!(
            !check(100, Quota::Bytes(400), 300),
            "reaching the quota exactly is rejected"
        );
        assert!(check(1_000, Quota::Bytes(400), 0));
        assert!(check(u64::MAX, Quota::Unlimited, 300));
        assert!(!check(u64::MAX, Quota::Bytes(400), 300));
    }

    #[test]
    fn the_flag_reads_zero_as_default_and_negative_as_none() {
        assert_eq!(Quota::from_flag(0), Quota::Bytes(QUOTA_BYTES_DEFAULT));
        assert_eq!(Quota::from_flag(-1), Quota::Unlimited);
        assert_eq!(Quota::from_flag(53_248), Quota::Bytes(53_248));
    }

    const FULL: Usage = Usage {
        quota: Quota::Bytes(1000),
        total_bytes: 990,
        in_use_bytes: 990,
        has_alarm: true,
        is_alarm_raised: true,
        is_disk_short: false,
    };
    const FREED: Usage = Usage {
        in_use_bytes: 900,
        ..FULL
    };

    /// Polls once a second, holding each usage for the given number of seconds. Returns the actions and their
    /// times.
    fn steps(recovery: Recovery, spans: &[(u64, Usage)]) -> Vec<(u64, Remedy)> {
        let mut recovery = recovery;
        let usages = spans
            .iter()
            .flat_map(|(seconds, usage)| (0..*seconds).map(move |_| usage));
        (0..)
            .zip(usages)
            .filter_map(|(second, usage)| {
                let now = Moment(Duration::from_secs(second));
                recovery.step(now, usage).map(|remedy| (second, remedy))
            })
            .collect()
    }

    fn check_recovery(spans: &[(u64, Usage)], expected: &[(u64, Remedy)]) {
        assert_eq!(steps(Recovery::default(), spans), expected, "{spans:?}");
    }

    #[test]
    fn full_store_recovers_ten_seconds_after_enough_was_freed() {
        check_recovery(&[(30, FULL), (15, FREED)], &[(40, Remedy::ShrinkAndDisarm)]);
        let not_enough = Usage {
            in_use_bytes: 901,
            ..FULL
        };
        check_recovery(&[(60, not_enough)], &[]);
        // Usage must stay low for the whole delay.
        check_recovery(&[(9, FREED), (1, FULL), (9, FREED)], &[]);
    }

    #[test]
    fn alarm_is_cleared_again_when_the_first_attempt_was_lost() {
        let shrunk = Usage {
            total_bytes: 900,
            ..FREED
        };
        let twice = [(10, Remedy::ShrinkAndDisarm), (21, Remedy::ShrinkAndDisarm)];
        check_recovery(&[(11, FREED), (15, shrunk)], &twice);
    }

    #[test]
    fn alarm_after_one_oversized_put_stays() {
        let nearly_empty = Usage {
            total_bytes: 100,
            in_use_bytes: 100,
            ..FULL
        };
        check_recovery(&[(60, nearly_empty)], &[]);
    }

    #[test]
    fn alarm_of_a_short_disk_ends_with_its_cause() {
        let short = Usage {
            total_bytes: 100,
            in_use_bytes: 100,
            is_disk_short: true,
            ..FULL
        };
        let free = Usage {
            is_disk_short: false,
            ..short
        };
        let done = Remedy::ShrinkAndDisarm;
        check_recovery(&[(60, short), (15, free)], &[(70, done)]);
        let restarted = steps(Recovery::new(true), &[(15, free)]);
        assert_eq!(restarted, [(10, done)]);
        let unlimited = Usage {
            quota: Quota::Unlimited,
            ..free
        };
        check_recovery(&[(1, short), (15, unlimited)], &[(11, done)]);
        // Low disk space in the past does not explain a later alarm.
        let no_alarm = Usage {
            has_alarm: false,
            is_alarm_raised: false,
            ..free
        };
        check_recovery(&[(1, short), (1, no_alarm), (30, free)], &[]);
    }

    #[test]
    fn members_without_an_alarm_shrink_first_and_clear_nothing() {
        let other = Usage {
            has_alarm: false,
            ..FREED
        };
        check_recovery(&[(9, other)], &[(8, Remedy::Shrink)]);
        // The alarm was cleared manually without defragmenting, so the next put would raise it again.
        let disarmed = Usage {
            is_alarm_raised: false,
            ..other
        };
        check_recovery(&[(9, disarmed)], &[(8, Remedy::Shrink)]);
        let ample = Usage {
            total_bytes: 900,
            in_use_bytes: 100,
            ..disarmed
        };
        check_recovery(&[(60, ample)], &[]);
    }
}
