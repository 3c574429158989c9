//! Publishes the condition that the core has found, and sends waiting clients to the other members.

use kvorum_member::apply::RequestError;
use kvorum_member::condition::{Resource, Supply};
use tracing::{info, warn};

use super::CoreThread;
use crate::telemetry::measure;

impl CoreThread {
    pub(super) fn act_on_condition(&mut self) {
        let (mut condition, before) = (self.core.condition(), self.published.condition());
        if condition == before {
            return;
        }
        self.published.change_condition(|it| {
            // A divergence is published at once, and may still be on its way to the core.
            condition.data = condition.data.max(it.data);
            *it = condition;
        });
        self.memory_pressure.wake_writes();
        measure::update_replica_gauges(self.published.metrics(), &self.core);
        // Until then, the member still answers the requests that it has taken.
        if condition.has_left_log() && !before.has_left_log() {
            // The other members may commit these writes, so their outcome is unknown.
            for pending in self.waiters.drain() {
                self.fail_proposal(pending, RequestError::Timeout);
            }
            for waiter in self.reads.drain() {
                waiter(Err(RequestError::DiskStalled));
            }
        }
        let consensus = self.core.consensus();
        let needed = |resource| consensus.needed_member(resource).unwrap_or_default();
        match [before, condition].map(|it| it.holds_writes(Resource::Disk)) {
            [false, true] => warn!(
                member = %needed(Resource::Disk),
                "the quorum needs a member whose disk is full: refusing writes that add data with \"database space \
                 exceeded\"; free space on that member, start the members that are down, or delete keys and compact"
            ),
            [true, false] => info!("a quorum has disk space again"),
            _ => {}
        }
        if condition.memory == Supply::PeerNeeded && before.memory != condition.memory {
            warn!(
                remote_peer_id = %needed(Resource::Memory),
                remedy = "delete keys and compact, or give that member more memory",
                "a peer's memory is full, and the quorum needs it; writes that add data may wait or be refused"
            );
        }
    }
}
