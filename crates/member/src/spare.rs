//! Reusable allocations for per-batch and per-request lists.

use kvorum_proto::etcdserverpb::TxnRequest;
use prost::Message as _;

/// A reusable list that a burst has grown beyond this many bytes is freed instead of kept.
const SPARE_BYTES_MAX: usize = 512 << 10;

/// Holds an empty `Vec` so that its allocation, up to [`SPARE_BYTES_MAX`], can be reused.
#[derive(Debug)]
pub(crate) struct ReusableVec<T>(Vec<T>);

impl<T> ReusableVec<T> {
    pub(crate) fn take(&mut self) -> Vec<T> {
        std::mem::take(&mut self.0)
    }

    /// Clears the list and keeps its allocation unless it is too large.
    pub(crate) fn put_back(&mut self, mut list: Vec<T>) {
        list.clear();
        if list.capacity() * size_of::<T>() <= SPARE_BYTES_MAX {
            self.0 = list;
        }
    }
}

impl<T> Default for ReusableVec<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

/// A transaction with larger lists is freed instead of reused.
const SPARE_TXN_ITEMS_MAX: usize = 16;

/// Holds an empty transaction so that the allocations of its lists can be reused.
#[derive(Debug, Default)]
pub struct ReusableTxn(TxnRequest);

impl ReusableTxn {
    /// Returns an empty transaction to decode into.
    pub fn take(&mut self) -> TxnRequest {
        std::mem::take(&mut self.0)
    }

    /// Clears the transaction and keeps its allocations unless they are too large.
    pub fn put_back(&mut self, mut txn: TxnRequest) {
        let operations = txn.success.capacity().max(txn.failure.capacity());
        if operations.max(txn.compare.capacity()) <= SPARE_TXN_ITEMS_MAX {
            txn.clear();
            self.0 = txn;
        }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_proto::etcdserverpb::RequestOp;

    use super::*;

    #[test]
    fn reusable_vec_keeps_small_and_frees_large_allocations() {
        let mut spare = ReusableVec::default();
        let mut list = spare.take();
        list.extend([7_u64; 100]);
        let address = list.as_ptr();
        spare.put_back(list);
        let mut list = spare.take();
        assert_eq!((list.as_ptr(), list.len()), (address, 0));
        list.reserve(SPARE_BYTES_MAX / size_of::<u64>() + 1);
        spare.put_back(list);
        assert_eq!(spare.take().capacity(), 0);
    }

    #[test]
    fn small_txn_allocations_are_cleared_and_reused() {
        let mut spare = ReusableTxn::default();
        let mut txn = spare.take();
        txn.success.push(RequestOp::default());
        let address = txn.success.as_ptr();
        spare.put_back(txn);
        let mut txn = spare.take();
        assert_eq!(
            (txn.success.as_ptr(), &txn),
            (address, &TxnRequest::default())
        );
        txn.failure.reserve(SPARE_TXN_ITEMS_MAX + 1);
        spare.put_back(txn);
        assert_eq!(spare.take().failure.capacity(), 0);
    }
}
