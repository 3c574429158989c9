//! The entry point for the fuzzer.

use crate::sampling::parse_traceparent;

/// Parses a `traceparent` header.
///
/// # Panics
/// If the parsed IDs differ from those in the header.
pub fn fuzz_traceparent(header: &str) {
    if let Some((trace, parent, _)) = parse_traceparent(header) {
        let ids = format!("-{trace:032x}-{parent:016x}-");
        assert!(header.contains(&ids), "{header:?} does not hold {ids}");
    }
}
