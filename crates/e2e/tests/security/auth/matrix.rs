//! Calls every RPC as every kind of user, with every kind of credentials. The status codes and messages must
//! equal those of official etcd.

use std::collections::BTreeSet;
use std::fs;

use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir};
use kvorum_proto::authpb::permission::Type::{self, Read, Readwrite, Write};
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::{etcdserverpb as pb, v3electionpb as election};

use crate::auth::client::{AuthClient, FAST_HASHES, PASSWORD};
use crate::auth::requests::*;

/// Number of RPCs in etcd 3.7.1, including those for locks, elections and health.
const METHODS: usize = 52;

type PermissionList = &'static [(Type, &'static str, &'static str)];

const USERS: [(&str, PermissionList); 5] = [
    ("powerless", &[]),
    ("reader", &[(Read, "\0", "\0")]),
    ("writer", &[(Write, "\0", "\0")]),
    ("prefix", &[(Readwrite, "/app/", "/app0")]),
    (
        "partial",
        &[
            (Readwrite, "/app/a", ""),
            (Read, "/app/", "/app/f"),
            (Read, "/app/f", "/app/k"),
        ],
    ),
];

/// Leases with a key under `/app/`, with a key elsewhere, and without keys.
const LEASES: [i64; 3] = [1, 2, 3];

#[derive(Clone, Copy, PartialEq)]
enum CredentialKind {
    SimpleToken,
    Jwt,
    Certificate,
}

#[test]
fn simple_token_authorization_matches_etcd_for_every_rpc() {
    compare_authorization_with_etcd(CredentialKind::SimpleToken);
}

#[test]
fn jwt_authorization_matches_etcd_for_every_rpc() {
    compare_authorization_with_etcd(CredentialKind::Jwt);
}

#[test]
fn certificate_authorization_matches_etcd_for_every_rpc() {
    compare_authorization_with_etcd(CredentialKind::Certificate);
}

