//! The counts behind `/v2/stats/store` and the `etcd_debugging_store_*` metrics.

use std::sync::Arc;

use kvorum_metrics::{Counter, Metrics};
use kvorum_v2_store::Action;

pub(crate) struct OutcomeCounters {
    /// Counts all operations, including failed ones, as in etcd.
    total: Arc<Counter>,
    failed: Arc<Counter>,
}

impl OutcomeCounters {
    pub(crate) fn record(&self, succeeded: bool) {
        self.total.increment();
        if !succeeded {
            self.failed.increment();
        }
    }

    pub(crate) fn successes(&self) -> u64 {
        self.total.value().saturating_sub(self.failures())
    }

    pub(crate) fn failures(&self) -> u64 {
        self.failed.value()
    }
}

pub(crate) struct V2StoreCounters {
    reads: [OutcomeCounters; 2],
    writes: Vec<OutcomeCounters>,
}

impl V2StoreCounters {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        let reads = ["get", "getRecursive"].map(|action| OutcomeCounters {
            total: metrics.store_reads.with_labels(&[action]),
            failed: metrics.store_reads_failed.with_labels(&[action]),
        });
        let actions = Action::ALL
            .into_iter()
            .filter(|action| *action != Action::Expire);
        let writes = actions.map(|action| OutcomeCounters {
            total: metrics.store_writes.with_labels(&[action.name()]),
            failed: metrics.store_writes_failed.with_labels(&[action.name()]),
        });
        Self {
            reads,
            writes: writes.collect(),
        }
    }

    pub(crate) fn reads(&self, is_recursive: bool) -> &OutcomeCounters {
        &self.reads[usize::from(is_recursive)]
    }

    /// The counters for one kind of v2 write. Expiries have their own metric.
    pub(crate) fn writes(&self, action: Action) -> &OutcomeCounters {
        &self.writes[action as usize]
    }
}
