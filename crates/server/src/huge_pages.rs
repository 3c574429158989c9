//! Defers transparent huge pages until the process is large enough to fill them.
//!
//! The allocator requests 2 MiB huge pages, which speed up random reads of a large store by reducing TLB
//! misses. An idle member uses less than 2 MB, but spread over five size classes, so with huge pages it would
//! hold 10 MB. They are therefore disabled at startup and re-enabled later. The kernel then gradually
//! collapses existing pages.

use std::fs;
use std::time::Duration;

use rustix::param::page_size;
use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

/// Huge pages are enabled once anonymous memory exceeds this size.
const HUGE_PAGE_THRESHOLD_BYTES: u64 = 16 << 20;

/// The interval between checks starts short and doubles, because loading a large checkpoint grows the process
/// at startup.
const CHECK_INTERVAL_INITIAL: Duration = Duration::from_millis(20);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Exists while huge pages are disabled because the process is still small.
#[derive(Debug)]
#[must_use = "huge pages stay disabled unless `enable_if_process_grew` is called"]
pub(crate) struct DeferredHugePages(());

impl DeferredHugePages {
    /// Disables huge pages. Returns `None` if that is unsupported, or if they were already disabled and must
    /// stay so.
    pub(crate) fn disable_for_now() -> Option<Self> {
        let was_enabled = !transparent_huge_pages_are_disabled().ok()?;
        (was_enabled && disable_transparent_huge_pages(true).is_ok()).then_some(Self(()))
    }

    /// Waits until the process has outgrown the threshold, and then re-enables huge pages.
    pub(crate) fn enable_once_process_grows(mut self) {
        let mut interval = CHECK_INTERVAL_INITIAL;
        while let Some(still_deferred) = self.enable_if_process_grew() {
            self = still_deferred;
            std::thread::sleep(interval);
            interval = (interval * 2).min(CHECK_INTERVAL_MAX);
        }
    }

    /// Re-enables huge pages and returns `None` if the process has outgrown the threshold.
    pub(crate) fn enable_if_process_grew(self) -> Option<Self> {
        if anonymous_resident_bytes() <= HUGE_PAGE_THRESHOLD_BYTES {
            return Some(self);
        }
        // Failing to enable huge pages only affects performance.
        let _ = disable_transparent_huge_pages(false);
        None
    }
}

/// Returns the process's resident anonymous memory, or 0 if the OS does not report it.
fn anonymous_resident_bytes() -> u64 {
    // The first three fields of `statm` are the total, resident and file-backed page counts.
    let statm = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let mut pages = statm
        .split_ascii_whitespace()
        .map_while(|number| number.parse::<u64>().ok());
    let (resident, file_backed) = (pages.nth(1).unwrap_or(0), pages.next().unwrap_or(0));
    resident.saturating_sub(file_backed) * page_size() as u64
}
