//! Counts of store operations, exported as metrics.

/// Counts of operations since the store was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreCounters {
    /// Number of puts, including those in transactions.
    pub puts: u64,
    /// Key and value bytes of all puts.
    pub put_bytes: u64,
    /// Number of delete requests, including those in transactions and those that matched no key.
    pub deletes: u64,
    /// Number of range reads in write transactions. Callers count reads on a view themselves.
    pub ranges: u64,
    /// Number of write transactions with more than one put, delete or range.
    pub txns: u64,
    /// Number of records removed by compaction.
    pub compacted_records: u64,
}
