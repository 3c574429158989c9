//! An administrator who changes users and permissions under traffic, and the check that members enforce them.
//!
//! Writes go into the log unchecked, as official members propose them, so that apply has to deny them.

use std::time::Duration;

use bytes::Bytes;
use kvorum_member::apply::{ApplyResponse, RequestError};
use kvorum_member::auth::{Principal, ROOT};
use kvorum_member::consensus::Proposal;
use kvorum_member::core::CoreInput;
use kvorum_proto::authpb::Permission;
use kvorum_proto::authpb::permission::Type;
use kvorum_proto::etcdserverpb as pb;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::ids::RequestId;

use super::node::NodeIndex;
use super::process::{OperationId, SimProposalWaiter};
use super::rights::{self, AuthModelHistory};
use super::{SimEvent, Simulation, wire};
use crate::history::RecordedKeyChange;
use crate::random::SimRng;

const PROPERTY: &str = "access must match the permissions at each log index";
const USERS: [&str; 2] = ["ann", "bob"];
const ROLES: [&str; 2] = ["red", "blue"];
/// Key ranges for permissions. They touch, overlap, and split the keys of some workloads.
const RANGES: [(&str, &str); 5] = [
    ("\0", "k03"),
    ("k03", "registry/pods/03"),
    ("registry/pods/03", "\0"),
    ("b01", "m/g"),
    ("l", "s/1"),
];

pub(super) struct AuthAdministrator {
    random: SimRng,
    pub(super) rights: AuthModelHistory,
}

impl AuthAdministrator {
    pub(super) fn new(random: SimRng) -> Self {
        Self {
            random,
            rights: AuthModelHistory::new(),
        }
    }

    /// Generates a few random auth changes. Most are grants, so that clients get some work done.
    fn random_auth_changes(&mut self) -> Vec<Payload> {
        let random = &mut self.random;
        let (name, role) = (
            random.pick(&USERS).to_string(),
            random.pick(&ROLES).to_string(),
        );
        let (key, range_end) = *random.pick(&RANGES);
        let (key, range_end) = (Bytes::from(key), Bytes::from(range_end));
        let change = match random.below(40) {
            0 => Payload::AuthDisable(pb::AuthDisableRequest {}),
            1 => Payload::AuthUserDelete(pb::AuthUserDeleteRequest { name }),
            2 => Payload::AuthRoleDelete(pb::AuthRoleDeleteRequest { role }),
            3 | 4 => Payload::AuthUserRevokeRole(pb::AuthUserRevokeRoleRequest { name, role }),
            5..=9 => Payload::AuthRoleRevokePermission(pb::AuthRoleRevokePermissionRequest {
                role,
                key,
                range_end,
            }),
            10..=15 => {
                let enable = Payload::AuthEnable(pb::AuthEnableRequest {});
                return add_user_with_role_requests(ROOT, ROOT)
                    .chain([enable])
                    .collect();
            }
            _ => {
                let types = [Type::Read, Type::Write, Type::Readwrite, Type::Readwrite];
                let perm_type = *random.pick(&types) as i32;
                let grant = Payload::AuthRoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
                    name: role.clone(),
                    perm: Some(Permission {
                        perm_type,
                        key,
                        range_end,
                    }),
                });
                return add_user_with_role_requests(&name, &role)
                    .chain([grant])
                    .collect();
            }
        };
        vec![change]
    }
}

fn add_user_with_role_requests(user: &str, role: &str) -> impl Iterator<Item = Payload> {
    let (user, role) = (user.to_owned(), role.to_owned());
    let add = pb::AuthUserAddRequest {
        name: user.clone(),
        ..Default::default()
    };
    [
        Payload::AuthUserAdd(add),
        Payload::AuthRoleAdd(pb::AuthRoleAddRequest { name: role.clone() }),
        Payload::AuthUserGrantRole(pb::AuthUserGrantRoleRequest { user, role }),
    ]
    .into_iter()
}

