//! The backup has no secret that lets its reader log in, and its readers leave no plaintext behind.

use std::fs::{self, File};
use std::process::Command;
use std::time::UNIX_EPOCH;

use kvorum_e2e::http;
use kvorum_e2e::peers::{kvorum_etcdutl_binary, third_party_file};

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

/// `kill -9` left the values in the temporary folder. A folder whose time has not changed has never had a file's name, so no
/// moment of a kill would leave one.
#[test]
fn readers_of_a_backup_give_no_file_a_name() {
    let Some(mut site) = start_single_member(&[]) else {
        return;
    };
    // More than stays in memory.
    site.put_random_megabytes(10);
    let revision = site.put_and_ship("secret");
    let folder = site.cluster.folder().join("temporary");
    fs::create_dir(&folder).expect("a writable folder");
    let handle = File::open(&folder).expect("a folder");
    handle.set_modified(UNIX_EPOCH).expect("our own folder");
    site.variables
        .push(("TMPDIR".into(), folder.display().to_string()));
    let assert_untouched = |what: &str| {
        let time = handle.metadata().and_then(|it| it.modified());
        assert_eq!(time.expect("a folder"), UNIX_EPOCH, "{what}");
    };

    site.assert_restores("verify", revision);
    assert_untouched("verify");
    for line in ["undo key --from URL", "history key --from URL"] {
        assert_eq!(site.etcdctl(line).code, Some(0), "{line}");
        assert_untouched(line);
    }
    let mut check = site.cluster.build_launch_command(0);
    let checked = site.run(check.args(["--kvorum-check", "--kvorum-restore", &site.url]));
    assert!(checked.stdout.contains("with 11 keys"), "{checked:?}");
    assert_untouched("the check");

    // The limit lets a segment through, and ends the export within the snapshot.
    let mut export = Command::new("/usr/bin/prlimit");
    export
        .args(["--core=0", "--fsize=10400000"])
        .arg(kvorum_etcdutl_binary());
    let cut = site.run(export.args(["backup", "export", "-o", "temporary/out.db", &site.url]));
    assert_ne!(cut.code, Some(0), "{cut:?}");
    assert_untouched("export");
    for _ in 0..2 {
        site.assert_restores("export -o temporary/out.db", revision);
        assert_eq!(fs::read_dir(&folder).expect("a folder").count(), 1);
    }
}