fn compare_authorization_with_etcd(credentials: CredentialKind) {
    let methods: BTreeSet<_> = requests_for_every_rpc("")
        .into_iter()
        .map(|it| it.method)
        .collect();
    assert_eq!(methods.len(), METHODS);
    let Some(official) = call_every_rpc_as_every_user(ServerUnderTest::Official371, credentials)
    else {
        return;
    };
    let ours = call_every_rpc_as_every_user(ServerUnderTest::Kvorum, credentials)
        .expect("Kvorum is built");
    let differences: Vec<_> = std::iter::zip(official, ours)
        .filter(|((call, official), (_, ours))| {
            official != ours && !is_intended_difference(call, official, ours)
        })
        .map(|((call, official), (_, ours))| {
            format!("{call}\n  official: {official}\n  ours: {ours}")
        })
        .collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// Whether the two outcomes differ in a way that docs/compatibility.md lists.
fn is_intended_difference(call: &str, official: &str, ours: &str) -> bool {
    call.contains("Election/Observe")
        && official == "ended without a response"
        && ours.starts_with("code 2: etcdserver: ")
}

/// Calls every RPC as every user, and returns each call with its outcome.
fn call_every_rpc_as_every_user(
    subject: ServerUnderTest,
    credentials: CredentialKind,
) -> Option<Vec<(String, String)>> {
    let folder = create_temp_dir();
    let (ca, path) = (TestCa::new(&folder, "ca"), folder.display());
    ca.issue_certificate("server", "server", &["127.0.0.1"]);
    fs::write(folder.join("secret"), "secret").expect("a file");
    let jwt = format!("--auth-token=jwt,sign-method=HS256,ttl=1h,priv-key={path}/secret");
    let flags = [
        FAST_HASHES,
        &format!("--cert-file={path}/server.pem"),
        &format!("--key-file={path}/server.key"),
        &format!("--trusted-ca-file={path}/ca.pem"),
        match credentials {
            CredentialKind::SimpleToken => "--auth-token=simple",
            CredentialKind::Jwt => &jwt,
            CredentialKind::Certificate => "--client-cert-auth",
        },
    ];
    let server = SingleMemberServer::start_with_tls(subject, &flags)?;
    let connect = |name: &str| {
        ca.issue_certificate("client", name, &[]);
        AuthClient::connect_with_certificate(server.port(), &folder, "client")
    };
    // Without --client-cert-auth this certificate must grant nothing.
    let base = connect("root");
    for (name, permissions) in USERS {
        base.add_user(name, permissions);
    }
    let root = base.enable_authentication();
    let mut callers = vec![("invalid token", base.with_token("made.1"))];
    let names = USERS.iter().map(|(name, _)| *name).chain(["root"]);
    if credentials == CredentialKind::Certificate {
        let names = ["", "stranger"].into_iter().chain(names);
        callers.extend(names.map(|name| (name, connect(name))));
    } else {
        callers.push(("", base.clone()));
        callers.extend(names.map(|name| (name, base.login(name))));
    }
    let mut outcomes = Vec::new();
    for (name, client) in callers {
        reset_keys_and_leases(&root);
        for request in requests_for_every_rpc(name) {
            outcomes.push((
                format!("{name:?}: {}", request.description),
                client.call_status(&request),
            ));
        }
    }
    fs::remove_dir_all(&folder).expect("the directory exists");
    Some(outcomes)
}

fn reset_keys_and_leases(root: &AuthClient) {
    root.assert_ok(rpc("KV/DeleteRange", delete_request("\0", "\0", false)));
    for lease in LEASES {
        // Granting the lease again fails if the previous caller was not allowed to revoke it.
        root.call_status(&grant_lease(lease, 3600));
    }
    root.assert_ok(put_with_lease("/app/leased", LEASES[0]));
    root.assert_ok(put_with_lease("/other/leased", LEASES[1]));
    root.assert_ok(put("/app/election/1"));
}

/// Only the last of these requests changes users or members, so tokens stay valid.
fn requests_for_every_rpc(caller: &str) -> Vec<RpcUnderTest> {
    [
        key_requests(),
        lock_and_election_requests(),
        lease_requests(),
        cluster_maintenance_and_health_requests(),
        auth_requests(caller),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn key_requests() -> Vec<RpcUnderTest> {
    let mut all = vec![put(""), range("", ""), watch("", "")];
    let in_txn = |operation| rpc("KV/Txn", txn_with_failure_op(operation));
    for (key, end) in [
        ("/app/a", ""),
        ("/app/b", "/app/j"),
        ("/app/", "/app0"),
        ("/app/a", "\0"),
        ("/other", ""),
    ] {
        let compare = vec![pb::Compare {
            key: bytes(key),
            range_end: bytes(end),
            ..Default::default()
        }];
        let read = range_request(key, end);
        all.extend([
            range(key, end),
            watch(key, end),
            rpc("KV/RangeStream", read.clone()),
            rpc(
                "KV/Txn",
                pb::TxnRequest {
                    compare,
                    ..Default::default()
                },
            ),
            in_txn(Request::RequestRange(read.clone())),
            in_txn(Request::RequestDeleteRange(delete_request(key, end, true))),
            rpc(
                "KV/Range",
                pb::RangeRequest {
                    serializable: true,
                    ..read
                },
            ),
        ]);
    }
    for (key, lease, prev_kv) in [
        ("/app/a", 0, false),
        ("/app/a", 0, true),
        ("/app/a", LEASES[1], false),
        ("/other", 0, false),
    ] {
        let put = put_request(key, lease, prev_kv);
        all.extend([
            in_txn(Request::RequestTxn(txn_with_failure_op(
                Request::RequestPut(put.clone()),
            ))),
            rpc("KV/Put", put),
            rpc("KV/DeleteRange", delete_request(key, "", prev_kv)),
        ]);
    }
    all
}

fn lock_and_election_requests() -> Vec<RpcUnderTest> {
    let lease = LEASES[2];
    let leader = Some(election::LeaderKey {
        name: bytes("/app/x"),
        key: bytes("/app/x/3"),
        rev: 1,
        lease,
    });
    let value = bytes("value");
    vec![
        lock("/app/lock", lease),
        lock("/other/lock", 0),
        rpc("v3lockpb.Lock/Unlock", bytes("/app/lock/3")),
        rpc(
            "v3electionpb.Election/Campaign",
            election::CampaignRequest {
                name: bytes("/app/x"),
                lease,
                value: value.clone(),
            },
        ),
        rpc(
            "v3electionpb.Election/Proclaim",
            election::ProclaimRequest {
                leader: leader.clone(),
                value,
            },
        ),
        rpc(
            "v3electionpb.Election/Resign",
            election::ResignRequest { leader },
        ),
        rpc("v3electionpb.Election/Leader", bytes("/app/election")),
        rpc("v3electionpb.Election/Observe", bytes("/app/election")),
    ]
}

fn lease_requests() -> Vec<RpcUnderTest> {
    let mut all = vec![grant_lease(0, 3600), rpc("Lease/LeaseLeases", ())];
    for id in LEASES.into_iter().chain([404]) {
        all.extend([
            keep_alive(id),
            time_to_live(id, false),
            time_to_live(id, true),
            revoke_lease(id),
        ]);
    }
    all
}

fn cluster_maintenance_and_health_requests() -> Vec<RpcUnderTest> {
    // The URL that the member advertises, so it cannot be added again.
    let peer_ur_ls = vec!["http://localhost:2380".to_owned()];
    let disarm = pb::AlarmRequest {
        action: 2,
        member_id: 1,
        alarm: 1,
    };
    let mut all = vec![
        rpc(
            "KV/Compact",
            pb::CompactionRequest {
                revision: 2,
                physical: false,
            },
        ),
        rpc(
            "Cluster/MemberAdd",
            pb::MemberAddRequest {
                peer_ur_ls: peer_ur_ls.clone(),
                is_learner: true,
            },
        ),
        rpc(
            "Cluster/MemberUpdate",
            pb::MemberUpdateRequest { id: 1, peer_ur_ls },
        ),
        rpc("Cluster/MemberRemove", pb::MemberRemoveRequest { id: 1 }),
        rpc("Cluster/MemberPromote", pb::MemberPromoteRequest { id: 1 }),
        rpc("Cluster/MemberList", ()),
        rpc("Maintenance/Alarm", disarm),
    ];
    let maintenance = [
        "Alarm",
        "Status",
        "Defragment",
        "Hash",
        "HashKV",
        "Snapshot",
        "MoveLeader",
        "Downgrade",
    ];
    all.extend(maintenance.map(|method| rpc(&format!("Maintenance/{method}"), ())));
    all.extend(
        ["Check", "List", "Watch"].map(|it| rpc(&format!("grpc.health.v1.Health/{it}"), ())),
    );
    all
}

fn auth_requests(caller: &str) -> Vec<RpcUnderTest> {
    let mut all = vec![
        login("reader", PASSWORD),
        add_user("reader", Some(PASSWORD)),
        change_password("unknown", PASSWORD, ""),
        grant_role("reader", "unknown"),
        revoke_role("root", "root"),
        grant_permission("unknown", Read, "k", ""),
        revoke_permission("reader", "k", ""),
        auth_rpc_with_name("UserGet", caller),
        auth_rpc_with_name("RoleGet", caller),
    ];
    all.extend(
        ["UserGet", "RoleGet", "UserDelete", "RoleAdd", "RoleDelete"]
            .map(|it| auth_rpc_with_name(it, "root")),
    );
    all.extend(
        [
            "UserList",
            "RoleList",
            "AuthStatus",
            "AuthEnable",
            "AuthDisable",
        ]
        .map(|it| auth_rpc_with_name(it, "")),
    );
    all
}
