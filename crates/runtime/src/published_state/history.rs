//! The stamp of this member's history, for the threads that talk to peers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kvorum_member::history::HistoryStamp;

/// This member's stamp, which the core thread keeps up to date. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedHistory(Arc<AtomicU64>);

impl SharedHistory {
    pub(crate) fn get(&self) -> HistoryStamp {
        self.0.load(Ordering::Relaxed).into()
    }

    pub(crate) fn set(&self, stamp: HistoryStamp) {
        self.0.store(stamp.into(), Ordering::Relaxed);
    }
}
