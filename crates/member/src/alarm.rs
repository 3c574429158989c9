//! Alarms, which block some requests until an operator clears them.
//!
//! Alarms are raised and cleared through the log, so all members start rejecting requests at the same entry.
//! `NOSPACE` on any member blocks requests that add data; `CORRUPT` blocks all key and lease requests that go
//! through the log.
//!
//! Source: etcd v3.7.1 server/etcdserver/api/v3alarm/alarms.go, apply/apply.go (Alarm).

use std::collections::BTreeSet;

use kvorum_proto::etcdserverpb::{AlarmMember, AlarmType};
use kvorum_proto::ids::MemberId;

/// The active alarms, ordered by kind and member.
///
/// Unknown kinds are stored and listed, but block nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alarms {
    raised: BTreeSet<(i32, MemberId)>,
}

impl Alarms {
    /// Creates an empty set of alarms.
    pub fn new() -> Self {
        Self::default()
    }

    /// Raises an alarm. Returns false if it was already active or `kind` is `NONE` (0).
    pub fn activate(&mut self, member: MemberId, kind: i32) -> bool {
        kind != AlarmType::None as i32 && self.raised.insert((kind, member))
    }

    /// Clears an alarm. Returns false if it was not active.
    pub fn deactivate(&mut self, member: MemberId, kind: i32) -> bool {
        self.raised.remove(&(kind, member))
    }

    /// The alarms of one kind, or all of them for `NONE` (0).
    pub fn list(&self, kind: i32) -> Vec<AlarmMember> {
        let wanted = |found: i32| kind == AlarmType::None as i32 || found == kind;
        self.raised
            .iter()
            .filter(|(found, _)| wanted(*found))
            .map(|&(alarm, member)| AlarmMember {
                member_id: member.0,
                alarm,
            })
            .collect()
    }

    /// Whether this member has this alarm.
    pub fn contains(&self, member: MemberId, kind: i32) -> bool {
        self.raised.contains(&(kind, member))
    }

    /// Whether any member has this alarm.
    pub fn is_raised(&self, kind: AlarmType) -> bool {
        let kind = kind as i32;
        self.raised
            .range((kind, MemberId(0))..=(kind, MemberId(u64::MAX)))
            .next()
            .is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOSPACE: i32 = AlarmType::Nospace as i32;
    const CORRUPT: i32 = AlarmType::Corrupt as i32;

    #[test]
    fn alarm_type_none_is_never_raised_and_as_a_filter_matches_all_alarms() {
        let mut alarms = Alarms::new();
        assert!(!alarms.activate(MemberId(1), 0));
        assert!(alarms.activate(MemberId(2), CORRUPT));
        assert!(alarms.activate(MemberId(9), NOSPACE));
        assert!(!alarms.activate(MemberId(9), NOSPACE), "raised twice");
        let all: Vec<_> = alarms
            .list(0)
            .iter()
            .map(|a| (a.alarm, a.member_id))
            .collect();
        assert_eq!(all, [(NOSPACE, 9), (CORRUPT, 2)]);
        assert_eq!(alarms.list(CORRUPT).len(), 1);
    }

    #[test]
    fn alarm_stays_raised_until_cleared_for_all_members() {
        let mut alarms = Alarms::new();
        alarms.activate(MemberId(1), NOSPACE);
        alarms.activate(MemberId(u64::MAX), NOSPACE);
        assert!(alarms.deactivate(MemberId(1), NOSPACE));
        assert!(!alarms.deactivate(MemberId(1), NOSPACE));
        assert!(alarms.is_raised(AlarmType::Nospace));
        assert!(!alarms.is_raised(AlarmType::Corrupt));
        assert!(alarms.deactivate(MemberId(u64::MAX), NOSPACE));
        assert!(!alarms.is_raised(AlarmType::Nospace));
    }
}
