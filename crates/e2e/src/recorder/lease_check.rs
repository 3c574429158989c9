//! Checks the recorded lease operations against the event history.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::check::ChangesByRevision;
use super::{
    KeepAliveOutcome, LEASE_EXPIRY_GRACE, PutOrDelete, RecordedHistory, RecordedOperation,
};

/// The workers' combined observations of one lease.
#[derive(Clone, Debug, Default)]
struct ObservedLease {
    granted: bool,
    ttl: Duration,
    /// The lease must not expire before this time.
    lives_until: Duration,
    /// The latest time at which the lease may have been renewed.
    last_possible_renewal: Duration,
    revoke_sent: bool,
    revoked_at: Option<i64>,
    /// A keep-alive succeeded after the revoke was acknowledged.
    alive_after_revoke: bool,
    /// When the server first reported the lease missing, if no revoke had been sent.
    first_missing_at: Option<Duration>,
}

/// Returns the violations of lease guarantees, including revisions in `unsent` that no lease expiry or revoke
/// explains.
pub(super) fn find_lease_violations(
    evidence: &RecordedHistory,
    history: &ChangesByRevision<'_>,
    unsent: &BTreeSet<i64>,
) -> Vec<String> {
    let known = summarize_leases(evidence);
    let mut found = Vec::new();
    for (lease, known) in &known {
        if known.alive_after_revoke {
            found.push(format!(
                "incomplete revoke: lease {lease} was renewed after it was revoked"
            ));
        }
        if let Some(at) = known.first_missing_at.filter(|at| *at < known.lives_until) {
            let until = known.lives_until;
            found.push(format!(
                "early expiry: lease {lease} was gone at {at:?} but should have lived until \
                 {until:?}"
            ));
        }
    }
    let attached = replay_history_checking_leases(evidence, history, unsent, &known, &mut found);
    found.extend(check_final_leases(evidence, &known, &attached));
    found
}

fn summarize_leases(evidence: &RecordedHistory) -> BTreeMap<i64, ObservedLease> {
    let mut leases: BTreeMap<i64, ObservedLease> = BTreeMap::new();
    for operation in evidence.all_operations() {
        match operation {
            RecordedOperation::Grant { lease, sent, ttl } => {
                let known = leases.entry(*lease).or_default();
                if let Some(ttl) = ttl {
                    known.granted = true;
                    known.ttl = *ttl;
                    known.lives_until = *sent + *ttl;
                }
            }
            RecordedOperation::Renew {
                lease,
                sent,
                completed: got,
                outcome: answer,
            } => {
                let known = leases.entry(*lease).or_default();
                known.last_possible_renewal = known.last_possible_renewal.max(*got);
                match answer {
                    KeepAliveOutcome::Alive(_) if known.revoked_at.is_some() => {
                        known.alive_after_revoke = true;
                    }
                    KeepAliveOutcome::Alive(ttl) => {
                        known.lives_until = known.lives_until.max(*sent + *ttl);
                    }
                    KeepAliveOutcome::Gone if !known.revoke_sent => {
                        known.first_missing_at.get_or_insert(*got);
                    }
                    KeepAliveOutcome::Gone | KeepAliveOutcome::Unknown => {}
                }
            }
            RecordedOperation::Revoke { lease, revision } => {
                let known = leases.entry(*lease).or_default();
                known.revoke_sent = true;
                known.revoked_at = known.revoked_at.or(*revision);
            }
            RecordedOperation::Write { .. }
            | RecordedOperation::FailedCas { .. }
            | RecordedOperation::Read { .. } => {}
        }
    }
    leases
}

/// Replays the history to find early lease expiries, keys that outlive a revoke and writes that no worker
/// sent. Returns the keys attached to each lease at the end.
fn replay_history_checking_leases(
    evidence: &RecordedHistory,
    history: &ChangesByRevision<'_>,
    unsent: &BTreeSet<i64>,
    known: &BTreeMap<i64, ObservedLease>,
    found: &mut Vec<String>,
) -> BTreeMap<i64, BTreeSet<String>> {
    let mut arrived = BTreeMap::new();
    for event in evidence
        .events
        .iter()
        .chain(evidence.other_watchers.iter().flatten())
    {
        let at = arrived.entry(event.revision).or_insert(event.at);
        // An event's earliest arrival at any watcher is the tightest upper bound on when it happened.
        *at = event.at.min(*at);
    }
    let mut revokes = BTreeSet::new();
    for (lease, known) in known {
        revokes.extend(known.revoked_at.map(|at| (at, *lease)));
    }
    let mut attachments = AttachedKeyIndex::default();
    let mut ended = BTreeSet::new();
    for (revision, changes) in history {
        attachments.check_revoked_keys_deleted(&mut revokes, *revision, found);
        if unsent.contains(revision) {
            let Some(lease) = attachments.lease_whose_keys_are_all_deleted(changes) else {
                found.push(format!(
                    "phantom write: the watcher saw {changes:?} at revision {revision}, but no \
                     worker wrote that"
                ));
                continue;
            };
            ended.insert(lease);
            let at = arrived.get(revision).copied().unwrap_or_default();
            let known = known.get(&lease).cloned().unwrap_or_default();
            if !known.revoke_sent && at < known.lives_until {
                let until = known.lives_until;
                found.push(format!(
                    "early expiry: lease {lease} ended at {at:?} (revision {revision}) but \
                     should have lived until {until:?}"
                ));
            }
        }
        for change in changes {
            attachments.apply_change(change);
            let revoked = known.get(&change.lease).and_then(|known| known.revoked_at);
            if ended.contains(&change.lease) || revoked.is_some_and(|at| at < *revision) {
                found.push(format!(
                    "incomplete revoke: {change:?} was applied at revision {revision}, after its \
                     lease had ended"
                ));
            }
        }
    }
    attachments.check_revoked_keys_deleted(&mut revokes, i64::MAX, found);
    attachments.keys_by_lease
}

