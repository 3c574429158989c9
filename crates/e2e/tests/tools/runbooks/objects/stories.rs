//! `history` says what happened to an object.

use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::run_to_completion;
use serde_json::{Value, json};

use super::{ALL_SERVERS, Store};
use crate::runbooks::tools::etcdctl;

const OLD_PASSWORD: &str = "aHVudGVyMg==";
const NEW_PASSWORD: &str = "c3dvcmRmaXNo";

fn deployment(image: &str, manager: &str, time: &str) -> Value {
    json!({
        "metadata": {"namespace": "shop", "managedFields": [{"manager": manager, "time": time}]},
        "spec": {"containers": [{"name": "web", "image": image}]},
    })
}

fn write_story(store: &Store) {
    let put = |object| store.put("deployments/shop/web", "Deployment", object);
    put(deployment("nginx:1.27", "helm", "2027-01-02T03:04:05Z"));
    let mut object = deployment("nginx:1.28", "kubectl-set", "2027-01-02T03:04:06Z");
    put(object.clone());
    object["metadata"]["deletionTimestamp"] = "2027-01-02T03:04:07Z".into();
    put(object);
    store.run("del /registry/deployments/shop/web");

    let annotations = json!({"copy": format!("password={NEW_PASSWORD}")});
    let secret =
        json!({"metadata": {"annotations": annotations}, "data": {"password": NEW_PASSWORD}});
    store.put("secrets/shop/db", "Secret", secret);

    let both = "\ndel /registry/pods/shop/web-1\ndel /registry/configmaps/shop-two/settings\n\
        del /registry/a.io/mice/shop/m\n\n\n";
    let output = run_to_completion(&mut etcdctl(&store.0.endpoint(), "txn"), both, LIMIT);
    assert_eq!(output.code, Some(0), "{output:?}");
}

fn check_story(store: &Store, source: &str) {
    let history = store.json(&format!("history -n shop --kind deploy web {source}"));
    let changes = history["changes"].as_array().expect("a list");
    let stories = Vec::from_iter(changes.iter().map(|it| it["kubernetes"].clone()));
    let image =
        json!({"path": "spec.containers[web].image", "old": "nginx:1.27", "new": "nginx:1.28"});
    let object = "Deployment shop/web";
    let expected = [
        json!({"event": "deleted"}),
        json!({"event": "deletion requested", "object": object}),
        json!({"event": "changed", "object": object, "manager": "kubectl-set", "fields": [image]}),
        json!({"event": "created", "object": object, "manager": "helm"}),
    ];
    assert_eq!(stories, expected, "{source}");

    let table = store.run(&format!("history /registry/deployments/shop/web {source}"));
    let line = r#"spec.containers[web].image: "nginx:1.27" -> "nginx:1.28""#;
    assert!(
        table.contains(line) && table.contains("kubectl-set"),
        "{table}"
    );
    assert!(!table.contains("managedFields"), "{table}");

    // One revision has deleted two objects of the namespace, and one of another.
    let deletes = store.run(&format!("history -n shop --deletes {source}"));
    let keys = deletes
        .split_whitespace()
        .filter_map(|it| it.strip_prefix("/registry/"));
    let expected = [
        "a.io/mice/shop/m",
        "pods/shop/web-1",
        "deployments/shop/web",
    ];
    assert_eq!(Vec::from_iter(keys), expected, "{deletes}");
}

fn check_secret_stays_hidden(store: &Store, source: &str) {
    for question in [
        "/registry/secrets/shop/db",
        "--prefix /registry/secrets/",
        "-n shop --kind secret",
    ] {
        let ask = |flags: &str| store.run(&format!("history {question} {source} {flags}"));
        for format in ["", "-w json", "--hex"] {
            let output = ask(format);
            let is_shown = output.contains(OLD_PASSWORD) || output.contains(NEW_PASSWORD);
            // The stored value would begin with a brace, which is 7b in hex.
            let has_value = output.contains(r#""value""#) || output.contains(r"\x7b");
            assert!(!is_shown && !has_value, "{question} {format}: {output}");
        }
        assert!(ask("").contains("data.password: changed (hidden"));
        let shown = format!(r#"data.password: "{OLD_PASSWORD}" -> "{NEW_PASSWORD}""#);
        assert!(ask("--values").contains(&shown));
    }
}

#[test]
fn history_tells_the_same_story_on_every_server_and_in_its_snapshot() {
    for subject in ALL_SERVERS {
        let Some(store) = Store::start(subject) else {
            continue;
        };
        write_story(&store);
        for source in [String::new(), format!("--from {}", store.save("saved.db"))] {
            check_story(&store, &source);
            check_secret_stays_hidden(&store, &source);
        }
    }
}

/// The versions are read in batches, and one by one from the first row whose older version is compacted.
#[test]
fn long_history_pairs_each_row_with_its_own_versions() {
    const OBJECTS: usize = 60;
    for store in ALL_SERVERS.into_iter().filter_map(Store::start) {
        let mut compacted = Value::Null;
        for version in 1..=4 {
            let lines = (0..OBJECTS).map(|number| {
                let object = json!({"apiVersion": "v1", "kind": "Pod", "spec": format!("{number}.{version}")});
                let key = format!("/registry/pods/many/{number:02}");
                format!("{}\n", json!({"key": key, "value": object.to_string()}))
            });
            let mut import = etcdctl(&store.0.endpoint(), "import --overwrite");
            let output = run_to_completion(&mut import, &String::from_iter(lines), LIMIT);
            assert_eq!(output.code, Some(0), "{output:?}");
            match version {
                2 => compacted = store.json("get /none")["header"]["revision"].clone(),
                3 => drop(store.run("del /registry/pods/many/07")),
                _ => {}
            }
        }
        store.run(&format!("compaction {compacted} --physical"));

        let history = store.json("history -n many --kind pods --limit 0");
        let rows = history["changes"].as_array().expect("a list");
        let told = rows.iter().map(|row| &row["kubernetes"]);
        let mut told = Vec::from_iter(told.map(|it| (&it["event"], &it["fields"][0])));
        for version in [4, 3] {
            for number in 0..OBJECTS {
                let (old, new) = (
                    format!("{number}.{}", version - 1),
                    format!("{number}.{version}"),
                );
                let expected = match (version, number) {
                    (4, 7) => (&json!("created"), &Value::Null),
                    _ => (
                        &json!("changed"),
                        &json!({"path": "spec", "old": old, "new": new}),
                    ),
                };
                assert_eq!(told.remove(0), expected);
            }
            if version == 4 {
                assert_eq!(told.remove(0), (&json!("deleted"), &Value::Null));
            }
        }
        assert!(told.iter().all(|(_, field)| field.is_null()), "{told:?}");
    }
}

/// A script that deletes and then compacts at the current revision hid its deletes.
#[test]
fn history_has_the_deletes_at_the_compacted_revision() {
    let store = Store::start(ServerUnderTest::Kvorum).expect("Kvorum is built");
    let deleted = store.json("del --prefix /registry/configmaps/");
    let revision = &deleted["header"]["revision"];
    store.run(&format!("compaction {revision} --physical"));
    let snapshot = format!("--from {}", store.save("saved.db"));
    for source in ["", &snapshot] {
        for (words, deletes) in [
            ("/registry/configmaps/shop/settings", 1),
            ("--prefix /registry/", 2),
            ("-n shop --deletes", 1),
        ] {
            let newest = &store.json(&format!("history {words} {source}"))["changes"][0];
            let found = (&newest["revision"], &newest["deletes"]);
            assert_eq!(found, (revision, &json!(deletes)), "{words} {source}");
        }
    }
}
