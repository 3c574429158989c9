//! Waits for a leader to give up on the entries that an absent follower lacks.

use super::TestCluster;
use crate::http;

impl TestCluster {
    /// Waits until a follower that has missed this many writes needs a snapshot from `leader`.
    ///
    /// Writing is not enough: Kvorum keeps the entries until it has noticed that the follower is gone.
    pub fn wait_until_log_is_shorter(&self, leader: usize, missed_writes: usize) {
        self.poll_until("the leader to trim its log", || {
            let page = http::get_at(self.client_address(leader), "/metrics").ok()?;
            // etcd has no such metric, and trims by count.
            http::parse_metric_samples(&page.body)
                .get("kvorum_raft_log_entries")
                .is_none_or(|&entries| entries < missed_writes as f64)
                .then_some(())
        });
    }
}
