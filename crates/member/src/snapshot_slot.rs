//! Admits one incoming snapshot at a time, preferring the newest sender.
//!
//! A leader sends a member only one snapshot at a time. A second one therefore means that the first was
//! abandoned: its sender gave up, or was partitioned mid-transfer and has been deposed. Waiting for it would
//! keep the member behind for as long as the dead connection looks alive. So a transfer is preempted by one
//! from the same or a later term. A fully received snapshot is never preempted, because it is being made
//! durable.

use kvorum_proto::ids::Term;

/// The answer to a sender of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotAdmission {
    /// The transfer holds the slot, and must end with [`SnapshotSlot::on_transfer_ended`].
    Granted,
    /// The current transfer has to stop and remove its files. Ask again once it has ended.
    Preempting,
    /// A sender from a later term holds the slot, or a snapshot is being installed.
    Refused,
}

/// The right to receive a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotSlot(SlotStage);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SlotStage {
    #[default]
    Free,
    Receiving(Term),
    Preempted(Term),
    /// The transfer loads the snapshot and makes it durable.
    Loading,
    /// The transfer has ended, but the core has not finished.
    Installing,
    /// The core has finished, but the transfer has not ended.
    CleaningUp,
}

impl SnapshotSlot {
    /// Asks for the slot on behalf of a sender in `term`.
    pub fn request(&mut self, term: Term) -> SlotAdmission {
        match self.0 {
            SlotStage::Free => {
                self.0 = SlotStage::Receiving(term);
                SlotAdmission::Granted
            }
            SlotStage::Receiving(held) | SlotStage::Preempted(held) if held <= term => {
                self.0 = SlotStage::Preempted(term);
                SlotAdmission::Preempting
            }
            _ => SlotAdmission::Refused,
        }
    }

    /// Whether the current transfer has to stop.
    #[must_use]
    pub fn is_preempted(&self) -> bool {
        matches!(self.0, SlotStage::Preempted(_))
    }

    /// The last byte has arrived. This overrides a preemption that the transfer has not noticed.
    pub fn on_fully_received(&mut self) {
        if let SlotStage::Receiving(_) | SlotStage::Preempted(_) = self.0 {
            self.0 = SlotStage::Loading;
        }
    }

    /// The transfer has removed its temporary files.
    ///
    /// # Panics
    /// If no transfer holds the slot.
    pub fn on_transfer_ended(&mut self, was_passed_to_core: bool) {
        self.0 = match self.0 {
            SlotStage::Free | SlotStage::Installing => {
                panic!("only the holder frees the snapshot slot")
            }
            SlotStage::CleaningUp => SlotStage::Free,
            _ if was_passed_to_core => SlotStage::Installing,
            _ => SlotStage::Free,
        };
    }

    /// The core has reported `SnapshotDone`.
    pub fn on_core_finished(&mut self) {
        self.0 = match self.0 {
            SlotStage::Free | SlotStage::Installing => SlotStage::Free,
            // The core overtook the transfer, which would now remove the file of its successor.
            _ => SlotStage::CleaningUp,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_slot_waits_for_both_core_and_transfer() {
        let core: fn(&mut SnapshotSlot) = SnapshotSlot::on_core_finished;
        let transfer: fn(&mut SnapshotSlot) = |slot| slot.on_transfer_ended(true);
        for steps in [[core, transfer], [transfer, core]] {
            let mut slot = SnapshotSlot::default();
            assert_eq!(slot.request(Term(4)), SlotAdmission::Granted);
            slot.on_fully_received();
            for step in steps {
                assert_eq!(slot.request(Term(5)), SlotAdmission::Refused);
                step(&mut slot);
            }
            assert_eq!(slot.request(Term(5)), SlotAdmission::Granted);
        }
    }

    #[test]
    fn only_the_latest_term_waits_for_the_slot() {
        use SlotAdmission::{Granted, Preempting, Refused};
        let mut slot = SnapshotSlot::default();
        let answers = [4, 3, 4, 6, 5].map(|term| slot.request(Term(term)));
        assert_eq!(answers, [Granted, Refused, Preempting, Preempting, Refused]);
    }
}
