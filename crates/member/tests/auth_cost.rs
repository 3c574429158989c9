//! The work of changing users, roles and permissions, counted in bytes allocated.
//!
//! This is a separate binary because the allocator counts the whole process.

use std::alloc::System;

use kvorum_member::apply::{Apply, ApplyEffect, ApplyInput, LocalIdentity};
use kvorum_proto::authpb::{Permission, UserAddOptions};
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{self as pb, InternalRaftRequest};
use kvorum_proto::ids::{MemberId, RequestId};
use kvorum_proto::raftpb::Entry;
use prost::Message as _;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Each of these runs for every name before the next one starts.
const CHANGES: [fn(String) -> Payload; 7] = [
    |name| {
        Payload::AuthUserAdd(pb::AuthUserAddRequest {
            name,
            options: Some(UserAddOptions { no_password: true }),
            ..Default::default()
        })
    },
    |name| Payload::AuthRoleAdd(pb::AuthRoleAddRequest { name }),
    |role| {
        Payload::AuthUserGrantRole(pb::AuthUserGrantRoleRequest {
            user: role.clone(),
            role,
        })
    },
    |key| {
        Payload::AuthRoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
            name: "0".into(),
            perm: Some(Permission {
                key: key.into(),
                ..Default::default()
            }),
        })
    },
    |key| {
        Payload::AuthRoleRevokePermission(pb::AuthRoleRevokePermissionRequest {
            role: "0".into(),
            key: key.into(),
            ..Default::default()
        })
    },
    |role| Payload::AuthRoleDelete(pb::AuthRoleDeleteRequest { role }),
    |name| Payload::AuthUserDelete(pb::AuthUserDeleteRequest { name }),
];

fn bytes_allocated(names: usize) -> [usize; CHANGES.len()] {
    let mut apply = Apply::new(LocalIdentity {
        member: MemberId(1),
        first_request: RequestId(1),
    });
    CHANGES.map(|change| {
        let region = Region::new(ALLOCATOR);
        for name in 0..names {
            // As in the server, readers share the state that is changed.
            let published = apply.read_view();
            let payload = Some(change(name.to_string()));
            let request = InternalRaftRequest {
                header: None,
                id: 1,
                payload,
            };
            apply.input(ApplyInput::Committed(vec![Entry {
                index: Some(published.applied.0 + 1),
                data: Some(request.encode_to_vec().into()),
                ..Entry::default()
            }]));
            let effects = std::iter::from_fn(|| apply.take_effect());
            let replies =
                effects.filter(|it| matches!(it, ApplyEffect::Reply { result: Ok(_), .. }));
            assert_eq!(replies.count(), 1, "{request:?}");
        }
        region.change().bytes_allocated
    })
}

#[test]
fn tenfold_users_roles_and_permissions_cost_under_fifteenfold() {
    let (few, many) = (bytes_allocated(2_000), bytes_allocated(20_000));
    assert!(
        few.iter().zip(many).all(|(few, many)| many <= 15 * few),
        "{few:?} and {many:?}"
    );
}
