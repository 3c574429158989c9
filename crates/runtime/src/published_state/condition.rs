//! Publishes the member's [`Condition`], and reports its changes in the log and the metrics.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_member::condition::{Condition, Disk, Quorum, Role, Trouble};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{info, warn};

use super::PublishedState;

impl PublishedState {
    /// The member's condition.
    #[inline]
    #[must_use]
    pub fn condition(&self) -> Condition {
        **self.condition.load()
    }

    /// Whether this member knows that it was removed from the cluster. It serves nothing then, and is about to stop.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.condition().role == Role::Removed
    }

    /// Follows the changes of the condition.
    #[must_use]
    pub fn subscribe_to_condition(&self) -> watch::Receiver<Condition> {
        self.condition_changes.subscribe()
    }

    /// Waits until this member has stepped aside, and still stands aside `period` later.
    pub async fn wait_until_aside_for(&self, period: Duration) {
        let mut changes = self.subscribe_to_condition();
        loop {
            let _ = changes.wait_for(|it| it.aside().is_some()).await;
            let back = changes.wait_for(|it| it.aside().is_none());
            if timeout(period, back).await.is_err() {
                return;
            }
        }
    }

    pub(crate) fn set_write_deadline(&self, limit: Option<Duration>) {
        *self.write_deadline.lock() = limit.map(|it| Instant::now() + it);
    }

    /// Publishes the stall of a write that blocks the core, which cannot do so itself. Returns whether there is one.
    pub fn notice_blocked_write(&self) -> bool {
        // The lock is held so that the core, once it is free, publishes after this.
        let deadline = self.write_deadline.lock();
        let is_blocked = deadline.is_some_and(|it| it <= Instant::now());
        if is_blocked {
            self.change_condition(|it| it.disk = Disk::Stalled);
        }
        is_blocked
    }

    pub(crate) fn change_condition(&self, change: impl FnOnce(&mut Condition)) {
        self.condition_changes.send_modify(|condition| {
            let before = *condition;
            change(condition);
            self.condition.store(Arc::new(*condition));
            if condition.ends_watches() != before.ends_watches() {
                self.watch.set_refuses_clients(condition.ends_watches());
            }
            self.report_change(before, *condition);
        });
    }

    fn report_change(&self, before: Condition, condition: Condition) {
        let metrics = self.metrics();
        // The new series comes first, so that no scrape finds none.
        let [old, new] = [json!(before), json!(condition)];
        let [old, new] = [&old, &new]
            .map(|it| Condition::ASPECTS.map(|aspect| it[aspect].as_str().unwrap_or_default()));
        metrics.condition.with_labels(&new).set(1.0);
        if old != new {
            metrics.condition.remove(&old);
        }
        if before.has_left_log() && !condition.has_left_log() {
            metrics.snapshot_missing.set(0.0);
        }
        let is_stalled = condition.is_disk_hung();
        metrics.disk_stalled.set(f64::from(is_stalled));
        (metrics.commits_stalled).set(f64::from(condition.quorum == Quorum::Stalled));
        if is_stalled && !before.is_disk_hung() {
            warn!(
                "disk has stalled: a write to the WAL or the data directory does not finish in time (--kvorum-disk-timeout)"
            );
            metrics.disk_stalls.increment();
        } else if !is_stalled && before.is_disk_hung() {
            info!("disk works again: the stalled write has finished");
        }
        if condition.aside() == before.aside() {
            return;
        }
        for (cause, value) in [(before.aside(), 0.0), (condition.aside(), 1.0)] {
            if let Some(name) = json!(cause).as_str() {
                metrics.stepped_aside.with_labels(&[name]).set(value);
            }
        }
        // Each message stands whole in the source, so that a search for a line of the log finds it.
        let refusal = match condition.aside() {
            None => return info!("serving client requests again"),
            Some(Trouble::FullDisk) => "refusing client requests until the disk has space again",
            Some(Trouble::FullMemory) => {
                "refusing client requests until there is enough memory again"
            }
            Some(_) => "refusing client requests until the disk works again",
        };
        warn!("{refusal}; the other members are serving");
    }
}
