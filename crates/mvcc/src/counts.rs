//! Counters for metrics.

/// Operations since the store was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreCounters {
    /// Puts, including those in transactions.
    pub puts: u64,
    /// Key and value bytes of all puts.
    pub put_bytes: u64,
    /// Delete requests, including those in transactions and those that matched no key.
    pub deletes: u64,
    /// Ranges in write transactions. Callers count ranges on a view themselves.
    pub ranges: u64,
    /// Write transactions with more than one put, delete or range.
    pub txns: u64,
    /// Records removed by compaction.
    pub compacted_records: u64,
}
