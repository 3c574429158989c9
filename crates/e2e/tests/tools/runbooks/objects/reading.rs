//! Selects objects by namespace and kind, and prints them as YAML.

use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::{BackgroundProcess, run_to_completion};
use serde_json::json;

use super::{ALL_SERVERS, NO_SERVER, Store};
use crate::runbooks::tools::{etcdctl, run, start_kvorum, succeed, wait_for_line};

/// The keys below `/registry/` that belong to the namespace `shop`, in order.
const SHOP: [&str; 7] = [
    "a.io/mice/shop/m",
    "configmaps/shop/settings",
    "namespaces/shop",
    "pods/shop/web-1",
    "routes/shop/web",
    "secrets/shop/db",
    "services/specs/shop/web",
];

fn check_selection(store: &Store, source: &str) {
    let keys = |words: &str| store.keys(&format!("{words} {source}"));
    assert_eq!(keys("-n shop"), SHOP);
    assert_eq!(keys("/registry --prefix -n shop --limit 2"), SHOP[..2]);
    assert_eq!(keys("-n shop --order descend --limit 1"), SHOP[6..]);
    assert_eq!(keys("-n shop --sort-by modify --limit 1"), SHOP[1..2]);
    assert_eq!(keys("-n shop --max-mod-rev 2"), SHOP[1..2]);
    assert_eq!(keys("-n shop --rev 2"), SHOP[1..2]);
    assert_eq!(keys("--kind mo --kind Route"), [SHOP[0], SHOP[4]]);
    assert_eq!(keys("-n shop web"), [SHOP[4], SHOP[6]]);
    assert_eq!(keys("-n shop svc/web"), [SHOP[6]]);
    let both = ["configmaps/shop-two/settings", SHOP[1]];
    assert_eq!(keys("/registry/configmaps/ -n shop,shop-two"), both);
    let counted = store.run(&format!("get -n shop --limit 1 -w json {source}"));
    assert!(counted.contains(r#""more":true,"count":7"#), "{counted}");
    let exported = store.run(&format!("export -n shop {source}"));
    assert_eq!(exported.lines().count(), SHOP.len());

    let totals = |words: &str, label| store.totals(&format!("{words} {source}"), label);
    let by_namespace = totals("--by namespace", "namespace");
    assert_eq!(by_namespace, "=2 shop-two=2 shop=7");
    assert_eq!(totals("--kind cm", "namespace"), "shop-two=1 shop=1");
    assert_eq!(totals("-n shop-two", "kind"), "configmaps=1 namespaces=1");
    assert_eq!(
        totals("--by kind", "kind"),
        "clusterroles.rbac.authorization.k8s.io=1 configmaps=2 customresourcedefinitions.apiextensions.k8s.io=1 \
         mice.a.io=1 namespaces=2 pods=1 routes=1 secrets=1 services=1"
    );
    store.fails(&format!("get --kind deplyment {source}"), "no kind");
}

#[test]
fn objects_are_selected_alike_on_every_server_and_in_its_snapshot() {
    for subject in ALL_SERVERS {
        let Some(store) = Store::start(subject) else {
            continue;
        };
        check_selection(&store, "");
        check_selection(&store, &format!("--from {}", store.save("saved.db")));
    }
}

#[test]
fn mistyped_name_does_not_pass_for_an_empty_answer() {
    for store in [ServerUnderTest::Kvorum, ServerUnderTest::Official3614]
        .into_iter()
        .filter_map(Store::start)
    {
        let saved = format!("--from {}", store.save("saved.db"));
        for command in ["get", "get -w json", "du", "export", "history", "diff 12"] {
            for source in ["", &saved] {
                store.fails(
                    &format!("{command} -n shpo {source}"),
                    "there is no namespace shpo",
                );
                store.fails(
                    &format!("{command} -n shop /other/ {source}"),
                    "--etcd-prefix",
                );
                let unnamed = run(&mut store.command(&format!("{command} -n shop wbe {source}")));
                assert_eq!(unnamed.code, Some(0), "{unnamed:?}");
                assert!(unnamed.stderr.contains("No object below"), "{unnamed:?}");
            }
        }
        let unchanged = run(&mut store.command("diff 12 -n shop --kind cm settings"));
        assert_eq!((unchanged.code, &unchanged.stderr[..]), (Some(0), ""));
    }
}

#[test]
fn yaml_has_one_document_per_value_whatever_it_holds() {
    let store = Store::start(ServerUnderTest::Kvorum).expect("Kvorum is built");
    assert_eq!(
        store.run("get /registry/configmaps/shop/settings -w yaml"),
        "apiVersion: v1\ndata:\n  discount: \"010\"\n  open: \"yes\"\nkind: ConfigMap\n\
         metadata:\n  name: settings\n  resourceVersion: \"2\"\n  uid: configmaps/shop/settings\n"
    );
    store.put_text("/x/damaged", "k8s\0\n\x7f");
    store.put_text("/x/encrypted", "k8s:enc:aescbc:v1:key1:\0\0");
    store.put_text("/x/text", "no");
    let output = run(&mut etcdctl(&store.0.endpoint(), "export /x/ -w yaml"));
    let documents = Vec::from_iter(output.stdout.split("---\n"));
    assert!(documents[0].starts_with("error: "), "{output:?}");
    let encrypted = "encrypted:\n  keyName: key1\n  provider: aescbc\nkey: /x/encrypted\nvalue: ";
    assert!(documents[1].starts_with(encrypted), "{output:?}");
    assert_eq!(documents[2..], ["key: /x/text\nvalue: \"no\"\n"]);
    assert_eq!(output.code, Some(1));
    assert!(output.stderr.contains("/x/damaged"), "{output:?}");

    let mut watch = etcdctl(
        &store.0.endpoint(),
        "watch /registry/ --prefix --rev 2 -w yaml",
    );
    let watch = BackgroundProcess::spawn(&mut watch);
    wait_for_line(&watch, "discount: \"010\"");
    store.run("del /registry/pods/shop/web-1");
    let deleted = wait_for_line(&watch, "deleted: true");
    let key = wait_for_line(&watch, "key: /registry/pods/shop/web-1");
    assert_eq!(key, deleted + 1);
}

#[test]
fn export_for_create_begins_with_the_namespace_and_has_no_server_fields() {
    let store = Store::start(ServerUnderTest::Kvorum).expect("Kvorum is built");
    let words = "export -n shop -w yaml --for-create";
    let output = run(&mut etcdctl(&store.0.endpoint(), words));
    let kinds = output.stdout.lines();
    let kinds = Vec::from_iter(kinds.filter_map(|it| it.strip_prefix("kind: ")));
    let expected = "Namespace Mouse ConfigMap Route Secret Service";
    assert_eq!(kinds.join(" "), expected);
    assert!(!output.stdout.contains("uid") && !output.stdout.contains("resourceVersion"));
    assert!(output.stderr.contains("Left out 1 "), "{output:?}");
    assert!(store.run(&format!("{words} web-1")).contains("web-1"));

    store.put_text("/registry/secrets/shop/db", "k8s:enc:aescbc:v1:key1:\0");
    store.fails(words, "/registry/secrets/shop/db is encrypted");
    store.fails("export -n shop --for-create", "needs -w yaml");
}

#[test]
fn diff_compares_fields_between_saved_states_without_a_server() {
    let store = Store::start(ServerUnderTest::Kvorum).expect("Kvorum is built");
    let old = store.save("old.db");
    let settings = json!({"data": {"discount": "100", "open": "yes"}});
    store.put("configmaps/shop/settings", "ConfigMap", settings.clone());
    store.put("configmaps/shop-two/settings", "ConfigMap", settings);
    store.put(
        "secrets/shop/db",
        "Secret",
        json!({"data": {"password": "bmV3"}}),
    );
    store.run("del --prefix /registry/a");
    let new = store.save("new.db");

    let diff = |endpoint: &str, words: &str| {
        let output = run(&mut etcdctl(endpoint, &format!("diff {words}")));
        assert_eq!(output.code, Some(1), "{output:?}");
        output.stdout
    };
    let saved = format!("--from {old} --new-from {new}");
    let listed = diff(NO_SERVER, &format!("{saved} -n shop"));
    assert_eq!(
        listed,
        "- /registry/a.io/mice/shop/m\n~ /registry/configmaps/shop/settings\n~ /registry/secrets/shop/db\n"
    );
    assert_eq!(diff(&store.0.endpoint(), "12 -n shop"), listed);
    assert_eq!(
        diff(NO_SERVER, &format!("{saved} -n shop --kind cm --values")),
        "~ /registry/configmaps/shop/settings\n    data.discount: \"010\" -> \"100\"\n"
    );
    // Only the old side has the definition that explains this short name.
    let deleted = diff(NO_SERVER, &format!("{saved} --kind mo --values"));
    assert!(deleted.contains("    -kind: Mouse\n"), "{deleted}");
    let words = format!("{saved} --kind secret --only db --values -w json");
    assert!(diff(NO_SERVER, &words).contains(r#""fields":[{"path":"data.password""#));
}

#[test]
fn du_leaves_the_compaction_to_kubernetes() {
    let server = start_kvorum(&[]);
    let run = |words| succeed(&mut etcdctl(&server.endpoint(), words));
    run("put /registry/odd/ 1");
    run("put /registry/odd/ 2");
    assert!(run("du --by namespace").contains("etcdctl compaction"));
    run("put compact_rev_key 2");
    let usage = run("du");
    assert!(usage.contains("Kubernetes frees") && !usage.contains("compaction"));
}

#[test]
fn new_options_change_nothing_unless_they_are_typed() {
    let store = Store::start(ServerUnderTest::Kvorum).expect("Kvorum is built");
    let mut get = etcdctl(&store.0.endpoint(), "get /registry/ --prefix --keys-only");
    let plain = succeed(&mut get);
    get.env("ETCDCTL_NAMESPACE", "shop")
        .env("ETCDCTL_FROM", "none");
    assert_eq!(succeed(&mut get), plain);
    for (words, text) in [
        ("put k v -w yaml", "unsupported output format"),
        ("get --namespace=", "--namespace is empty"),
        ("get -n shop --kind nodes", "belongs to no namespace"),
        ("get k --rev 2 --at 3", "either --rev or --at"),
        ("du --by team", "folder, namespace or kind"),
    ] {
        store.fails(words, text);
    }
    assert_eq!(store.run("get k"), "");
    let mut txn = etcdctl(&store.0.endpoint(), "txn");
    let output = run_to_completion(&mut txn, "\nget k -n shop\n\n\n", LIMIT);
    assert!(output.stderr.contains("--namespace does not work in txn"));
}

/// Guards against a script that takes a truncated report for a finding.
#[test]
fn failed_write_to_stdout_exits_with_2() {
    let store = Store::start(ServerUnderTest::Kvorum).expect("Kvorum is built");
    for words in ["diff 2 -n shop", "doctor", "status"] {
        let full = std::fs::File::create("/dev/full").unwrap();
        let output = store.command(words).stdout(full).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{words}: {output:?}");
    }
}

/// Guards against a list that ends with the way to older revisions, and so skips the objects of its last row.
#[test]
fn truncated_history_suggests_limit_0() {
    let store = Store::start(ServerUnderTest::Kvorum).expect("Kvorum is built");
    store.run("del --prefix /registry/configmaps/");
    let history = |limit| store.run(&format!("history --kind cm --deletes --limit {limit}"));
    let (folded, whole) = (history(1), history(0));
    assert!(
        folded.contains("and 1 more") && folded.contains("add --limit 0"),
        "{folded}"
    );
    assert!(
        whole.matches("deleted").count() == 2 && !whole.contains("--limit"),
        "{whole}"
    );
}
