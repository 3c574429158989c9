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

/// A preempted transfer stops at its next chunk, so this expires only if the disk hangs.
const GIVING_WAY: Duration = Duration::from_secs(5);

pub(super) struct Intake(Arc<IntakeState>);

struct IntakeState {
    /// One permit, returned when the state machines have finished with the snapshot.
    place: Arc<Semaphore>,
    transfer: Mutex<Option<Transfer>>,
}

struct Transfer {
    term: u64,
    replaced: Arc<Notify>,
}

/// Exclusive permission to receive a snapshot.
pub(super) struct Claim {
    shared: Arc<IntakeState>,
    replaced: Arc<Notify>,
    place: OwnedSemaphorePermit,
}

impl IntakeState {
    fn transfer(&self) -> MutexGuard<'_, Option<Transfer>> {
        // Nothing that can panic runs under this lock.
        self.transfer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Intake {
    pub(super) fn new() -> Self {
        Self(Arc::new(IntakeState {
            place: Arc::new(Semaphore::new(1)),
            transfer: Mutex::new(None),
        }))
    }

    /// Acquires the slot for a sender in `term`. Returns `None` if a sender from a later term holds it, or a
    /// received snapshot is still being installed.
    pub(super) async fn claim(&self, term: u64) -> Option<Claim> {
        let preempting = self.0.transfer().as_ref().map(|transfer| {
            let can_preempt = transfer.term <= term;
            if can_preempt {
                transfer.replaced.notify_one();
            }
            can_preempt
        });
        let permit = Arc::clone(&self.0.place);
        let permit = match preempting {
            None => permit.try_acquire_owned().ok()?,
            Some(false) => return None,
            Some(true) => timeout(GIVING_WAY, permit.acquire_owned())
                .await
                .ok()?
                .ok()?,
        };
        let preempted = Arc::new(Notify::new());
        *self.0.transfer() = Some(Transfer {
            term,
            replaced: Arc::clone(&preempted),
        });
        Some(Claim {
            shared: Arc::clone(&self.0),
            replaced: preempted,
            place: permit,
        })
    }

    /// Frees the slot once the state machines have finished with the last snapshot.
    pub(super) fn done(&self) {
        self.0.place.add_permits(1);
    }
}

impl Claim {
    pub(super) async fn replaced(&self) {
        self.replaced.notified().await;
    }

    /// After this call the transfer can no longer be preempted.
    pub(super) fn arrived(&self) {
        *self.shared.transfer() = None;
    }

    /// Keeps the slot occupied until [`Intake::done`].
    pub(super) fn hand_over(mut self) {
        self.arrived();
        // Detach the permit so that dropping `self` does not release it.
        if let Some(permit) = self.place.split(1) {
            permit.forget();
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        // Runs before the permit is released, so `transfer` always belongs to the permit's holder.
        self.arrived();
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn ask<F: Future>(future: std::pin::Pin<&mut F>) -> Option<F::Output> {
        match future.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        }
    }

    fn claim(slot: &Intake, term: u64) -> Option<Claim> {
        ask(pin!(slot.claim(term))).flatten()
    }

    #[tokio::test]
    async fn a_transfer_gives_way_to_its_own_term_and_later_ones() {
        for term in [4, 5] {
            let slot = Intake::new();
            let first = claim(&slot, 4).expect("slot should be free");
            let mut second = pin!(slot.claim(term));
            assert!(ask(second.as_mut()).is_none(), "two transfers hold the slot");
            assert!(ask(pin!(first.replaced())).is_some(), "first transfer was not preempted");
            drop(first);
            let second = ask(second.as_mut()).flatten().expect("slot should have been released");
            assert!(ask(pin!(second.replaced())).is_none(), "second transfer preempted itself");
        }
    }

    #[tokio::test]
    async fn a_former_leader_is_refused() {
        let slot = Intake::new();
        let first = claim(&slot, 4).expect("slot should be free");
        assert!(claim(&slot, 3).is_none());
        assert!(ask(pin!(first.replaced())).is_none(), "preempted by an earlier term");
    }

    #[tokio::test]
    async fn what_has_arrived_stays_until_it_is_in_use() {
        let slot = Intake::new();
        let first = claim(&slot, 4).expect("slot should be free");
        first.arrived();
        assert!(claim(&slot, 5).is_none(), "preempted after being fully received");
        first.hand_over();
        assert!(claim(&slot, 5).is_none(), "preempted before being installed");
        slot.done();
        assert!(claim(&slot, 5).is_some());
        assert!(claim(&slot, 1).is_some(), "dropping the permit should free the slot");
    }
}
