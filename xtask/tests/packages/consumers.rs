//! Programs that keep their state in etcd, on three members with TLS and users. Each member is killed in turn.

use anyhow::Result;

use crate::run_with_tools;

const CONSUMERS: &[&str] = &["package-tools --consumers"];

#[test]
fn kubernetes_api_server_survives_kills_and_a_restore() -> Result<()> {
    run_with_tools(
        &["package-tools --kubernetes"],
        include_str!("transcripts/consumer-kubernetes.txt"),
    )
}

#[test]
fn vault_keeps_its_secrets_and_fails_over() -> Result<()> {
    run_with_tools(CONSUMERS, include_str!("transcripts/consumer-vault.txt"))
}

#[test]
fn coredns_answers_with_the_current_records() -> Result<()> {
    run_with_tools(CONSUMERS, include_str!("transcripts/consumer-coredns.txt"))
}
