//! How much free space the disk has, and what a member does about it.
//!
//! A full disk is foreseen, not met. A *reserve* is really allocated in the directory of the state: what a copy of
//! segments, a checkpoint and the next file of the log take, so that deletes and compactions can free space. It grows with
//! what the member stores. The shell tells [`DiskSpace`] in short intervals how much is free:
//!
//! - Below twice [`Needs::free`] the disk is *tight*: a checkpoint is made, and files of the log that are kept only for
//!   operators are removed. Clients notice nothing.
//! - Below [`Needs::free`] it is *short*: the reserve is given back to the disk, costly requests are refused here, and the
//!   alarm `NOSPACE` of this member is raised through the log, so that no member takes more. Reads, deletes, compactions
//!   and checkpoints go on.
//! - With enough for both again, the reserve is taken again and requests are accepted; `quota::Recovery` clears the alarm.
//!
//! The last two lines are far enough from each other that giving back the reserve does not make the disk look ample.
//!
//! A file system may also run out of inodes, and then takes no new file however many bytes are free. It counts as short,
//! too. A quota of the file system looks like a small disk if it is one of a project, as containers have them.

use std::time::Duration;

use kvorum_storage::vfs;

/// The largest reserve, in bytes: the next file of the log, the runs of the history that may wait to be written, and a copy
/// of segments.
pub const RESERVE_BYTES: u64 = 256 << 20;
/// The reserve of a member that stores nothing yet, in bytes.
pub const RESERVE_BYTES_MIN: u64 = 32 << 20;
/// How much the reserve grows for each stored byte: what is stored may be in the log, wait in memory, be copied, and be
/// copied again before the last checkpoint lets go of the first copy.
const RESERVE_PER_STORED_BYTE: u64 = 4;
/// Free space below which a disk that is not small is short, in bytes: another file of the log, and
/// what is written between two looks.
pub const FREE_BYTES_MIN: u64 = 96 << 20;
/// Inodes kept in reserve for files created before the alarm takes effect, and for freeing space.
pub const FREE_FILES_MIN: u64 = 64;
/// Of a small disk the reserve is this part at most.
const RESERVE_PART: u64 = 8;
/// Of a small disk the free space is this part at most, and so are the free inodes.
const FREE_PART: u64 = 4;
/// Pause between two looks at a disk that may soon be short: in it a member writes less than is free then.
pub const LOOK_PAUSE_MIN: Duration = Duration::from_millis(50);
/// Pause between two looks at a disk with much free space.
pub const LOOK_PAUSE_MAX: Duration = Duration::from_millis(500);
/// No disk is filled faster, in bytes per second.
const FILLED_BYTES_PER_SECOND_MAX: u64 = 16 << 30;
/// The part of it that has to be free beyond both before the reserve is taken again.
const AGAIN_PART: u64 = 8;
/// While the disk is tight, it is cleaned whenever another such part of the needed free space was taken.
const CLEANING_PART: u64 = 4;

/// Free space of a file system, or of the smaller of two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Free {
    /// For the contents of files.
    pub bytes: u64,
    /// How many more files there may be.
    pub files: u64,
}

impl Free {
    /// Whether there is at least as much of both as there.
    #[must_use]
    pub fn covers(self, other: Self) -> bool {
        self.bytes >= other.bytes && self.files >= other.files
    }

    /// The lesser of each.
    #[must_use]
    pub fn least(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.min(other.bytes),
            files: self.files.min(other.files),
        }
    }
}

/// What a member needs of its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Needs {
    /// Space that is set aside, in bytes.
    pub reserve_bytes: u64,
    /// What has to be free beside the reserve.
    pub free: Free,
}

