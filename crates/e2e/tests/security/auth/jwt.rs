//! Tests for authentication with JSON Web Tokens: signing methods, invalidation and key rotation.

use std::fs;
use std::path::PathBuf;

use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir};
use kvorum_e2e::warnings;
use kvorum_e2e::{http, on_each_server};
use kvorum_proto::etcdserverpb::RangeResponse;
use rcgen::KeyPair;

use crate::auth::client::{self, AuthClient, INVALID_TOKEN, PASSWORD};
use crate::auth::requests::*;

on_each_server!(
    adding_a_role_invalidates_earlier_jwts_for_key_requests,
    invalid_token_options_fail_startup
);

const OLD_REVISION: &str = "code 3: etcdserver: revision of auth store is old";
/// Flags that shorten the election timeout, which official servers wait for before they serve.
const QUICK_START: [&str; 2] = ["--heartbeat-interval=10", "--election-timeout=100"];

/// A temporary folder with the JWT key files `priv-key` and `pub-key`.
struct JwtKeyFiles {
    method: &'static str,
    folder: PathBuf,
}

impl JwtKeyFiles {
    fn new(method: &'static str) -> Self {
        let keys = Self {
            method,
            folder: create_temp_dir(),
        };
        keys.write_key_files(&keys.generate_key_pair(), &["priv-key", "pub-key"]);
        keys
    }

    fn generate_key_pair(&self) -> KeyPair {
        let algorithm = match self.method {
            "ES256" => &rcgen::PKCS_ECDSA_P256_SHA256,
            "ES384" => &rcgen::PKCS_ECDSA_P384_SHA384,
            "ES512" => &rcgen::PKCS_ECDSA_P521_SHA512,
            rsa if rsa.starts_with(['R', 'P']) => &rcgen::PKCS_RSA_SHA256,
            _ => &rcgen::PKCS_ED25519,
        };
        KeyPair::generate_for(algorithm).expect("a key")
    }

    fn write_key_files(&self, pair: &KeyPair, files: &[&str]) {
        for file in files {
            let pem = if *file == "pub-key" {
                pair.public_key_pem()
            } else {
                pair.serialize_pem()
            };
            fs::write(self.folder.join(file), pem).expect("a file");
        }
    }

    fn auth_token_flag(&self, files: &[&str]) -> String {
        let files = files
            .iter()
            .map(|file| format!(",{file}={}", self.folder.join(file).display()));
        format!(
            "--auth-token=jwt,ttl=1h,sign-method={}{}",
            self.method,
            files.collect::<String>()
        )
    }

    fn start_server(
        &self,
        subject: ServerUnderTest,
        files: &[&str],
    ) -> Option<(SingleMemberServer, AuthClient)> {
        client::start_with_auth(
            subject,
            &[&self.auth_token_flag(files), QUICK_START[0], QUICK_START[1]],
        )
    }

    /// Starts Kvorum with only the public JWT key, so that it can verify tokens but not sign them.
    fn start_verifier(&self) -> (SingleMemberServer, AuthClient) {
        let server = SingleMemberServer::start(
            ServerUnderTest::Kvorum,
            &[&self.auth_token_flag(&["pub-key"])],
        )
        .expect("Kvorum is built");
        let client = AuthClient::connect(server.port());
        client.add_user("root", &[]);
        client.assert_ok(rpc("Auth/AuthEnable", ()));
        (server, client)
    }
}

impl Drop for JwtKeyFiles {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
    }
}

#[test]
fn jwts_of_every_signing_method_interoperate_with_etcd() {
    let methods = "RS256 RS384 RS512 PS256 PS384 PS512 ES256 ES384 ES512 HS256 HS384 HS512 EdDSA";
    for (number, method) in methods.split(' ').enumerate() {
        let keys = JwtKeyFiles::new(method);
        let files = &["priv-key", "pub-key"][..2 - number % 2];
        let Some((_official, theirs)) = keys.start_server(ServerUnderTest::Official371, files)
        else {
            return;
        };
        let (_server, ours) = keys
            .start_server(ServerUnderTest::Kvorum, files)
            .expect("Kvorum is built");
        ours.with_token(&theirs.token).assert_ok(put(method));
        theirs.with_token(&ours.token).assert_ok(put(method));
        // A new auth revision changes the claims, so the old signature must not verify.
        ours.assert_ok(auth_rpc_with_name("RoleAdd", "red"));
        let newer = ours.login("root").token;
        let [old, new] = [&ours.token, &newer].map(|token| token.rsplit_once('.').expect("a JWT"));
        let forged = ours.with_token(&format!("{}.{}", new.0, old.1));
        assert_eq!(forged.call_status(&put("key")), INVALID_TOKEN, "{method}");
    }
}

