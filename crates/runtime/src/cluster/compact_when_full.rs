//! Drives [`CompactWhenFull`]: tells it how full the member is, and proposes and logs its compactions.

use std::time::{Duration, UNIX_EPOCH};

use kvorum_config::GoDuration;
use kvorum_member::apply::RequestError;
use kvorum_member::compact_when_full::{CompactWhenFull, DueCompaction, Fullness};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::auto_compaction::propose_compaction;
use crate::errors::stop_on_damage;
use crate::{MemberHandle, MonotonicClock};

/// Bounds of the time between two looks at the member. A write to a nearly full store ends the wait.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Compacts history that is older than `age_min` whenever the member is nearly full, until it stops.
pub async fn compact_when_full(member: MemberHandle, age_min: Duration) {
    let (clock, mut machine) = (MonotonicClock::start(), CompactWhenFull::new(age_min));
    let interval = machine.sample_interval().min(INTERVAL_MAX);
    while !member.is_stopping() {
        let (is_memory_tight, is_disk_filling) = (
            member.memory().pressure().is_tight(),
            member.is_disk_filling(),
        );
        let is_compacting = (is_memory_tight || is_disk_filling)
            && member
                .query_core(|core| core.applied_state().compaction_pending())
                .await
                != Some(false);
        let fullness = Fullness {
            quota: member.quota(),
            is_memory_tight,
            is_disk_filling,
            holds_back_writes: !member
                .memory()
                .admits_write(member.condition(), || u64::MAX)
                || member.is_disk_low(),
            is_compacting,
        };
        // The view comes before the time, or its revision could seem older than it is.
        let due = member.with_read_view(|view| machine.poll(clock.now(), &view.keys, fullness));
        if let Some(due) = due.unwrap_or_else(|damage| stop_on_damage(damage))
            && member.has_leader()
            && !member.is_on_trial()
        {
            compact_and_report(&member, due, age_min).await;
        }
        // Otherwise each write to a nearly full store would cause a look.
        sleep(INTERVAL_MIN).await;
        let _ = timeout(interval - INTERVAL_MIN, member.written_while_nearly_full()).await;
    }
}

async fn compact_and_report(member: &MemberHandle, due: DueCompaction, age_min: Duration) {
    let (revision, cause) = (due.revision, due.cause.name());
    match propose_compaction(member, revision).await {
        Ok(()) => {
            let (metrics, now) = (member.metrics(), UNIX_EPOCH.elapsed().unwrap_or_default());
            metrics.full_compactions.with_labels(&[cause]).increment();
            metrics
                .full_compaction_time
                .with_labels(&[cause])
                .set(now.as_secs_f64());
            info!(
                revision,
                cause,
                freed_bytes = due.freed_bytes,
                min_age = %GoDuration::from(age_min),
                "compacted the oldest history, because this member is nearly full"
            );
        }
        // Another member was faster.
        Err(RequestError::Compacted { .. }) => {}
        Err(error) => {
            warn!(revision, cause, %error, "cannot compact the oldest history; trying again");
            sleep(INTERVAL_MAX).await;
        }
    }
}
