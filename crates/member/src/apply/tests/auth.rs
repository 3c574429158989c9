//! Authentication at apply. End-to-end tests compare the rules themselves with official etcd.

use kvorum_proto::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
    InternalAuthenticateRequest,
};

use super::*;
use crate::auth::{Principal, TokenChange, password};
use crate::divergence::EntrySpan;

fn add_user(name: &str, plaintext: &str) -> Payload {
    Payload::AuthUserAdd(AuthUserAddRequest {
        name: name.to_owned(),
        password: plaintext.to_owned(),
        ..AuthUserAddRequest::default()
    })
}

fn with_authentication() -> World {
    let mut fixture = World::new();
    fixture.done(add_user("root", ""));
    fixture.done(add_user("ann", ""));
    let (user, role) = ("root".to_owned(), "root".to_owned());
    fixture.done(Payload::AuthUserGrantRole(AuthUserGrantRoleRequest {
        user,
        role,
    }));
    fixture.done(Payload::AuthEnable(AuthEnableRequest {}));
    fixture.effects.clear();
    fixture
}

fn error_as(
    fixture: &mut World,
    name: &str,
    revision: u64,
    payload: Payload,
) -> Option<RequestError> {
    let request = InternalRaftRequest {
        header: Some(Principal { name, revision }.to_header(FIRST)),
        id: 0,
        payload: Some(payload),
    };
    fixture
        .entry(EntryType::EntryNormal, request.encode_to_vec())
        .unwrap()
        .err()
}

#[test]
fn entries_are_checked_against_the_user_in_their_header() {
    let mut fixture = with_authentication();
    for (name, revision, error) in [
        ("", 0, Some(RequestError::UserEmpty)),
        ("root", 3, Some(RequestError::AuthOldRevision)),
        ("ann", 4, Some(RequestError::PermissionDenied)),
        ("stranger", 4, Some(RequestError::PermissionDenied)),
        ("root", 4, None),
    ] {
        assert_eq!(
            error_as(&mut fixture, name, revision, Payload::Put(put("k", "v"))),
            error
        );
        assert_eq!(fixture.value("k").is_some(), error.is_none());
    }
}

#[test]
fn plaintext_password_of_an_old_entry_gets_the_same_hash_on_every_member() {
    let [one, other] = [World::new(), World::new()].map(|mut fixture| {
        fixture.done(add_user("ann", "secret"));
        fixture
            .apply
            .cluster()
            .auth
            .user("ann")
            .unwrap()
            .password_hash
            .clone()
    });
    assert_eq!(one, other);
    assert!(password::verify(b"secret", &one));
}

#[test]
fn tokens_are_revoked_before_the_view_is_published() {
    let mut fixture = with_authentication();
    let delete = Payload::AuthUserDelete(AuthUserDeleteRequest {
        name: "ann".to_owned(),
    });
    assert_eq!(error_as(&mut fixture, "root", 4, delete), None);
    assert!(matches!(
        fixture.effects[..],
        [
            Effect::Tokens(TokenChange::RevokeUser(_)),
            Effect::Published(_),
            ..
        ]
    ));

    let mut behind = with_authentication();
    behind.input(Input::Install(Box::new(fixture.apply)));
    assert!(matches!(
        behind.effects[..],
        [
            Effect::Tokens(TokenChange::RevokeAll),
            Effect::Published(_),
            ..
        ]
    ));
}

#[test]
fn login_without_a_secret_issues_no_token() {
    let mut fixture = with_authentication();
    for (secret, tokens) in [("", 0), ("abc", 1)] {
        fixture.done(Payload::Authenticate(InternalAuthenticateRequest {
            name: "ann".to_owned(),
            simple_token: secret.to_owned(),
            password: String::new(),
        }));
        assert_eq!(fixture.news().len(), tokens);
    }
}

#[test]
fn entry_digest_shows_a_change_to_users_that_only_one_member_made() {
    let [made, refused] = ["bob", "ann"].map(|existing| {
        let mut fixture = World::new();
        fixture.done(add_user(existing, ""));
        fixture.request(add_user("ann", ""));
        let last = EntrySpan::single(fixture.apply.applied());
        fixture.apply.trail().digest(last).unwrap().sums
    });
    assert_eq!(made.log, refused.log);
    assert_ne!(made.state, refused.state);
}
