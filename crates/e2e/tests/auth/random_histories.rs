//! Compares random user and role changes, and random permission checks, with official etcd.

use bytes::Bytes;
use kvorum_e2e::dice::Dice;
use kvorum_e2e::peers::Subject;
use kvorum_proto::authpb::permission::Type;
use kvorum_proto::etcdserverpb::AuthStatusResponse;

use crate::client::{self, Client, DENIED, OK, PASSWORD, next};
use crate::requests::*;

const TYPES: [Type; 3] = [Type::Read, Type::Write, Type::Readwrite];

/// An Auth response without its header: names or encoded permissions.
#[derive(PartialEq, prost::Message)]
struct Items {
    #[prost(bytes = "bytes", repeated, tag = "2")]
    items: Vec<Bytes>,
}

/// Runs `history` as root on both servers and compares what it records.
fn compare(history: fn(&Client, &mut Dice) -> Vec<String>) {
    let [Some(official), Some(ours)] = [Subject::Official371, Subject::Kvorum].map(|subject| {
        let (_server, root) = client::start(subject, &["--unsafe-no-fsync"])?;
        Some(history(&root, &mut Dice::new(7)))
    }) else {
        return;
    };
    for (step, (official, ours)) in std::iter::zip(official, ours).enumerate() {
        assert_eq!(ours, official, "step {step}");
    }
}

#[test]
fn random_changes_to_users_and_roles_match_etcd() {
    compare(|root, rng| {
        let mut record = Vec::new();
        for step in 0..2_000 {
            // Authentication is on in the first half.
            let request = match step {
                1_000 => rpc("Auth/AuthDisable", ()),
                _ => random_change(rng),
            };
            let response = match request.method.ends_with("Authenticate") {
                true => root.outcome(&request),
                false => format!("{:?}", next::<Items>(&mut root.begin(&request))),
            };
            let status: AuthStatusResponse = root.ask(rpc("Auth/AuthStatus", ()));
            record.push(format!(
                "{}: {response} at {}",
                request.description, status.auth_revision
            ));
        }
        record
    });
}

fn random_change(rng: &mut Dice) -> Request {
    let user = rng.pick(&["ann", "ann", "bob", "Żoë", "", "root"]);
    let role = rng.pick(&["red", "red", "blue", "", "root"]);
    let (key, end) = (
        rng.pick(&["a", "b", "b", ""]),
        rng.pick(&["", "\0", "b", "c"]),
    );
    let (longest, too_long) = ("x".repeat(72), "x".repeat(73));
    let password = rng.pick(&[PASSWORD, PASSWORD, "", &longest, &too_long]);
    match rng.below(24) {
        0..=1 => add_user(user, (!rng.once_in(4)).then_some(password)),
        2 => named("UserDelete", user),
        3 if user != "root" => change_password(
            user,
            password,
            rng.pick(&["", "aGFzaA==", "aG\nFzaB==", "aGFzaA"]),
        ),
        3..=5 => grant_role(user, role),
        6 => revoke_role(user, role),
        7..=8 => named("RoleAdd", role),
        9 => named("RoleDelete", role),
        10..=14 => grant(role, rng.pick(&TYPES), key, end),
        15 => revoke(role, key, end),
        16 => named("UserGet", user),
        17..=18 => named("RoleGet", role),
        19 => named(
            rng.pick(&["UserList", "RoleList", "RoleGrantPermission"]),
            "",
        ),
        _ => login(user, password),
    }
}

/// Includes ranges that end before they start.
#[test]
fn random_ranges_against_random_permissions_match_etcd() {
    compare(|root, rng| {
        let key = |number: u64| format!("{:02}{}", number / 2, ["", "\0"][number as usize % 2]);
        let mut record = Vec::new();
        for round in 0..12 {
            let (user, second_role) = (format!("user{round}"), format!("role{round}"));
            root.add_user(&user, &[]);
            root.must(named("RoleAdd", &second_role));
            root.must(grant_role(&user, &second_role));
            for role in [&user, &second_role].repeat(round + 1) {
                let start = rng.below(40);
                let end = match rng.below(30) {
                    0 => "\0".to_owned(),
                    1..=6 => String::new(),
                    _ => key(start + 1 + rng.below(8)),
                };
                root.must(grant(role, rng.pick(&TYPES), &key(start), &end));
            }
            let client = root.login(&user);
            for _ in 0..250 {
                let start = rng.below(44);
                let end = match rng.below(10) {
                    0 => "\0".to_owned(),
                    1 => String::new(),
                    _ => key((start + rng.below(24)).saturating_sub(14)),
                };
                let request = match rng.once_in(4) {
                    true => rpc("KV/DeleteRange", delete_request(&key(start), &end, false)),
                    false => range(&key(start), &end),
                };
                record.push(format!(
                    "{}: {}",
                    request.description,
                    client.outcome(&request)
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
    compare(|root, rng| {
        let mut record = Vec::new();
        for keys in 1..=24 {
            let role = format!("role{keys}");
            root.must(named("RoleAdd", &role));
            for end in 0..55 {
                // Low keys are more frequent, which makes partitions lopsided.
                let key = rng.below(keys).min(rng.below(keys)).to_string();
                root.must(grant(&role, Type::Read, &key, &format!("z{end}")));
                record.push(format!("{:?}", root.ask::<Items>(named("RoleGet", &role))));
            }
        }
        record
    });
}
