//! `--from` with the directory of a stopped member, a damaged snapshot and a continuous backup.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use kvorum_e2e::peers::{ServerUnderTest, kvorum_etcdutl_binary};
use serde_json::{Value, json};

use super::{ALL_SERVERS, NO_SERVER, Store};
use crate::runbooks::tools::{assert_fails_with, command, etcdctl, run, succeed};

fn entries_of(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(folder).into_iter().flatten();
    entries.map(|it| it.expect("the entry is readable").path())
}

/// The checksums of all files below a folder.
fn files_in(folder: &Path) -> BTreeMap<PathBuf, u32> {
    let mut files = BTreeMap::new();
    for path in entries_of(folder) {
        if path.is_dir() {
            files.extend(files_in(&path));
        } else {
            let contents = fs::read(&path).expect("the file is readable");
            files.insert(path, crc32c::crc32c(&contents));
        }
    }
    files
}

fn check_stopped_member(subject: ServerUnderTest, is_killed: bool) {
    // With this interval, etcd has the last writes only in its log when it is killed.
    let flags: &[_] = match subject {
        ServerUnderTest::Kvorum => &[],
        _ => &["--backend-batch-interval=1h"],
    };
    let Some(mut store) = Store::start_with(subject, flags) else {
        return;
    };
    let settings = json!({"data": {"discount": "100"}});
    store.put("configmaps/shop/settings", "ConfigMap", settings);
    let questions = [
        "get -n shop -w yaml",
        "get -n shop --rev 5",
        "export /registry/",
    ];
    let live = questions.map(|it| store.run(it));
    let totals = store.totals("--by namespace", "namespace");
    let directory = store.0.data_directory();
    let from = format!("--from {}", directory.display());
    store.fails(&format!("get -n shop {from}"), "in use");

    match is_killed {
        true => store.0.kill(),
        false => drop(store.0.terminate()),
    }
    let before = files_in(&directory);
    let saved = questions.map(|it| store.run(&format!("{it} {from}")));
    assert_eq!(saved, live, "{subject:?}");
    assert_eq!(
        store.totals(&format!("--by namespace {from}"), "namespace"),
        totals
    );
    let history = store.run(&format!("history -n shop --kind cm {from}/member"));
    assert!(
        history.contains(r#"data.discount: "010" -> "100""#),
        "{history}"
    );
    store.fails(
        &format!("history -n shop --since 1h {from}"),
        "only a continuous backup has times",
    );
    assert_eq!(files_in(&directory), before);
}

#[test]
fn directory_of_a_stopped_member_is_read_and_not_changed() {
    for subject in ALL_SERVERS {
        check_stopped_member(subject, false);
    }
}

#[test]
fn directory_of_a_killed_member_has_the_writes_in_its_log() {
    for subject in ALL_SERVERS {
        check_stopped_member(subject, true);
    }
}

#[test]
fn snapshot_is_read_without_scratch_space_unless_it_is_damaged() {
    let store = Store::start(ServerUnderTest::Kvorum).expect("Kvorum is built");
    let path = store.save("saved.db");
    let mut get = etcdctl(NO_SERVER, &format!("get -n shop --kind cm --from {path}"));
    assert!(succeed(get.env("TMPDIR", "/absent")).contains("010"));

    let mut file = fs::read(&path).expect("the snapshot exists");
    let value = file.windows(5).position(|it| it == br#""010""#);
    file[value.expect("the value is in the file") + 1] = b'9';
    fs::write(&path, &file).expect("the snapshot is writable");
    assert_fails_with(&mut get, "checksum");
    fs::write(&path, &file[..file.len() - 10]).expect("the snapshot is writable");
    assert_fails_with(&mut get, "cut short");
}

/// A member without its list of uploads makes a base at once.
fn add_base(store: &mut Store, backup: &Path) {
    let count_bases = || {
        let chains = entries_of(backup).flat_map(|cluster| entries_of(&cluster));
        chains
            .flat_map(|chain| entries_of(&chain.join("base")))
            .count()
    };
    let bases = count_bases();
    store.0.terminate();
    let uploads = store.0.data_directory().join("member/state/backup-uploads");
    fs::remove_file(uploads).expect("the file exists");
    store.0.restart();
    store
        .0
        .poll_until("a new base", || (count_bases() > bases).then_some(()));
}

#[test]
fn backup_has_every_write_whatever_was_compacted() {
    let folder = tempfile::tempdir().expect("a folder");
    let backup = folder.path().join("bucket").display().to_string();
    let url = format!("--kvorum-backup-url=file://{backup}");
    let flags = [&url, "--kvorum-backup-interval=1ms"];
    let mut store = Store::start_with(ServerUnderTest::Kvorum, &flags).expect("Kvorum is built");
    for discount in 1..=3 {
        let settings = json!({"data": {"discount": discount.to_string(), "open": "yes"}});
        store.put("configmaps/shop/settings", "ConfigMap", settings);
        store.run(&format!("put /other {discount}"));
        store.run("del /other");
        let revision = 12 + 3 * discount;
        store.run(&format!("compaction {revision}"));
        let words = format!("backup verify {backup} --to-revision {revision}");
        let verify = || run(&mut command(&kvorum_etcdutl_binary(), &words)).code;
        store
            .0
            .poll_until("the backup", || (verify() == Some(0)).then_some(()));
        if discount == 1 {
            add_base(&mut store, Path::new(&backup));
        }
    }

    let ask = |words: &str| succeed(&mut etcdctl(NO_SERVER, &format!("{words} --from {backup}")));
    let revisions = |words: &str| {
        let history: Value =
            serde_json::from_str(&ask(&format!("history -w json {words}"))).expect("JSON");
        let changes = history["changes"].as_array().expect("a list").iter();
        Vec::from_iter(changes.filter_map(|it| it["revision"].as_i64()))
    };
    assert_eq!(revisions("/other"), [21, 20, 18, 17, 15, 14]);
    assert_eq!(revisions("/other --deletes --since 1h"), [21, 18, 15]);
    assert_eq!(revisions("/other --rev 19 --limit 3"), [18, 17, 15]);
    assert_eq!(revisions("-n shop --kind cm"), [19, 16, 13, 2]);
    let story = ask("history -n shop --kind cm");
    for step in [r#""010" -> "1""#, r#""1" -> "2""#, r#""2" -> "3""#] {
        assert!(story.contains(step), "{story}");
    }
    assert!(ask("get -n shop --kind cm -w yaml --at 16").contains("discount: \"2\""));
    assert!(ask("du --by namespace").contains("shop-two"));
}
