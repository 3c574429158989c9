//! Hints that load memory into the CPU cache.
//!
//! Unlike a read, a hint does not wait for its cache miss, so the CPU works on in the meantime. It never causes a
//! page fault either.

use prefetch_index::prefetch_index;

const LINE_BYTES: usize = 64;

/// Starts loading the cache line at which `value` begins.
#[inline]
pub fn prefetch<T>(value: &T) {
    prefetch_index(std::slice::from_ref(value), 0);
}

/// Starts loading `items`, or only their first `bytes_max` bytes.
#[inline]
pub fn prefetch_slice<T>(items: &[T], bytes_max: usize) {
    let item_bytes = size_of::<T>().max(1);
    let items = &items[..items.len().min(bytes_max / item_bytes)];
    for at in (0..items.len()).step_by((LINE_BYTES / item_bytes).max(1)) {
        prefetch_index(items, at);
    }
    // The slice need not start at a line, so the steps can miss its last one.
    if let Some(last) = items.last() {
        prefetch(last);
    }
}
