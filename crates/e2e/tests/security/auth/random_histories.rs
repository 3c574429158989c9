//! Compares random user and role changes, and random permission checks, with official etcd.

use bytes::Bytes;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::rng::TestRng;
use kvorum_proto::authpb::permission::Type;
use kvorum_proto::etcdserverpb::AuthStatusResponse;

use crate::auth::client::{self, AuthClient, DENIED, OK, PASSWORD, next_response};
use crate::auth::requests::*;

const TYPES: [Type; 3] = [Type::Read, Type::Write, Type::Readwrite];

/// An Auth response without its header: names or encoded permissions.
#[derive(PartialEq, prost::Message)]
struct AuthResponseWithoutHeader {
    #[prost(bytes = "bytes", repeated, tag = "2")]
    items: Vec<Bytes>,
}

/// Runs `history` as root on both servers and compares what it records.
fn compare_history_with_etcd(history: fn(&AuthClient, &mut TestRng) -> Vec<String>) {
    let [Some(official), Some(ours)] =
        [ServerUnderTest::Official371, ServerUnderTest::Kvorum].map(|subject| {
            let (_server, root) = client::start_with_auth(subject, &["--unsafe-no-fsync"])?;
            Some(history(&root, &mut TestRng::new(7)))
        })
    else {
        return;
    };
    for (step, (official, ours)) in std::iter::zip(official, ours).enumerate() {
        assert_eq!(ours, official, "step {step}");
    }
}

#[test]
fn random_changes_to_users_and_roles_match_etcd() {
    compare_history_with_etcd(|root, rng| {
        let mut record = Vec::new();
        for step in 0..2_000 {
            // Authentication is enabled for the first half of the steps.
            let request = match step {
                1_000 => rpc("Auth/AuthDisable", ()),
                _ => random_auth_request(rng),
            };
            let response = match request.method.ends_with("Authenticate") {
                true => root.call_status(&request),
                false => format!(
                    "{:?}",
                    next_response::<AuthResponseWithoutHeader>(&mut root.start_call(&request))
                ),
            };
            let status: AuthStatusResponse = root.expect_response(rpc("Auth/AuthStatus", ()));
            record.push(format!(
                "{}: {response} at {}",
                request.description, status.auth_revision
            ));
        }
        record
    });
}

fn random_auth_request(rng: &mut TestRng) -> RpcUnderTest {
    let user = rng.pick(&["ann", "ann", "bob", "Żoë", "", "root"]);
    let role = rng.pick(&["red", "red", "blue", "", "root"]);
    let (key, end) = (
        rng.pick(&["a", "b", "b", ""]),
        rng.pick(&["", "\0", "b", "c"]),
    );
    let (longest, too_long) = ("x".repeat(72), "x".repeat(73));
    let password = rng.pick(&[PASSWORD, PASSWORD, "", &longest, &too_long]);
    match rng.random_below(24) {
        0..=1 => add_user(user, (!rng.once_in(4)).then_some(password)),
        2 => auth_rpc_with_name("UserDelete", user),
        3 if user != "root" => change_password(
            user,
            password,
            rng.pick(&["", "aGFzaA==", "aG\nFzaB==", "aGFzaA"]),
        ),
        3..=5 => grant_role(user, role),
        6 => revoke_role(user, role),
        7..=8 => auth_rpc_with_name("RoleAdd", role),
        9 => auth_rpc_with_name("RoleDelete", role),
        10..=14 => grant_permission(role, rng.pick(&TYPES), key, end),
        15 => revoke_permission(role, key, end),
        16 => auth_rpc_with_name("UserGet", user),
        17..=18 => auth_rpc_with_name("RoleGet", role),
        19 => auth_rpc_with_name(
            rng.pick(&["UserList", "RoleList", "RoleGrantPermission"]),
            "",
        ),
        _ => login(user, password),
    }
}

/// The random key ranges include some that end before they start.
#[test]
fn random_ranges_against_random_permissions_match_etcd() {
    compare_history_with_etcd(|root, rng| {
        let key = |number: u64| format!("{:02}{}", number / 2, ["", "\0"][number as usize % 2]);
        let mut record = Vec::new();
        for round in 0..12 {
            let (user, second_role) = (format!("user{round}"), format!("role{round}"));
            root.add_user(&user, &[]);
            root.assert_ok(auth_rpc_with_name("RoleAdd", &second_role));
            root.assert_ok(grant_role(&user, &second_role));
            for role in [&user, &second_role].repeat(round + 1) {
                let start = rng.random_below(40);
                let end = match rng.random_below(30) {
                    0 => "\0".to_owned(),
                    1..=6 => String::new(),
                    _ => key(start + 1 + rng.random_below(8)),
                };
                root.assert_ok(grant_permission(role, rng.pick(&TYPES), &key(start), &end));
            }
            let client = root.login(&user);
            for _ in 0..250 {
                let start = rng.random_below(44);
                let end = match rng.random_below(10) {
                    0 => "\0".to_owned(),
                    1 => String::new(),
                    _ => key((start + rng.random_below(24)).saturating_sub(14)),
                };
                let request = match rng.once_in(4) {
                    true => rpc("KV/DeleteRange", delete_request(&key(start), &end, false)),
                    false => range(&key(start), &end),
                };
                record.push(format!(
                    "{}: {}",
                    request.description,
                    client.call_status(&request)
                ));
            }
        }
        for verdict in [OK, DENIED] {
            assert!(record.iter().filter(|it| it.ends_with(verdict)).count() > 500);
        }
        record
    });
}

#[test]
fn permissions_with_equal_keys_are_ordered_as_in_etcd() {
    compare_history_with_etcd(|root, rng| {
        let mut record = Vec::new();
        for keys in 1..=24 {
            let role = format!("role{keys}");
            root.assert_ok(auth_rpc_with_name("RoleAdd", &role));
            for end in 0..55 {
                // Low keys are more frequent, which unbalances the partitions when the permissions are
                // sorted.
                let key = rng
                    .random_below(keys)
                    .min(rng.random_below(keys))
                    .to_string();
                root.assert_ok(grant_permission(
                    &role,
                    Type::Read,
                    &key,
                    &format!("z{end}"),
                ));
                record.push(format!(
                    "{:?}",
                    root.expect_response::<AuthResponseWithoutHeader>(auth_rpc_with_name(
                        "RoleGet", &role
                    ))
                ));
            }
        }
        record
    });
}
