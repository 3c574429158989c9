//! Tests of the permission checks, each with the cases on both sides of a rule.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_proto::authpb::Permission;
use kvorum_proto::authpb::permission::Type::{self, Read, Readwrite, Write};
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{self as pb, RequestHeader};
use kvorum_proto::ids::{LeaseId, RequestId};

use super::permission_order::insert_sorted;
use super::role::StoredRole;
use super::{AuthStatus, AuthStore, PermissionChecker, Principal, ROOT, StoredUser};
use crate::lease::LeaseTable;
use crate::request_error::RequestError::{
    self, AuthOldRevision, PermissionDenied, UserEmpty, UserNotFound,
};

type Grant<'a> = (Type, &'a str, &'a str);

const REVISION: u64 = 5;

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// A store with root, and `ann`, who has the roles `0`, `1` and so on with these permissions.
fn store_with(roles: &[&[Grant<'_>]]) -> AuthStore {
    let mut store = AuthStore {
        status: AuthStatus {
            enabled: true,
            revision: REVISION,
        },
        ..AuthStore::default()
    };
    for (number, grants) in roles.iter().enumerate() {
        let permissions = grants.iter().map(|(kind, key, end)| Permission {
            perm_type: *kind as i32,
            key: bytes(key),
            range_end: bytes(end),
        });
        let role = Arc::new(StoredRole::new(permissions.collect()));
        store.roles.insert(number.to_string(), role);
    }
    for (name, roles) in [("ann", store.role_names()), (ROOT, vec![bytes(ROOT)])] {
        let user = StoredUser {
            roles,
            ..StoredUser::default()
        };
        store.users.insert(bytes(name), Arc::new(user));
    }
    store
}

fn checker<'a>(store: &'a AuthStore, name: &'a str) -> PermissionChecker<'a> {
    let revision = if name.is_empty() { 0 } else { REVISION };
    store.permission_checker(Principal { name, revision })
}

fn verdict(is_allowed: bool) -> Result<(), RequestError> {
    is_allowed.then_some(()).ok_or(PermissionDenied)
}

#[test]
fn each_kind_of_caller_gets_its_own_verdict() {
    let mut store = store_with(&[&[(Read, "a", "")]]);
    let (denied, empty, old) = (Err(PermissionDenied), Err(UserEmpty), Err(AuthOldRevision));
    let cases = [
        ("", 0, [empty, empty, empty]),
        ("stranger", REVISION, [Ok(()), Err(UserNotFound), denied]),
        ("ann", REVISION - 1, [Ok(()), denied, old]),
        ("ann", REVISION, [Ok(()), denied, Ok(())]),
        ("ann", REVISION + 1, [Ok(()), denied, Ok(())]),
        (ROOT, REVISION - 1, [Ok(()), Ok(()), old]),
        (ROOT, REVISION, [Ok(()); 3]),
    ];
    for enabled in [true, false] {
        store.status.enabled = enabled;
        // Reads skip the checks if this says that authentication is off.
        assert_eq!(store.status(), store.status);
        for (name, revision, expected) in cases {
            let access = store.permission_checker(Principal { name, revision });
            let found = [
                access.check_identified(),
                access.check_root(),
                access.check_read(b"a", b""),
            ];
            assert_eq!(
                found,
                if enabled { expected } else { [Ok(()); 3] },
                "{name} {revision}"
            );
        }
    }
}

#[test]
fn principal_survives_the_header_of_a_log_entry() {
    let ann = Principal {
        name: "ann",
        revision: REVISION,
    };
    let header: RequestHeader = ann.to_header(RequestId(9));
    assert_eq!((header.id, Principal::from_header(Some(&header))), (9, ann));
    assert_eq!(Principal::from_header(None), Principal::ANONYMOUS);
}

/// Tries all pairs of permissions over a few keys, in one role and in two, against a key-by-key model.
#[test]
fn a_range_is_permitted_only_if_each_of_its_keys_is() {
    const KEYS: [&str; 7] = ["b", "b\0", "c", "c\0", "d", "d\0", "e"];
    let contains = |start: &str, end: &str, key: &str| match end {
        "" => key == start,
        _ => start <= key && (end == "\0" || key < end),
    };
    let ranges: Vec<_> = ["b", "c", "d"]
        .into_iter()
        .flat_map(|start| ["", "\0", "c", "d", "e"].map(|end| (start, end)))
        .filter(|(start, end)| contains(start, end, start))
        .collect();
    let grants: Vec<Grant<'_>> = ranges
        .iter()
        .flat_map(|(start, end)| [Read, Write, Readwrite].map(|kind| (kind, *start, *end)))
        .chain([
            (Readwrite, "", "\0"),
            (Readwrite, "d", "c"),
            (Readwrite, "c", "c"),
        ])
        .collect();
    for pair in grants
        .iter()
        .flat_map(|a| grants.iter().map(move |b| [*a, *b]))
    {
        let is_granted = |right, key| {
            pair.iter().any(|(kind, start, end)| {
                [right, Readwrite].contains(kind) && !start.is_empty() && contains(start, end, key)
            })
        };
        for store in [store_with(&[&pair]), store_with(&[&pair[..1], &pair[1..]])] {
            for (start, end) in &ranges {
                let keys = || KEYS.into_iter().filter(|key| contains(start, end, key));
                let expected =
                    [Read, Write].map(|right| verdict(keys().all(|key| is_granted(right, key))));
                let delete = Payload::DeleteRange(delete(start, end, false));
                let access = checker(&store, "ann");
                let found = [
                    access.check_read(start.as_bytes(), end.as_bytes()),
                    access.check_request(&delete, None),
                ];
                assert_eq!(found, expected, "{pair:?} {start:?}..{end:?}");
            }
        }
    }
}

#[test]
fn empty_and_inverted_ranges_need_permission_on_their_start() {
    let store = store_with(&[&[(Read, "b", "c"), (Read, "d", "e"), (Read, "f", "g")]]);
    for (start, end, is_allowed) in [
        ("d", "a", true),
        ("b", "a", true),
        ("f", "e", true),
        ("f", "f", true),
        ("c", "a", false),
        ("c", "c", false),
        ("h", "g", false),
        // etcd's search stops at the root of its tree, which starts at or after this end.
        ("f", "d", false),
    ] {
        let found = checker(&store, "ann").check_read(start.as_bytes(), end.as_bytes());
        assert_eq!(found, verdict(is_allowed), "{start}..{end}");
    }
}

/// The search for a key gives up at an ancestor to its left that does not start below the range's end.
#[test]
fn inverted_ranges_follow_the_shape_of_a_red_black_tree() {
    // The keys in the order of their grants, and for each key from `1` up, its nearest ancestor to the left or `0`.
    for (order, ancestors) in [
        ("12345678", "00204467"),
        ("87654321", "00030557"),
        ("132", "002"),
        ("312", "002"),
    ] {
        let grants: Vec<_> = (0..order.len())
            .map(|at| (Read, &order[at..=at], ""))
            .collect();
        // One role each, because a role keeps its permissions sorted.
        let store = store_with(&Vec::from_iter(grants.chunks(1)));
        for (start, ancestor) in (b'1'..).zip(ancestors.bytes()) {
            for end in b'1'..start {
                let found = checker(&store, "ann").check_read(&[start], &[end]);
                assert_eq!(found, verdict(ancestor < end), "{order}: {start}..{end}");
            }
        }
    }
}

fn delete(key: &str, end: &str, prev_kv: bool) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: bytes(key),
        range_end: bytes(end),
        prev_kv,
    }
}