impl Needs {
    /// When to look again at a disk with so many bytes free: before it can be short. Small disks are full sooner, so they
    /// are looked at more often while they fill up.
    #[must_use]
    pub fn pause(self, free_bytes: u64, is_filling: bool) -> Duration {
        let spare_bytes = free_bytes.saturating_sub(self.free.bytes);
        let milliseconds = spare_bytes / (FILLED_BYTES_PER_SECOND_MAX / 1000);
        let least = match is_filling {
            true => LOOK_PAUSE_MIN.mul_f64(self.free.bytes as f64 / FREE_BYTES_MIN as f64),
            false => LOOK_PAUSE_MIN,
        };
        Duration::from_millis(milliseconds).clamp(least, LOOK_PAUSE_MAX)
    }

    /// On a disk of this size, for a member that stores so many bytes.
    #[must_use]
    pub fn new(disk: Free, stored_bytes: u64) -> Self {
        let grown = stored_bytes
            .saturating_mul(RESERVE_PER_STORED_BYTE)
            .saturating_add(RESERVE_BYTES_MIN);
        Self {
            reserve_bytes: grown.min(RESERVE_BYTES).min(disk.bytes / RESERVE_PART),
            free: Free {
                bytes: free_bytes_min(disk.bytes),
                files: FREE_FILES_MIN.min(disk.files / FREE_PART),
            },
        }
    }

    /// What has to be free before a disk that was short is used again.
    #[must_use]
    pub fn ample(self) -> Free {
        // A little more, so that what is free behind the reserve is not the bound itself.
        Free {
            bytes: self.reserve_bytes + self.free.bytes + self.free.bytes / AGAIN_PART,
            files: self.free.files + self.free.files / AGAIN_PART,
        }
    }

    fn is_tight(self, free: Free) -> bool {
        !free.covers(Free {
            bytes: 2 * self.free.bytes,
            files: 2 * self.free.files,
        })
    }
}

/// Free space below which a disk of this size is short.
#[must_use]
pub fn free_bytes_min(total_bytes: u64) -> u64 {
    FREE_BYTES_MIN.min(total_bytes / FREE_PART)
}

/// A state that comes from elsewhere does not fit. Nothing of the own state is touched by that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "no room for the state: {free_bytes} bytes of the disk are free, of which {kept_bytes} are for the log and for what makes room; \
     enlarge the disk or give the member another one"
)]
pub struct NoSpace {
    /// What is free.
    pub free_bytes: u64,
    /// What stays free.
    pub kept_bytes: u64,
}

/// Whether a state that comes from elsewhere may take so many bytes more: the disk must not become short by it, as that
/// would refuse writes in the whole cluster for the sake of one member that is of no use yet.
///
/// # Errors
///
/// [`NoSpace`].
pub fn room(disk: vfs::DiskSpace, bytes: u64) -> Result<(), NoSpace> {
    let kept_bytes = free_bytes_min(disk.total_bytes);
    let free_bytes = disk.free_bytes;
    if free_bytes.saturating_sub(bytes) < kept_bytes {
        return Err(NoSpace {
            free_bytes,
            kept_bytes,
        });
    }
    Ok(())
}

/// What is to be done with the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Take so many bytes, in place of those that are held.
    Reserve(u64),
    /// Give it back to the disk.
    Release,
}

/// Decides; see the module.
///
/// Invariant: while the disk is short there is no reserve.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes that are held; 1 for a reserve of an earlier run, whose size nobody knows.
    reserve_bytes: Option<u64>,
    is_short: bool,
    /// The most that was free since the disk was cleaned last, while it is tight.
    free_since_cleaning: Option<u64>,
}

impl DiskSpace {
    /// Before the first look. `is_reserved`: an earlier run has left its reserve.
    #[must_use]
    pub fn new(is_reserved: bool) -> Self {
        Self {
            reserve_bytes: is_reserved.then_some(1),
            ..Self::default()
        }
    }

    /// Whether costly requests are refused.
    #[must_use]
    pub fn is_short(self) -> bool {
        self.is_short
    }

    /// Whether files are removed that are kept only while there is enough space.
    #[must_use]
    pub fn is_tight(self) -> bool {
        self.is_short || self.free_since_cleaning.is_some()
    }