#[derive(Default)]
struct AttachedKeyIndex {
    lease_by_key: BTreeMap<String, i64>,
    keys_by_lease: BTreeMap<i64, BTreeSet<String>>,
}

impl AttachedKeyIndex {
    fn apply_change(&mut self, change: &PutOrDelete) {
        if let Some(before) = self.lease_by_key.remove(&change.key) {
            let keys = self.keys_by_lease.entry(before).or_default();
            keys.remove(&change.key);
            if keys.is_empty() {
                self.keys_by_lease.remove(&before);
            }
        }
        if change.value.is_some() && change.lease != 0 {
            self.lease_by_key.insert(change.key.clone(), change.lease);
            let keys = self.keys_by_lease.entry(change.lease).or_default();
            keys.insert(change.key.clone());
        }
    }

    /// An acknowledged revoke must have deleted all keys by its revision. Checks and removes the `(revision,
    /// lease)` entries that precede `revision`.
    fn check_revoked_keys_deleted(
        &self,
        revokes: &mut BTreeSet<(i64, i64)>,
        revision: i64,
        found: &mut Vec<String>,
    ) {
        while let Some((at, lease)) = revokes.first().copied().filter(|(at, _)| *at < revision) {
            revokes.pop_first();
            if let Some(keys) = self.keys_by_lease.get(&lease) {
                found.push(format!(
                    "incomplete revoke: keys {keys:?} still exist after lease {lease} was \
                     revoked at revision {at}"
                ));
            }
        }
    }

    /// Returns the lease whose attached keys are exactly those that `changes` delete, if any.
    fn lease_whose_keys_are_all_deleted(&self, changes: &BTreeSet<&PutOrDelete>) -> Option<i64> {
        let lease = *self.lease_by_key.get(&changes.first()?.key)?;
        let all_deleted = changes.iter().all(|change| change.value.is_none());
        let keys: BTreeSet<String> = changes.iter().map(|change| change.key.clone()).collect();
        (all_deleted && self.keys_by_lease.get(&lease) == Some(&keys)).then_some(lease)
    }
}

fn check_final_leases(
    evidence: &RecordedHistory,
    known: &BTreeMap<i64, ObservedLease>,
    attached: &BTreeMap<i64, BTreeSet<String>>,
) -> Vec<String> {
    let ending = &evidence.final_state;
    let mut found = Vec::new();
    for (lease, known) in known {
        let exists = ending.leases.contains_key(lease);
        if known.granted && !known.revoke_sent && !exists && known.lives_until > ending.at {
            found.push(format!(
                "wrong lease list: lease {lease} is gone but should have lived until {:?}",
                known.lives_until
            ));
        }
        if known.revoked_at.is_some() && exists {
            found.push(format!(
                "incomplete revoke: lease {lease} was revoked but still exists at the end"
            ));
        }
        let renewed = known.last_possible_renewal.max(ending.last_start);
        let limit = known.lives_until.max(renewed + known.ttl) + LEASE_EXPIRY_GRACE;
        if known.granted && exists && limit < ending.at {
            found.push(format!(
                "late expiry: lease {lease} still exists at {:?} but should have expired by \
                 {limit:?}",
                ending.at
            ));
        }
    }
    for (lease, keys) in &ending.leases {
        if !known.contains_key(lease) {
            found.push(format!(
                "wrong lease list: lease {lease} exists, but no worker requested it"
            ));
        }
        let expected = attached.get(lease).cloned().unwrap_or_default();
        if *keys != expected {
            found.push(format!(
                "wrong lease keys: lease {lease} has keys {keys:?} instead of {expected:?}"
            ));
        }
    }
    for (lease, keys) in attached {
        if !ending.leases.contains_key(lease) {
            found.push(format!(
                "wrong lease keys: keys {keys:?} are attached to lease {lease}, which does not \
                 exist"
            ));
        }
    }
    found
}
