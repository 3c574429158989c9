//! Reacts to low disk space before the disk is full.
//!
//! A *reserve* is preallocated in the state directory. It is large enough for a segment merge, a checkpoint
//! and the next WAL file, so that deletes and compactions can still free space, and it grows with the stored
//! data. The shell polls the free space and reports it to [`DiskSpaceTracker`]:
//!
//! - Below twice [`SpaceRequirements::free`] the disk is *tight*: the member takes a checkpoint and removes WAL files
//!   kept only for operators. Clients are unaffected.
//! - Below [`SpaceRequirements::free`] it is *short*: the member releases the reserve. That minimum allows for writes at
//!   full speed between two polls, so for as long as they are light (see [`WriteLoad`]), the member goes on as usual.
//! - Under heavy writes, or once little more than the reserve is left, it is *low*: the member reports a [`Shortage`] to
//!   consensus, which decides whether it steps aside or writes stop. Deletes, compactions and checkpoints continue.
//! - Once the minimum and the reserve both fit again, the reserve is reallocated and the shortage is over.
//!
//! The thresholds are far enough apart that releasing the reserve does not look like a recovery.
//!
//! A lack of inodes counts as low once a file could not be created, and cannot wait much longer. A project quota looks like a small disk,
//! and so does any other once [`HiddenQuota`] has found it.

mod hidden_quota;
mod write_load;

use std::time::Duration;

use kvorum_storage::vfs;

use crate::consensus::Shortage;
pub use hidden_quota::HiddenQuota;
pub use write_load::WriteLoad;

/// The maximum disk space reserve: enough for the next WAL file, the unwritten runs and a segment merge.
pub const RESERVE_BYTES: u64 = 256 << 20;
/// The disk space reserve of a member that stores nothing yet, in bytes.
pub const RESERVE_BYTES_MIN: u64 = 32 << 20;
/// Disk space reserved per stored byte, which may be in the WAL, in an unwritten run, and in two merge
/// outputs before a checkpoint releases the first.
const RESERVE_PER_STORED_BYTE: u64 = 4;
/// Minimum free space, except on small disks: one more WAL file, plus the writes between two polls.
pub const FREE_BYTES_MIN: u64 = 96 << 20;
/// The inodes that a member needs to write its backlog, and to free space.
pub const FREE_FILES_MIN: u64 = 64;
/// The reserve is at most the disk size divided by this.
const RESERVE_DIVISOR: u64 = 8;
/// The required free bytes and inodes are at most their total divided by this.
const FREE_DIVISOR: u64 = 4;
/// Of the minimum, one part in this many is left for votes, checkpoints and deletes, whatever the member lacks.
const KEPT_DIVISOR: u64 = 2;
/// Of that part, one in this many is left even by a snapshot, and when the cluster depends on the member.
const LAST_KEPT_DIVISOR: u64 = 3;
/// Light writes leave the reserve, and one part in this many of the minimum, for the burst that may end them.
const LIGHT_LOAD_DIVISOR: u64 = 6;
/// Polling interval for a nearly full disk. A member cannot use up the minimum free space in this time.
pub const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// Polling interval for a disk with plenty of free space.
pub const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// Assumed upper bound on how fast the disk can fill.
const FILLED_BYTES_PER_SECOND_MAX: u64 = 16 << 30;
/// Leaving the low-disk state needs an extra margin: the minimum free space divided by this.
const RECOVERY_MARGIN_DIVISOR: u64 = 8;
/// On a nearly full disk, cleanup repeats whenever free space drops by the minimum divided by this.
const CLEANUP_STEP_DIVISOR: u64 = 4;

/// The free bytes and inodes of a file system, or the minimum over two file systems.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FreeBytesAndInodes {
    /// Free bytes.
    pub bytes: u64,
    /// Free inodes.
    pub files: u64,
}

impl FreeBytesAndInodes {
    /// Whether both bytes and inodes are at least those of `other`.
    #[must_use]
    pub fn is_at_least(self, other: Self) -> bool {
        self.bytes >= other.bytes && self.files >= other.files
    }

    /// The smaller number of free bytes and the smaller number of free inodes.
    #[must_use]
    pub fn fieldwise_min(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.min(other.bytes),
            files: self.files.min(other.files),
        }
    }
}