    /// The size of the reserve, in bytes.
    #[must_use]
    pub fn reserve_bytes(self) -> u64 {
        self.reserve_bytes.unwrap_or(0)
    }

    /// The disk has so much free, the reserve not counted. Says what is to be done, if anything.
    pub fn look(&mut self, free: Free, needs: Needs) -> Option<Step> {
        if !free.covers(needs.free) {
            self.is_short = true;
            return self.reserve_bytes.take().map(|_| Step::Release);
        }
        let held = self.reserve_bytes.unwrap_or(0);
        // It grows in few steps.
        let is_enough = self.reserve_bytes.is_some()
            && (needs.reserve_bytes < 2 * held || needs.reserve_bytes == held);
        let with_held = Free {
            bytes: free.bytes.saturating_add(held),
            ..free
        };
        if is_enough || !with_held.covers(needs.ample()) {
            return None;
        }
        self.is_short = false;
        self.reserve_bytes = Some(needs.reserve_bytes);
        Some(Step::Reserve(needs.reserve_bytes))
    }

    /// Whether the disk gave the reserve; somebody else may have been faster.
    pub fn took(&mut self, is_taken: bool) {
        if !is_taken {
            self.reserve_bytes = None;
        }
        self.is_short = !is_taken;
    }

    /// Whether a checkpoint should be made and files removed that nobody needs, because the disk is tight and was filled
    /// further.
    pub fn is_cleaning_due(&mut self, free: Free, needs: Needs) -> bool {
        if !needs.is_tight(free) {
            self.free_since_cleaning = None;
            return false;
        }
        let most = self.free_since_cleaning.unwrap_or(0).max(free.bytes);
        let is_due = self.free_since_cleaning.is_none()
            || free.bytes + needs.free.bytes / CLEANING_PART <= most;
        self.free_since_cleaning = Some(if is_due { free.bytes } else { most });
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const NEEDS: Needs = Needs {
        reserve_bytes: 128 * MIB,
        free: Free {
            bytes: 96 * MIB,
            files: 64,
        },
    };

    fn free(mebibytes: u64) -> Free {
        Free {
            bytes: mebibytes * MIB,
            files: 10_000,
        }
    }

    /// A disk of which others fill or free a part before each look.
    fn run(start: u64, changes: &[i64]) -> Vec<(Option<Step>, bool)> {
        let (mut left, mut space) = (free(start), DiskSpace::new(false));
        let look = |change: &i64| {
            left.bytes = left.bytes.saturating_add_signed(change * MIB as i64);
            let step = space.look(left, NEEDS);
            match step {
                Some(Step::Reserve(bytes)) => left.bytes -= bytes,
                Some(Step::Release) => left.bytes += NEEDS.reserve_bytes,
                None => {}
            }
            (step, space.is_short())
        };
        changes.iter().map(look).collect()
    }

    #[test]
    fn the_reserve_is_given_up_when_the_disk_is_short_and_taken_again_when_it_is_not() {
        let reserve = Some(Step::Reserve(128 * MIB));
        let wanted = [
            (reserve, false),
            (None, false),
            // 95 MiB are free, and then those of the reserve.
            (Some(Step::Release), true),
            (None, true),
            // 235 MiB are not enough.
            (None, true),
            (reserve, false),
        ];
        assert_eq!(run(1000, &[0, -700, -77, -20, 32, 1]), wanted);
    }

    #[test]
    fn what_is_left_of_a_reserve_that_was_given_up_runs_out_quietly() {
        let looks = run(1000, &[0, -850, -100, -50]);
        assert_eq!(looks[1], (Some(Step::Release), true));
        assert_eq!(looks[2..], [(None, true), (None, true)]);
    }

    #[test]
    fn a_disk_that_is_short_from_the_start_is_known_to_be() {
        assert_eq!(run(10, &[0]), [(None, true)]);
        let mut restarted = DiskSpace::new(true);
        assert_eq!(restarted.look(free(0), NEEDS), Some(Step::Release));
        assert!(restarted.is_short());
        let mut between = DiskSpace::new(false);
        assert_eq!(between.look(free(100), NEEDS), None);
        assert!(!between.is_short(), "there is room, if none for a reserve");
    }

    #[test]
    fn disk_without_free_inodes_is_short() {
        let mut space = DiskSpace::new(true);
        let left = |files| Free {
            files,
            ..free(100_000)
        };
        assert_eq!(space.look(left(63), NEEDS), Some(Step::Release));
        assert!(space.is_short());
        assert_eq!(space.look(left(71), NEEDS), None);
        assert!(space.is_short());
        let taken = Some(Step::Reserve(NEEDS.reserve_bytes));
        assert_eq!(space.look(left(72), NEEDS), taken);
        assert!(!space.is_short());
    }

    #[test]
    fn a_small_disk_is_not_all_reserve() {
        let on_disk = |mebibytes| {
            let disk = free(mebibytes);
            let needs = Needs::new(disk, u64::MAX);
            (needs.reserve_bytes / MIB, needs.free.bytes / MIB)
        };
        let disks = [64, 256, 1 << 20].map(on_disk);
        assert_eq!(disks, [(8, 16), (32, 64), (256, 96)]);
    }

    #[test]
    fn reserve_grows_in_few_steps_with_what_is_stored() {
        let (mut space, mut taken) = (DiskSpace::new(false), Vec::new());
        for stored in 0..100 {
            let needs = Needs::new(free(1 << 20), stored * MIB);
            if let Some(step) = space.look(free(1 << 20), needs) {
                taken.push((stored, step));
            }
        }
        let wanted = [(0, 32), (8, 64), (24, 128), (56, 256)];
        assert_eq!(
            taken,
            wanted.map(|(stored, reserve)| (stored, Step::Reserve(reserve * MIB)))
        );
        // Nothing is given up because there is no space to grow.
        let needs = Needs::new(free(1 << 20), 0);
        let mut space = DiskSpace::new(false);
        space.look(free(1000), needs);
        let grown = Needs::new(free(1 << 20), 100 * MIB);
        assert_eq!(space.look(free(300), grown), None);
        assert_eq!((space.reserve_bytes(), space.is_short()), (32 * MIB, false));
    }

    #[test]
    fn tight_disk_is_cleaned_whenever_it_was_filled_further() {
        let mut space = DiskSpace::default();
        let looks = [500, 191, 180, 168, 167, 150, 300, 191, 190, 180, 166];
        let due = looks.map(|left| space.is_cleaning_due(free(left), NEEDS));
        let wanted = [1, 4, 7, 10];
        let wanted: [bool; 11] = std::array::from_fn(|at| wanted.contains(&at));
        assert_eq!(due, wanted);
        assert!(space.is_tight() && !space.is_short());
    }

    #[test]
    fn a_disk_with_much_room_is_looked_at_less_often() {
        let milliseconds = |free: u64| NEEDS.pause(free, true).as_millis();
        let looks = [0, 96 * MIB, 900 * MIB, 4 << 30, 9 << 30, u64::MAX].map(milliseconds);
        assert_eq!(looks, [50, 50, 50, 244, 500, 500]);
        let small = Needs::new(free(96), 0);
        let pauses = [true, false].map(|is_filling| small.pause(30 * MIB, is_filling));
        assert_eq!(pauses.map(|pause| pause.as_micros()), [12_500, 50_000]);
    }

    #[test]
    fn a_reserve_that_somebody_was_faster_than_is_none() {
        let mut space = DiskSpace::new(false);
        space.look(free(1000), NEEDS);
        space.took(false);
        assert!(space.is_short());
        let again = space.look(free(500), NEEDS);
        assert_eq!(again, Some(Step::Reserve(128 * MIB)));
        assert!(!space.is_short());
    }
}
