//! The storage quota, and how many bytes each request counts against it.
//!
//! Only the proposing member checks the quota. If its size in use plus the request's cost reaches it, the
//! member rejects the request and proposes a `NOSPACE` alarm. From that entry on, every member rejects
//! requests that add data, so apply never depends on local size or configuration.
//!
//! As in etcd, the reported size shrinks only on defragmentation. [`NoSpaceRecovery`] defragments and clears the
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
/// Bytes that a put counts against the quota, in addition to its key and value.
pub const PUT_OVERHEAD_BYTES: u64 = 256;
/// Bytes that a lease counts against the quota.
pub const LEASE_GRANT_BYTES: u64 = 64;

/// A bound on the logical bytes a member stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Quota {
    /// Requests that add data are rejected at this size.
    Bytes(u64),
    /// No storage quota.
    Unlimited,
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

    /// Whether a store of this size has no room for the smallest put.
    pub fn is_used_up_by(self, stored_bytes: u64) -> bool {
        check(stored_bytes, self, PUT_OVERHEAD_BYTES + 1).is_err()
    }

    /// The quota as reported in status responses; -1 if unlimited.
    pub fn reported_bytes(self) -> i64 {
        match self {
            Self::Unlimited => -1,
            Self::Bytes(bytes) => i64::try_from(bytes).unwrap_or(i64::MAX),
        }
    }
}

/// Checks that a request fits in the quota, given the store's size in use. Requests with no cost always fit.
///
/// # Errors
/// `NoSpace`; the caller then proposes [`raise_nospace_request`].
pub fn check(stored_bytes: u64, quota: Quota, cost_bytes: u64) -> Result<(), RequestError> {
    match quota {
        Quota::Bytes(quota)
            // A request that adds nothing always passes, so that a full store can be emptied.
            if cost_bytes > 0 && stored_bytes.saturating_add(cost_bytes) >= quota =>
        {
            Err(RequestError::NoSpace)
        }
        _ => Ok(()),
    }
}

/// The request that raises a member's `NOSPACE` alarm.
pub fn raise_nospace_request(member: MemberId) -> AlarmRequest {
    AlarmRequest {
        action: alarm_request::AlarmAction::Activate as i32,
        member_id: member.0,
        alarm: AlarmType::Nospace as i32,
    }
}

/// Bytes that a request counts against the quota; 0 if it adds no data.
pub fn request_cost(request: &Payload) -> u64 {
    match request {
        Payload::Put(put) => put_cost(put),
        Payload::Txn(txn) => txn_cost(txn, &put_cost),
        Payload::LeaseGrant(_) => LEASE_GRANT_BYTES,
        _ => 0,
    }
}

/// Bytes that a put counts against the quota.
pub fn put_cost(put: &PutRequest) -> u64 {
    PUT_OVERHEAD_BYTES + put.key.len() as u64 + put.value.len() as u64
}

/// Sums `cost` over the puts of each branch, including nested ones, and returns the larger sum.
pub fn txn_cost(txn: &TxnRequest, cost: &impl Fn(&PutRequest) -> u64) -> u64 {
    let branch_cost = |ops: &[RequestOp]| -> u64 {
        let costs = ops.iter().map(|op| match &op.request {
            Some(Request::RequestPut(put)) => cost(put),
            Some(Request::RequestTxn(nested)) => txn_cost(nested, cost),
            _ => 0,
        });
        costs.sum()
    };
    // Only one branch runs, and the proposer cannot know which.
    branch_cost(&txn.success).max(branch_cost(&txn.failure))
}

/// The most that a transaction writes beyond its own size, through puts that keep the value. `value_bytes` looks one up.
pub fn copied_value_bytes(txn: &TxnRequest, value_bytes: &impl Fn(&[u8]) -> u64) -> u64 {
    txn_cost(txn, &|put| match put.ignore_value {
        true => value_bytes(&put.key),
        false => 0,
    })
}

