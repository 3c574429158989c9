//! `undo` of namespaces, definitions and single objects. The test plays Kubernetes' part; the package tests use the real one.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official371};
use kvorum_e2e::process::BackgroundProcess;
use serde_json::{Value, json};

use super::{ALL_SERVERS, Store};
use crate::runbooks::tools::{assert_exits_with_error, run, succeed, wait_for_line};

/// The revision of a new [`Store`].
const BEFORE: i64 = 12;
const DEFINITION: &str = "apiextensions.k8s.io/customresourcedefinitions/mice.a.io";
const SETTINGS: &str = "/registry/configmaps/shop/settings";

fn terminating() -> Value {
    json!({"metadata": {"deletionTimestamp": "2027-01-02T03:04:05Z"}})
}

/// A finalizer of the mouse keeps the namespace terminating.
fn begin_deletion(store: &Store) {
    store.put("namespaces/shop", "Namespace", terminating());
    store.put("a.io/mice/shop/m", "Mouse", terminating());
    for folder in ["configmaps", "pods", "routes", "secrets", "services/specs"] {
        store.run(&format!("del --prefix /registry/{folder}/shop/"));
    }
}

fn finish_deletion(store: &Store) {
    store.run("del /registry/a.io/mice/shop/m");
    store.run("del /registry/namespaces/shop");
}

fn compact(store: &Store) {
    store.run(&format!(
        "compaction {}",
        store.json("get k")["header"]["revision"]
    ));
}

/// Returns the command that the plan asks for.
fn plan(store: &Store, words: &str) -> String {
    let plan = store.run(words);
    let flags = plan
        .lines()
        .find_map(|it| it.strip_prefix("To apply, add "));
    format!("{words} {}", flags.unwrap_or_else(|| panic!("{plan}")))
}

fn saved_file_in(plan: &str) -> &str {
    let (_, rest) = plan
        .split_once("are saved in ")
        .expect("the plan names its file");
    rest.lines().next().unwrap_or_default()
}

/// All keys with their values, without the Pod that a controller would make again.
fn contents(store: &Store) -> String {
    let lines = store.run("export /registry/");
    lines.lines().filter(|it| !it.contains("/pods/")).collect()
}

#[test]
fn namespace_comes_back_from_every_source() {
    let folder = tempfile::tempdir().expect("a folder");
    let backup = folder.path().display();
    let url = format!("--kvorum-backup-url=file://{backup}");
    let store = Store::start_with(Kvorum, &[&url, "--kvorum-backup-interval=1ms"])
        .expect("Kvorum is built");
    let (before, earlier) = (contents(&store), store.save("earlier.db"));
    begin_deletion(&store);
    finish_deletion(&store);
    let (later, expected) = (store.save("later.db"), store.json("undo -n shop"));
    assert_eq!(
        (
            &expected["to"],
            expected["changes"].as_array().map(Vec::len)
        ),
        (&json!(BEFORE), Some(6))
    );
    let other = format!("--from-endpoints {}", store.0.endpoint());
    for flags in [&other, "--to 12", "--to 15", "--prefix /registry"] {
        assert_eq!(
            store.json(&format!("undo -n shop {flags}")),
            expected,
            "{flags}"
        );
    }

    compact(&store);
    fs::remove_dir_all(store.state_folder()).expect("the plans have saved a file");
    store.fails("undo -n shop", "you need a snapshot or backup in --from");
    let in_backup = || run(&mut store.command(&format!("get k --from {backup} --at 21"))).code;
    store
        .0
        .poll_until("the backup", || (in_backup() == Some(0)).then_some(()));
    for source in [earlier, later, backup.to_string()] {
        assert_eq!(
            store.json(&format!("undo -n shop --from {source}")),
            expected,
            "{source}"
        );
    }
    let confirm = plan(&store, &format!("undo -n shop --from {backup}"));
    fs::remove_dir_all(store.state_folder()).expect("the plans have saved a file");
    assert!(store.run(&confirm).contains("Restored 6 objects"));
    assert_eq!(contents(&store), before);

    // The same command must not revive what was deleted on purpose since.
    assert!(store.run(&confirm).ends_with("Nothing to undo.\n"));
    store.run(&format!("del {SETTINGS}"));
    store.fails(&confirm, "this plan is not saved here");
}

fn killed_undo_is_finished_after_a_compaction(subject: ServerUnderTest) {
    let Some(store) = Store::start(subject) else {
        return;
    };
    let before = contents(&store);
    begin_deletion(&store);
    let printed = store.run("undo -n shop");
    let mode = fs::metadata(saved_file_in(&printed))
        .expect("the file exists")
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
    let confirm = plan(&store, "undo -n shop");
    compact(&store);

    let mut undo = BackgroundProcess::spawn(&mut store.command(&confirm));
    wait_for_line(&undo, "Wrote 5 objects");
    undo.kill();
    compact(&store);
    assert_eq!(store.run("get /registry/namespaces/shop"), "");
    assert_eq!(plan(&store, "undo -n shop"), confirm);
    assert!(store.run(&confirm).contains("Restored 1 object,"));
    assert_eq!(contents(&store), before);
    assert!(fs::metadata(saved_file_in(&printed)).is_err());
}