/// The disk space that a member requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpaceRequirements {
    /// The size of the disk space reserve.
    pub reserve_bytes: u64,
    /// The minimum free space, in addition to the reserve.
    pub free: FreeBytesAndInodes,
    /// Whether the recent writes are so light that they may use most of that minimum.
    pub is_load_light: bool,
}

impl SpaceRequirements {
    /// A polling interval shorter than the disk needs to run low. Small disks are polled faster while they
    /// fill up.
    #[must_use]
    pub fn poll_interval(self, free_bytes: u64, is_filling: bool) -> Duration {
        let spare_bytes = free_bytes.saturating_sub(self.free.bytes);
        let milliseconds = spare_bytes / (FILLED_BYTES_PER_SECOND_MAX / 1000);
        let least = match is_filling {
            true => POLL_INTERVAL_MIN.mul_f64(self.free.bytes as f64 / FREE_BYTES_MIN as f64),
            false => POLL_INTERVAL_MIN,
        };
        Duration::from_millis(milliseconds).clamp(least, POLL_INTERVAL_MAX)
    }

    /// The space requirements for a disk of total size `disk`.
    #[must_use]
    pub fn new(disk: FreeBytesAndInodes, stored_bytes: u64) -> Self {
        let grown = stored_bytes
            .saturating_mul(RESERVE_PER_STORED_BYTE)
            .saturating_add(RESERVE_BYTES_MIN);
        Self {
            reserve_bytes: grown.min(RESERVE_BYTES).min(disk.bytes / RESERVE_DIVISOR),
            free: FreeBytesAndInodes {
                bytes: free_bytes_min(disk.bytes),
                files: FREE_FILES_MIN.min(disk.files / FREE_DIVISOR),
            },
            is_load_light: false,
        }
    }

    /// The free space at which a low disk counts as recovered.
    #[must_use]
    pub fn recovery_threshold(self) -> FreeBytesAndInodes {
        // The margin keeps the disk above the minimum after the reserve is allocated.
        FreeBytesAndInodes {
            bytes: self.reserve_bytes + self.free.bytes + self.free.bytes / RECOVERY_MARGIN_DIVISOR,
            files: self.free.files + self.free.files / RECOVERY_MARGIN_DIVISOR,
        }
    }

    /// The free space that does not count, because a delete needs it. Only a checkpoint with all its tombstones lets a
    /// compaction free anything, and those of many or long keys do not fit into the reserve.
    #[must_use]
    pub fn kept_for_tombstones(self, tombstone_bytes: u64) -> u64 {
        tombstone_bytes.saturating_sub(self.reserve_bytes / 2)
    }

    /// The live bytes that a merge may copy on a tight disk. It has the other half of the reserve, and writes keys twice.
    #[must_use]
    pub fn merge_bytes(self) -> u64 {
        self.reserve_bytes / 4
    }

    /// The shortage of a low disk, to which `unwritten_bytes` of segments are about to be written.
    #[must_use]
    pub fn shortage(self, free: FreeBytesAndInodes, unwritten_bytes: u64) -> Shortage {
        let has_inodes = free.files >= self.free.files / KEPT_DIVISOR;
        let (free_bytes, kept_bytes) = (free.bytes, self.free.bytes / KEPT_DIVISOR);
        let spare_bytes = free_bytes.saturating_sub(kept_bytes);
        // The margin leaves room for those segments, but the last resort would not.
        let free_bytes = free_bytes.saturating_sub(unwritten_bytes);
        let room_bytes = free_bytes.saturating_sub(kept_bytes / LAST_KEPT_DIVISOR);
        // This is the largest snapshot that `check_space_for_snapshot` lets pass.
        let half = (free_bytes / 2).min(room_bytes);
        Shortage {
            is_acute: true,
            // The log needs no inodes, and a member that left it might be offered nothing but a snapshot later.
            spare_bytes,
            room_bytes,
            last_resort_bytes: spare_bytes.max(half),
            has_inodes,
        }
    }

