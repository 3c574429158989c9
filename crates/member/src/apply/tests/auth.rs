//! Tests permission checks while entries are applied. End-to-end tests compare the rules themselves with
//! official etcd.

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

fn fixture_with_auth_enabled() -> ApplyFixture {
    let mut fixture = ApplyFixture::new();
    fixture.apply_ok(add_user("root", ""));
    fixture.apply_ok(add_user("ann", ""));
    let (user, role) = ("root".to_owned(), "root".to_owned());
    fixture.apply_ok(Payload::AuthUserGrantRole(AuthUserGrantRoleRequest {
        user,
        role,
    }));
    fixture.apply_ok(Payload::AuthEnable(AuthEnableRequest {}));
    fixture.effects.clear();
    fixture
}

fn apply_error_as_user(
    fixture: &mut ApplyFixture,
    name: &str,
    revision: u64,
    payload: Payload,
) -> Option<RequestError> {
    let request = InternalRaftRequest {
        header: Some(Principal { name, revision }.to_header(FIRST_REQUEST_ID)),
        id: 0,
        payload: Some(payload),
    };
    fixture
        .apply_entry(EntryType::EntryNormal, request.encode_to_vec())
        .unwrap()
        .err()
}

#[test]
fn apply_checks_permissions_of_user_in_entry_header() {
    let mut fixture = fixture_with_auth_enabled();
    for (name, revision, error) in [
        ("", 0, Some(RequestError::UserEmpty)),
        ("root", 3, Some(RequestError::AuthOldRevision)),
        ("ann", 4, Some(RequestError::PermissionDenied)),
        ("stranger", 4, Some(RequestError::PermissionDenied)),
        ("root", 4, None),
    ] {
        assert_eq!(
            apply_error_as_user(&mut fixture, name, revision, Payload::Put(put("k", "v"))),
            error
        );
        assert_eq!(fixture.value("k").is_some(), error.is_none());
    }
}

#[test]
fn plaintext_password_in_old_entry_hashes_deterministically() {
    let [one, other] = [ApplyFixture::new(), ApplyFixture::new()].map(|mut fixture| {
        fixture.apply_ok(add_user("ann", "secret"));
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
fn auth_tokens_are_revoked_before_view_is_published() {
    let mut fixture = fixture_with_auth_enabled();
    let delete = Payload::AuthUserDelete(AuthUserDeleteRequest {
        name: "ann".to_owned(),
    });
    assert_eq!(apply_error_as_user(&mut fixture, "root", 4, delete), None);
    assert!(matches!(
        fixture.effects[..],
        [
            ApplyEffect::Tokens(TokenChange::RevokeUser(_)),
            ApplyEffect::Published(_),
            ..
        ]
    ));

    let mut behind = fixture_with_auth_enabled();
    behind.input_and_take_reply(ApplyInput::InstallSnapshot(Box::new(fixture.apply)));
    assert!(matches!(
        behind.effects[..],
        [
            ApplyEffect::Tokens(TokenChange::RevokeAll),
            ApplyEffect::Published(_),
            ..
        ]
    ));
}

#[test]
fn login_without_a_secret_issues_no_token() {
    let mut fixture = fixture_with_auth_enabled();
    for (secret, tokens) in [("", 0), ("abc", 1)] {
        fixture.apply_ok(Payload::Authenticate(InternalAuthenticateRequest {
            name: "ann".to_owned(),
            simple_token: secret.to_owned(),
            password: String::new(),
        }));
        assert_eq!(fixture.take_effects().len(), tokens);
    }
}

#[test]
fn entry_digest_detects_diverging_user_changes() {
    let [made, refused] = ["bob", "ann"].map(|existing| {
        let mut fixture = ApplyFixture::new();
        fixture.apply_ok(add_user(existing, ""));
        fixture.apply_request(add_user("ann", ""));
        let last = EntrySpan::single(fixture.apply.applied_index());
        fixture
            .apply
            .digest_history()
            .digest_of_retained_entries(last)
            .unwrap()
            .sums
    });
    assert_eq!(made.log, refused.log);
    assert_ne!(made.state, refused.state);
}
