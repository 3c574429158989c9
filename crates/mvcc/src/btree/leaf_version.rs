//! Tracks which values of a leaf have changed since it was copied.

/// How a leaf differs from the one that it was copied from. Meaningful only while they share their key list.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LeafVersion {
    /// How many copies led to this leaf.
    number: u64,
    /// One bit for each value that has changed since the copy.
    changed: u64,
}

impl LeafVersion {
    /// The version of a new copy.
    pub(super) fn next(self) -> Self {
        Self {
            number: self.number + 1,
            changed: 0,
        }
    }

    pub(super) fn mark_changed(&mut self, at: usize) {
        self.changed |= 1 << at;
    }

    /// The positions of the values that may differ from those of an `older` version.
    pub(super) fn changed_since(self, older: Self, length: usize) -> impl Iterator<Item = usize> {
        let mut bits = if older.number + 1 == self.number {
            self.changed
        } else {
            u64::MAX
        };
        std::iter::from_fn(move || {
            let at = bits.trailing_zeros() as usize;
            bits &= bits.wrapping_sub(1);
            (at < length).then_some(at)
        })
    }
}
