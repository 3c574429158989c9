//! Decides which reads of a request run at once, and which are left pending in its response.

use kvorum_mvcc::View;
use kvorum_mvcc::range::LIGHT_READ_COST_MAX;
use kvorum_proto::etcdserverpb::RangeRequest;

/// The [cost](View::range_cost) that one request may spend on reads that only serve its reply.
#[derive(Debug)]
pub(super) struct ReplyBudget {
    /// Whether a client waits for the reply. If not, such reads are skipped.
    pub(super) needs_reply: bool,
    pub(super) spent: usize,
    cost_max: usize,
}

impl ReplyBudget {
    pub(super) fn new(needs_reply: bool, cost_max: usize) -> Self {
        Self {
            needs_reply,
            spent: 0,
            cost_max: cost_max.min(LIGHT_READ_COST_MAX),
        }
    }

    /// Whether `range` may run now. One that may not exhausts the budget, because estimates take time too.
    pub(super) fn admit(&mut self, view: &View, range: &RangeRequest) -> bool {
        let available = self.cost_max - self.spent;
        let cost = view.range_cost(range, available);
        self.spent += cost.min(available);
        cost <= available
    }
}