/// The store grants reading `r`, writing `w`, and both on `x`. Leases 1 and 2 have the keys `w`, and `r` and `w`.
fn store_and_leases() -> (AuthStore, LeaseTable) {
    let mut leases = LeaseTable::new();
    for (id, key) in [(1, b"w"), (2, b"r"), (2, b"w")] {
        leases.grant(LeaseId(id), 60);
        leases.move_key(key, LeaseId(0), LeaseId(id));
    }
    let grants = [(Read, "r", ""), (Write, "w", ""), (Readwrite, "x", "")];
    (store_with(&[&grants]), leases)
}

#[test]
fn operations_need_the_same_permissions_alone_and_anywhere_in_a_txn() {
    let put = |key, lease, prev_kv| {
        Request::RequestPut(pb::PutRequest {
            key: bytes(key),
            lease,
            prev_kv,
            ..Default::default()
        })
    };
    let range = |key| {
        Request::RequestRange(pb::RangeRequest {
            key: bytes(key),
            ..Default::default()
        })
    };
    let compare = |key| {
        let mut txn = pb::TxnRequest::default();
        txn.compare.push(pb::Compare {
            key: bytes(key),
            ..Default::default()
        });
        Request::RequestTxn(txn)
    };
    let remove = |key, prev_kv| Request::RequestDeleteRange(delete(key, "", prev_kv));
    let allowed = [
        range("r"),
        compare("r"),
        put("w", 0, false),
        put("w", 1, false),
        put("x", 0, true),
        remove("w", false),
        remove("x", true),
    ];
    let denied = [
        range("w"),
        compare("w"),
        put("r", 0, false),
        put("w", 2, false),
        put("w", 0, true),
        remove("r", false),
        remove("w", true),
    ];
    let (store, leases) = store_and_leases();
    let cases = allowed
        .map(|it| (it, true))
        .into_iter()
        .chain(denied.map(|it| (it, false)));
    for (operation, is_allowed) in cases {
        let branch = || {
            [range("x"), operation.clone()]
                .map(|it| pb::RequestOp { request: Some(it) })
                .into()
        };
        let in_txn = |success, failure| {
            Payload::Txn(pb::TxnRequest {
                compare: Vec::new(),
                success,
                failure,
            })
        };
        let alone = match operation.clone() {
            Request::RequestRange(range) => Payload::Range(range),
            Request::RequestPut(put) => Payload::Put(put),
            Request::RequestDeleteRange(delete) => Payload::DeleteRange(delete),
            Request::RequestTxn(txn) => Payload::Txn(txn),
        };
        for request in [
            alone,
            in_txn(branch(), Vec::new()),
            in_txn(Vec::new(), branch()),
        ] {
            let check = |name| checker(&store, name).check_request(&request, Some(&leases));
            let expected = [verdict(is_allowed), Ok(()), Err(UserEmpty)];
            assert_eq!(["ann", ROOT, ""].map(check), expected, "{request:?}");
        }
    }
}

