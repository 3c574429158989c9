//! Backups that releases have written stay restorable.

use std::fs;
use std::process::Command;

use kvorum_e2e::http;
use kvorum_e2e::peers;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::warnings::{self, causes};

use super::setup::Site;

fn unpack(archive: &str) -> Option<Site> {
    let site = Site::new(&[Kvorum], None)?;
    let archive = format!("{}/tests/testdata/{archive}", env!("CARGO_MANIFEST_DIR"));
    let mut tar = Command::new("tar");
    let status = tar
        .args(["-xf", &archive, "-C"])
        .arg(site.cluster.folder())
        .status();
    assert!(status.expect("tar").success());
    Some(site)
}

/// The archive has a member with users in `d`, and its backup in `b`.
fn unpack_member_and_backup(release: &str) -> Option<Site> {
    warnings::allow(causes::OTHER_SETTINGS);
    let site = unpack(&format!("release-{release}/member-and-backup.tar.xz"))?;
    let data = site.cluster.data_directory(0);
    for (from, to) in [("d", data.clone()), ("b", site.folder())] {
        fs::rename(site.cluster.folder().join(from), to).expect("a directory");
    }
    let bookmark = data.join("member/state/backup");
    let text = fs::read_to_string(&bookmark).expect("a bookmark");
    let (start, _) = text.split_once("file://").expect("a URL");
    fs::write(bookmark, format!("{start}{}\n\n", site.url)).expect("a writable file");
    Some(site)
}

#[track_caller]
fn assert_exports_hash(site: &Site, revision: i64, hash: &str) {
    site.assert_restores(
        &format!("export -o out.db --to-revision {revision}"),
        revision,
    );
    let output = site.run(Command::new(peers::kvorum_etcdutl_binary()).args(["hashkv", "out.db"]));
    assert!(output.stdout.starts_with(hash), "{output:?}");
}

#[test]
fn upgraded_member_continues_its_chain_of_format_1() {
    let Some(mut site) = unpack_member_and_backup("0.2.0") else {
        return;
    };
    site.launch(&[]);
    site.cluster
        .etcdctl_ok(&["put", "after", "upgrade", "--user=root:rootpw"]);
    site.wait_until_shipped(377);
    site.cluster.kill(0);

    assert_eq!(site.spans().len(), 1);
    assert_exports_hash(&site, 100, "301555467, 100, -1");
    assert_exports_hash(&site, 376, "2137123935, 376, 150");
    site.assert_restores("verify --to-time @1798571195.396", 306);
    site.assert_fails(
        "verify --to-time now",
        &["ends before that time", "nearest revision, 377"],
    );
}

/// The expected values are the answers of release 0.3.0 itself.
#[test]
fn backup_of_release_0_3_keeps_its_hashes() {
    let Some(mut site) = unpack_member_and_backup("0.3.0") else {
        return;
    };
    // Before the start, which uploads a base of this release.
    assert_exports_hash(&site, 100, "301555467, 100, -1");
    assert_exports_hash(&site, 376, "3254939695, 376, 150");

    site.launch(&["--enable-v2"]);
    site.cluster
        .etcdctl_ok(&["put", "after", "upgrade", "--user=root:rootpw"]);
    site.wait_until_shipped(377);
    site.cluster.kill(0);

    assert_eq!(site.spans().len(), 1);
    assert_exports_hash(&site, 376, "3254939695, 376, 150");
    site.assert_restores("verify --to-revision 377", 377);
}

/// The expected values are the answers of release 0.4.0 itself. Its chain has the tokens of logins, and no checksums.
#[test]
fn upgraded_member_continues_its_chain_of_release_0_4_with_a_new_base() {
    let Some(mut site) = unpack_member_and_backup("0.4.0") else {
        return;
    };
    assert_exports_hash(&site, 100, "301555467, 100, -1");
    assert_exports_hash(&site, 376, "1908364939, 376, 150");
    site.launch(&["--enable-v2"]);
    site.expect_log_line("uploaded a backup base");
    site.cluster
        .etcdctl_ok(&["put", "after", "upgrade", "--user=root:rootpw"]);
    site.wait_until_shipped(377);
    assert_eq!((site.spans().len(), site.metric("gaps_total")), (1, 0.0));
    site.assert_restores("verify", 377);
}

/// The archive has a chain with three runs. The last two continue the first, and one has stamped a write late.
#[test]
fn backup_of_format_2_stays_readable() {
    let Some(site) = unpack("backup-format-2.tar.xz") else {
        return;
    };
    site.assert_fails("verify", &["different histories"]);
    let [long, short] = [0, 1].map(|at| {
        site.spans()[at]["chain"]
            .as_str()
            .expect("an ID")
            .to_owned()
    });
    site.assert_restores(&format!("export -o out.db --chain {long}"), 6);
    site.assert_restores(&format!("export -o out.db --chain {short}"), 4);
    let late = format!("verify --chain {long} --to-time @1798596099");
    site.assert_fails(&late, &["revision 3 is left out"]);
}

/// The archive has an encrypted chain with its key. The log ends with a NOSPACE alarm.
#[test]
fn backup_of_release_0_2_stays_readable() {
    let Some(site) = unpack("release-0.2.0/backup.tar.xz") else {
        return;
    };
    site.assert_restores(
        "export -o out.db -i key.txt --to-time 2026-12-28T10:06:47Z",
        6,
    );
    site.assert_restores("verify -i key.txt --max-age 1000000h", 9);
    site.assert_fails("verify -i key.txt --max-age 1h", &["more than 1h0m0s ago"]);
    // A timer stayed green for a backup that had stopped long ago.
    site.assert_fails("verify -i key.txt", &["more than 48h0m0s ago"]);
    site.assert_restores("export -i key.txt -o out.db", 9);
    let mut server =
        SingleMemberServer::new_unstarted(Kvorum, &["--enable-v2"]).expect("Kvorum is built");
    site.run(
        Command::new(peers::kvorum_etcdutl_binary())
            .args(["snapshot", "restore", "out.db", "--data-dir"])
            .arg(server.data_directory()),
    );
    server.restart();
    for (line, text) in [
        ("endpoint hashkv", "3050066579"),
        ("user list", "alice\nbob"),
        ("lease list", "found 2 leases"),
        ("put despite alarm", "OK"),
    ] {
        let words: Vec<_> = line.split(' ').chain(["--command-timeout=60s"]).collect();
        let output = site.cluster.etcdctl_at(&server.endpoint(), &words);
        assert!(output.stdout.contains(text), "{line}: {output:?}");
    }
    assert!(
        http::get(server.port(), "/v2/keys/old")
            .expect("v2")
            .body
            .contains(r#""value":"api""#)
    );
}
