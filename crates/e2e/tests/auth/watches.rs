//! Watchers and lock waiters last exactly as long as their permissions.

use kvorum_e2e::grpc::Stream;
use kvorum_e2e::peers::Subject;
use kvorum_e2e::server::Server;
use kvorum_proto::authpb::permission::Type::{Read, Readwrite, Write};
use kvorum_proto::etcdserverpb::{RangeResponse, WatchResponse};

use crate::client::{self, Client, PASSWORD, WATCH_DENIED, next};
use crate::requests::*;

/// Returns the watch ID and a summary of the next response.
fn next_message(stream: &mut Stream) -> String {
    let message: WatchResponse = next(stream).expect("the stream stays open");
    let content = match message.events.len() {
        0 if message.canceled => &message.cancel_reason,
        0 => "created",
        _ => "event",
    };
    format!("{} {content}", message.watch_id)
}

#[test]
fn watcher_is_canceled_before_the_first_event_that_it_may_not_see() {
    let (_server, root) = client::start(Subject::Kvorum, &[]).expect("Kvorum is built");
    for (user, loss, keeps_other_key) in [
        ("ann", revoke("ann", "b", "c"), true),
        ("bob", grant("bob", Write, "b", "c"), true),
        ("cat", revoke_role("cat", "cat"), false),
        ("dan", named("RoleDelete", "dan"), false),
        ("eve", named("UserDelete", "eve"), false),
    ] {
        root.add_user(
            user,
            &[(Read, "a", "b"), (Read, "b", "c"), (Read, "other", "")],
        );
        let mut stream = root.login(user).begin(&watch("a", "c"));
        stream.send(&watch_request("other", "")).expect("sent");
        assert_eq!(next_message(&mut stream), "0 created");
        assert_eq!(next_message(&mut stream), "1 created");
        // Invalidates the token, but not the permission.
        root.must(change_password(user, PASSWORD, ""));
        root.must(put("a"));
        assert_eq!(next_message(&mut stream), "0 event");
        root.must(loss);
        root.must(put("a"));
        root.must(put("other"));
        assert_eq!(next_message(&mut stream), format!("0 {WATCH_DENIED}"));
        let other = if keeps_other_key {
            "event"
        } else {
            WATCH_DENIED
        };
        assert_eq!(next_message(&mut stream), format!("1 {other}"));
    }
}

#[test]
fn anonymous_watcher_is_canceled_when_authentication_is_enabled() {
    let server = Server::start(Subject::Kvorum, &[]).expect("Kvorum is built");
    let client = Client::connect(server.port());
    let mut stream = client.begin(&watch("a", ""));
    assert_eq!(next_message(&mut stream), "0 created");
    client.enable_authentication();
    assert!(next_message(&mut stream).ends_with("etcdserver: user name is empty"));
}

#[test]
fn each_lock_waiter_has_its_own_permissions() {
    let (server, root) = client::start(Subject::Kvorum, &[]).expect("Kvorum is built");
    let await_keys = |count| {
        let stored = || root.ask::<RangeResponse>(range("\0", "\0")).count;
        server.wait("expected number of keys", || {
            (stored() == count).then_some(())
        });
    };
    root.must(grant_lease(1, 3600));
    let [mut ann, mut bob] = [("ann", 2), ("bob", 3)].map(|(user, lease)| {
        root.add_user(
            user,
            &[(Readwrite, &format!("{user}/"), &format!("{user}0"))],
        );
        root.must(lock(user, 1));
        root.must(grant_lease(lease, 3600));
        root.login(user).begin(&lock(user, lease))
    });
    await_keys(4);
    root.must(revoke_role("ann", "ann"));
    assert_eq!(
        next::<()>(&mut ann),
        Err("code 2: etcdserver: permission denied".to_owned())
    );
    // Her key must not block the queue.
    await_keys(3);
    root.must(revoke_lease(1));
    assert_eq!(next(&mut bob), Ok(()));
}
