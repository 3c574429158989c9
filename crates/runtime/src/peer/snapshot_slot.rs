//! Admits one incoming snapshot at a time, preferring the newest sender.
//!
//! A leader sends a member only one snapshot at a time. A second one therefore means that the first was
//! abandoned: its sender gave up, or was partitioned mid-transfer and has been deposed. Waiting for it would
//! keep the member behind for as long as the dead connection looks alive. So a transfer is preempted by one
//! from the same or a later term. A fully received snapshot is never preempted, because it is being made
//! durable.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// How long to wait for a preempted snapshot transfer. It stops at its next chunk, so this expires only if
/// the disk hangs.
const PREEMPTION_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct IncomingSnapshotSlot(Arc<SnapshotSlotState>);

struct SnapshotSlotState {
    /// One permit, returned when the state machines have finished with the snapshot.
    semaphore: Arc<Semaphore>,
    transfer: Mutex<Option<PreemptibleTransfer>>,
}

struct PreemptibleTransfer {
    term: u64,
    preempted: Arc<Notify>,
}

/// Exclusive permission to receive a snapshot.
pub(super) struct SnapshotReceivePermit {
    shared: Arc<SnapshotSlotState>,
    preempted: Arc<Notify>,
    permit: OwnedSemaphorePermit,
}

impl SnapshotSlotState {
    fn lock_transfer(&self) -> MutexGuard<'_, Option<PreemptibleTransfer>> {
        // Nothing that can panic runs under this lock.
        self.transfer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl IncomingSnapshotSlot {
    pub(super) fn new() -> Self {
        Self(Arc::new(SnapshotSlotState {
            semaphore: Arc::new(Semaphore::new(1)),
            transfer: Mutex::new(None),
        }))
    }

    /// Acquires the incoming snapshot slot for a sender in `term`. Returns `None` if a sender from a later
    /// term holds it, or a received snapshot is still being installed.
    pub(super) async fn acquire_for_term(&self, term: u64) -> Option<SnapshotReceivePermit> {
        let preempting = self.0.lock_transfer().as_ref().map(|transfer| {
            let can_preempt = transfer.term <= term;
            if can_preempt {
                transfer.preempted.notify_one();
            }
            can_preempt
        });
        let permit = Arc::clone(&self.0.semaphore);
        let permit = match preempting {
            None => permit.try_acquire_owned().ok()?,
            Some(false) => return None,
            Some(true) => timeout(PREEMPTION_TIMEOUT, permit.acquire_owned())
                .await
                .ok()?
                .ok()?,
        };
        let preempted = Arc::new(Notify::new());
        *self.0.lock_transfer() = Some(PreemptibleTransfer {
            term,
            preempted: Arc::clone(&preempted),
        });
        Some(SnapshotReceivePermit {
            shared: Arc::clone(&self.0),
            preempted,
            permit,
        })
    }

    /// Frees the slot once the state machines have finished with the last snapshot.
    pub(super) fn release_after_install(&self) {
        self.0.semaphore.add_permits(1);
    }
}

impl SnapshotReceivePermit {
    pub(super) async fn wait_until_preempted(&self) {
        self.preempted.notified().await;
    }

    /// After this call the snapshot transfer can no longer be preempted.
    pub(super) fn mark_fully_received(&self) {
        *self.shared.lock_transfer() = None;
    }

    /// Keeps the incoming snapshot slot occupied until [`IncomingSnapshotSlot::release_after_install`].
    pub(super) fn hold_slot_until_installed(mut self) {
        self.mark_fully_received();
        // Detach the permit so that dropping `self` does not release it.
        if let Some(permit) = self.permit.split(1) {
            permit.forget();
        }
    }
}

impl Drop for SnapshotReceivePermit {
    fn drop(&mut self) {
        // Runs before the permit is released, so `transfer` always belongs to the permit's holder.
        self.mark_fully_received();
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