    /// Whether history should give way, because the store would soon make the disk tight. Other files do not get it
    /// compacted any sooner.
    #[must_use]
    pub fn is_filling(self, free_bytes: u64, total_bytes: u64, stored_bytes: u64) -> bool {
        free_bytes < 2 * self.free.bytes + (total_bytes / 8).min(stored_bytes / 2)
    }

    /// Whether obsolete WAL files should go, which comes before history has to.
    #[must_use]
    pub fn is_nearly_filling(self, free_bytes: u64, total_bytes: u64, stored_bytes: u64) -> bool {
        self.is_filling(free_bytes, total_bytes / 2 * 3, stored_bytes / 2 * 3)
    }

    /// Whether a short disk, whose reserve counts as `free`, can go on taking the present load.
    fn lets_writes_go_on(self, free: FreeBytesAndInodes) -> bool {
        let least = FreeBytesAndInodes {
            bytes: self.reserve_bytes + self.free.bytes / LIGHT_LOAD_DIVISOR,
            ..self.free
        };
        self.is_load_light && free.is_at_least(least)
    }

    fn is_tight(self, free: FreeBytesAndInodes) -> bool {
        !free.is_at_least(FreeBytesAndInodes {
            bytes: 2 * self.free.bytes,
            files: 2 * self.free.files,
        })
    }
}

/// The minimum free space for a disk of this size.
#[must_use]
pub fn free_bytes_min(total_bytes: u64) -> u64 {
    FREE_BYTES_MIN.min(total_bytes / FREE_DIVISOR)
}

/// A received snapshot does not fit on the disk. The current state is unaffected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not enough disk space for the snapshot: its next part would leave less than the {kept_bytes} \
     bytes that must stay free, and {free_bytes} are free now; free more space, or use a larger disk"
)]
pub struct NoSpaceForSnapshot {
    /// Bytes currently free.
    pub free_bytes: u64,
    /// Bytes that must stay free.
    pub kept_bytes: u64,
}

/// The free space that a snapshot of `bytes` must leave. A small one may use most of a low disk, because the member can only
/// return by it, and its old state is deleted afterwards.
pub fn kept_beside_snapshot(disk: vfs::DiskSpace, bytes: u64) -> u64 {
    let kept_bytes = free_bytes_min(disk.total_bytes) / KEPT_DIVISOR;
    bytes.clamp(kept_bytes / LAST_KEPT_DIVISOR, kept_bytes)
}

/// Checks that `bytes` more of a snapshot fit, of which `stored_bytes` are on the disk.
///
/// # Errors
///
/// [`NoSpaceForSnapshot`].
pub fn check_space_for_snapshot(
    disk: vfs::DiskSpace,
    stored_bytes: u64,
    bytes: u64,
) -> Result<(), NoSpaceForSnapshot> {
    let kept_bytes = kept_beside_snapshot(disk, stored_bytes + bytes);
    let free_bytes = disk.free_bytes;
    if free_bytes.saturating_sub(bytes) < kept_bytes {
        return Err(NoSpaceForSnapshot {
            free_bytes,
            kept_bytes,
        });
    }
    Ok(())
}

/// A change to the disk space reserve that the shell must make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReserveAction {
    /// Resize the disk space reserve to this many bytes.
    Reserve(u64),
    /// Free the reserved disk space.
    Release,
}

/// Tracks free space and manages the reserve; see the module documentation.
///
/// Invariant: there is no reserve while the disk is short, and a low disk is short.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpaceTracker {
    /// The size of the disk space reserve; 1 if an earlier run left one of unknown size.
    reserve_bytes: Option<u64>,
    is_short: bool,
    is_low: bool,
    /// Peak free bytes since the last cleanup; `None` unless the disk is tight.
    free_since_cleaning: Option<u64>,
}

impl DiskSpaceTracker {
    /// `is_reserved` says whether an earlier run left a disk space reserve.
    #[must_use]
    pub fn new(is_reserved: bool) -> Self {
        Self {
            reserve_bytes: is_reserved.then_some(1),
            ..Self::default()
        }
    }

    /// Whether disk space is so low that the member should take no more data.
    #[must_use]
    pub fn is_low(self) -> bool {
        self.is_low
    }