impl Simulation {
    pub(super) fn propose_auth_changes(&mut self) {
        if self.is_recovering {
            return;
        }
        let pause = Duration::from_millis(self.users.random.between(10, 1_000));
        self.schedule(pause, SimEvent::Administer);
        let node_index = self.users.random.below(self.nodes.len() as u64) as NodeIndex;
        let is_serving = self.boot_if_serving_data(node_index).is_some();
        let Some(process) = self.nodes[node_index]
            .process
            .as_mut()
            .filter(|_| is_serving)
        else {
            return;
        };
        let is_impostor = self.users.random.chance(1, 10);
        let principal = Principal::valid_at_any_revision(if is_impostor { USERS[0] } else { ROOT });
        for change in self.users.random_auth_changes() {
            let id = process.next_request_id();
            self.log.write_line(self.now, || {
                format!(
                    "member {node_index}: {} proposes {change:?}",
                    principal.name
                )
            });
            let data = wire::encode_entry(principal.to_header(id), change);
            process
                .proposed
                .insert(id, SimProposalWaiter::Administrator);
            process.input(CoreInput::Propose(vec![Proposal { id, data }]));
        }
    }

    /// The user of a request, as the receiving member identifies it. The simulator's own requests come from
    /// root.
    pub(super) fn principal(
        &self,
        node_index: NodeIndex,
        operation: OperationId,
    ) -> Principal<'static> {
        let client = self.history.operations[operation].client as usize;
        match self.nodes[node_index]
            .process
            .as_ref()
            .filter(|_| self.config.has_users)
        {
            None => Principal::ANONYMOUS,
            Some(_) if self.is_recovering || !self.clients[client].runs_workload => {
                Principal::SERVER
            }
            Some(process) => Principal {
                name: USERS[client % USERS.len()],
                revision: process.view.cluster.auth.status().revision,
            },
        }
    }

    /// Checks a read's permissions as the server does, and compares the result with the auth model's.
    pub(super) fn authorize_read(
        &mut self,
        node_index: NodeIndex,
        operation: OperationId,
        range: &pb::RangeRequest,
    ) -> Result<(), RequestError> {
        let Some(process) = &self.nodes[node_index].process else {
            return Ok(());
        };
        let (view, principal) = (&process.view, self.principal(node_index, operation));
        let access = view.cluster.auth.permission_checker(principal);
        let verdict = access.check_read(&range.key, &range.range_end);
        let rights = self.users.rights.at_index(view.applied);
        let keys = rights::key_span(&range.key, &range.range_end);
        if verdict.is_ok() != rights.allows(&principal.to_header(RequestId(0)), Type::Read, &keys) {
            let details = format!(
                "member {node_index}: wrong permission decision for {principal:?} reading {keys:?}: {verdict:?}"
            );
            self.report_violation(PROPERTY, details);
        } else if verdict.is_err() {
            self.count_event("reads denied");
        } else if rights.enabled && !rights.is_root(principal.name) {
            self.count_event("reads allowed by a role");
        }
        verdict
    }

    /// Checks that a write was allowed or denied as the auth model predicts.
    pub(super) fn check_write_access(
        &mut self,
        id: RequestId,
        result: &Result<ApplyResponse, RequestError>,
    ) {
        match result {
            Ok(_) => {}
            Err(RequestError::PermissionDenied) => self.count_event("writes denied"),
            Err(RequestError::AuthOldRevision) => {
                self.count_event("writes denied by an old auth revision");
            }
            Err(_) => return,
        }
        if self.users.rights.verdicts.remove(&id) == Some(result.is_err()) {
            self.report_violation(
                PROPERTY,
                format!(
                    "request {id} ended with {result:?}, which contradicts the permission model"
                ),
            );
        }
    }

    /// No member may show the value of a denied put, whether or not a client waited for it.
    pub(super) fn check_no_denied_puts_published(&mut self, changes: &[RecordedKeyChange]) {
        for change in changes {
            if let RecordedKeyChange::Put(pair) = change
                && self.users.rights.denied_values.contains(&pair.value)
            {
                self.report_violation(
                    PROPERTY,
                    format!("a put that should have been denied permission has written {pair:?}"),
                );
            }
        }
    }

    /// A member has made exactly the changes to users that the model has made.
    pub(super) fn check_auth_status(&mut self, node_index: NodeIndex) {
        let Some(process) = &self.nodes[node_index].process else {
            return;
        };
        let status = process.view.cluster.auth.status();
        let rights = self.users.rights.at_index(process.view.applied);
        let expected = (rights.enabled, rights.revision);
        if (status.enabled, status.revision) != expected {
            self.report_violation(
                PROPERTY,
                format!("member {node_index} has auth status {status:?}, expected {expected:?}"),
            );
        }
    }
}
