//! The parts of the liveness drill in which a follower's word must not spare the leader its round to a quorum.
//!
//! Random faults rarely bring a keep-alive to a leader in the short time in which it is wrong about its leadership or
//! about a lease.

use std::time::Duration;

use kvorum_member::core::CoreInput;

use super::SimEvent;
use super::liveness::{LivenessDrill, Verdict};
use crate::checkers::Violation;
use crate::history::{ClientRequest, ClientResponse, RequestOutcome};

/// Shorter than an election timeout, so the leader notices nothing.
const WINDOW: Duration = Duration::from_millis(700);

impl LivenessDrill<'_> {
    /// The leader has yet to apply a revoke that a follower has acknowledged.
    pub(super) fn renew_lease_after_its_revoke(&mut self) -> Verdict {
        let (leader, follower) = (self.leader, self.follower(1));
        let lease = self.grant_spare_lease()?;
        (self.world).log_and_count_fault(leader, "stops applying entries", "apply stalls");
        self.world.nodes[leader].stalled_until = self.world.now + WINDOW;
        self.world.note_trouble(leader, self.world.now + WINDOW);
        self.world.schedule(WINDOW, SimEvent::ApplyDone);
        let is_revoked = self.call_between_renewals(follower, ClientRequest::Revoke { lease })?;
        let renewal = self.world.history.operations.len();
        self.call_between_renewals(follower, ClientRequest::KeepAlive { lease })?;
        let is_renewed = matches!(
            self.world.history.operations[renewal].outcome,
            RequestOutcome::Replied(ClientResponse::KeptAlive { ttl_seconds: 1.. })
        );
        self.require(
            "a revoked lease must not be renewed",
            !(is_revoked && is_renewed),
        )?;
        self.run_for(WINDOW)
    }

    /// The others elect a new leader, while the old one still has a follower. `agreement` checks the old one's answers.
    pub(super) fn renew_lease_at_deposed_leader(&mut self) -> Verdict {
        let (count, side) = (self.world.nodes.len(), [self.leader, self.follower(1)]);
        if count - side.len() <= count / 2 {
            return Ok(());
        }
        let lease = self.grant_spare_lease()?;
        (self.world).log_and_count_fault(self.leader, "is cut off with a follower", "partitions");
        self.world.partition(&side, self.world.now + WINDOW);
        let old = self.world.nodes[self.leader].id;
        for member in (0..count).filter(|it| !side.contains(it)) {
            if let Some(process) = &mut self.world.nodes[member].process {
                process.input(CoreInput::PeerDisconnected(old));
            }
        }
        self.run_for(WINDOW / 2)?;
        self.call_between_renewals(side[1], ClientRequest::KeepAlive { lease })?;
        self.run_for(WINDOW)
    }

    fn grant_spare_lease(&mut self) -> Result<i64, Violation> {
        // No workload uses such a high ID.
        let lease = i64::MAX - self.world.history.operations.len() as i64;
        let grant = ClientRequest::Grant {
            lease,
            ttl_seconds: 5,
        };
        self.call_between_renewals(self.leader, grant)?;
        Ok(lease)
    }
}
