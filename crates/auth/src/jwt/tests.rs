use std::fs;
use std::time::Duration;

use aws_lc_rs::hmac;
use tempfile::NamedTempFile;

use super::*;

const ANN: &str = r#""username":"ann","revision":3"#;

fn hs256_tokens_with_secret(secret: &str) -> (JwtIssuerAndVerifier, NamedTempFile) {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, secret).unwrap();
    let options = JwtOptions {
        method: "HS256".to_owned(),
        private_key: Some(file.path().to_owned()),
        public_key: None,
        ttl: Duration::from_secs(100),
    };
    (JwtIssuerAndVerifier::open(options).unwrap(), file)
}

fn unix_time(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds)
}

fn build_signed_jwt(secret: &str, algorithm: &str, claims: &str) -> Vec<u8> {
    let parts = [
        format!(r#"{{"alg":"{algorithm}"}}"#),
        format!("{{{claims}}}"),
    ];
    let message = parts.map(|part| BASE64.encode(part)).join(".");
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let signature = BASE64.encode(hmac::sign(&key, message.as_bytes()));
    format!("{message}.{signature}").into_bytes()
}

#[test]
fn jwt_requires_valid_key_algorithm_claims_and_time() {
    let (tokens, _file) = hs256_tokens_with_secret("key");
    for (secret, algorithm, claims, is_valid) in [
        ("key", "HS256", ANN, true),
        ("other", "HS256", ANN, false),
        ("key", "none", ANN, false),
        ("key", "HS256", r#""username":"ann""#, false),
        ("key", "HS256", r#""revision":3"#, false),
        ("key", "HS256", &format!(r#"{ANN},"nbf":50,"exp":51"#), true),
        ("key", "HS256", &format!(r#"{ANN},"exp":50"#), false),
        ("key", "HS256", &format!(r#"{ANN},"nbf":51"#), false),
    ] {
        let user = tokens.verify_token(&build_signed_jwt(secret, algorithm, claims), unix_time(50));
        let expected = is_valid.then(|| CallUser::logged_in("ann".into(), 3, None));
        assert_eq!(user, expected, "{secret} {algorithm} {claims}");
    }
}

#[test]
fn cached_jwt_expires_on_time() {
    let (tokens, _file) = hs256_tokens_with_secret("key");
    let token = tokens.issue("ann", b"hash", 3, unix_time(0)).unwrap();
    assert!(
        tokens
            .verify_token(token.as_bytes(), unix_time(99))
            .is_some()
    );
    assert!(
        tokens
            .verify_token(token.as_bytes(), unix_time(100))
            .is_none()
    );
}

#[test]
fn replaced_jwt_key_verifies_for_one_more_ttl() {
    let (tokens, file) = hs256_tokens_with_secret("old");
    let is_valid = |secret, time| {
        tokens
            .verify_token(&build_signed_jwt(secret, "HS256", ANN), unix_time(time))
            .is_some()
    };
    fs::write(&file, "").unwrap();
    assert!(!is_valid("", 0) && is_valid("old", 500));
    fs::write(&file, "new").unwrap();
    assert!(is_valid("new", 1000) && is_valid("old", 1099));
    assert!(is_valid("new", 1105) && !is_valid("old", 1105));
}
