//! Notes who requested each applied entry and what it changed, for the audit log and the authors of revisions.
//!
//! The journal is a local output: nothing in apply reads it. It never copies a password or token.

use bytes::Bytes;
use kvorum_mvcc::{KeyEvent, SmallList};
use kvorum_proto::etcdserverpb::RequestHeader;
use kvorum_proto::etcdserverpb::alarm_request::AlarmAction;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::ids::{LeaseId, LogIndex, MemberId, RequestId};
use kvorum_proto::raftpb::{ConfChange, ConfChangeType};

use super::ApplyEffect;
use crate::request_error::RequestError;

/// What one applied log entry did.
#[derive(Clone, Debug, Default)]
pub struct JournalEntry {
    /// The entry's position in the log.
    pub index: LogIndex,
    /// The request's ID; 0 if the leader proposed the entry by itself.
    pub id: RequestId,
    /// The authenticated user, or empty.
    pub user: String,
    /// The kind of request, such as `put`. Empty for reads and for the cluster's own bookkeeping.
    pub operation: &'static str,
    /// The lease that was granted or revoked, or 0.
    pub lease: LeaseId,
    /// The user, role or member that the request is about, as names and values.
    pub details: Vec<(&'static str, Bytes)>,
    /// Why the request was rejected.
    pub error: Option<RequestError>,
    /// The revision that the entry created, or 0.
    pub revision: i64,
    /// The number of changes in that revision.
    pub event_count: usize,
    /// The first of these changes.
    pub events: SmallList<KeyEvent>,
}

/// The recently applied entries. Stays empty until [`Journal::enable`].
#[derive(Debug, Default)]
pub(crate) struct Journal {
    events_max: Option<usize>,
    entries: Vec<JournalEntry>,
    /// All entries are finished, except for a last one that is applied in slices.
    finished: usize,
}

impl Journal {
    pub(crate) fn enable(&mut self, events_max: usize) {
        self.events_max = Some(events_max);
    }

    pub(super) fn finished(&self) -> &[JournalEntry] {
        &self.entries[..self.finished]
    }

    pub(crate) fn clear_finished(&mut self) {
        self.entries.drain(..std::mem::take(&mut self.finished));
    }

    pub(super) fn begin(&mut self, index: LogIndex) {
        if self.events_max.is_some() {
            self.entries.push(JournalEntry {
                index,
                ..JournalEntry::default()
            });
        }
    }

    pub(super) fn note_request(&mut self, request: Option<&Payload>) {
        if let (Some(entry), Some(request)) = (self.entries.last_mut(), request) {
            (entry.operation, entry.details) = describe(request);
            entry.lease = LeaseId(match request {
                Payload::LeaseGrant(grant) => grant.id,
                Payload::LeaseRevoke(revoke) => revoke.id,
                _ => 0,
            });
        }
    }

    pub(super) fn note_user(&mut self, header: Option<RequestHeader>) {
        // Without an ID, the name is only there to pass the permission check, as when a lease expires.
        if let (Some(entry), Some(header)) = (self.entries.last_mut(), header)
            && header.id != 0
        {
            entry.user = header.username;
        }
    }

    pub(super) fn note_membership_change(&mut self, change: &ConfChange) {
        if let Some(entry) = self.entries.last_mut() {
            entry.operation = match change.r#type() {
                ConfChangeType::ConfChangeAddNode => "member-add-voter",
                ConfChangeType::ConfChangeAddLearnerNode => "member-add-learner",
                ConfChangeType::ConfChangeRemoveNode => "member-remove",
                ConfChangeType::ConfChangeUpdateNode => "member-update",
            };
            entry.details = vec![detail("member", MemberId(change.node_id()))];
        }
    }

    pub(super) fn note_error(&mut self, error: RequestError) {
        if let Some(entry) = self.entries.last_mut() {
            entry.error = Some(error);
        }
    }

    /// `effects` are those of this entry only.
    pub(super) fn finish(&mut self, id: RequestId, effects: &[ApplyEffect]) {
        self.finished = self.entries.len();
        let Some(entry) = self.entries.last_mut() else {
            return;
        };
        entry.id = id;
        for effect in effects {
            if let ApplyEffect::Events(batch) = effect {
                (entry.revision, entry.event_count) =
                    (batch.revision, batch.events.len() + batch.omitted);
                if let Some(events_max @ 1..) = self.events_max {
                    entry.events = batch.events.iter().take(events_max).cloned().collect();
                }
            }
        }
    }
}

fn detail(name: &'static str, value: impl ToString) -> (&'static str, Bytes) {
    (name, value.to_string().into())
}

fn describe(request: &Payload) -> (&'static str, Vec<(&'static str, Bytes)>) {
    let user = |name: &str| detail("name", name);
    let role = |name: &str| detail("role", name);
    match request {
        Payload::Put(_) => ("put", vec![]),
        Payload::DeleteRange(_) => ("delete", vec![]),
        Payload::Txn(_) => ("txn", vec![]),
        Payload::Compaction(it) => ("compact", vec![detail("to", it.revision)]),
        Payload::LeaseGrant(_) => ("lease-grant", vec![]),
        Payload::LeaseRevoke(_) => ("lease-revoke", vec![]),
        Payload::Alarm(it) => {
            let operation = match it.action() {
                AlarmAction::Get => "",
                AlarmAction::Activate => "alarm-raise",
                AlarmAction::Deactivate => "alarm-disarm",
            };
            (operation, vec![detail("alarm", it.alarm().as_str_name())])
        }
        Payload::AuthEnable(_) => ("auth-enable", vec![]),
        Payload::AuthDisable(_) => ("auth-disable", vec![]),
        Payload::AuthUserAdd(it) => ("user-add", vec![user(&it.name)]),
        Payload::AuthUserDelete(it) => ("user-delete", vec![user(&it.name)]),
        Payload::AuthUserChangePassword(it) => ("user-passwd", vec![user(&it.name)]),
        Payload::AuthUserGrantRole(it) => ("user-grant-role", vec![user(&it.user), role(&it.role)]),
        Payload::AuthUserRevokeRole(it) => {
            ("user-revoke-role", vec![user(&it.name), role(&it.role)])
        }
        Payload::AuthRoleAdd(it) => ("role-add", vec![role(&it.name)]),
        Payload::AuthRoleDelete(it) => ("role-delete", vec![role(&it.role)]),
        Payload::AuthRoleGrantPermission(it) => {
            let granted = it.perm.clone().unwrap_or_default();
            let access = detail("permission", granted.perm_type().as_str_name());
            let (key, end) = (("key", granted.key), ("range_end", granted.range_end));
            (
                "role-grant-permission",
                vec![role(&it.name), access, key, end],
            )
        }
        Payload::AuthRoleRevokePermission(it) => {
            let (key, end) = (("key", it.key.clone()), ("range_end", it.range_end.clone()));
            ("role-revoke-permission", vec![role(&it.role), key, end])
        }
        Payload::DowngradeInfoSet(it) if it.enabled => ("downgrade-enable", vec![]),
        Payload::DowngradeInfoSet(_) => ("downgrade-end", vec![]),
        _ => ("", vec![]),
    }
}
