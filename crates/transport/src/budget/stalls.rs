//! Decides when a transfer has stalled, and whether others need its memory.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::ClientBudget;

const CHECKS_PER_TIMEOUT: u8 = 4;

/// The checks for stalls since a transfer last made progress. The first one may come right after it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct IdleChecks(u8);

impl IdleChecks {
    pub(crate) fn count(&mut self) -> Self {
        self.0 = self.0.saturating_add(1);
        *self
    }

    pub(crate) fn has_timed_out(self) -> bool {
        self.0 > CHECKS_PER_TIMEOUT
    }

    /// Whether the transfer ends as soon as writes are held back.
    pub(crate) fn yields_to_writes(self) -> bool {
        self.0 > CHECKS_PER_TIMEOUT / 2
    }
}

impl ClientBudget {
    /// Tells the budget whether the process holds back writes for lack of memory.
    pub fn set_writes_held_back(&self, are_held_back: bool) {
        if !self
            .are_writes_held_back
            .swap(are_held_back, Ordering::Relaxed)
            && are_held_back
        {
            self.hold_began.notify_waiters();
        }
    }

    /// Waits for the next check for stalls. With a transfer that `yields_to_writes`, that is as soon as writes are held
    /// back: a member that catches up can fill the rest of its memory before the next regular check.
    pub(crate) async fn next_stall_check(&self, yields_to_writes: bool) {
        tokio::select! {
            () = tokio::time::sleep(self.stall_check_interval()) => {}
            () = self.hold_began.notified(), if yields_to_writes => {}
        }
    }

    pub(crate) fn stall_check_interval(&self) -> Duration {
        self.limits().stall_timeout / u32::from(CHECKS_PER_TIMEOUT)
    }

    /// Whether to end a request whose client has stopped sending it.
    pub(crate) fn ends_unfinished_upload(&self, idle: IdleChecks) -> bool {
        idle.has_timed_out()
            && (self.uploads.waiters() > 0 || self.are_writes_held_back.load(Ordering::Relaxed))
    }

    /// Whether a request that has no reply yet gives up its turn. It may wait for a lock forever.
    pub(crate) fn ends_turn(&self, idle: IdleChecks) -> bool {
        idle.has_timed_out() || self.limits().free_bytes > 0
    }

    /// Whether to end an unread reply that has reserved memory.
    pub(crate) fn ends_unread_reply(&self, idle: IdleChecks) -> bool {
        self.ends_unread_stream(idle)
            || idle.has_timed_out() && (self.reads.waiters() > 0 || self.pages.is_full())
    }

    /// Whether to close a connection whose client has received nothing for so long, although the kernel holds output for it.
    pub(crate) fn ends_unread_socket(&self, idle_for: Duration) -> bool {
        let intervals = idle_for.div_duration_f64(self.stall_check_interval());
        let idle = IdleChecks((intervals as u8).saturating_add(1));
        self.ends_unread_stream(idle) || idle.has_timed_out() && self.are_sockets_crowded()
    }

    /// Whether the sockets have used so much of their share that clients get less than they could take.
    pub(crate) fn are_sockets_crowded(&self) -> bool {
        self.sockets.free_bytes() < self.sockets.capacity() / 4
    }

    /// A reply that is encoded while it is sent counts little, but may keep an old state of the store alive. A delete
    /// then frees nothing, so writers wait only half as long for such a reader.
    pub(crate) fn ends_unread_stream(&self, idle: IdleChecks) -> bool {
        match self.are_writes_held_back.load(Ordering::Relaxed) {
            true => idle.yields_to_writes(),
            false => {
                idle.has_timed_out() && (self.unsent.is_full() || self.limits().spare_bytes == 0)
            }
        }
    }

    pub(crate) fn record_stalled_calls(&self, address: &str, calls: usize) {
        self.stalls.add(calls as u64);
        tracing::warn!(
            "remote-addr" = address,
            calls,
            "ended the calls of a client that stopped reading or sending, because other clients need the memory"
        );
    }
}
