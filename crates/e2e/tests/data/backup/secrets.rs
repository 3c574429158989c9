//! The backup has no secret that lets its reader log in.

use std::process::Command;

use kvorum_e2e::http;
use kvorum_e2e::peers::third_party_file;

use super::setup::start_single_member;

/// The log objects had the token of every login, and whoever could read them could act as root.
#[test]
fn token_of_a_login_is_not_in_the_backup() {
    let zstd = third_party_file("age", "unpacked/usr/bin/zstd");
    let Some((zstd, mut site)) = zstd.zip(start_single_member(&["--bcrypt-cost=4"])) else {
        return;
    };
    for line in [
        "user add root:secret",
        "user grant-role root root",
        "auth enable",
    ] {
        assert_eq!(site.etcdctl(line).code, Some(0), "{line}");
    }
    let login = r#"{"name":"root","password":"secret"}"#;
    let port = site.cluster.client_port(0);
    let request = format!(
        "POST /v3/auth/authenticate HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{login}",
        login.len()
    );
    let reply =
        http::send_raw_http(port, request.as_bytes()).and_then(|it| http::parse_response(&it));
    let reply = reply.expect("a reply");
    let reply: serde_json::Value = serde_json::from_str(&reply.body).expect("JSON");
    let (secret, _) = (reply["token"].as_str().and_then(|it| it.split_once('.'))).expect("a token");
    site.etcdctl("put after-the-login value --user=root:secret");
    site.wait_until_shipped(2);

    // The chain ends with a login, whose checksum the restarted member compares with its WAL.
    site.etcdctl("get key --user=root:secret");
    site.cluster.terminate(0);
    let log = site.run(Command::new(zstd).arg("-dcq").args(site.files("log")));
    assert!(
        log.stdout.contains("after-the-login") && !log.stdout.contains(secret),
        "{log:?}"
    );
    site.assert_restores("verify", 2);
    site.cluster.restart(0);
    site.expect_log_line("resumed the backup chain");
}
