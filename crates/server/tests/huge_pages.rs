//! Huge pages are a process-wide setting, so this test runs in its own process.

#![allow(clippy::unwrap_used)] // Test code.

use kvorum_runtime::huge_pages::SmallPages;
use rustix::thread::transparent_huge_pages_are_disabled;

const GROWTH_BYTES: usize = 64 << 20;

#[test]
fn huge_pages_come_when_the_process_has_grown() {
    let deferred = SmallPages::begin().unwrap();
    assert!(transparent_huge_pages_are_disabled().unwrap());
    assert!(SmallPages::begin().is_none(), "huge pages are already disabled");

    let deferred = deferred.unless_grown().unwrap();
    assert!(transparent_huge_pages_are_disabled().unwrap());

    let grown = vec![1_u8; GROWTH_BYTES];
    assert!(deferred.unless_grown().is_none());
    assert!(!transparent_huge_pages_are_disabled().unwrap());
    drop(std::hint::black_box(grown));
}
