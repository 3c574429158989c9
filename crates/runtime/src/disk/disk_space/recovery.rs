//! Executes the decisions of [`NoSpaceRecovery`], which makes a full store writable again without an operator. Also
//! logs which member's NOSPACE alarm is blocking writes.

use std::time::Duration;

use kvorum_member::quota::{self, NoSpaceRecovery, QuotaUsage, RECOVERED_PERCENT, RecoveryAction};
use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::ids::MemberId;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::MemberHandle;
use crate::clock::MonotonicClock;

/// Timeout of the defragmentation during NOSPACE recovery. Defragmentation only recomputes sizes, so this
/// expires only if the member hangs.
const DEFRAGMENT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct NoSpaceRecoveryDriver {
    recovery: NoSpaceRecovery,
    clock: MonotonicClock,
    /// Members whose NOSPACE alarm has already been logged.
    reported: Vec<MemberId>,
}

impl NoSpaceRecoveryDriver {
    /// `was_disk_short` is true if the previous run ended with a nearly full disk.
    pub(super) fn new(was_disk_short: bool) -> Self {
        Self {
            recovery: NoSpaceRecovery::new(was_disk_short),
            clock: MonotonicClock::start(),
            reported: Vec::new(),
        }
    }

    pub(super) fn check_usage_and_recover(&mut self, member: &MemberHandle, is_disk_short: bool) {
        // Without a leader, the NOSPACE alarms may be out of date and cannot be cleared.
        if !member.has_leader() {
            return;
        }
        let (usage, alarms) = read_usage_and_alarms(member, is_disk_short);
        self.log_alarm_changes(member.identity().member, &usage, alarms);
        let Some(remedy) = self.recovery.poll_action(self.clock.now(), &usage) else {
            return;
        };
        let member = member.clone();
        tokio::spawn(async move {
            defragment_and_wait(&member).await;
            if remedy == RecoveryAction::ShrinkAndDisarm {
                disarm_no_space_alarm(&member, &usage);
            }
        });
    }

    fn log_alarm_changes(&mut self, local: MemberId, usage: &QuotaUsage, alarms: Vec<MemberId>) {
        if alarms == self.reported {
            return;
        }
        for member in alarms
            .iter()
            .filter(|member| !self.reported.contains(member))
        {
            if *member != local {
                warn!(
                    %member,
                    "member {member} has no space left (alarm NOSPACE): all members refuse writes with \"database space \
                     exceeded\" until the alarm is cleared; see that member's log for details"
                );
            } else if !usage.is_disk_short {
                let (in_use_mb, quota) =
                    (usage.in_use_bytes / 1_000_000, usage.quota.reported_bytes());
                warn!(
                    in_use_mb,
                    quota_bytes = quota,
                    "the store has reached its quota (alarm NOSPACE): all members refuse writes with \"database space \
                     exceeded\". Delete keys and compact until less than {RECOVERED_PERCENT} % is in use, or raise \
                     --quota-backend-bytes"
                );
            }
        }
        if alarms.is_empty() {
            info!("no member has a NOSPACE alarm any more: writes are accepted");
        }
        self.reported = alarms;
    }
}

/// Returns the current storage usage and the members with a NOSPACE alarm.
fn read_usage_and_alarms(
    member: &MemberHandle,
    is_disk_short: bool,
) -> (QuotaUsage, Vec<MemberId>) {
    member.with_read_view(|view| {
        let sizes = view.keys.sizes();
        let alarms = view.cluster.alarms.list(AlarmType::Nospace as i32);
        let alarms: Vec<_> = alarms.iter().map(|it| MemberId(it.member_id)).collect();
        let usage = QuotaUsage {
            quota: member.quota(),
            total_bytes: sizes.total_bytes,
            in_use_bytes: view.keys.quota_bytes(),
            has_alarm: alarms.contains(&member.identity().member),
            is_alarm_raised: !alarms.is_empty(),
            is_disk_short,
        };
        (usage, alarms)
    })
}

/// Shrinks the reported database size to the size in use, as `defrag` does.
async fn defragment_and_wait(member: &MemberHandle) {
    let (done, is_done) = oneshot::channel();
    member.defragment(move || _ = done.send(()));
    let _ = timeout(DEFRAGMENT_TIMEOUT, is_done).await;
}

fn disarm_no_space_alarm(member: &MemberHandle, usage: &QuotaUsage) {
    let in_use_bytes = usage.in_use_bytes;
    let alarm = quota::clear_nospace_request(member.identity().member);
    member.propose_internal(Payload::Alarm(alarm), move |outcome| match outcome {
        Ok(_) => info!(
            in_use_bytes,
            "enough space was freed: cleared the NOSPACE alarm of this member"
        ),
        Err(error) => warn!(%error, "cannot clear the NOSPACE alarm of this member; trying again"),
    });
}
