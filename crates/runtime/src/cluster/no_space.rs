//! Raises the NOSPACE alarm of a full disk, and executes the decisions of [`NoSpaceRecovery`], which ends alarms without an
//! operator. Also logs which member's alarm is blocking writes.

use std::time::Duration;

use kvorum_member::auth::Principal;
use kvorum_member::condition::Resource;
use kvorum_member::quota::{self, NoSpaceRecovery, QuotaUsage, RECOVERED_PERCENT, RecoveryAction};
use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::ids::MemberId;
use tokio::sync::oneshot;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::MemberHandle;
use crate::clock::MonotonicClock;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until the member stops.
pub async fn manage_no_space_alarms(member: MemberHandle) {
    let (mut recovery, clock) = (NoSpaceRecovery::default(), MonotonicClock::start());
    let (mut reported, mut has_caught_up) = (Vec::new(), false);
    while !member.is_stopping() {
        // The first look must see the alarms of earlier runs. Without a leader, alarms cannot be changed.
        has_caught_up =
            has_caught_up || (member.has_leader() && member.wait_for_read_index().await.is_ok());
        if has_caught_up && member.has_leader() && member.condition().aside().is_none() {
            let (usage, alarms) = read_usage_and_alarms(&member).await;
            log_alarm_changes(member.identity().member, &usage, &reported, &alarms);
            if alarms.is_empty() {
                raise_alarm_if_all_disks_are_full(&member).await;
            }
            reported = alarms;
            if let Some(action) = recovery.poll_action(clock.now(), &usage) {
                recover(&member, action).await;
            }
        }
        // Sizes, links and alarms change without a common signal, and the recovery counts in seconds.
        sleep(POLL_INTERVAL).await;
    }
}

/// The members refuse writes without an alarm too, but monitoring looks for one. A member that is needed only while
/// another is down raises none, so that writes resume with that one. Nor does one beside etcd, which would never clear it.
async fn raise_alarm_if_all_disks_are_full(member: &MemberHandle) {
    let is_quorum_short = || member.query_core(|core| core.consensus().is_quorum_short());
    let is_due = member.is_disk_low() && is_quorum_short().await == Some(true);
    if is_due && !member.has_official_peer().await {
        let alarm = quota::raise_nospace_request(member.identity().member);
        // The next poll tries again.
        let _ = (member.propose_as(Principal::ANONYMOUS, Payload::Alarm(alarm))).await;
    }
}

fn log_alarm_changes(
    local: MemberId,
    usage: &QuotaUsage,
    before: &[MemberId],
    alarms: &[MemberId],
) {
    for member in alarms.iter().filter(|it| !before.contains(it)) {
        if *member != local {
            warn!(
                %member,
                "member {member} has no space left (alarm NOSPACE): all members refuse writes with \"database space \
                 exceeded\" until the alarm is cleared; see that member's log for details"
            );
        } else if !usage.is_disk_short {
            warn!(
                in_use_mb = usage.in_use_bytes / 1_000_000,
                quota_bytes = usage.quota.reported_bytes(),
                "the store has reached its quota (alarm NOSPACE): all members refuse writes with \"database space \
                 exceeded\". Delete keys and compact until less than {RECOVERED_PERCENT} % is in use, or raise \
                 --quota-backend-bytes"
            );
        }
    }
    if alarms.is_empty() && !before.is_empty() {
        info!("no member has a NOSPACE alarm any more: writes are accepted");
    }
}

/// Returns the current storage usage and the members with a NOSPACE alarm.
async fn read_usage_and_alarms(member: &MemberHandle) -> (QuotaUsage, Vec<MemberId>) {
    let (aside, view) = (member.peers_aside().await, member.read_view());
    let local = member.identity().member;
    let alarms = view.cluster.alarms.list(AlarmType::Nospace as i32);
    let alarms = Vec::from_iter(alarms.iter().map(|it| MemberId(it.member_id)));
    // A follower that cannot reach the member may be the only one.
    let is_absent = |id: &MemberId| {
        let takes_part = member.is_peer_reachable(*id) && !aside.contains(id);
        member.is_leader() && *id != local && !takes_part
    };
    let usage = QuotaUsage {
        quota: member.quota(),
        total_bytes: view.keys.sizes().total_bytes,
        in_use_bytes: view.keys.quota_bytes(),
        has_alarm: alarms.contains(&local),
        is_alarm_raised: !alarms.is_empty(),
        is_disk_short: member.condition().holds_writes(Resource::Disk),
        was_disk_short: member.was_disk_low(),
        absent_with_alarm: alarms.iter().copied().find(is_absent),
    };
    (usage, alarms)
}

async fn recover(member: &MemberHandle, action: RecoveryAction) {
    // This only shrinks the reported size to the size in use.
    let (done, is_done) = oneshot::channel();
    member.defragment(move || _ = done.send(()));
    let _ = is_done.await;
    let owner = match action {
        RecoveryAction::Shrink => return,
        RecoveryAction::ShrinkAndDisarm => member.identity().member,
        RecoveryAction::DisarmAbsent(owner) => owner,
    };
    let request = Payload::Alarm(quota::clear_nospace_request(owner));
    match member.propose_as(Principal::ANONYMOUS, request).await {
        Ok(_) => info!(member = %owner, "a quorum has enough space: cleared a NOSPACE alarm"),
        Err(error) => warn!(member = %owner, %error, "cannot clear a NOSPACE alarm; trying again"),
    }
}
