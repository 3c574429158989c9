//! `etcdctl du`, `history` and `top`, and the audit log. The manual's page on inspecting runs the common cases.

mod audit;
mod commands;
mod model;
mod top;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest::{Kvorum, Official371};
use serde_json::Value;

use crate::runbooks::tools::{etcdctl, succeed};

const FAST: [&str; 2] = ["--unsafe-no-fsync", "--bcrypt-cost=4"];

/// Adds `root`, and `ann`, who may use `/app/`.
const ADD_USERS: &str =
    "user add root:hunter2; user add ann:hunter2; role add app; user grant-role ann app;
    role grant-permission app --prefix readwrite /app/; auth enable";
const ROOT: &str = "--user=root:hunter2";
const ANN: &str = "--user=ann:hunter2";

/// Members `n0` and `n2` run Kvorum, and `n1` runs etcd.
fn mixed_cluster() -> Option<TestCluster> {
    // An election on a busy machine would leave the outcome of a write unknown.
    let flags = [FAST[0], FAST[1], "--election-timeout=5000"];
    TestCluster::new_unstarted(&[Kvorum, Official371, Kvorum], &flags)
}

/// Returns the output of all commands.
#[track_caller]
fn run_all(endpoints: &str, script: &str) -> String {
    script
        .split(';')
        .map(|words| succeed(&mut etcdctl(endpoints, words)))
        .collect()
}

#[track_caller]
fn json_of(endpoints: &str, words: &str) -> Value {
    serde_json::from_str(&run_all(endpoints, &format!("{words} -w json"))).expect("valid JSON")
}

#[track_caller]
fn items(list: &Value) -> std::slice::Iter<'_, Value> {
    list.as_array().expect("a list").iter()
}

fn decode(field: &Value) -> String {
    let bytes = STANDARD
        .decode(field.as_str().unwrap_or_default())
        .expect("base64");
    String::from_utf8(bytes).expect("text")
}
