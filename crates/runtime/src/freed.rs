//! Returns freed memory to the OS even when the process is idle.
//!
//! The allocator caches freed memory for a second, and purges it only as a side effect of allocating or
//! freeing pages. If load stops abruptly, nothing triggers a purge: after 2,048 concurrent 1 MB requests, an
//! idle server would hold 2 GB indefinitely.

use std::time::Duration;

use tokio::time::sleep;

use crate::huge_pages::SmallPages;

/// The interval between purges starts short and doubles, because loading a large checkpoint grows the process
/// at startup. Each purge scans a quarter of the allocator's arenas, and at least one.
const PAUSE_FIRST: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Large enough to get its own pages. They are never touched, so the OS does not back them.
const BLOCK_BYTES: usize = 1 << 20;

/// Periodically triggers allocator purges, and enables huge pages once the process has grown.
pub async fn look_after_memory(mut deferred_huge_pages: Option<SmallPages>) {
    let mut interval = PAUSE_FIRST;
    loop {
        sleep(interval).await;
        interval = (interval * 2).min(PAUSE_MAX);
        return_freed();
        deferred_huge_pages = deferred_huge_pages.and_then(SmallPages::unless_grown);
    }
}

/// Prompts the allocator to return some of the memory that was freed at least a second ago.
pub fn return_freed() {
    drop(std::hint::black_box(Vec::<u8>::with_capacity(BLOCK_BYTES)));
}
