use std::fs;
use std::time::Duration;

use aws_lc_rs::hmac;
use tempfile::NamedTempFile;

use super::*;

const ANN: &str = r#""username":"ann","revision":3"#;

fn open(secret: &str) -> (JwtTokens, NamedTempFile) {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, secret).unwrap();
    let options = JwtOptions {
        method: "HS256".to_owned(),
        private_key: Some(file.path().to_owned()),
        public_key: None,
        ttl: Duration::from_secs(100),
    };
    (JwtTokens::open(options).unwrap(), file)
}

fn at(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds)
}

fn sign(secret: &str, algorithm: &str, claims: &str) -> Vec<u8> {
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
fn jwt_needs_the_right_key_method_claims_and_time() {
    let (tokens, _file) = open("key");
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
        let user = tokens.user(&sign(secret, algorithm, claims), at(50));
        let expected = is_valid.then(|| CallUser::new("ann".into(), 3));
        assert_eq!(user, expected, "{secret} {algorithm} {claims}");
    }
}

#[test]
fn cached_jwt_expires_on_time() {
    let (tokens, _file) = open("key");
    let token = tokens.issue("ann", 3, at(0)).unwrap();
    assert!(tokens.user(token.as_bytes(), at(99)).is_some());
    assert!(tokens.user(token.as_bytes(), at(100)).is_none());
}

#[test]
fn replaced_jwt_key_verifies_for_one_more_ttl() {
    let (tokens, file) = open("old");
    let is_valid = |secret, time| tokens.user(&sign(secret, "HS256", ANN), at(time)).is_some();
    fs::write(&file, "").unwrap();
    assert!(!is_valid("", 0) && is_valid("old", 500));
    fs::write(&file, "new").unwrap();
    assert!(is_valid("new", 1000) && is_valid("old", 1099));
    assert!(is_valid("new", 1105) && !is_valid("old", 1105));
}
