//! Tests that watchers and lock waiters are canceled when their user loses the permission or the password.

use kvorum_e2e::grpc::RawGrpcStream;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::authpb::permission::Type::{Read, Readwrite, Write};
use kvorum_proto::etcdserverpb::{RangeResponse, WatchResponse};

use crate::auth::client::{self, AuthClient, WATCH_DENIED, next_response};
use crate::auth::requests::*;

/// Returns the watch ID and a summary of the next response.
fn next_watch_summary(stream: &mut RawGrpcStream) -> String {
    let message: WatchResponse = next_response(stream).expect("the stream stays open");
    let content = match message.events.len() {
        0 if message.canceled => &message.cancel_reason,
        0 => "created",
        _ => "event",
    };
    format!("{} {content}", message.watch_id)
}

#[test]
fn watcher_is_canceled_before_first_forbidden_event() {
    let (_server, root) =
        client::start_with_auth(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    for (user, loss, keeps_other_key) in [
        ("ann", revoke_permission("ann", "b", "c"), true),
        ("bob", grant_permission("bob", Write, "b", "c"), true),
        ("cat", revoke_role("cat", "cat"), false),
        ("dan", auth_rpc_with_name("RoleDelete", "dan"), false),
        ("eve", auth_rpc_with_name("UserDelete", "eve"), false),
    ] {
        root.add_user(
            user,
            &[(Read, "a", "b"), (Read, "b", "c"), (Read, "other", "")],
        );
        let mut stream = root.login(user).start_call(&watch("a", "c"));
        stream.send(&watch_request("other", "")).expect("sent");
        assert_eq!(next_watch_summary(&mut stream), "0 created");
        assert_eq!(next_watch_summary(&mut stream), "1 created");
        root.assert_ok(put("a"));
        assert_eq!(next_watch_summary(&mut stream), "0 event");
        root.assert_ok(loss);
        root.assert_ok(put("a"));
        root.assert_ok(put("other"));
        assert_eq!(next_watch_summary(&mut stream), format!("0 {WATCH_DENIED}"));
        let other = if keeps_other_key {
            "event"
        } else {
            WATCH_DENIED
        };
        assert_eq!(next_watch_summary(&mut stream), format!("1 {other}"));
    }
}

#[test]
fn streams_and_jwts_end_with_their_password() {
    let folder = kvorum_e2e::server::create_temp_dir();
    let key = folder.join("jwt.key");
    std::fs::write(&key, [b'k'; 32]).expect("a writable folder");
    let jwt = format!(
        "--auth-token=jwt,sign-method=HS256,priv-key={}",
        key.display()
    );
    for flags in [&[][..], &[&*jwt]] {
        let (_server, root) =
            client::start_with_auth(ServerUnderTest::Kvorum, flags).expect("Kvorum is built");
        for user in ["ann", "bob"] {
            root.add_user(user, &[(Readwrite, "a", "b")]);
        }
        let (ann, bob) = (root.login("ann"), root.login("bob"));
        let [mut leaked, mut other] = [&ann, &bob].map(|it| it.start_call(&watch("a", "")));
        assert_eq!(next_watch_summary(&mut leaked), "0 created");
        assert_eq!(next_watch_summary(&mut other), "0 created");
        bob.assert_ok(grant_lease(1, 3600));
        bob.assert_ok(grant_lease(2, 3600));
        bob.assert_ok(lock("a", 1));
        let mut queue = bob.start_call(&watch("a/", "a0"));
        assert_eq!(next_watch_summary(&mut queue), "0 created");
        let mut waiter = ann.start_call(&lock("a", 2));
        assert_eq!(next_watch_summary(&mut queue), "0 event");

        root.assert_ok(change_password("ann", "other", ""));
        root.login("root").assert_ok(put("a"));
        assert_eq!(
            next_response::<WatchResponse>(&mut leaked),
            Err("code 14: etcdserver: the password of the user has changed".to_owned())
        );
        assert_eq!(
            next_response::<()>(&mut waiter),
            Err("code 2: etcdserver: invalid auth token".to_owned())
        );
        assert_eq!(next_watch_summary(&mut other), "0 event");
        // This call is not about keys, so the auth revision in a JWT does not count for it.
        let status = rpc("Maintenance/Status", ());
        assert_ne!(ann.call_status(&status), client::OK);
        assert_eq!(bob.call_status(&status), client::OK);
    }
    std::fs::remove_dir_all(folder).expect("a removable folder");
}

#[test]
fn anonymous_watcher_is_canceled_when_authentication_is_enabled() {
    let server = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    let client = AuthClient::connect(server.port());
    let mut stream = client.start_call(&watch("a", ""));
    assert_eq!(next_watch_summary(&mut stream), "0 created");
    client.enable_authentication();
    assert!(next_watch_summary(&mut stream).ends_with("etcdserver: user name is empty"));
}

#[test]
fn each_lock_waiter_is_authorized_with_its_own_permissions() {
    let (server, root) =
        client::start_with_auth(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    let await_keys = |count| {
        let stored = || {
            root.expect_response::<RangeResponse>(range("\0", "\0"))
                .count
        };
        server.poll_until("expected number of keys", || {
            (stored() == count).then_some(())
        });
    };
    root.assert_ok(grant_lease(1, 3600));
    let [mut ann, mut bob] = [("ann", 2), ("bob", 3)].map(|(user, lease)| {
        root.add_user(
            user,
            &[(Readwrite, &format!("{user}/"), &format!("{user}0"))],
        );
        root.assert_ok(lock(user, 1));
        root.assert_ok(grant_lease(lease, 3600));
        root.login(user).start_call(&lock(user, lease))
    });
    await_keys(4);
    root.assert_ok(revoke_role("ann", "ann"));
    assert_eq!(
        next_response::<()>(&mut ann),
        Err("code 2: etcdserver: permission denied".to_owned())
    );
    // The rejected waiter's key must not block the queue.
    await_keys(3);
    root.assert_ok(revoke_lease(1));
    assert_eq!(next_response(&mut bob), Ok(()));
}
