//! The allocator, and the thread that returns its unused memory to the OS.
//!
//! By default, mimalloc purges freed memory on whichever thread allocates next. That holds up a request for
//! tens of milliseconds after a burst, and never happens in an idle process, which could keep gigabytes.

#![allow(unsafe_code)] // The `mimalloc` crate has no safe interface for options and purges.

use std::ffi::{c_long, c_void};
use std::ptr::null_mut;
use std::time::Duration;
use std::{io, thread};

use libmimalloc_sys::{
    mi_block_visit_fun, mi_collect, mi_heap_area_t, mi_heap_t, mi_option_allow_thp,
    mi_option_purge_delay, mi_option_set_default, mi_theap_get_default, mi_theap_t, mi_thread_init,
};
use rustix::mm::{Advice, madvise};
use rustix::param::page_size;
use rustix::thread::transparent_huge_pages_are_disabled;

// The bindings lack this function.
unsafe extern "C" {
    fn mi_theap_visit_blocks(
        heap: *const mi_theap_t,
        visit_blocks: bool,
        visitor: mi_block_visit_fun,
        argument: *mut c_void,
    ) -> bool;
}

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A purge also takes memory that a busy server is about to reuse, and faulting it back in is slow.
const PURGE_INTERVAL: Duration = Duration::from_secs(5);

/// Long enough that the purge thread always comes first. A negative delay would disable its purges too.
const PURGE_DELAY_MILLISECONDS: c_long = 3_600_000;

/// Huge pages are allowed, and a purge may split them. By default it would keep 2 MiB resident for any one block.
const SPLIT_HUGE_PAGES: c_long = 1;

/// Moves purging to a thread of its own. Call it before starting any other thread.
pub(crate) fn purge_in_background() -> io::Result<()> {
    configure_purges();
    kvorum_runtime::memory_monitor::set_release_hook(purge);
    kvorum_runtime::memory_monitor::set_thread_release_hook(release_thread_memory);
    spawn_purge_thread(PURGE_INTERVAL)
}

fn configure_purges() {
    // SAFETY: Each call stores one integer without synchronization, and no other thread is allocating yet.
    unsafe {
        mi_option_set_default(mi_option_purge_delay, PURGE_DELAY_MILLISECONDS);
        mi_option_set_default(mi_option_allow_thp, SPLIT_HUGE_PAGES);
    }
}

/// Hands the calling thread's empty pages to the next purge, and returns the unused ends of the others.
fn release_thread_memory() {
    // SAFETY: Any thread may call this at any time; it releases only memory that is free.
    unsafe { mi_collect(false) };
    // It would split huge pages, and a process that has them is large anyway.
    if transparent_huge_pages_are_disabled() == Ok(true) {
        // SAFETY: The heap is the caller's own, and the visitor neither allocates nor frees.
        unsafe {
            mi_theap_visit_blocks(mi_theap_get_default(), false, release_page_end, null_mut())
        };
    }
}

/// A page of the allocator is often made from memory that was used before, and is then resident beyond its last block.
unsafe extern "C" fn release_page_end(
    _: *const mi_heap_t,
    page: *const mi_heap_area_t,
    _: *mut c_void,
    _: usize,
    _: *mut c_void,
) -> bool {
    // SAFETY: The allocator passes a valid description.
    let page = unsafe { &*page };
    let start = (page.blocks.addr() + page.committed).next_multiple_of(page_size());
    let bytes =
        (page.blocks.addr() + page.reserved).saturating_sub(start) / page_size() * page_size();
    if bytes > 0 {
        // SAFETY: No block lies beyond `committed`, and only this thread can put one there.
        let _ = unsafe { madvise(page.blocks.with_addr(start), bytes, Advice::LinuxDontNeed) };
    }
    true
}

fn purge() {
    // SAFETY: Any thread may call this at any time. Without it, `mi_collect` may do nothing.
    unsafe { mi_thread_init() };
    // SAFETY: Any thread may call this at any time; it releases only memory that is free.
    unsafe { mi_collect(true) };
}

fn spawn_purge_thread(interval: Duration) -> io::Result<()> {
    let purge_forever = move || {
        loop {
            thread::sleep(interval);
            purge();
        }
    };
    let builder = thread::Builder::new().name("purge".to_owned());
    builder.spawn(purge_forever).map(drop)
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;
    use std::thread;
    use std::time::{Duration, Instant};

    use super::{configure_purges, spawn_purge_thread};

    const BURST_MIB: u64 = 256;
    const RETAINED_MIB_MAX: u64 = 64;
    /// Longer than mimalloc's default delay of one second.
    const AUTOMATIC_PURGE_WAIT: Duration = Duration::from_millis(1500);
    const POLL_INTERVAL: Duration = Duration::from_millis(20);
    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Measures the whole process, so it must stay the only test of this binary.
    #[test]
    fn only_the_purge_thread_returns_freed_memory() {
        configure_purges();
        let burst = || drop(black_box(vec![vec![1_u8; 1 << 20]; BURST_MIB as usize]));
        thread::spawn(burst).join().unwrap();

        thread::sleep(AUTOMATIC_PURGE_WAIT);
        drop(black_box(Vec::<u8>::with_capacity(1 << 20)));
        assert!(anonymous_mib() >= BURST_MIB, "an allocation has purged");

        spawn_purge_thread(POLL_INTERVAL).unwrap();
        let started = Instant::now();
        while anonymous_mib() > RETAINED_MIB_MAX {
            assert!(started.elapsed() < TIMEOUT, "{} MiB", anonymous_mib());
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn anonymous_mib() -> u64 {
        let rollup = std::fs::read_to_string("/proc/self/smaps_rollup").unwrap();
        let line = rollup.lines().find_map(|it| it.strip_prefix("Anonymous:"));
        let kib = line.unwrap().trim().trim_end_matches(" kB");
        kib.parse::<u64>().unwrap() >> 10
    }
}
