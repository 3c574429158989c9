//! Detects late heartbeats, a sign that the leader's disk or CPU is too slow for the heartbeat interval.
//!
//! Source: etcd v3.7.1 `server/etcdserver/raft.go` (`processMessages`), `pkg/contention/contention.go`.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_proto::ids::{MemberId, Moment};

/// A heartbeat is late if it follows the previous one by more than this many intervals.
const INTERVALS_MAX: u32 = 2;

/// When the last heartbeat was sent to each peer.
#[derive(Debug, Default)]
pub(crate) struct LateHeartbeatDetector(BTreeMap<MemberId, Moment>);

impl LateHeartbeatDetector {
    /// Forgets all heartbeat send times after a leader change.
    pub(crate) fn reset(&mut self) {
        self.0.clear();
    }

    /// Records a heartbeat and returns how late it is, if at all.
    pub(crate) fn record_heartbeat_and_return_lateness(
        &mut self,
        to: MemberId,
        now: Moment,
        interval: Duration,
    ) -> Option<Duration> {
        let before = self.0.insert(to, now)?;
        let late = now
            .0
            .saturating_sub(before.0)
            .saturating_sub(INTERVALS_MAX * interval);
        (!late.is_zero()).then_some(late)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_is_late_after_two_intervals() {
        let mut heartbeats = LateHeartbeatDetector::default();
        let mut check = |to, at, late: Option<u64>| {
            let (to, now) = (MemberId(to), Moment(Duration::from_millis(at)));
            let found = heartbeats.record_heartbeat_and_return_lateness(
                to,
                now,
                Duration::from_millis(100),
            );
            assert_eq!(found, late.map(Duration::from_millis), "{to} {at}");
        };
        check(1, 1000, None);
        check(1, 1200, None);
        check(2, 1401, None);
        check(1, 1401, Some(1));
        check(1, 1500, None);
        heartbeats.reset();
        let now = Moment(Duration::from_secs(60));
        assert_eq!(
            heartbeats.record_heartbeat_and_return_lateness(MemberId(1), now, Duration::ZERO),
            None
        );
    }
}
