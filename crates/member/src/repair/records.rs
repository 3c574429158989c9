//! The defects and past repairs of a checkpoint.
//!
//! Each is the name of an empty file in the state directory. Such a file cannot be torn, needs no free block, and can
//! be created by a signal handler.

use std::path::Path;

use kvorum_proto::ids::LogIndex;
use kvorum_storage::vfs::Vfs;

use super::RepairError;
use crate::known_divergence::{MARKER_PREFIX, parse_marker};
use crate::official::{ConversionError, list_if_present};
use crate::small_file;

/// The file that records [`Defect::Damage`].
pub const DAMAGE_MARKER: &str = "damaged";
/// Takes the place of [`DAMAGE_MARKER`] when the member starts without a repair, until a scrub finds no damage.
pub const UNREPAIRED_MARKER: &str = "damage-unrepaired";
/// Followed by the log index of a divergence that the default comparison of hashes has found.
const HASH_VERDICT_PREFIX: &str = "outvoted-by-hash-";
/// Followed by the Unix time, a hyphen and the name of the defect's marker.
const REPAIR_PREFIX: &str = "repaired-";

/// A member that needs more repairs than this stays down.
pub const REPAIRS_PER_DAY_MAX: usize = 3;
const DAY_SECONDS: u64 = 24 * 60 * 60;

/// What is wrong with a checkpoint, from less to more severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Defect {
    /// A file is corrupt, missing or unreadable.
    Damage,
    /// The majority got another result from this log entry.
    Divergence(LogIndex),
}

impl Defect {
    /// The word for logs and metrics.
    pub fn cause(self) -> &'static str {
        match self {
            Self::Damage => "damage",
            Self::Divergence(_) => "divergence",
        }
    }

    /// Durably records the defect in the directory `state`, for the next start.
    ///
    /// # Errors
    /// A file operation failed.
    pub fn record<V: Vfs>(self, vfs: &V, state: &Path) -> Result<(), ConversionError> {
        create_marker(vfs, state, &self.marker_name())
    }

    fn marker_name(self) -> String {
        match self {
            Self::Damage => DAMAGE_MARKER.to_owned(),
            Self::Divergence(index) => format!("{MARKER_PREFIX}{index}"),
        }
    }

    fn from_marker_name(name: &str) -> Option<Self> {
        match parse_marker(name) {
            Some(index) => Some(Self::Divergence(index)),
            None => (name == DAMAGE_MARKER).then_some(Self::Damage),
        }
    }
}

/// Durably creates the empty file `name` in the directory `state`, unless it exists.
///
/// # Errors
/// A file operation failed.
pub fn create_marker<V: Vfs>(vfs: &V, state: &Path, name: &str) -> Result<(), ConversionError> {
    small_file::create_empty(vfs, state, name)
        .map_err(ConversionError::wrap_io_error(&state.join(name), "create"))
}

/// Durably records that the default comparison of hashes has found the divergence at `index`. Call it before
/// [`Defect::record`], so that no start finds the divergence without this.
///
/// # Errors
/// A file operation failed.
pub fn record_hash_verdict<V: Vfs>(
    vfs: &V,
    state: &Path,
    index: LogIndex,
) -> Result<(), ConversionError> {
    create_marker(vfs, state, &format!("{HASH_VERDICT_PREFIX}{index}"))
}

/// The records in a state directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairRecords {
    /// The most severe defect that awaits its repair.
    pub defect: Option<Defect>,
    /// Whether that is a divergence that the default comparison of hashes has found, which raises no alarm.
    pub is_hash_verdict: bool,
    /// The Unix time and cause of the last repair and of those in the day before it, oldest first.
    pub repairs: Vec<(u64, Defect)>,
}

impl RepairRecords {
    /// Reads the records in the directory `state`, which may be missing.
    ///
    /// # Errors
    /// The directory cannot be listed.
    pub fn read<V: Vfs>(vfs: &V, state: &Path) -> Result<Self, ConversionError> {
        Ok(Self::from_names(&list_if_present(vfs, state)?))
    }

    /// Checks that `defect` may be repaired at the Unix time `now`.
    ///
    /// # Errors
    /// [`RepairError::DivergedAgain`] or [`RepairError::TooOften`].
    pub fn check_limits(&self, defect: Defect, now: u64) -> Result<(), RepairError> {
        if defect != Defect::Damage && self.recent(now).any(|(_, past)| past != Defect::Damage) {
            Err(RepairError::DivergedAgain)
        } else if self.recent(now).count() >= REPAIRS_PER_DAY_MAX {
            Err(RepairError::TooOften)
        } else {
            Ok(())
        }
    }

    /// The files that the repaired directory starts with.
    pub(super) fn names_after_repair(&self, defect: Defect, now: u64) -> Vec<String> {
        // Two repairs within a second need different names.
        let time = self.recent(now).map(|(at, _)| at + 1).fold(now, u64::max);
        let repairs = self.recent(now).chain([(time, defect)]);
        repairs
            .map(|(at, defect)| format!("{REPAIR_PREFIX}{at}-{}", defect.marker_name()))
            .collect()
    }

    pub(super) fn from_names(names: &[String]) -> Self {
        let parse_repair = |name: &String| {
            let (at, marker) = name.strip_prefix(REPAIR_PREFIX)?.split_once('-')?;
            Some((at.parse().ok()?, Defect::from_marker_name(marker)?))
        };
        let mut repairs: Vec<_> = names.iter().filter_map(parse_repair).collect();
        repairs.sort_unstable();
        let defect = names
            .iter()
            .filter_map(|name| Defect::from_marker_name(name))
            .max();
        let is_hash_verdict = matches!(
            defect,
            Some(Defect::Divergence(index)) if names.contains(&format!("{HASH_VERDICT_PREFIX}{index}"))
        );
        Self {
            defect,
            is_hash_verdict,
            repairs,
        }
    }

    /// The clock may have been set back since a repair.
    fn recent(&self, now: u64) -> impl Iterator<Item = (u64, Defect)> {
        self.repairs
            .iter()
            .copied()
            .filter(move |(at, _)| at.abs_diff(now) < DAY_SECONDS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIVERGENCE: Defect = Defect::Divergence(LogIndex(7));

    fn after_repairs(defects: &[Defect]) -> RepairRecords {
        defects
            .iter()
            .fold(RepairRecords::default(), |records, &defect| {
                records.check_limits(defect, 0).expect("within the limits");
                RepairRecords::from_names(&records.names_after_repair(defect, 0))
            })
    }

    #[test]
    fn fourth_repair_waits_for_a_day() {
        let records = after_repairs(&[Defect::Damage, DIVERGENCE, Defect::Damage]);
        let check = |now| records.check_limits(Defect::Damage, now);
        assert!(matches!(check(DAY_SECONDS - 1), Err(RepairError::TooOften)));
        assert!(check(DAY_SECONDS).is_ok());
    }

    #[test]
    fn second_divergence_waits_for_a_day() {
        let records = after_repairs(&[DIVERGENCE]);
        let check = |now| records.check_limits(DIVERGENCE, now);
        assert!(matches!(
            check(DAY_SECONDS - 1),
            Err(RepairError::DivergedAgain)
        ));
        assert!(check(DAY_SECONDS).is_ok());
    }

    #[test]
    fn damage_does_not_hide_a_divergence() {
        let names = ["damaged", "diverged-7", "diverged-x", "manifest"].map(String::from);
        assert_eq!(RepairRecords::from_names(&names).defect, Some(DIVERGENCE));
    }
}
