//! Finds a quota that `statfs` does not show, such as that of a user or of a btrfs subvolume.
//!
//! Such a quota shows only when the disk refuses space that it reports as free. The member then *probes*: it allocates as much
//! as it can get, and frees that again. If it gets less than it has asked for, that and its own files make up the quota.
//! From then on it counts the quota as a small disk, so that it stops in time, and keeps a reserve that fits.
//!
//! Nothing announces that a quota was raised, so a member that is low only because of the quota keeps probing.

use std::time::Duration;

use kvorum_proto::ids::Moment;

use super::{FREE_BYTES_MIN, FreeBytesAndInodes, RESERVE_BYTES, SpaceRequirements};

/// The time between two probes of a member that is low.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// A quota that leaves this much does not matter yet.
const PROBE_BYTES_MAX: u64 = RESERVE_BYTES + 2 * FREE_BYTES_MIN;

/// See the module documentation.
#[derive(Clone, Copy, Debug, Default)]
pub struct HiddenQuota {
    /// What the member's files may take in all.
    limit_bytes: Option<u64>,
    next_probe: Moment,
}

impl HiddenQuota {
    /// What the member's files may take in all, if a quota has been found.
    #[must_use]
    pub fn limit_bytes(self) -> Option<u64> {
        self.limit_bytes
    }

    /// The bytes to probe for now, if any. `visible` is the free space according to `statfs`, `was_refused` says whether
    /// the disk has refused space since the last call, and `is_low` whether the space under the known quota is low.
    pub fn take_probe(
        &mut self,
        now: Moment,
        (visible, needs): (FreeBytesAndInodes, SpaceRequirements),
        was_refused: bool,
        is_low: bool,
    ) -> Option<u64> {
        let is_due = was_refused || is_low && self.limit_bytes.is_some() && now >= self.next_probe;
        // A disk that is visibly full explains the refusal, and a probe must not fill it for other programs.
        let bytes = visible.bytes.saturating_sub(needs.free.bytes);
        (is_due && bytes > 0 && visible.files > 0).then(|| {
            self.next_probe = now + PROBE_INTERVAL;
            bytes.min(PROBE_BYTES_MAX)
        })
    }

    /// Takes the outcome of a probe. `used_bytes` is what the member's files take without it.
    pub fn on_probed(&mut self, asked_bytes: u64, granted_bytes: u64, used_bytes: u64) {
        self.limit_bytes = (granted_bytes < asked_bytes).then_some(used_bytes + granted_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_is_found_after_a_refusal_and_forgotten_once_it_was_raised() {
        let disk = |bytes| FreeBytesAndInodes { bytes, files: 1000 };
        let needs = SpaceRequirements::new(disk(1 << 40), 0);
        let (roomy, full) = ((disk(1 << 40), needs), (disk(FREE_BYTES_MIN), needs));
        let (mut quota, start) = (HiddenQuota::default(), Moment::default());
        assert_eq!(quota.take_probe(start, roomy, false, true), None);
        assert_eq!(quota.take_probe(start, full, true, true), None);
        let asked = quota.take_probe(start, roomy, true, false).unwrap();
        quota.on_probed(asked, 30, 70);
        assert_eq!(quota.limit_bytes(), Some(100));

        let later = start + PROBE_INTERVAL;
        assert_eq!(quota.take_probe(start, roomy, false, true), None);
        assert_eq!(quota.take_probe(later, roomy, false, false), None);
        assert_eq!(quota.take_probe(later, roomy, false, true), Some(asked));
        quota.on_probed(asked, asked, 70);
        assert_eq!(quota.limit_bytes(), None);
    }
}
