//! Returns freed memory to the OS even when the process is idle.
//!
//! The allocator caches freed memory for a second, and purges it only as a side effect of allocating or
//! freeing pages. If load stops abruptly, nothing triggers a purge: after 2,048 concurrent 1 MB requests, an
//! idle server would hold 2 GB indefinitely.

use std::time::Duration;

use tokio::time::sleep;

use crate::huge_pages::DeferredHugePages;

/// The interval between allocator purges starts short and doubles, because loading a large checkpoint grows
/// the process at startup. Each purge scans a quarter of the allocator's arenas, and at least one.
const PURGE_INTERVAL_INITIAL: Duration = Duration::from_millis(20);
const PURGE_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Size of the allocation that triggers a purge: large enough to get its own pages. They are never touched,
/// so the OS does not back them.
const BLOCK_BYTES: usize = 1 << 20;

/// Periodically triggers allocator purges, and enables huge pages once the process has grown.
pub async fn run_memory_maintenance(mut deferred_huge_pages: Option<DeferredHugePages>) {
    let mut interval = PURGE_INTERVAL_INITIAL;
    loop {
        sleep(interval).await;
        interval = (interval * 2).min(PURGE_INTERVAL_MAX);
        trigger_allocator_purge();
        deferred_huge_pages =
            deferred_huge_pages.and_then(DeferredHugePages::enable_if_process_grew);
    }
}

/// Prompts the allocator to return some of the memory that was freed at least a second ago.
pub fn trigger_allocator_purge() {
    drop(std::hint::black_box(Vec::<u8>::with_capacity(BLOCK_BYTES)));
}
