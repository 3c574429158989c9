//! The digest of one applied entry.
//!
//! It covers the records that the entry wrote, the revision, and the resulting state of the entry's [`EntrySubject`]. It must be
//! equal on all healthy members, including those whose state came from different official members; see
//! `docs/design/digest.md`. Any change here needs a new [`DIGEST_SCHEME`](crate::divergence::DIGEST_SCHEME).

use kvorum_mvcc::{KvRecord, Revision};
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::ids::{LeaseId, MemberId, RequestId};

use super::ApplyEffect;
use super::state::ReplicatedState;
use crate::consensus::FOUNDING_TERM;
use crate::divergence::EntryChecksums;

/// The part of the replicated state, other than keys, that a log entry affects.
#[derive(Clone, Copy, Debug)]
pub(super) enum EntrySubject {
    /// The log entry is empty. Two unrelated logs may both have it at one index, so its digest covers no
    /// state.
    Empty,
    KeysOnly,
    Compaction,
    Lease(LeaseId),
    Alarm(MemberId, i32),
    Member(MemberId),
    /// The log entry affects users and roles. Holds the auth revision before the entry.
    Auth(u64),
}

impl EntrySubject {
    pub(super) fn from_request(request: Option<&Payload>, before: &ReplicatedState) -> Self {
        match request {
            Some(Payload::Compaction(_)) => Self::Compaction,
            Some(Payload::LeaseGrant(grant)) => Self::Lease(LeaseId(grant.id)),
            Some(Payload::LeaseRevoke(revoke)) => Self::Lease(LeaseId(revoke.id)),
            Some(Payload::Alarm(alarm)) => Self::Alarm(MemberId(alarm.member_id), alarm.alarm),
            Some(
                Payload::AuthEnable(_)
                | Payload::AuthDisable(_)
                | Payload::AuthUserAdd(_)
                | Payload::AuthUserDelete(_)
                | Payload::AuthUserChangePassword(_)
                | Payload::AuthUserGrantRole(_)
                | Payload::AuthUserRevokeRole(_)
                | Payload::AuthRoleAdd(_)
                | Payload::AuthRoleDelete(_)
                | Payload::AuthRoleGrantPermission(_)
                | Payload::AuthRoleRevokePermission(_),
            ) => Self::Auth(before.cluster().auth.status().revision),
            _ => Self::KeysOnly,
        }
    }
}

impl ReplicatedState {
    /// Records the digest of the entry that was just applied. Its events are either in `effects`, which are those of
    /// this entry only, or given as `checksums`.
    #[inline(never)] // Keeps the cost visible in profiles.
    pub(super) fn record_digest(
        &mut self,
        id: RequestId,
        subject: EntrySubject,
        effects: &[ApplyEffect],
        checksums: &[u32],
    ) {
        // Each member writes its founding entries itself, so they are not replicated.
        if self.term.0 <= FOUNDING_TERM {
            return self.digest_history.push(EntryChecksums::default());
        }
        let log = [self.applied.0, self.term.0, id.0]
            .into_iter()
            .fold(0, mix_hash);
        let mut state = log;
        if let Some(outcome) = self.hash_affected_state(subject) {
            state = mix_hash(
                mix_hash(state, outcome),
                self.store.current_revision() as u64,
            );
        }
        for checksum in checksums {
            state = mix_hash(state, (*checksum).into());
        }
        for effect in effects {
            if let ApplyEffect::Events(batch) = effect {
                for event in &batch.events[..] {
                    state = mix_hash(state, record_checksum(&event.record).into());
                }
                // The digest must cover every record of the entry, so those that the batch leaves out are read from the
                // store.
                if batch.omitted > 0 {
                    let rest = Revision {
                        main: batch.revision,
                        sub: batch.events.len() as i64,
                    };
                    for record in self.store.borrow_view().records_from(rest) {
                        let record = record.expect("a new revision is in memory");
                        state = mix_hash(state, record_checksum(&record).into());
                    }
                }
            }
        }
        self.digest_history.push(EntryChecksums {
            log: log as u32,
            state: state as u32,
        });
    }

    /// Hashes the state that a log entry affects, after applying it. Whether the entry *changed* it does not
    /// count: revoking a lease that only one member still had makes the members equal.
    fn hash_affected_state(&self, subject: EntrySubject) -> Option<u64> {
        Some(match subject {
            EntrySubject::Empty => return None,
            EntrySubject::KeysOnly => 0,
            EntrySubject::Compaction => self.store.compact_revision() as u64,
            EntrySubject::Lease(id) => 1 + u64::from(self.grants.lease(id).is_some()),
            EntrySubject::Alarm(member, kind) => {
                1 + u64::from(self.cluster().alarms.contains(member, kind))
            }
            // Hash only the auth revision's increment: databases imported from etcd may have different auth
            // revisions.
            EntrySubject::Auth(before) => {
                let status = self.cluster().auth.status();
                (status.revision - before) << 1 | u64::from(status.enabled)
            }
            EntrySubject::Member(id) => {
                let member = self.cluster().membership.member(id);
                member.map_or(1, |member| 2 + u64::from(member.is_learner))
            }
        })
    }
}

pub(super) fn record_checksum(record: &KvRecord) -> u32 {
    crc32c::crc32c(record.encoded())
}

/// Mixes a number into a running hash. Unlike a CRC it is not linear, so equal errors in two entries do not
/// cancel out.
fn mix_hash(sum: u64, number: u64) -> u64 {
    /// 2^64 divided by the golden ratio.
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
    let product = (sum ^ number).wrapping_mul(MULTIPLIER);
    product ^ (product >> 32)
}
