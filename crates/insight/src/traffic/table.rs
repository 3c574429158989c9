//! Finds the busiest names in bounded memory (the Misra-Gries algorithm).
//!
//! When the table is full, the median weight is taken from every row, and rows that have none left are removed. That
//! takes the same amount from more than [`ROWS_MAX`] rows, so no count is too low by more than the total divided by
//! [`ROWS_MAX`]. No count is ever too high.

use std::collections::HashMap;

/// The number of rows that a table can tell apart.
pub(super) const ROWS_MAX: usize = 1024;

/// Requests and their bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Requests that change nothing.
    pub reads: u64,
    /// All other requests.
    pub writes: u64,
    /// Size of the requests.
    pub received_bytes: u64,
    /// Size of the responses and watch events.
    pub sent_bytes: u64,
}

impl Counts {
    /// One read request of this size.
    pub fn read(bytes: usize) -> Self {
        Self {
            reads: 1,
            received_bytes: bytes as u64,
            ..Self::default()
        }
    }

    /// One write request of this size.
    pub fn write(bytes: usize) -> Self {
        Self {
            writes: 1,
            received_bytes: bytes as u64,
            ..Self::default()
        }
    }

    /// One response of this size.
    pub fn sent(bytes: usize) -> Self {
        Self {
            sent_bytes: bytes as u64,
            ..Self::default()
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.received_bytes += other.received_bytes;
        self.sent_bytes += other.sent_bytes;
    }
}

#[derive(Default)]
pub(super) struct Table {
    /// The remaining weight and the counts of each name.
    pub(super) rows: HashMap<Box<[u8]>, (u64, Counts)>,
    pub(super) total: Counts,
}

impl Table {
    pub(super) fn add(&mut self, name: &[u8], weight: u64, counts: Counts) {
        self.total.add(counts);
        if let Some(row) = self.rows.get_mut(name) {
            row.0 += weight;
            return row.1.add(counts);
        }
        self.rows.insert(name.into(), (weight, counts));
        if self.rows.len() > 2 * ROWS_MAX {
            let mut weights: Vec<u64> = self.rows.values().map(|(weight, _)| *weight).collect();
            let median = *weights.select_nth_unstable(ROWS_MAX).1;
            self.rows.retain(|_, (weight, _)| {
                *weight = weight.saturating_sub(median);
                *weight > 0
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_of_a_skewed_load_stay_within_the_bound() {
        const REQUESTS: u64 = 200_000;
        let (mut table, mut exact) = (Table::default(), HashMap::<u64, u64>::new());
        let mut random = fastrand::Rng::with_seed(1);
        for request in 0..REQUESTS {
            let (bits, phase) = (random.u32(1..30), request * 4 / REQUESTS);
            // Each phase has other busy names, which must displace the earlier ones.
            let name = phase << 32 | random.u64(..1 << bits);
            table.add(&name.to_le_bytes(), 1, Counts::read(0));
            *exact.entry(name).or_default() += 1;
            assert!(table.rows.len() <= 2 * ROWS_MAX);
        }
        assert_eq!(table.total.reads, REQUESTS);
        for (name, reads) in exact {
            let counted = table
                .rows
                .get(&name.to_le_bytes()[..])
                .map_or(0, |row| row.1.reads);
            assert!(
                (counted..=counted + REQUESTS / ROWS_MAX as u64).contains(&reads),
                "{counted} of {reads}"
            );
        }
    }
}
