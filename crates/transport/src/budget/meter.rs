//! Counts memory that is allocated without waiting for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Charges are rounded down to this, so that small messages touch no shared counter.
const BLOCK_BYTES: usize = 8 << 10;

/// A meter is tight above this fraction of its capacity. Each client may still add a little, and many do.
const TIGHT_DIVISOR: usize = 6;

/// The sum of all charges against one capacity.
#[derive(Debug)]
pub struct MemoryMeter {
    capacity: AtomicUsize,
    bytes: AtomicUsize,
    owners: AtomicUsize,
}

impl MemoryMeter {
    pub(crate) fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self {
            capacity: AtomicUsize::new(capacity),
            owners: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
        })
    }

    /// The sum of all charges.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The bytes that all charges together may have.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.capacity.load(Ordering::Relaxed)
    }

    pub(super) fn set_capacity(&self, capacity: usize) {
        self.capacity.store(capacity, Ordering::Relaxed);
    }

    /// The number of [`Charge`]s, whatever their size.
    pub(crate) fn owners(&self) -> usize {
        self.owners.load(Ordering::Relaxed)
    }

    /// The unused capacity.
    #[must_use]
    pub fn free_bytes(&self) -> usize {
        self.capacity().saturating_sub(self.bytes())
    }

    /// Whether buffers should be kept small.
    #[must_use]
    pub fn is_tight(&self) -> bool {
        self.bytes() > self.capacity() / TIGHT_DIVISOR
    }

    /// Whether the capacity is used up.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.bytes() > self.capacity()
    }
}

/// The bytes that one owner has on a meter, until it is dropped.
pub struct Charge {
    /// The meter that is charged.
    pub meter: Arc<MemoryMeter>,
    bytes: usize,
}

impl Charge {
    /// Creates a charge of no bytes.
    #[must_use]
    pub fn new(meter: &Arc<MemoryMeter>) -> Self {
        meter.owners.fetch_add(1, Ordering::Relaxed);
        Self {
            meter: Arc::clone(meter),
            bytes: 0,
        }
    }

    /// Replaces the charged bytes.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        let bytes = bytes - bytes % BLOCK_BYTES;
        if bytes != self.bytes {
            // The addition wraps too, so this also subtracts.
            let change = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
            self.meter.bytes.fetch_add(change, Ordering::Relaxed);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
        self.meter.owners.fetch_sub(1, Ordering::Relaxed);
    }
}