#[test]
fn leases_need_permission_on_each_of_their_keys() {
    let (store, leases) = store_and_leases();
    let (ann, root) = (checker(&store, "ann"), checker(&store, ROOT));
    for (id, is_allowed) in [(1, true), (2, false), (3, true)] {
        let revoke = Payload::LeaseRevoke(pb::LeaseRevokeRequest { id });
        assert_eq!(
            ann.check_request(&revoke, Some(&leases)),
            verdict(is_allowed),
            "{id}"
        );
        assert_eq!(root.check_request(&revoke, Some(&leases)), Ok(()));
    }
    assert_eq!(ann.check_read_each(["r", "x"]), Ok(()));
    assert_eq!(ann.check_read_each(["r", "w"]), Err(PermissionDenied));
}

#[test]
fn only_root_manages_users_but_users_see_themselves_and_their_roles() {
    let user = |name: &str| Payload::AuthUserGet(pb::AuthUserGetRequest { name: name.into() });
    let role = |role: &str| Payload::AuthRoleGet(pb::AuthRoleGetRequest { role: role.into() });
    let mut store = store_with(&[&[(Readwrite, "\0", "\0")]]);
    for request in [user("ann"), role("0")] {
        assert_eq!(checker(&store, "ann").check_request(&request, None), Ok(()));
    }
    for request in [
        user(ROOT),
        role(ROOT),
        Payload::AuthEnable(Default::default()),
        Payload::AuthDisable(Default::default()),
        Payload::AuthUserAdd(Default::default()),
        Payload::AuthUserDelete(Default::default()),
        Payload::AuthUserList(Default::default()),
        Payload::AuthUserChangePassword(Default::default()),
        Payload::AuthUserGrantRole(Default::default()),
        Payload::AuthUserRevokeRole(Default::default()),
        Payload::AuthRoleAdd(Default::default()),
        Payload::AuthRoleDelete(Default::default()),
        Payload::AuthRoleList(Default::default()),
        Payload::AuthRoleGrantPermission(Default::default()),
        Payload::AuthRoleRevokePermission(Default::default()),
    ] {
        for (enabled, expected) in [
            (true, [Err(PermissionDenied), Ok(()), Err(UserEmpty)]),
            (false, [Ok(()); 3]),
        ] {
            store.status.enabled = enabled;
            let check = |name| checker(&store, name).check_request(&request, None);
            assert_eq!(["ann", ROOT, ""].map(check), expected, "{request:?}");
        }
    }
}

#[test]
fn lease_access_checks_keys_between_first_and_last() {
    let mut leases = LeaseTable::new();
    leases.grant(LeaseId(1), 5);
    for key in [b"a", b"b", b"c"] {
        leases.move_key(key, LeaseId(0), LeaseId(1));
    }
    let [a, b, c] = ["a", "b", "c"].map(|key| (Write, key, ""));
    for (grants, is_allowed) in [
        (&[(Write, "a", "d")][..], true),
        (&[(Write, "a", "c")], false),
        (&[a, c], false),
        (&[a, b, c], true),
    ] {
        let found = checker(&store_with(&[grants]), "ann").check_lease_access(LeaseId(1), &leases);
        assert_eq!(found, verdict(is_allowed), "{grants:?}");
    }
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(32))]
    #[test]
    fn changed_role_equals_one_built_from_its_list(
        changes in proptest::collection::vec((0..4_i32, 1..60_u8, 0..3_u8), 300),
    ) {
        let (mut role, mut list) = (StoredRole::default(), Vec::<Permission>::new());
        for (perm_type, key, length) in changes {
            let range_end = Bytes::from_iter((length > 0).then_some(key + length));
            let new = Permission { perm_type, key: vec![key].into(), range_end };
            let has_same_range = |it: &Permission| it.key == new.key && it.range_end == new.range_end;
            if Type::try_from(perm_type).is_err() {
                assert_eq!(role.revoke(&new.key, &new.range_end), list.iter().any(has_same_range));
                list.retain(|it| !has_same_range(it));
            } else {
                role.grant(new.clone());
                match list.iter_mut().find(|it| it.key == new.key) {
                    Some(old) if has_same_range(old) => *old = new,
                    _ => insert_sorted(&mut list, new),
                }
            }
            assert_eq!(role, StoredRole::new(list.clone()));
        }
    }
}
