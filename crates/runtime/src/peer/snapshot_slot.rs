//! Lets the tasks that receive snapshots share a [`SnapshotSlot`] and wait for it.

use std::time::Duration;

use kvorum_member::snapshot_slot::{SlotAdmission, SnapshotSlot};
use kvorum_proto::ids::Term;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long to wait for a preempted snapshot transfer. It stops at its next chunk, so this expires only if
/// the disk hangs.
const PREEMPTION_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct IncomingSnapshotSlot(watch::Sender<SnapshotSlot>);

/// Exclusive permission to receive a snapshot.
pub(super) struct SnapshotReceivePermit {
    slot: watch::Sender<SnapshotSlot>,
    was_passed_to_core: bool,
}

impl IncomingSnapshotSlot {
    pub(super) fn new() -> Self {
        Self(watch::Sender::default())
    }

    /// Acquires the incoming snapshot slot for a sender in `term`. Returns `None` if a sender from a later
    /// term holds it, or a received snapshot is still being installed.
    pub(super) async fn acquire_for_term(&self, term: u64) -> Option<SnapshotReceivePermit> {
        let mut changes = self.0.subscribe();
        loop {
            let mut admission = SlotAdmission::Refused;
            self.0.send_if_modified(|slot| {
                let before = *slot;
                admission = slot.request(Term(term));
                *slot != before
            });
            match admission {
                SlotAdmission::Granted => break,
                SlotAdmission::Refused => return None,
                // The transfer that holds the slot has been told to stop. The request is repeated once the slot
                // changes.
                SlotAdmission::Preempting => timeout(PREEMPTION_TIMEOUT, changes.changed())
                    .await
                    .ok()?
                    .ok()?,
            }
        }
        Some(SnapshotReceivePermit {
            slot: self.0.clone(),
            was_passed_to_core: false,
        })
    }

    /// Frees the slot once the state machines have finished with the last snapshot.
    pub(super) fn release_after_install(&self) {
        self.0.send_modify(SnapshotSlot::on_core_finished);
    }
}

impl SnapshotReceivePermit {
    pub(super) async fn wait_until_preempted(&self) {
        // The channel cannot close, because this permit is a sender.
        let _ = self
            .slot
            .subscribe()
            .wait_for(SnapshotSlot::is_preempted)
            .await;
    }

    /// After this call the snapshot transfer can no longer be preempted.
    pub(super) fn mark_fully_received(&self) {
        self.slot.send_modify(SnapshotSlot::on_fully_received);
    }

    /// Keeps the incoming snapshot slot occupied until [`IncomingSnapshotSlot::release_after_install`].
    pub(super) fn hold_slot_until_installed(mut self) {
        self.was_passed_to_core = true;
    }
}

impl Drop for SnapshotReceivePermit {
    fn drop(&mut self) {
        self.slot
            .send_modify(|slot| slot.on_transfer_ended(self.was_passed_to_core));
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn poll_once<F: Future>(future: std::pin::Pin<&mut F>) -> Option<F::Output> {
        match future.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        }
    }

    fn try_acquire(slot: &IncomingSnapshotSlot, term: u64) -> Option<SnapshotReceivePermit> {
        poll_once(pin!(slot.acquire_for_term(term))).flatten()
    }

    #[tokio::test]
    async fn same_or_later_term_preempts_snapshot_transfer() {
        for term in [4, 5] {
            let slot = IncomingSnapshotSlot::new();
            let first = try_acquire(&slot, 4).expect("slot should be free");
            let mut second = pin!(slot.acquire_for_term(term));
            assert!(
                poll_once(second.as_mut()).is_none(),
                "two transfers hold the slot"
            );
            assert!(
                poll_once(pin!(first.wait_until_preempted())).is_some(),
                "first transfer was not preempted"
            );
            drop(first);
            let second = poll_once(second.as_mut())
                .flatten()
                .expect("slot should have been released");
            assert!(
                poll_once(pin!(second.wait_until_preempted())).is_none(),
                "second transfer preempted itself"
            );
        }
    }

    #[tokio::test]
    async fn earlier_term_cannot_preempt_snapshot_transfer() {
        let slot = IncomingSnapshotSlot::new();
        let first = try_acquire(&slot, 4).expect("slot should be free");
        assert!(try_acquire(&slot, 3).is_none());
        assert!(
            poll_once(pin!(first.wait_until_preempted())).is_none(),
            "preempted by an earlier term"
        );
    }

    #[tokio::test]
    async fn fully_received_snapshot_holds_slot_until_installed() {
        let slot = IncomingSnapshotSlot::new();
        let first = try_acquire(&slot, 4).expect("slot should be free");
        first.mark_fully_received();
        assert!(
            try_acquire(&slot, 5).is_none(),
            "preempted after being fully received"
        );
        first.hold_slot_until_installed();
        assert!(
            try_acquire(&slot, 5).is_none(),
            "preempted before being installed"
        );
        slot.release_after_install();
        assert!(try_acquire(&slot, 5).is_some());
        assert!(
            try_acquire(&slot, 1).is_some(),
            "dropping the permit should free the slot"
        );
    }
}
