//! Generates request ids that are unique within the cluster.
//!
//! The upper two bytes come from the member id, the next five from the start time in milliseconds, and the
//! rest is a counter. Ids therefore differ between members and between runs.
//! Source: etcd v3.7.1 `pkg/idutil/id.go`, `Generator`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use kvorum_proto::ids::{LeaseId, MemberId, RequestId};

#[derive(Debug)]
pub(crate) struct RequestIdGenerator {
    member_part: u64,
    count: AtomicU64,
}

const MEMBER_SHIFT: u32 = 48;
const TIME_SHIFT: u32 = 8;

impl RequestIdGenerator {
    pub(crate) fn new(member: MemberId) -> Self {
        let started = UNIX_EPOCH.elapsed().unwrap_or_default();
        let milliseconds = started.as_millis() as u64;
        Self {
            member_part: member.0 << MEMBER_SHIFT,
            count: AtomicU64::new(milliseconds << TIME_SHIFT),
        }
    }

    /// Returns the next request id without consuming it. All later ids are greater.
    pub(crate) fn peek_next_id(&self) -> RequestId {
        let count = self.count.load(Ordering::Relaxed) + 1;
        RequestId(self.member_part | (count & ((1 << MEMBER_SHIFT) - 1)))
    }

    /// The next request id; never 0.
    pub(crate) fn next(&self) -> RequestId {
        let count = self.count.fetch_add(1, Ordering::Relaxed) + 1;
        RequestId(self.member_part | (count & ((1 << MEMBER_SHIFT) - 1)))
    }

    /// Generates a strictly positive lease id.
    pub(crate) fn next_lease_id(&self) -> LeaseId {
        // A lease ID is signed, and clearing the top bit keeps it positive.
        LeaseId((self.next().0 & (u64::MAX >> 1)) as i64)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kvorum_proto::ids::MemberId;

    use super::RequestIdGenerator;

    #[test]
    fn request_ids_are_unique_and_contain_member_id() {
        let ids = RequestIdGenerator::new(MemberId(0x8e9e_05c5_2164_694d));
        let generated: BTreeSet<u64> = (0..1000).map(|_| ids.next().0).collect();
        assert_eq!(generated.len(), 1000);
        assert!(generated.iter().all(|id| id >> 48 == 0x694d));
        assert!((0..1000).all(|_| ids.next_lease_id().0 > 0));
    }
}