kvorum_e2e::on_each_server!(killed_undo_is_finished_after_a_compaction);

#[test]
fn undo_of_a_definition_fails_if_an_object_is_deleted_again() {
    let Some(store) = Store::start(Official371) else {
        return;
    };
    store.put(DEFINITION, "CustomResourceDefinition", terminating());
    store.run("del /registry/a.io/mice/shop/m");
    let mut undo =
        BackgroundProcess::spawn(&mut store.command(&plan(&store, "undo --crd mice.a.io")));
    wait_for_line(&undo, "Watching");
    let revision =
        |key| store.json(&format!("get /registry/{key}"))["kvs"][0]["mod_revision"].as_i64();
    assert!(revision(DEFINITION) < revision("a.io/mice/shop/m"));
    store.run("del /registry/a.io/mice/shop/m");
    assert_exits_with_error(&mut undo, "Kubernetes has deleted 1 object again");
}

#[test]
fn undo_refuses_before_its_first_write_on_every_server() {
    let service = json!({"spec": {"clusterIP": "10.0.0.7"}});
    for store in ALL_SERVERS.into_iter().filter_map(Store::start) {
        store.fails("undo -n shop", "the history has no deletion");
        store.put("services/specs/shop/web", "Service", service.clone());
        begin_deletion(&store);
        let confirm = plan(&store, "undo -n shop");
        store.put("services/specs/shop-two/rival", "Service", service.clone());
        let before = contents(&store);
        store.fails(
            &confirm,
            "now belongs to /registry/services/specs/shop-two/rival",
        );
        let except = "--except /registry/services/specs/shop/web";
        assert!(
            store
                .run(&format!("undo -n shop {except}"))
                .contains("Would restore 5 objects")
        );
        store.fails(
            &format!("{confirm} {except}"),
            "a plan with other objects or flags",
        );
        assert_eq!(contents(&store), before);

        finish_deletion(&store);
        store.run(&format!("del /registry/{DEFINITION}"));
        let left_out = format!("left out until /registry/{DEFINITION} is back");
        assert!(
            store
                .run(&format!("undo -n shop {except}"))
                .contains(&left_out)
        );
        store.put(
            "namespaces/shop",
            "Namespace",
            json!({"metadata": {"uid": "new"}}),
        );
        store.fails("undo -n shop", "run this undo with --to 13");
    }
}

#[test]
fn saved_plan_is_not_offered_to_another_cluster_with_the_same_id() {
    let store = Store::start(Kvorum).expect("Kvorum is built");
    let found = |uid: &str| {
        store.put(
            "namespaces/kube-system",
            "Namespace",
            json!({"metadata": {"uid": uid}}),
        );
    };
    found("first");
    begin_deletion(&store);
    let confirm = plan(&store, "undo -n shop");
    compact(&store);
    assert_eq!(plan(&store, "undo -n shop"), confirm);
    found("second");
    store.fails("undo -n shop", "you need a snapshot or backup in --from");
    store.fails(&confirm, "has been compacted");
}

#[test]
fn plain_undo_gives_no_address_to_two_services() {
    let store = Store::start(Kvorum).expect("Kvorum is built");
    let service = json!({"spec": {"ports": [{"nodePort": 30001}]}});
    // The API server's record of a range of ports, of which only the first is taken.
    let bitmap = "k8s\0\n\x15\n\x02v1\x12\x0fRangeAllocation\x12\x12\n\0\x12\x0b30000-32767\x1a\x01\x01\x1a\0\"\0";
    let (ports, undo) = (
        "/registry/ranges/servicenodeports",
        "undo /registry/services/specs/shop/web --to 14",
    );
    store.put_text(ports, bitmap);
    store.put("services/specs/shop/web", "Service", service.clone());
    store.run("del /registry/services/specs/shop/web");
    store.put("services/specs/shop-two/rival", "Service", service);
    let conflict = "node port 30001 of /registry/services/specs/shop/web now belongs to /registry/services/specs/shop-two/rival";
    store.fails(undo, conflict);
    store.fails("undo --all --to 14 --deletes --confirm 16", conflict);

    // This one also deletes the rival.
    store.run(&plan(&store, "undo --prefix /registry/services/ --to 14"));
    let reserved = store.run(&format!("get {ports} --print-value-only"));
    assert_eq!(reserved, bitmap.replace("\x01\x01", "\x01\x03") + "\n");
}

#[test]
fn source_of_another_cluster_is_refused() {
    let store = Store::start(Kvorum).expect("Kvorum is built");
    store.put("namespaces/kube-system", "Namespace", json!({}));
    let foreign = store.save("foreign.db");
    store.put(
        "namespaces/kube-system",
        "Namespace",
        json!({"metadata": {"uid": "own"}}),
    );
    begin_deletion(&store);
    store.fails(
        &format!("undo -n shop --from {foreign}"),
        "another Kubernetes cluster",
    );
}

