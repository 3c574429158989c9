//! The entry point for fuzzing the names of repair markers.

use super::{Defect, RepairRecords};

/// The Unix time of the fuzzed repair.
const NOW: u64 = 1_800_000_000;

/// Reads one file name per line, and returns whether any was a marker.
///
/// # Panics
/// If the markers after a repair do not record it as the latest, or still record a defect.
pub fn fuzz_marker_names(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let names: Vec<String> = text.lines().map(str::to_owned).collect();
    let records = RepairRecords::from_names(&names);
    let defect = records.defect.unwrap_or(Defect::Damage);
    let repaired = RepairRecords::from_names(&records.names_after_repair(defect, NOW));
    assert_eq!(repaired.defect, None);
    assert_eq!(repaired.repairs.last().map(|(_, last)| *last), Some(defect));
    records != RepairRecords::default()
}
