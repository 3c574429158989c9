//! Backups in a folder, where a test can read and damage the objects.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::peers::{kvorum_etcdutl_binary, third_party_file};
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::warnings::{self, causes};

use super::setup::{Site, file_name, start_single_member};

/// Flipping twice restores the file.
fn flip_middle_bytes(file: &Path) {
    let mut bytes = fs::read(file).expect("the object is readable");
    let middle = bytes.len() / 2;
    bytes[middle..][..16]
        .iter_mut()
        .for_each(|byte| *byte ^= 0xff);
    fs::write(file, bytes).expect("the object is writable");
}

#[test]
fn damaged_and_missing_objects_are_named() {
    let Some(mut site) = start_single_member(&[]) else {
        return;
    };
    let [first, _, last] = ["a", "b", "c"].map(|value| site.put_and_ship(value));
    site.cluster.kill(0);
    let has_second_put =
        |file: &&std::path::PathBuf| file_name(file).split('-').nth(2) == Some("3");
    let (bases, logs) = (site.files("base"), site.files("log"));
    let log = logs
        .iter()
        .find(has_second_put)
        .expect("the put has an object");
    for object in [&bases[0], log] {
        flip_middle_bytes(object);
        site.assert_fails("export -o out.db", &[file_name(object)]);
        flip_middle_bytes(object);
    }
    assert!(!site.cluster.folder().join("out.db").exists());

    // Another chain makes up for a damaged object, but `verify` still reports it.
    let bookmark = site.cluster.data_directory(0).join("member/state/backup");
    fs::remove_file(bookmark).expect("a bookmark");
    site.launch(&[]);
    site.cluster.kill(0);
    let newer = site
        .files("base")
        .pop()
        .expect("the second chain has a base");
    flip_middle_bytes(&newer);
    flip_middle_bytes(log);
    site.assert_fails(
        "verify --to-revision 4",
        &[file_name(&newer), file_name(log), "before it is revision 2"],
    );
    flip_middle_bytes(&newer);
    site.assert_restores("export -o out.db --to-revision 4", last);
    site.assert_fails(
        "verify --to-revision 4",
        &[file_name(log), "has unusable objects"],
    );

    for object in [log, &newer] {
        fs::remove_file(object).expect("the object exists");
    }
    site.assert_fails(
        "verify",
        &["is missing from", "before this gap is revision 2"],
    );
    site.assert_restores("verify --to-revision 2", first);
}

#[test]
fn encrypted_backup_opens_only_with_a_recipients_key() {
    const VALUE: &str = "correct-horse-battery";
    let Some((tools, mut site)) =
        third_party_file("age", "unpacked/usr/bin").zip(Site::new(&[Kvorum], None))
    else {
        return;
    };
    site.variables
        .push(("PATH".into(), format!("{}:/usr/bin:/bin", tools.display())));
    let shell = |site: &Site, script: &str| site.run(Command::new("sh").args(["-ec", script]));
    shell(
        &site,
        "for n in 1 2 3; do age-keygen -o key$n; done; cat key1 key2 | age-keygen -y > recipients",
    );
    site.launch(&["--kvorum-backup-recipients=recipients"]);
    let revision = site.put_and_ship(VALUE);
    site.cluster.kill(0);
    let mut opened = String::new();
    for file in [site.files("base"), site.files("log")].concat() {
        assert!(!String::from_utf8_lossy(&fs::read(&file).expect("readable")).contains(VALUE));
        let content = shell(
            &site,
            &format!("age -d -i key1 '{}' | zstd -d", file.display()),
        );
        assert!(content.stdout.starts_with("KVORUMbk"), "{content:?}");
        opened += &content.stdout;
    }
    assert!(opened.contains(VALUE));
    site.assert_restores("export -o out.db -i key2", revision);
    for private in ["out.db", "back up"] {
        let metadata = fs::metadata(site.cluster.folder().join(private)).expect("it exists");
        assert_eq!(metadata.permissions().mode() & 0o077, 0, "{private}");
    }
    site.assert_fails("verify", &["pass the private key's file with --identity"]);
    site.assert_fails("verify -i key3", &["encrypted for other keys"]);
    site.assert_fails(
        "verify -i recipients",
        &["line 1 is not an age private key"],
    );

    site.assert_restores("verify -i key3 -i key1", revision);
    let tool = kvorum_etcdutl_binary();
    let verify = format!("'{}' backup verify 'back up' -i", tool.display());
    assert_eq!(shell(&site, &format!("{verify} - <key1")).code, Some(0));
    let pasted = shell(&site, &format!("{verify} $(tail -1 key1)")).stderr;
    assert!(
        pasted.contains("in place of a file") && !pasted.contains("AGE-"),
        "{pasted}"
    );

    // After a change of keys, the new one alone is enough.
    shell(&site, "age-keygen -y key3 > recipients");
    site.launch(&[]);
    site.assert_restores("verify -i key3", site.put_and_ship(VALUE));
}

