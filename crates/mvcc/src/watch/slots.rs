//! A slab with typed keys, through which watchers, streams and targets refer to each other.
//!
//! A lookup is one array access, which matters with tens of thousands of watchers per event. Keys are reused
//! after `remove`, so they never leave the hub. `check_invariants` verifies that none is stale.

use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;

/// The index of a `T` in a [`Slots`].
pub(super) struct Slot<T>(u32, PhantomData<fn() -> T>);

impl<T> Slot<T> {
    /// The smallest key, for range queries over tuples.
    pub(super) const MIN: Self = Self(0, PhantomData);
}

impl<T> Clone for Slot<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Slot<T> {}

impl<T> PartialEq for Slot<T> {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl<T> Eq for Slot<T> {}

impl<T> PartialOrd for Slot<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> Ord for Slot<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.cmp(&other.0)
    }
}

impl<T> fmt::Debug for Slot<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}", self.0)
    }
}

/// Values with stable keys. The key of a removed value is reused.
#[derive(Debug)]
pub(super) struct Slots<T> {
    cells: Vec<Option<T>>,
    free: Vec<u32>,
}

impl<T> Slots<T> {
    pub(super) const fn new() -> Self {
        Self {
            cells: Vec::new(),
            free: Vec::new(),
        }
    }

    pub(super) fn insert(&mut self, value: T) -> Slot<T> {
        if let Some(index) = self.free.pop() {
            self.cells[index as usize] = Some(value);
            return Slot(index, PhantomData);
        }
        let index = u32::try_from(self.cells.len()).expect("slab has fewer than 2^32 values");
        self.cells.push(Some(value));
        Slot(index, PhantomData)
    }

    pub(super) fn remove(&mut self, slot: Slot<T>) -> T {
        let value = self.cells[slot.0 as usize]
            .take()
            .expect("a slot in use holds a value");
        self.free.push(slot.0);
        value
    }

    pub(super) fn find(&self, slot: Slot<T>) -> Option<&T> {
        self.cells.get(slot.0 as usize)?.as_ref()
    }

    /// Iterates in key order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Slot<T>, &T)> {
        self.cells.iter().enumerate().filter_map(|(index, cell)| {
            cell.as_ref()
                .map(|value| (Slot(index as u32, PhantomData), value))
        })
    }

    pub(super) fn len(&self) -> usize {
        self.cells.len() - self.free.len()
    }
}

impl<T> std::ops::Index<Slot<T>> for Slots<T> {
    type Output = T;

    fn index(&self, slot: Slot<T>) -> &T {
        self.cells[slot.0 as usize]
            .as_ref()
            .expect("a slot in use holds a value")
    }
}

impl<T> std::ops::IndexMut<Slot<T>> for Slots<T> {
    fn index_mut(&mut self, slot: Slot<T>) -> &mut T {
        self.cells[slot.0 as usize]
            .as_mut()
            .expect("a slot in use holds a value")
    }
}
