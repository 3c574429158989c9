//! Looks into a store of Kubernetes objects, on a server and in saved data.
//!
//! The objects here are JSON, as custom resources are. The package tests use a real API server.

mod burden;
mod history_model;
mod reading;
mod saved;
mod stories;
mod undo;

use std::path::PathBuf;
use std::process::Command;

use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official371, Official3536, Official3614};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::SingleMemberServer;
use serde_json::{Value, json};

use crate::runbooks::tools::{assert_fails_with, etcdctl, succeed};

/// Nothing listens here, so a command that needs a server fails.
const NO_SERVER: &str = "127.0.0.1:1";

const ALL_SERVERS: [ServerUnderTest; 4] = [Kvorum, Official3536, Official3614, Official371];

/// A server with two namespaces.
struct Store(SingleMemberServer);

impl Store {
    fn start(subject: ServerUnderTest) -> Option<Self> {
        Self::start_with(subject, &["--unsafe-no-fsync"])
    }

    fn start_with(subject: ServerUnderTest, flags: &[&str]) -> Option<Self> {
        let store = Self(SingleMemberServer::start(subject, flags)?);
        let settings = json!({"data": {"discount": "010", "open": "yes"}});
        store.put("configmaps/shop/settings", "ConfigMap", settings);
        let names = json!({"spec": {"names": {"kind": "Mouse", "shortNames": ["mo"]}}});
        let definition = "apiextensions.k8s.io/customresourcedefinitions/mice.a.io";
        store.put(definition, "CustomResourceDefinition", names);
        let owner = json!({"controller": true, "kind": "ReplicaSet", "name": "web", "uid": "1"});
        let owned = json!({"metadata": {"ownerReferences": [owner]}});
        store.put("pods/shop/web-1", "Pod", owned);
        let password = json!({"data": {"password": "aHVudGVyMg=="}});
        store.put("secrets/shop/db", "Secret", password);
        for (key, kind) in [
            ("a.io/mice/shop/m", "Mouse"),
            ("clusterroles/shop", "ClusterRole"),
            ("configmaps/shop-two/settings", "ConfigMap"),
            ("namespaces/shop", "Namespace"),
            ("namespaces/shop-two", "Namespace"),
            ("routes/shop/web", "Route"),
            ("services/specs/shop/web", "Service"),
        ] {
            store.put(key, kind, json!({}));
        }
        Some(store)
    }

    fn put(&self, key: &str, kind: &str, mut object: Value) {
        (object["apiVersion"], object["kind"]) = ("v1".into(), kind.into());
        object["metadata"]["name"] = key.rsplit('/').next().into();
        if object["metadata"]["uid"].is_null() {
            object["metadata"]["uid"] = key.into();
        }
        self.put_text(&format!("/registry/{key}"), &object.to_string());
    }

    fn put_text(&self, key: &str, value: &str) {
        let mut put = etcdctl(&self.0.endpoint(), &format!("put {key}"));
        assert_eq!(run_to_completion(&mut put, value, LIMIT).code, Some(0));
    }

    /// Where an undo saves its objects.
    fn state_folder(&self) -> PathBuf {
        self.0.data_directory().with_file_name("state")
    }

    fn command(&self, words: &str) -> Command {
        let mut command = etcdctl(&self.0.endpoint(), words);
        command.env("XDG_STATE_HOME", self.state_folder());
        command
    }

    #[track_caller]
    fn run(&self, words: &str) -> String {
        succeed(&mut self.command(words))
    }

    #[track_caller]
    fn fails(&self, words: &str, text: &str) {
        assert_fails_with(&mut self.command(words), text);
    }

    #[track_caller]
    fn json(&self, words: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{words} -w json"))).expect("valid JSON")
    }

    /// The keys that `get` lists, without the root.
    #[track_caller]
    fn keys(&self, words: &str) -> Vec<String> {
        let keys = self.run(&format!("get --keys-only {words}"));
        let keys = keys.split_whitespace();
        keys.map(|it| it.replace("/registry/", "")).collect()
    }

    /// The rows of `du`, as `NAME=KEYS` in the order of their names.
    #[track_caller]
    fn totals(&self, words: &str, label: &str) -> String {
        let usage = self.json(&format!("du {words}"));
        let rows = usage["rows"].as_array().expect("a list");
        let bytes = |row: &Value| row["live_bytes"].as_u64().expect("sizes are known");
        assert_eq!(rows.iter().map(bytes).sum::<u64>(), bytes(&usage["total"]));
        let name = |row: &Value| row[label].as_str().unwrap_or_default().to_owned();
        let mut rows = Vec::from_iter(rows.iter().map(|it| format!("{}={}", name(it), it["keys"])));
        rows.sort();
        rows.join(" ")
    }

    fn save(&self, name: &str) -> String {
        let path = self.0.data_directory().with_file_name(name);
        self.run(&format!("snapshot save {}", path.display()));
        path.display().to_string()
    }
}