#[test]
fn no_undo_writes_a_value_that_the_api_server_may_not_decrypt() {
    let store = Store::start(Kvorum).expect("Kvorum is built");
    let encrypt = |name: &str, key: &str| {
        store.put_text(
            &format!("/registry/secrets/{name}"),
            &format!("k8s:enc:aescbc:v1:{key}:x"),
        );
    };
    encrypt("shop-two/new", "new");
    store.run("del /registry/secrets/shop/db");
    let plain = "was not encrypted, but its kind is now encrypted by aescbc with the key new";
    store.fails("undo /registry/secrets/shop/db --to 12", plain);
    store.fails("undo --all --to 12 --deletes --confirm 14", plain);

    encrypt("shop/db", "old");
    begin_deletion(&store);
    let before = contents(&store);
    store.fails(
        "undo -n shop --confirm 15",
        "was encrypted by aescbc with the key old, but",
    );
    assert_eq!(contents(&store), before);
    // Both remedies work.
    assert!(
        store
            .run("undo -n shop --except /registry/secrets/")
            .contains("Would restore 5 objects")
    );
    encrypt("shop-two/proof", "old");
    assert!(
        store
            .run("undo -n shop")
            .contains("Would restore 6 objects")
    );
}

#[test]
fn namespace_that_took_the_name_for_a_while_does_not_replace_the_original() {
    let store = Store::start(Kvorum).expect("Kvorum is built");
    let create = |time: &str| {
        let metadata = json!({"metadata": {"uid": time, "creationTimestamp": time}});
        store.put("namespaces/shop", "Namespace", metadata);
    };
    let delete = || store.run("del /registry/namespaces/shop");
    create("2026-01-01T00:00:00Z");
    delete();
    create("2027-01-01T00:00:00Z");
    delete();
    let stale = store.run("undo -n shop");
    let undone = run(&mut store.command(&plan(&store, "undo -n shop --to 13")));
    assert!(undone.stderr.contains(saved_file_in(&stale)), "{undone:?}");
    store.fails("undo -n shop", "namespace shop is the original");

    delete();
    compact(&store);
    store.fails("undo -n shop", "you need a snapshot or backup in --from");
    assert!(store.run("undo -n shop --to 15").contains("To apply"));
}

#[test]
fn arguments_that_could_widen_an_undo_are_refused() {
    let store = Store::start(Kvorum).expect("Kvorum is built");
    begin_deletion(&store);
    for (words, text) in [
        ("-n shop -n shop-two", "one namespace or CRD at a time"),
        ("-n shop --crd mice.a.io", "one namespace or CRD at a time"),
        ("-n ../shop", "not the name of a namespace"),
        ("--crd mice", "not the full name of a CRD"),
        ("-n shop --prefix /registry/secrets/", "--etcd-prefix"),
        ("-n shop --all", "--all cannot be combined"),
        ("-n shop --except settings", "settings is none"),
        ("--all --to 12 --except k", "--except needs --namespace"),
        ("-n shpo", "Check the name"),
    ] {
        store.fails(&format!("undo {words}"), text);
    }
    let mut unsaved = store.command("undo -n shop");
    assert!(
        run(unsaved.env("XDG_STATE_HOME", "/dev/null"))
            .stderr
            .contains("XDG_STATE_HOME")
    );
    assert!(
        succeed(store.command("undo -n shop").env("ETCDCTL_CONFIRM", "12")).contains("To apply")
    );
}

// It used to restore such objects and report success, and Kubernetes deleted them again.
#[test]
fn plain_undo_writes_nothing_that_kubernetes_would_delete_again() {
    let store = Store::start(Kvorum).expect("Kvorum is built");
    let before = store.run(&format!("get {SETTINGS}"));
    // The deletion of the first round has the revisions 13 to 15, and that of the second 17 to 19.
    for flags in ["--revision 15", "--revision 17", "--to 21 --deletes"] {
        store.put("configmaps/shop/settings", "ConfigMap", terminating());
        store.put("configmaps/shop/settings", "ConfigMap", terminating());
        store.run(&format!("del {SETTINGS}"));
        store.run(&plan(&store, &format!("undo {SETTINGS} {flags}")));
        assert_eq!(store.run(&format!("get {SETTINGS}")), before, "{flags}");
    }

    store.put("configmaps/shop/settings", "ConfigMap", terminating());
    assert!(
        store
            .run(&format!("undo {SETTINGS} --to 24 --deletes"))
            .starts_with('~')
    );
    compact(&store);
    let snapshot = store.save("saved.db");
    store.run(&format!("del {SETTINGS}"));
    for flags in ["--to 25", &format!("--from {snapshot}")] {
        let skipped = store.run(&format!("undo {SETTINGS} {flags}"));
        assert_eq!(
            skipped,
            format!("! {SETTINGS} (already terminating)\nNothing to undo. Skips 1 key.\n")
        );
    }

    begin_deletion(&store);
    let secrets = "undo --prefix /registry/secrets/ --to 26";
    store.fails(secrets, "namespace shop is terminating");
    store.fails("undo --all --to 26 --confirm 32", "undo --namespace shop");
    finish_deletion(&store);
    store.fails(secrets, "namespace shop is gone");
    assert!(store.run("undo --all --to 26").contains("To apply"));
}
