//! Reports a stalled disk, and sends waiting clients to the other members.

use kvorum_member::apply::RequestError;
use kvorum_member::consensus::DiskCondition;
use tracing::{info, warn};

use super::CoreThread;

impl CoreThread {
    pub(super) fn act_on_disk_condition(&mut self) {
        let condition = self.core.disk_condition();
        let before = std::mem::replace(&mut self.disk_condition, condition);
        if condition == before {
            return;
        }
        self.published.set_disk_condition(condition);
        let metrics = self.published.metrics();
        if before == DiskCondition::Working {
            warn!(
                "disk has stalled: a WAL write has not finished within twice --kvorum-disk-timeout"
            );
            metrics.disk_stalled.set(1.0);
            metrics.disk_stalls.increment();
        } else if condition == DiskCondition::Working {
            info!("disk works again: the stalled WAL write has finished");
            metrics.disk_stalled.set(0.0);
        }
        self.published.refuse_watches_while_cut_off();
        if condition == DiskCondition::Bypassed {
            warn!(
                "refusing client requests until the disk works again; the other members are serving"
            );
            // The other members may commit these writes, so their outcome is unknown.
            for pending in self.waiters.drain() {
                self.fail_proposal(pending, RequestError::Timeout);
            }
            for waiter in self.reads.drain() {
                waiter(Err(RequestError::DiskStalled));
            }
        }
    }
}