/// The request that clears a member's `NOSPACE` alarm.
pub fn clear_nospace_request(member: MemberId) -> AlarmRequest {
    AlarmRequest {
        action: alarm_request::AlarmAction::Deactivate as i32,
        ..raise_nospace_request(member)
    }
}

/// A store has recovered when it uses at most this percentage of its quota.
pub const RECOVERED_PERCENT: u64 = 90;
/// How long usage must stay low before the alarm is cleared. Long enough for etcd scripts that compact,
/// defragment and disarm to see the behavior they expect.
pub const RECOVERY_DELAY: Duration = Duration::from_secs(10);
/// The delay before members without an alarm defragment. They go first, so that no member still reports a full
/// store once the alarm is gone.
pub const SHRINK_DELAY: Duration = Duration::from_secs(8);

/// A member's current storage usage and alarms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaUsage {
    /// The quota of this member.
    pub quota: Quota,
    /// The reported database size, in bytes.
    pub total_bytes: u64,
    /// The database size in use, in bytes.
    pub in_use_bytes: u64,
    /// Whether this member has a `NOSPACE` alarm.
    pub has_alarm: bool,
    /// Whether any member has a `NOSPACE` alarm.
    pub is_alarm_raised: bool,
    /// Whether the quorum needs a member whose disk is nearly full.
    pub is_disk_short: bool,
    /// Whether the disk of this member has been nearly full since the start. That can pass between two polls.
    pub was_disk_short: bool,
    /// A member with a `NOSPACE` alarm that is dead, removed or aside. Only the leader names one.
    pub absent_with_alarm: Option<MemberId>,
}

impl QuotaUsage {
    /// Whether `bytes` is at most [`RECOVERED_PERCENT`] of the quota.
    fn is_below_recovery_threshold(&self, bytes: u64) -> bool {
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
pub enum RecoveryAction {
    /// Defragment, which shrinks the reported size to the size in use.
    Shrink,
    /// Defragment, then propose [`clear_nospace_request`].
    ShrinkAndDisarm,
    /// The same for the alarm of a member that cannot clear it.
    DisarmAbsent(MemberId),
}

/// Makes a full store writable again once deletes and compactions have freed enough, without `defrag` and
/// `alarm disarm`.
///
/// A member clears its own `NOSPACE` alarm once the cause is gone: a quorum has disk space again, a defragmentation
/// would reclaim space, or the alarm is from before the start, at which the quota or the store may have changed. So, as
/// in etcd, an alarm that an operator or one oversized put has raised in a nearly empty store stays.
///
/// The leader clears the alarm of an absent member by its own usage. That member raises it again if it returns full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NoSpaceRecovery {
    /// The pending `NOSPACE` recovery action, and since when it has been needed.
    since: Option<(RecoveryAction, Moment)>,
    /// Whether an alarm would have come in this run, and no reason for its end has been seen.
    is_unexplained: bool,
    /// Whether the current alarms have come with a shortage of disk space.
    is_for_disk: bool,
}

impl NoSpaceRecovery {
    /// Returns the `NOSPACE` recovery action that is due, if any. Call this periodically; an action without
    /// effect is repeated after the same delay.
    pub fn poll_action(&mut self, now: Moment, usage: &QuotaUsage) -> Option<RecoveryAction> {
        self.is_for_disk = usage.is_disk_short || (self.is_for_disk && usage.is_alarm_raised);
        let earlier = self.since.take();
        let remedy = self.needed_action(usage)?;
        // The delay starts over unless the same remedy was needed at the last poll.
        let since = match earlier {
            Some((before, since)) if before == remedy => since,
            _ => now,
        };
        let delay = match remedy {
            RecoveryAction::Shrink => SHRINK_DELAY,
            // No script for etcd expects this alarm, and etcd's members write again as soon as they have restarted.
            _ if self.is_for_disk => Duration::ZERO,
            RecoveryAction::ShrinkAndDisarm | RecoveryAction::DisarmAbsent(_) => RECOVERY_DELAY,
        };
        if now.since(since) < delay {
            self.since = Some((remedy, since));
            return None;
        }
        Some(remedy)
    }

