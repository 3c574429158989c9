//! Checks that memory returns to the OS after a burst of large values. Runs in its own process with the
//! server's allocator, so that nothing else allocates.

#![allow(clippy::unwrap_used)] // Test code.

use std::time::{Duration, Instant};

use kvorum_runtime::trigger_allocator_purge;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const BLOCKS: usize = 256;
const BLOCK_BYTES: usize = 1 << 20;
const RETAINED_KB_MAX: u64 = 64 << 10;
/// The allocator keeps freed memory for a second; a loaded machine may take longer.
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn idle_process_returns_freed_memory_to_os() {
    let burst = || {
        let blocks: Vec<Vec<u8>> = (0..BLOCKS).map(|_| vec![1; BLOCK_BYTES]).collect();
        assert!(anonymous_memory_kb() > (BLOCKS * BLOCK_BYTES) as u64 >> 10);
        drop(std::hint::black_box(blocks));
    };
    std::thread::spawn(burst).join().unwrap();
    let started = Instant::now();
    while anonymous_memory_kb() > RETAINED_KB_MAX {
        assert!(
            started.elapsed() < TIMEOUT,
            "{} kB are still resident",
            anonymous_memory_kb()
        );
        // The allocator only purges memory that has been free for a while.
        std::thread::sleep(Duration::from_millis(100));
        trigger_allocator_purge();
    }
}

fn anonymous_memory_kb() -> u64 {
    let rollup = std::fs::read_to_string("/proc/self/smaps_rollup").unwrap();
    let line = rollup
        .lines()
        .find_map(|line| line.strip_prefix("Anonymous:"));
    let number = line.unwrap().trim().trim_end_matches(" kB");
    number.parse().unwrap()
}
