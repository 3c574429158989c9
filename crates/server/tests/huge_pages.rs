//! Huge pages are a process-wide setting, so this test runs in its own process.

#![allow(clippy::unwrap_used)] // Test code.

#[expect(dead_code, reason = "its loop never ends")]
#[path = "../src/huge_pages.rs"]
mod huge_pages;

use huge_pages::DeferredHugePages;
use rustix::thread::transparent_huge_pages_are_disabled;

const GROWTH_BYTES: usize = 64 << 20;

#[test]
fn huge_pages_are_enabled_only_in_a_large_process_far_from_its_limit() {
    let mut deferred = DeferredHugePages::disable_for_now().unwrap();
    assert!(transparent_huge_pages_are_disabled().unwrap());
    assert!(
        DeferredHugePages::disable_for_now().is_none(),
        "huge pages are already disabled"
    );

    let mut are_enabled = |limit_bytes| {
        deferred.adjust(limit_bytes);
        !transparent_huge_pages_are_disabled().unwrap()
    };
    assert!(!are_enabled(u64::MAX));
    let grown = std::hint::black_box(vec![1_u8; GROWTH_BYTES]);
    assert!(!are_enabled(256 << 20));
    assert!(are_enabled(u64::MAX));

    let burst = std::hint::black_box(vec![1_u8; 2 * GROWTH_BYTES]);
    assert!(are_enabled(u64::MAX));
    drop(burst);
    assert!(!are_enabled(u64::MAX), "the process has shrunk");
    let regrown = std::hint::black_box(vec![1_u8; 2 * GROWTH_BYTES]);
    assert!(are_enabled(u64::MAX));
    drop((grown, regrown));
    assert!(!are_enabled(u64::MAX));
}
