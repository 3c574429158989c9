//! Huge pages are a process-wide setting, so this test runs in its own process.

#![allow(clippy::unwrap_used)] // Test code.

#[path = "../src/huge_pages.rs"]
mod huge_pages;

use huge_pages::DeferredHugePages;
use rustix::thread::transparent_huge_pages_are_disabled;

const GROWTH_BYTES: usize = 64 << 20;

#[test]
fn huge_pages_are_enabled_after_process_grows() {
    let deferred = DeferredHugePages::disable_for_now().unwrap();
    assert!(transparent_huge_pages_are_disabled().unwrap());
    assert!(
        DeferredHugePages::disable_for_now().is_none(),
        "huge pages are already disabled"
    );

    let deferred = deferred.enable_if_process_grew().unwrap();
    assert!(transparent_huge_pages_are_disabled().unwrap());

    let grown = vec![1_u8; GROWTH_BYTES];
    deferred.enable_once_process_grows();
    assert!(!transparent_huge_pages_are_disabled().unwrap());
    drop(std::hint::black_box(grown));
}
