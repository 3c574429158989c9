//! `etcdctl undo` brings back what a real API server and controller manager have deleted.

use std::fs;

use anyhow::Result;

use crate::artifacts::REPOSITORY;
use crate::objects::run_under_kubernetes;
use crate::transcript;

fn undo_deletions(server: &str) -> Result<()> {
    let page = fs::read_to_string(format!("{REPOSITORY}/docs/manual/undo-namespace.md"))?;
    let token = r"$(etcdctl undo -n shop | grep -oP 'confirm \K.*')";
    let page = transcript::console_blocks(&page)
        .replace("shop --confirm <token>", &format!("shop --confirm {token}"));
    let start = format!("$ apiservers=3 encrypted=secrets source start-kubernetes {server}\n");
    let mistake = "$ kubectl delete namespace shop >/dev/null\n";
    run_under_kubernetes(&[&start, mistake, &page, include_str!("transcripts/undo.txt")].concat())
}

#[test]
fn namespaces_and_definitions_keep_their_uids_on_kvorum() -> Result<()> {
    undo_deletions("etcd")
}

#[test]
fn namespaces_and_definitions_keep_their_uids_on_etcd() -> Result<()> {
    undo_deletions("$REPOSITORY/target/peers/etcd-3.6.14/etcd")
}