    /// Whether the disk has fallen below its minimum, and has had no room for the reserve since.
    #[must_use]
    pub fn is_short(self) -> bool {
        self.is_short
    }

    /// Whether the disk is full enough that optional files should be removed.
    #[must_use]
    pub fn is_tight(self) -> bool {
        self.is_short || self.free_since_cleaning.is_some()
    }

    /// The size of the disk space reserve, in bytes.
    #[must_use]
    pub fn reserve_bytes(self) -> u64 {
        self.reserve_bytes.unwrap_or(0)
    }

    /// Handles a measurement of free space, not counting the reserve.
    pub fn on_free_space_measured(
        &mut self,
        free: FreeBytesAndInodes,
        needs: SpaceRequirements,
    ) -> Option<ReserveAction> {
        let is_below_minimum = !free.is_at_least(needs.free);
        self.is_short |= is_below_minimum;
        // A reserve from an earlier run has an unknown size. If that guess is too high, the next measurement shows it.
        let released = FreeBytesAndInodes {
            bytes: free
                .bytes
                .saturating_add(self.reserve_bytes.map_or(0, |_| needs.reserve_bytes)),
            ..free
        };
        // A member stays low until it has recovered, or it would come and go with each burst.
        self.is_low |= self.is_short && !needs.lets_writes_go_on(released);
        if is_below_minimum {
            return self.reserve_bytes.take().map(|_| ReserveAction::Release);
        }
        let held = self.reserve_bytes.unwrap_or(0);
        // The disk space reserve grows only by doubling.
        let is_enough = self.reserve_bytes.is_some()
            && (needs.reserve_bytes < 2 * held || needs.reserve_bytes == held);
        // The old reserve is released before the new one is allocated, so its space counts as free.
        let with_held = FreeBytesAndInodes {
            bytes: free.bytes.saturating_add(held),
            ..free
        };
        if is_enough || !with_held.is_at_least(needs.recovery_threshold()) {
            return None;
        }
        Some(ReserveAction::Reserve(needs.reserve_bytes))
    }

    /// Reports the size of the reserve after an allocation, or `None` if there is none now. That alone is no shortage,
    /// because the member could have used the space that the reserve wanted.
    pub fn on_reserve_result(&mut self, bytes: Option<u64>) {
        self.reserve_bytes = bytes;
        self.is_short &= bytes.is_none();
        self.is_low &= bytes.is_none();
    }

