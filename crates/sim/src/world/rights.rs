//! A reference model of permissions at each log index. It replays the agreed log and shares no code with the
//! members.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvorum_proto::authpb::Permission;
use kvorum_proto::authpb::permission::Type;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{InternalRaftRequest, PutRequest, RequestHeader};
use kvorum_proto::ids::{LogIndex, RequestId};
use kvorum_proto::raftpb::{Entry, EntryType};
use prost::Message as _;

use crate::history::KeySpan;

/// The modeled permissions at every log index so far, and whether each write should be allowed.
pub(super) struct AuthModelHistory {
    /// The versions of the auth model, keyed by the log index at which each takes effect.
    versions: BTreeMap<LogIndex, AuthModel>,
    /// Whether each write is allowed. Allowed writes with a lease are missing: the lease's keys may still forbid them.
    pub(super) verdicts: BTreeMap<RequestId, bool>,
    /// The values of denied puts. Each value is unique in a run.
    pub(super) denied_values: BTreeSet<Bytes>,
}

/// A model of the users and roles at one log index.
#[derive(Clone, Default)]
pub(super) struct AuthModel {
    pub(super) enabled: bool,
    pub(super) revision: u64,
    users: BTreeMap<String, BTreeSet<String>>,
    roles: BTreeMap<String, Vec<Permission>>,
}

impl AuthModelHistory {
    pub(super) fn new() -> Self {
        let empty = AuthModel {
            revision: 1,
            ..AuthModel::default()
        };
        Self {
            versions: [(LogIndex(0), empty)].into(),
            verdicts: BTreeMap::new(),
            denied_values: BTreeSet::new(),
        }
    }

    /// The modeled permissions after the log entry at `index`.
    pub(super) fn at_index(&self, index: LogIndex) -> &AuthModel {
        let newest = self.versions.range(..=index).next_back();
        newest
            .expect("the auth model must have an initial version at index 0")
            .1
    }

    pub(super) fn apply_entry(&mut self, entry: &Entry) {
        let request = InternalRaftRequest::decode(entry.data()).unwrap_or_default();
        let (EntryType::EntryNormal, Some(header), Some(payload)) =
            (entry.r#type(), request.header, request.payload)
        else {
            return;
        };
        let index = LogIndex(entry.index());
        match payload {
            Payload::Put(put) => {
                self.record_write_verdict(index, &header, &Request::RequestPut(put));
            }
            Payload::DeleteRange(it) => {
                self.record_write_verdict(index, &header, &Request::RequestDeleteRange(it));
            }
            Payload::Txn(txn) => {
                self.record_write_verdict(index, &header, &Request::RequestTxn(txn));
            }
            change => {
                let mut rights = self.at_index(index).clone();
                let is_allowed = !rights.enabled || rights.is_root(&header.username);
                if is_allowed && rights.apply_change(change).is_some() {
                    self.versions.insert(index, rights);
                }
            }
        }
    }

    fn record_write_verdict(&mut self, index: LogIndex, header: &RequestHeader, write: &Request) {
        let (mut needs, mut puts) = (Vec::new(), Vec::new());
        collect_required_permissions(write, &mut needs, &mut puts);
        let rights = self.at_index(index);
        let is_allowed = needs
            .iter()
            .all(|(right, keys)| rights.allows(header, *right, keys));
        if !is_allowed {
            self.denied_values
                .extend(puts.iter().map(|put| put.value.clone()));
        }
        if !is_allowed || puts.iter().all(|put| put.lease == 0) {
            self.verdicts.insert(RequestId(header.id), is_allowed);
        }
    }
}

fn collect_required_permissions<'a>(
    request: &'a Request,
    needs: &mut Vec<(Type, KeySpan)>,
    puts: &mut Vec<&'a PutRequest>,
) {
    match request {
        Request::RequestRange(it) => needs.push((Type::Read, key_span(&it.key, &it.range_end))),
        Request::RequestDeleteRange(it) => {
            needs.push((Type::Write, key_span(&it.key, &it.range_end)));
        }
        Request::RequestPut(put) => {
            needs.push((Type::Write, KeySpan::single_key(put.key.clone())));
            needs.extend(
                put.prev_kv
                    .then(|| (Type::Read, KeySpan::single_key(put.key.clone()))),
            );
            puts.push(put);
        }
        Request::RequestTxn(txn) => {
            let compares = txn.compare.iter();
            needs.extend(compares.map(|it| (Type::Read, key_span(&it.key, &it.range_end))));
            let operations = txn.success.iter().chain(&txn.failure);
            for request in operations.filter_map(|it| it.request.as_ref()) {
                collect_required_permissions(request, needs, puts);
            }
        }
    }
}

pub(super) fn key_span(start: &Bytes, end: &Bytes) -> KeySpan {
    KeySpan {
        start: start.clone(),
        end: end.clone(),
    }
}

impl AuthModel {
    /// Whether the user in `header` has `right` on all of `wanted`.
    pub(super) fn allows(&self, header: &RequestHeader, right: Type, wanted: &KeySpan) -> bool {
        if !self.enabled {
            return true;
        }
        let roles = self.users.get(&header.username).into_iter().flatten();
        let granted: Vec<KeySpan> = roles
            .filter_map(|role| self.roles.get(role))
            .flatten()
            .filter(|it| [right, Type::Readwrite].contains(&it.perm_type()))
            .map(|it| key_span(&it.key, &it.range_end))
            .collect();
        // An uncovered part of the range can begin only at its first key or where a permission ends.
        let ends = granted
            .iter()
            .map(|it| &it.end)
            .filter(|end| wanted.contains(end));
        let mut gaps = ends.chain([&wanted.start]);
        let is_covered = gaps.all(|key| granted.iter().any(|it| it.contains(key)));
        header.auth_revision >= self.revision && (is_covered || self.is_root(&header.username))
    }

    pub(super) fn is_root(&self, user: &str) -> bool {
        self.users.get(user).is_some_and(|it| it.contains("root"))
    }

    /// Applies a user or role change to the model, or returns `None` if it has no effect.
    fn apply_change(&mut self, change: Payload) -> Option<()> {
        let is_changed = match change {
            Payload::AuthEnable(_) => return self.is_root("root").then(|| self.enabled = true),
            Payload::AuthDisable(_) => std::mem::take(&mut self.enabled),
            Payload::AuthUserAdd(it) => self.users.insert(it.name, BTreeSet::new()).is_none(),
            Payload::AuthUserDelete(it) => self.users.remove(&it.name).is_some(),
            Payload::AuthUserGrantRole(it) => {
                let exists = it.role == "root" || self.roles.contains_key(&it.role);
                exists && self.users.get_mut(&it.user)?.insert(it.role)
            }
            Payload::AuthUserRevokeRole(it) => self.users.get_mut(&it.name)?.remove(&it.role),
            Payload::AuthRoleAdd(it) => self.roles.insert(it.name, Vec::new()).is_none(),
            Payload::AuthRoleDelete(it) => {
                for roles in self.users.values_mut() {
                    roles.remove(&it.role);
                }
                self.roles.remove(&it.role).is_some()
            }
            // The simulated administrator grants only one range per start key.
            Payload::AuthRoleGrantPermission(it) => {
                let (role, new) = (self.roles.get_mut(&it.name)?, it.perm?);
                role.retain(|old| old.key != new.key);
                role.push(new);
                true
            }
            Payload::AuthRoleRevokePermission(it) => {
                let role = self.roles.get_mut(&it.role)?;
                role.extract_if(.., |old| old.key == it.key).count() > 0
            }
            _ => false,
        };
        is_changed.then(|| self.revision += 1)
    }
}