fn adding_a_role_invalidates_earlier_jwts_for_key_requests(subject: ServerUnderTest) {
    let keys = JwtKeyFiles::new("HS256");
    let Some((_server, root)) = keys.start_server(subject, &["priv-key"]) else {
        return;
    };
    root.assert_ok(auth_rpc_with_name("RoleAdd", "red"));
    for request in [
        put("key"),
        range("key", ""),
        watch("key", ""),
        lock("name", 0),
    ] {
        let outcome = root.call_status(&request);
        assert!(
            outcome.ends_with("revision of auth store is old"),
            "{outcome}"
        );
    }
    root.assert_ok(auth_rpc_with_name("UserList", ""));
    let (_behind, client) = keys
        .start_server(subject, &["priv-key"])
        .expect("the binary is installed");
    let from_the_future = client.with_token(&root.login("root").token);
    assert_eq!(from_the_future.call_status(&range("key", "")), OLD_REVISION);
    from_the_future.assert_ok(put("key"));
}

fn invalid_token_options_fail_startup(subject: ServerUnderTest) {
    let keys = JwtKeyFiles::new("ES256");
    keys.write_key_files(&keys.generate_key_pair(), &["pub-key"]);
    let invalid = "auth: invalid auth options";
    for (flag, error) in [
        ("--auth-token=fancy", invalid),
        ("--auth-token=jwt", invalid),
        ("--auth-token=jwt,sign-method", invalid),
        (
            "--auth-token=jwt,sign-method=HS256,sign-method=HS256",
            invalid,
        ),
        ("--auth-token=jwt,sign-method=HS256,ttl=soon", invalid),
        (
            "--auth-token=jwt,sign-method=HS256,priv-key=absent",
            invalid,
        ),
        (
            "--auth-token=jwt,sign-method=none",
            "unsupported signing method",
        ),
        (&keys.auth_token_flag(&[]), "auth: missing key data"),
        (
            &keys.auth_token_flag(&["priv-key", "pub-key"]),
            "auth: public and private keys don't match",
        ),
    ] {
        let Some(mut server) = SingleMemberServer::new_unstarted(subject, &[flag]) else {
            return;
        };
        server.launch();
        assert!(server.wait_for_log_line(error, LIMIT), "{flag}");
        assert_eq!(server.wait_exit().0.code(), Some(1), "{flag}");
    }
}

#[test]
fn empty_jwt_key_file_is_named_in_the_error() {
    let flag = "--auth-token=jwt,sign-method=RS256,pub-key=/dev/null";
    let mut server = SingleMemberServer::new_unstarted(ServerUnderTest::Kvorum, &[flag])
        .expect("Kvorum is built");
    server.launch();
    assert!(server.wait_for_log_line("JWT key file /dev/null is empty", LIMIT));
    assert_eq!(server.wait_exit().0.code(), Some(1));
}

#[test]
fn health_and_lease_expiry_work_without_jwt_signing_key() {
    let keys = JwtKeyFiles::new("ES256");
    let (_issuer, issued) = keys
        .start_server(ServerUnderTest::Kvorum, &["priv-key"])
        .expect("Kvorum is built");
    let (server, client) = keys.start_verifier();
    let refusal = client.call_status(&login("root", PASSWORD));
    assert_eq!(
        refusal,
        "code 2: auth: token signing attempted with verify-only key"
    );
    assert_eq!(
        http::get(server.port(), "/readyz")
            .expect("an HTTP response")
            .status,
        200
    );
    let root = client.with_token(&issued.token);
    root.assert_ok(grant_lease(1, 4));
    root.assert_ok(put_with_lease("key", 1));
    server.poll_until("expiry", || {
        (root
            .expect_response::<RangeResponse>(range("key", ""))
            .count
            == 0)
            .then_some(())
    });
}

#[test]
fn jwt_key_rotation_fails_no_requests() {
    warnings::allow(&["cannot load changed JWT keys"]);
    let keys = JwtKeyFiles::new("ES256");
    let (server, old) = keys
        .start_server(ServerUnderTest::Kvorum, &["priv-key", "pub-key"])
        .expect("Kvorum is built");
    let pair = keys.generate_key_pair();
    keys.write_key_files(&pair, &["priv-key"]);
    assert!(server.wait_for_log_line("cannot load changed JWT keys", LIMIT));
    old.login("root").assert_ok(put("halfway"));
    keys.write_key_files(&pair, &["pub-key"]);
    assert!(server.wait_for_log_line("reloaded the JWT keys", LIMIT));
    let new = old.login("root");
    old.assert_ok(put("old"));
    new.assert_ok(put("new"));
    let (_verifier, knows_only_new) = keys.start_verifier();
    knows_only_new.with_token(&new.token).assert_ok(put("new"));
    assert_eq!(
        knows_only_new
            .with_token(&old.token)
            .call_status(&put("old")),
        INVALID_TOKEN
    );
}
