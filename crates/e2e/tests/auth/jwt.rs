//! JSON Web Tokens.

use std::fs;
use std::path::PathBuf;

use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::peers::Subject;
use kvorum_e2e::server::{Server, new_folder};
use kvorum_e2e::{http, on_each_server};
use kvorum_proto::etcdserverpb::RangeResponse;
use rcgen::KeyPair;

use crate::client::{self, Client, INVALID_TOKEN, PASSWORD};
use crate::requests::*;

on_each_server!(
    jwt_is_outdated_by_any_change_to_users,
    unusable_token_options_stop_the_start
);

const OLD_REVISION: &str = "code 3: etcdserver: revision of auth store is old";
/// Official servers wait for an election timeout before they serve.
const QUICK_START: [&str; 2] = ["--heartbeat-interval=10", "--election-timeout=100"];

/// A folder with the files `priv-key` and `pub-key`.
struct Keys {
    method: &'static str,
    folder: PathBuf,
}

impl Keys {
    fn new(method: &'static str) -> Self {
        let keys = Self {
            method,
            folder: new_folder(),
        };
        keys.replace(&keys.generate(), &["priv-key", "pub-key"]);
        keys
    }

    fn generate(&self) -> KeyPair {
        let algorithm = match self.method {
            "ES256" => &rcgen::PKCS_ECDSA_P256_SHA256,
            "ES384" => &rcgen::PKCS_ECDSA_P384_SHA384,
            "ES512" => &rcgen::PKCS_ECDSA_P521_SHA512,
            rsa if rsa.starts_with(['R', 'P']) => &rcgen::PKCS_RSA_SHA256,
            _ => &rcgen::PKCS_ED25519,
        };
        KeyPair::generate_for(algorithm).expect("a key")
    }

    fn replace(&self, pair: &KeyPair, files: &[&str]) {
        for file in files {
            let pem = if *file == "pub-key" {
                pair.public_key_pem()
            } else {
                pair.serialize_pem()
            };
            fs::write(self.folder.join(file), pem).expect("a file");
        }
    }

    fn flag(&self, files: &[&str]) -> String {
        let files = files
            .iter()
            .map(|file| format!(",{file}={}", self.folder.join(file).display()));
        format!(
            "--auth-token=jwt,ttl=1h,sign-method={}{}",
            self.method,
            files.collect::<String>()
        )
    }

    fn start(&self, subject: Subject, files: &[&str]) -> Option<(Server, Client)> {
        client::start(
            subject,
            &[&self.flag(files), QUICK_START[0], QUICK_START[1]],
        )
    }

    /// Starts our server with only the public key.
    fn start_verifier(&self) -> (Server, Client) {
        let server = Server::start(Subject::Kvorum, &[&self.flag(&["pub-key"])]).expect("Kvorum is built");
        let client = Client::connect(server.port());
        client.add_user("root", &[]);
        client.must(rpc("Auth/AuthEnable", ()));
        (server, client)
    }
}

impl Drop for Keys {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
    }
}

#[test]
fn jwts_of_every_signing_method_are_exchanged_with_etcd() {
    let methods = "RS256 RS384 RS512 PS256 PS384 PS512 ES256 ES384 ES512 HS256 HS384 HS512 EdDSA";
    for (number, method) in methods.split(' ').enumerate() {
        let keys = Keys::new(method);
        let files = &["priv-key", "pub-key"][..2 - number % 2];
        let Some((_official, theirs)) = keys.start(Subject::Official371, files) else {
            return;
        };
        let (_server, ours) = keys.start(Subject::Kvorum, files).expect("Kvorum is built");
        ours.with_token(&theirs.token).must(put(method));
        theirs.with_token(&ours.token).must(put(method));
        // A new auth revision changes the claims, so the old signature must not verify.
        ours.must(named("RoleAdd", "red"));
        let newer = ours.login("root").token;
        let [old, new] = [&ours.token, &newer].map(|token| token.rsplit_once('.').expect("a JWT"));
        let forged = ours.with_token(&format!("{}.{}", new.0, old.1));
        assert_eq!(forged.outcome(&put("key")), INVALID_TOKEN, "{method}");
    }
}

fn jwt_is_outdated_by_any_change_to_users(subject: Subject) {
    let keys = Keys::new("HS256");
    let Some((_server, root)) = keys.start(subject, &["priv-key"]) else {
        return;
    };
    root.must(named("RoleAdd", "red"));
    for request in [
        put("key"),
        range("key", ""),
        watch("key", ""),
        lock("name", 0),
    ] {
        let outcome = root.outcome(&request);
        assert!(
            outcome.ends_with("revision of auth store is old"),
            "{outcome}"
        );
    }
    root.must(named("UserList", ""));
    let (_behind, client) = keys
        .start(subject, &["priv-key"])
        .expect("the binary is installed");
    let from_the_future = client.with_token(&root.login("root").token);
    assert_eq!(from_the_future.outcome(&range("key", "")), OLD_REVISION);
    from_the_future.must(put("key"));
}

fn unusable_token_options_stop_the_start(subject: Subject) {
    let keys = Keys::new("ES256");
    keys.replace(&keys.generate(), &["pub-key"]);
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
        (&keys.flag(&[]), "auth: missing key data"),
        (
            &keys.flag(&["priv-key", "pub-key"]),
            "auth: public and private keys don't match",
        ),
    ] {
        let Some(mut server) = Server::prepare(subject, &[flag]) else {
            return;
        };
        server.launch();
        assert!(server.logs(error, LIMIT), "{flag}");
        assert_eq!(server.wait_exit().0.code(), Some(1), "{flag}");
    }
}

#[test]
fn member_with_only_a_public_key_is_healthy_and_expires_leases() {
    let keys = Keys::new("ES256");
    let (_issuer, issued) = keys.start(Subject::Kvorum, &["priv-key"]).expect("Kvorum is built");
    let (server, client) = keys.start_verifier();
    let refusal = client.outcome(&login("root", PASSWORD));
    assert_eq!(
        refusal,
        "code 2: auth: token signing attempted with verify-only key"
    );
    assert_eq!(
        http::get(server.port(), "/readyz").expect("an HTTP response").status,
        200
    );
    let root = client.with_token(&issued.token);
    root.must(grant_lease(1, 4));
    root.must(put_with_lease("key", 1));
    server.wait("expiry", || {
        (root.ask::<RangeResponse>(range("key", "")).count == 0).then_some(())
    });
}

#[test]
fn jwt_keys_are_replaced_without_a_failed_request() {
    let keys = Keys::new("ES256");
    let (server, old) = keys
        .start(Subject::Kvorum, &["priv-key", "pub-key"])
        .expect("Kvorum is built");
    let pair = keys.generate();
    keys.replace(&pair, &["priv-key"]);
    assert!(server.logs("cannot load changed JWT keys", LIMIT));
    old.login("root").must(put("halfway"));
    keys.replace(&pair, &["pub-key"]);
    assert!(server.logs("loaded changed JWT keys", LIMIT));
    let new = old.login("root");
    old.must(put("old"));
    new.must(put("new"));
    let (_verifier, knows_only_new) = keys.start_verifier();
    knows_only_new.with_token(&new.token).must(put("new"));
    assert_eq!(
        knows_only_new.with_token(&old.token).outcome(&put("old")),
        INVALID_TOKEN
    );
}