    fn needed_action(&mut self, usage: &QuotaUsage) -> Option<RecoveryAction> {
        let has_freed = usage.total_bytes > usage.in_use_bytes;
        self.is_unexplained =
            !usage.has_alarm || (self.is_unexplained && !has_freed && !usage.was_disk_short);
        if !usage.is_below_recovery_threshold(usage.in_use_bytes) {
            return None;
        }
        if usage.has_alarm {
            let is_over = !self.is_unexplained && !usage.is_disk_short;
            return is_over.then_some(RecoveryAction::ShrinkAndDisarm);
        }
        if let Some(absent) = usage.absent_with_alarm.filter(|_| !usage.is_disk_short) {
            return Some(RecoveryAction::DisarmAbsent(absent));
        }
        let blocks_writes =
            usage.is_alarm_raised || !usage.is_below_recovery_threshold(usage.total_bytes);
        (has_freed && blocks_writes).then_some(RecoveryAction::Shrink)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put_with_sizes(key: usize, value: usize) -> PutRequest {
        PutRequest {
            key: vec![b'k'; key].into(),
            value: vec![b'v'; value].into(),
            ..PutRequest::default()
        }
    }

    fn txn_op(request: Request) -> RequestOp {
        RequestOp {
            request: Some(request),
        }
    }

    #[test]
    fn txn_quota_cost_is_that_of_costlier_branch() {
        let nested = TxnRequest {
            success: vec![txn_op(Request::RequestPut(put_with_sizes(1, 0)))],
            failure: vec![txn_op(Request::RequestPut(put_with_sizes(1, 10)))],
            ..TxnRequest::default()
        };
        assert_eq!(txn_cost(&nested, &put_cost), 267);
        let outer = TxnRequest {
            success: vec![
                txn_op(Request::RequestTxn(nested)),
                txn_op(Request::RequestPut(put_with_sizes(2, 1))),
            ],
            failure: vec![txn_op(Request::RequestPut(put_with_sizes(1, 1)))],
            ..TxnRequest::default()
        };
        assert_eq!(txn_cost(&outer, &put_cost), 267 + 259);
        assert_eq!(txn_cost(&TxnRequest::default(), &put_cost), 0);
    }

    #[test]
    fn exceeded_quota_rejects_only_requests_that_add_data() {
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
    fn zero_quota_means_default_and_negative_means_unlimited() {
        assert_eq!(Quota::from_flag(0), Quota::Bytes(QUOTA_BYTES_DEFAULT));
        assert_eq!(Quota::from_flag(-1), Quota::Unlimited);
        assert_eq!(Quota::from_flag(53_248), Quota::Bytes(53_248));
    }

    const FULL: QuotaUsage = QuotaUsage {
        quota: Quota::Bytes(1000),
        total_bytes: 990,
        in_use_bytes: 990,
        has_alarm: true,
        is_alarm_raised: true,
        is_disk_short: false,
        was_disk_short: false,
        absent_with_alarm: None,
    };
    const FREED: QuotaUsage = QuotaUsage {
        in_use_bytes: 900,
        ..FULL
    };

    /// Polls once a second, holding each usage for the given number of seconds. Returns the actions and their
    /// times.
    fn simulate_recovery(spans: &[(u64, QuotaUsage)]) -> Vec<(u64, RecoveryAction)> {
        let mut recovery = NoSpaceRecovery::default();
        let usages = spans
            .iter()
            .flat_map(|(seconds, usage)| (0..*seconds).map(move |_| usage));
        (0..)
            .zip(usages)
            .filter_map(|(second, usage)| {
                let now = Moment(Duration::from_secs(second));
                recovery
                    .poll_action(now, usage)
                    .map(|remedy| (second, remedy))
            })
            .collect()
    }

    fn assert_recovery_actions(spans: &[(u64, QuotaUsage)], expected: &[(u64, RecoveryAction)]) {
        assert_eq!(simulate_recovery(spans), expected, "{spans:?}");
    }

    #[test]
    fn nospace_alarm_is_disarmed_ten_seconds_after_enough_space_is_freed() {
        assert_recovery_actions(
            &[(30, FULL), (15, FREED)],
            &[(40, RecoveryAction::ShrinkAndDisarm)],
        );
        let not_enough = QuotaUsage {
            in_use_bytes: 901,
            ..FULL
        };
        assert_recovery_actions(&[(60, not_enough)], &[]);
        // Storage usage must stay low for the whole recovery delay.
        assert_recovery_actions(&[(9, FREED), (1, FULL), (9, FREED)], &[]);
    }

    #[test]
    fn lost_proposal_to_clear_nospace_alarm_is_retried() {
        let shrunk = QuotaUsage {
            total_bytes: 900,
            ..FREED
        };
        let twice = [
            (10, RecoveryAction::ShrinkAndDisarm),
            (21, RecoveryAction::ShrinkAndDisarm),
        ];
        assert_recovery_actions(&[(11, FREED), (15, shrunk)], &twice);
    }

    #[test]
    fn nospace_alarm_from_oversized_put_stays_until_a_restart() {
        let nearly_empty = QuotaUsage {
            total_bytes: 100,
            in_use_bytes: 100,
            ..FULL
        };
        let before = QuotaUsage {
            has_alarm: false,
            is_alarm_raised: false,
            ..nearly_empty
        };
        assert_recovery_actions(&[(1, before), (60, nearly_empty)], &[]);
        let cleared = [(10, RecoveryAction::ShrinkAndDisarm)];
        assert_recovery_actions(&[(15, nearly_empty)], &cleared);
    }

    #[test]
    fn leader_clears_the_alarm_of_an_absent_member_unless_it_is_full_itself() {
        let absent = QuotaUsage {
            has_alarm: false,
            absent_with_alarm: Some(MemberId(7)),
            total_bytes: 900,
            ..FREED
        };
        let cleared = [(10, RecoveryAction::DisarmAbsent(MemberId(7)))];
        assert_recovery_actions(&[(15, absent)], &cleared);
        let (mut full, mut short) = (absent, absent);
        (full.in_use_bytes, short.is_disk_short) = (901, true);
        assert_recovery_actions(&[(30, full), (30, short)], &[]);
        let at_once = [(5, RecoveryAction::DisarmAbsent(MemberId(7)))];
        assert_recovery_actions(&[(5, short), (1, absent)], &at_once);
    }

    #[test]
    fn low_disk_alarm_clears_when_space_returns() {
        let short = QuotaUsage {
            total_bytes: 100,
            in_use_bytes: 100,
            is_disk_short: true,
            was_disk_short: true,
            ..FULL
        };
        let free = QuotaUsage {
            is_disk_short: false,
            ..short
        };
        let done = RecoveryAction::ShrinkAndDisarm;
        assert_recovery_actions(&[(60, short), (1, free)], &[(60, done)]);
        let unlimited = QuotaUsage {
            quota: Quota::Unlimited,
            ..free
        };
        assert_recovery_actions(&[(1, short), (1, unlimited)], &[(1, done)]);
        // The shortage has come and gone between two polls.
        let no_alarm = QuotaUsage {
            has_alarm: false,
            is_alarm_raised: false,
            ..free
        };
        assert_recovery_actions(&[(1, no_alarm), (15, free)], &[(11, done)]);
    }

    #[test]
    fn member_without_own_nospace_alarm_defragments_but_never_disarms() {
        let other = QuotaUsage {
            has_alarm: false,
            ..FREED
        };
        assert_recovery_actions(&[(9, other)], &[(8, RecoveryAction::Shrink)]);
        // The alarm was cleared manually without defragmenting, so the store still looks full.
        let disarmed = QuotaUsage {
            is_alarm_raised: false,
            ..other
        };
        assert_recovery_actions(&[(9, disarmed)], &[(8, RecoveryAction::Shrink)]);
        let ample = QuotaUsage {
            total_bytes: 900,
            in_use_bytes: 100,
            ..disarmed
        };
        assert_recovery_actions(&[(60, ample)], &[]);
    }
}