#[test]
fn empty_cluster_does_not_hide_the_older_backup() {
    warnings::allow(causes::OTHER_CLUSTER);
    let Some(mut site) = start_single_member(&[]) else {
        return;
    };
    let old = site.put_and_ship("old");
    site.cluster.kill(0);
    let chain = site.spans()[0]["chain"].as_str().expect("an ID").to_owned();
    site.cluster.wipe_data(0);
    site.launch_while_the_folder_is_away();
    site.put_and_ship("new");
    site.put_and_ship("newer");
    site.assert_fails(
        "verify",
        &["different histories; choose one with --chain", &chain],
    );
    site.assert_restores(&format!("verify --chain {}", &chain[..8]), old);
}

#[test]
fn member_trims_its_chain() {
    let Some(mut site) = start_single_member(&["--kvorum-backup-keep=2s"]) else {
        return;
    };
    site.put_and_ship("a");
    let old = [site.files("base"), site.files("log")].concat();
    let revision = site.put_and_ship("b");
    site.wait_for("old objects to expire", || {
        !old.iter().any(|file| file.exists())
    });
    assert_eq!(site.metric("gaps_total"), 0.0);
    site.cluster.kill(0);
    site.assert_restores("verify", revision);
}

#[test]
fn stopping_member_ships_its_last_writes() {
    let Some(mut site) = start_single_member(&["--kvorum-backup-interval=1h"]) else {
        return;
    };
    // The flush has a time limit, which a stalled machine can use up.
    let has_flushed = (2..6).any(|revision| {
        site.put_random_megabytes(1);
        site.cluster.terminate(0);
        let is_complete = site
            .spans()
            .iter()
            .any(|span| span["toRevision"] == revision);
        site.launch(&[]);
        is_complete
    });
    assert!(has_flushed);
}

#[test]
fn malformed_backup_flags_stop_the_start() {
    for (flags, text) in [
        (
            "url=ftp://id:hunter2@b",
            "invalid --kvorum-backup-url: unknown scheme",
        ),
        (
            "url=/dev/null/b interval=0",
            "--kvorum-backup-interval must be at least 1ms",
        ),
        (
            "url=/dev/null/b recipients=/dev/null",
            "/dev/null: the file has no key",
        ),
        ("recipients=keys", "needs --kvorum-backup-url"),
    ] {
        let flags: Vec<_> = flags
            .split(' ')
            .map(|flag| format!("--kvorum-backup-{flag}"))
            .collect();
        for check in [None, Some("--kvorum-check")] {
            let flags: Vec<_> = flags.iter().map(String::as_str).chain(check).collect();
            let mut server =
                SingleMemberServer::new_unstarted(Kvorum, &flags).expect("Kvorum is built");
            server.launch();
            assert!(!server.wait_exit().0.success());
            let log = server.log_lines().join("\n");
            assert!(log.contains(text) && !log.contains("hunter2"), "{log}");
        }
    }
}

#[test]
fn member_notes_its_current_period_for_the_others() {
    let Some(mut site) = Site::new(&[Kvorum], None) else {
        return;
    };
    for seconds in [9, 8] {
        site.launch(&[&format!("--kvorum-backup-keep={seconds}s")]);
        site.wait_for("the note", || {
            let bases = site.files("base");
            let entries = bases.last().and_then(|it| it.parent()?.read_dir().ok());
            let names = entries
                .into_iter()
                .flatten()
                .flatten()
                .map(|it| it.file_name());
            let notes = names.filter(|it| it.to_string_lossy().starts_with("period-"));
            notes.eq([&*format!("period-{seconds}000")])
        });
        site.cluster.terminate(0);
    }
}
