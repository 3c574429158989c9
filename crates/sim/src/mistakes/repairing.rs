//! Fetches a peer's state in place of a damaged checkpoint.

use kvorum_member::repair::{self, IncomingState, RepairError, RepairPlan};
use kvorum_member::start::Start;

use super::Site;
use super::boot::Outcome;
use super::host::{HostIndex, host_at};
use super::network::encode_state;
use crate::disk::Disk;

impl Site {
    /// Carries out [`Step::Repair`](kvorum_member::start::Step::Repair).
    pub(super) fn repair(
        &mut self,
        index: HostIndex,
        start: &mut Start<Disk>,
        now: u64,
    ) -> Outcome {
        let mut sender = None;
        start.repair(now, |plan| {
            sender = Some(self.receive_state(index, plan)?);
            Ok(())
        })?;
        if let Some(sender) = sender {
            self.check_same_history(sender, index, "a repair");
            let theirs = self.hosts[sender].mounted.truth;
            let ours = &mut self.hosts[index].mounted.truth;
            *ours = theirs.or(*ours);
            self.count("members repaired");
        }
        Ok(())
    }

    /// Returns the host that has sent its state.
    fn receive_state(
        &self,
        index: HostIndex,
        plan: &RepairPlan<'_>,
    ) -> Result<HostIndex, RepairError> {
        let (host, files) = (&self.hosts[index], self.hosts[index].files());
        let mut peers = Vec::from_iter(plan.peers.values().flatten().filter_map(|it| host_at(it)));
        if plan.peers.values().any(Vec::is_empty) {
            peers.extend(host.configured_peers());
        }
        for peer in peers {
            let Some(sender) = self.reach(index, peer) else {
                continue;
            };
            let offered =
                repair::offer_state(&sender.core, sender.owner.cluster, false, &plan.request());
            let Ok((offer, state)) = offered else {
                continue;
            };
            let Ok(mut incoming) = IncomingState::begin(&files.vfs, &files.member, plan, &offer)
            else {
                continue;
            };
            incoming.push_bytes(&encode_state(&state).expect("this drill has no disk faults"))?;
            incoming.finish()?;
            return Ok(peer);
        }
        Err(RepairError::NoSender(String::new()))
    }
}
