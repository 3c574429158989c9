//! Checks that the keys of a lease are deleted atomically when the lease ends.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::lease::LeaseHistoryIndex;
use crate::history::{
    ClientRequest, ClientResponse, RecordedKeyChange, RequestOutcome, RunHistory,
};

/// The keys attached to each lease, replayed in revision order.
#[derive(Default)]
struct LeaseAttachments<'a> {
    lease_of: BTreeMap<&'a Bytes, i64>,
    keys_of: BTreeMap<i64, BTreeSet<&'a Bytes>>,
    ended: BTreeSet<i64>,
}

/// A lease's keys are deleted in one revision, none remains after an acknowledged revoke, and none is
/// attached later. Relies on lease IDs never being reused.
pub(super) fn check_keys_deleted_with_lease(history: &RunHistory) -> Result<(), String> {
    let known = LeaseHistoryIndex::new(history);
    let mut revokes = acknowledged_revokes(history);
    let mut attached = LeaseAttachments::default();
    for (revision, (at, changes)) in &history.published {
        // First check the lease revokes that were acknowledged at earlier revisions.
        let later = revokes.split_off(revision);
        attached.check_revoked_leases_have_no_keys(std::mem::replace(&mut revokes, later))?;
        let mut ended = BTreeSet::new();
        for change in changes {
            let key = change.key();
            let before = attached.detach(key);
            match change {
                RecordedKeyChange::Put(pair) if pair.lease != 0 => {
                    attached.attach(key, pair.lease).map_err(|details| {
                        format!("invalid lease attachment at revision {revision}: {details}")
                    })?;
                }
                RecordedKeyChange::Put(_) => {}
                RecordedKeyChange::Delete(_)
                    if known.client_may_have_deleted(key, *revision, *at) => {}
                RecordedKeyChange::Delete(_) => ended.extend(before),
            }
        }
        for lease in ended {
            attached
                .end_lease_and_check_no_keys(lease)
                .map_err(|details| {
                    format!("keys outlived their lease at revision {revision}: {details}")
                })?;
        }
    }
    attached.check_revoked_leases_have_no_keys(revokes)
}

/// Returns the revoked leases, keyed by the revision in the response.
fn acknowledged_revokes(history: &RunHistory) -> BTreeMap<i64, Vec<i64>> {
    let mut revokes: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
    for operation in &history.operations {
        if let (
            ClientRequest::Revoke { lease },
            RequestOutcome::Replied(ClientResponse::Done { revision, .. }),
        ) = (&operation.request, &operation.outcome)
        {
            revokes.entry(*revision).or_default().push(*lease);
        }
    }
    revokes
}

impl<'a> LeaseAttachments<'a> {
    fn attach(&mut self, key: &'a Bytes, lease: i64) -> Result<(), String> {
        self.lease_of.insert(key, lease);
        self.keys_of.entry(lease).or_default().insert(key);
        if self.ended.contains(&lease) {
            return Err(format!(
                "key {key:?} is attached to lease {lease}, which has ended"
            ));
        }
        Ok(())
    }

    fn detach(&mut self, key: &Bytes) -> Option<i64> {
        let lease = self.lease_of.remove(key)?;
        if let Some(keys) = self.keys_of.get_mut(&lease) {
            keys.remove(key);
        }
        Some(lease)
    }

    fn end_lease_and_check_no_keys(&mut self, lease: i64) -> Result<(), String> {
        self.ended.insert(lease);
        match self.keys_of.remove(&lease) {
            Some(left) if !left.is_empty() => Err(format!(
                "lease {lease} has ended, but the keys {left:?} are still attached"
            )),
            Some(_) | None => Ok(()),
        }
    }

    fn check_revoked_leases_have_no_keys(
        &mut self,
        revokes: BTreeMap<i64, Vec<i64>>,
    ) -> Result<(), String> {
        for (revision, leases) in revokes {
            for lease in leases {
                let ended = self.end_lease_and_check_no_keys(lease);
                ended.map_err(|details| format!("keys outlived a lease revoke acknowledged at revision {revision}: {details}"))?;
            }
        }
        Ok(())
    }
}
