//! Executes the decisions of [`Recovery`], which makes a full store writable again without an operator. Also
//! logs which member's NOSPACE alarm is blocking writes.

use std::time::Duration;

use kvorum_member::quota::{self, RECOVERED_PERCENT, Recovery, Remedy, Usage};
use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::ids::MemberId;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::Member;
use crate::clock::Clock;

/// Defragmentation only recomputes sizes, so this expires only if the member hangs.
const SHRINK_LIMIT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Recoverer {
    recovery: Recovery,
    clock: Clock,
    /// Members whose alarm has already been logged.
    reported: Vec<MemberId>,
}

impl Recoverer {
    /// `was_disk_short` is true if the previous run ended with a nearly full disk.
    pub(super) fn new(was_disk_short: bool) -> Self {
        Self {
            recovery: Recovery::new(was_disk_short),
            clock: Clock::start(),
            reported: Vec::new(),
        }
    }

    pub(super) fn look(&mut self, member: &Member, is_disk_short: bool) {
        // Without a leader, the alarms may be out of date and cannot be cleared.
        if !member.has_leader() {
            return;
        }
        let (usage, alarms) = usage(member, is_disk_short);
        self.report(member.identity().member, &usage, alarms);
        let Some(remedy) = self.recovery.step(self.clock.now(), &usage) else {
            return;
        };
        let member = member.clone();
        tokio::spawn(async move {
            shrink(&member).await;
            if remedy == Remedy::ShrinkAndDisarm {
                disarm(&member, &usage);
            }
        });
    }

    fn report(&mut self, local: MemberId, usage: &Usage, alarms: Vec<MemberId>) {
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
                let (in_use_mb, quota) = (usage.in_use_bytes / 1_000_000, usage.quota.shown());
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

/// Returns the current usage and the members with a NOSPACE alarm.
fn usage(member: &Member, is_disk_short: bool) -> (Usage, Vec<MemberId>) {
    member.look(|view| {
        let sizes = view.keys.sizes();
        let alarms = view.cluster.alarms.list(AlarmType::Nospace as i32);
        let alarms: Vec<_> = alarms.iter().map(|it| MemberId(it.member_id)).collect();
        let usage = Usage {
            quota: member.quota(),
            total_bytes: sizes.total_bytes,
            in_use_bytes: sizes.in_use_bytes,
            has_alarm: alarms.contains(&member.identity().member),
            is_alarm_raised: !alarms.is_empty(),
            is_disk_short,
        };
        (usage, alarms)
    })
}

/// Shrinks the reported size to the size in use, as `defrag` does.
async fn shrink(member: &Member) {
    let (done, is_done) = oneshot::channel();
    member.defragment(move || _ = done.send(()));
    let _ = timeout(SHRINK_LIMIT, is_done).await;
}

fn disarm(member: &Member, usage: &Usage) {
    let in_use_bytes = usage.in_use_bytes;
    let alarm = quota::end_of_alarm(member.identity().member);
    member.propose_inside(Payload::Alarm(alarm), move |outcome| match outcome {
        Ok(_) => info!(
            in_use_bytes,
            "enough space was freed: cleared the NOSPACE alarm of this member"
        ),
        Err(error) => warn!(%error, "cannot clear the NOSPACE alarm of this member; trying again"),
    });
}