    /// Whether to take a checkpoint and remove optional files, because a tight disk has filled further.
    pub fn is_cleanup_due(&mut self, free: FreeBytesAndInodes, needs: SpaceRequirements) -> bool {
        if !needs.is_tight(free) {
            self.free_since_cleaning = None;
            return false;
        }
        // Another cleanup is due only after the free space has fallen by a step from its highest value since the last
        // one.
        let most = self.free_since_cleaning.unwrap_or(0).max(free.bytes);
        let is_due = self.free_since_cleaning.is_none()
            || free.bytes + needs.free.bytes / CLEANUP_STEP_DIVISOR <= most;
        self.free_since_cleaning = Some(if is_due { free.bytes } else { most });
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const NEEDS: SpaceRequirements = SpaceRequirements {
        reserve_bytes: 128 * MIB,
        free: FreeBytesAndInodes {
            bytes: 96 * MIB,
            files: 64,
        },
        is_load_light: false,
    };

    fn free_mebibytes(mebibytes: u64) -> FreeBytesAndInodes {
        FreeBytesAndInodes {
            bytes: mebibytes * MIB,
            files: 10_000,
        }
    }

    /// Free space starts at `start` MiB and changes by the given amount before each poll.
    fn simulate_polls(start: u64, changes: &[i64]) -> Vec<(Option<ReserveAction>, bool)> {
        let (mut left, mut space) = (free_mebibytes(start), DiskSpaceTracker::new(false));
        let poll = |change: &i64| {
            left.bytes = left.bytes.saturating_add_signed(change * MIB as i64);
            let step = space.on_free_space_measured(left, NEEDS);
            match step {
                Some(ReserveAction::Reserve(bytes)) => {
                    left.bytes -= bytes;
                    space.on_reserve_result(Some(bytes));
                }
                Some(ReserveAction::Release) => left.bytes += NEEDS.reserve_bytes,
                None => {}
            }
            (step, space.is_low())
        };
        changes.iter().map(poll).collect()
    }

    #[test]
    fn disk_reserve_is_released_when_low_then_reallocated() {
        let reserve = Some(ReserveAction::Reserve(128 * MIB));
        let expected = [
            (reserve, false),
            (None, false),
            // 95 MiB are free before the reserve is released.
            (Some(ReserveAction::Release), true),
            (None, true),
            // 235 MiB of free space are not enough to recover.
            (None, true),
            (reserve, false),
        ];
        assert_eq!(simulate_polls(1000, &[0, -700, -77, -20, 32, 1]), expected);
    }

    #[test]
    fn disk_space_reserve_is_released_only_once() {
        let polls = simulate_polls(1000, &[0, -850, -100, -50]);
        assert_eq!(polls[1], (Some(ReserveAction::Release), true));
        assert_eq!(polls[2..], [(None, true), (None, true)]);
    }

    #[test]
    fn low_disk_space_is_detected_at_startup() {
        assert_eq!(simulate_polls(10, &[0]), [(None, true)]);
        let mut restarted = DiskSpaceTracker::new(true);
        assert_eq!(
            restarted.on_free_space_measured(free_mebibytes(0), NEEDS),
            Some(ReserveAction::Release)
        );
        assert!(restarted.is_low());
        let mut between = DiskSpaceTracker::new(false);
        assert_eq!(
            between.on_free_space_measured(free_mebibytes(100), NEEDS),
            None
        );
        assert!(
            !between.is_low(),
            "enough free space, though not for a reserve"
        );
    }

    #[test]
    fn running_out_of_inodes_counts_as_low_space() {
        let mut space = DiskSpaceTracker::new(true);
        let left = |files| FreeBytesAndInodes {
            files,
            ..free_mebibytes(100_000)
        };
        assert_eq!(
            space.on_free_space_measured(left(63), NEEDS),
            Some(ReserveAction::Release)
        );
        assert!(space.is_low());
        assert_eq!(space.on_free_space_measured(left(71), NEEDS), None);
        assert!(space.is_low());
        let taken = Some(ReserveAction::Reserve(NEEDS.reserve_bytes));
        assert_eq!(space.on_free_space_measured(left(72), NEEDS), taken);
        space.on_reserve_result(Some(NEEDS.reserve_bytes));
        assert!(!space.is_low());
    }

    #[test]
    fn light_writes_go_on_until_little_more_than_the_reserve_is_left() {
        let light = SpaceRequirements {
            is_load_light: true,
            ..NEEDS
        };
        for (free, then, is_low) in [
            (200, light, false),
            (144, light, false),
            (143, light, true),
            (200, NEEDS, true),
        ] {
            let mut space = DiskSpaceTracker::new(true);
            let action = space.on_free_space_measured(free_mebibytes(90), light);
            assert_eq!(action, Some(ReserveAction::Release));
            assert!(space.is_short() && !space.is_low());
            space.on_free_space_measured(free_mebibytes(free), then);
            space.on_free_space_measured(free_mebibytes(200), light);
            assert_eq!(space.is_low(), is_low, "{free} MiB, {then:?}");
        }
    }

    /// Guards against a member that catches up faster than it writes segments, and so leaves no room for a vote.
    #[test]
    fn last_resort_leaves_room_for_the_unwritten_segments() {
        for (unwritten, expected) in [(0, 20), (8, 16), (16, 8), (32, 0)] {
            let shortage = NEEDS.shortage(free_mebibytes(40), unwritten * MIB);
            assert_eq!(
                shortage.last_resort_bytes,
                expected * MIB,
                "{unwritten} MiB"
            );
        }
    }

    #[test]
    fn member_without_inodes_keeps_its_margin_for_the_log() {
        let shortage = NEEDS.shortage(
            FreeBytesAndInodes {
                files: 0,
                ..free_mebibytes(200)
            },
            0,
        );
        assert_eq!(
            (shortage.spare_bytes, shortage.last_resort_bytes),
            (152 * MIB, 152 * MIB)
        );
        assert!(!shortage.has_inodes);
    }

    #[test]
    fn last_resort_is_the_largest_snapshot_that_passes() {
        for (free, expected) in [(200, 152), (80, 40), (40, 20), (20, 4), (10, 0)] {
            let bytes = NEEDS.shortage(free_mebibytes(free), 0).last_resort_bytes;
            assert_eq!(bytes, expected * MIB);
            let disk = vfs::DiskSpace {
                free_bytes: free * MIB,
                total_bytes: 1 << 40,
            };
            assert_eq!(check_space_for_snapshot(disk, 0, bytes).is_ok(), bytes > 0);
            assert!(check_space_for_snapshot(disk, 0, bytes + 1).is_err());
        }
    }

    #[test]
    fn space_reserve_is_capped_on_small_disks() {
        let on_disk = |mebibytes| {
            let disk = free_mebibytes(mebibytes);
            let needs = SpaceRequirements::new(disk, u64::MAX);
            (needs.reserve_bytes / MIB, needs.free.bytes / MIB)
        };
        let disks = [64, 256, 1 << 20].map(on_disk);
        assert_eq!(disks, [(8, 16), (32, 64), (256, 96)]);
    }

    #[test]
    fn disk_reserve_doubles_as_stored_data_grows() {
        let (mut space, mut taken) = (DiskSpaceTracker::new(false), Vec::new());
        for stored in 0..100 {
            let needs = SpaceRequirements::new(free_mebibytes(1 << 20), stored * MIB);
            if let Some(step) = space.on_free_space_measured(free_mebibytes(1 << 20), needs) {
                taken.push((stored, step));
                space.on_reserve_result(Some(needs.reserve_bytes));
            }
        }
        let expected = [(0, 32), (8, 64), (24, 128), (56, 256)];
        assert_eq!(
            taken,
            expected.map(|(stored, reserve)| (stored, ReserveAction::Reserve(reserve * MIB)))
        );
        // The reserve is kept if there is no space to grow it.
        let needs = SpaceRequirements::new(free_mebibytes(1 << 20), 0);
        let mut space = DiskSpaceTracker::new(false);
        space.on_reserve_result(Some(needs.reserve_bytes));
        let grown = SpaceRequirements::new(free_mebibytes(1 << 20), 100 * MIB);
        assert_eq!(
            space.on_free_space_measured(free_mebibytes(300), grown),
            None
        );
        assert_eq!((space.reserve_bytes(), space.is_low()), (32 * MIB, false));
    }

    #[test]
    fn cleanup_repeats_as_a_nearly_full_disk_fills() {
        let mut space = DiskSpaceTracker::default();
        let polls = [500, 191, 180, 168, 167, 150, 300, 191, 190, 180, 166];
        let due = polls.map(|left| space.is_cleanup_due(free_mebibytes(left), NEEDS));
        let expected = [1, 4, 7, 10];
        let expected: [bool; 11] = std::array::from_fn(|at| expected.contains(&at));
        assert_eq!(due, expected);
        assert!(space.is_tight() && !space.is_low());
    }

    #[test]
    fn disk_with_more_free_space_is_polled_less_often() {
        let milliseconds = |free: u64| NEEDS.poll_interval(free, true).as_millis();
        let intervals = [0, 96 * MIB, 900 * MIB, 4 << 30, 9 << 30, u64::MAX].map(milliseconds);
        assert_eq!(intervals, [50, 50, 50, 244, 500, 500]);
        let small = SpaceRequirements::new(free_mebibytes(96), 0);
        let pauses = [true, false].map(|is_filling| small.poll_interval(30 * MIB, is_filling));
        assert_eq!(pauses.map(|pause| pause.as_micros()), [12_500, 50_000]);
    }

    #[test]
    fn refused_reserve_is_no_shortage_and_is_retried() {
        let mut space = DiskSpaceTracker::new(false);
        space.on_free_space_measured(free_mebibytes(1000), NEEDS);
        space.on_reserve_result(None);
        assert!(!space.is_low());
        let again = space.on_free_space_measured(free_mebibytes(500), NEEDS);
        assert_eq!(again, Some(ReserveAction::Reserve(128 * MIB)));
        assert!(!space.is_low());
    }
}
