//! `etcdctl` reads what a real API server has stored, in Kvorum and in official etcd. `kubectl` is the oracle.

use std::fs;

use anyhow::Result;

use crate::artifacts::{self, REPOSITORY};
use crate::sandbox::{self, System};
use crate::transcript;

/// The sections before this one show the output of etcd. From here on they need a continuous backup.
const BACKUP_SECTION: &str = "## What happened last night";

/// What has happened to the shop before the page looks at it.
const BEFORE_PAGE: &str = "
$ etcdctl snapshot save yesterday.db &>/dev/null
$ kubectl set image -n shop deployment/web web=nginx:1.28 >/dev/null && retry sh -c 'kubectl get replicasets -n shop | grep -c web- | grep 2'
$ kubectl patch -n shop configmap/settings -p '{\"data\":{\"discount\":\"100\"}}' >/dev/null
";

const WAIT_FOR_BACKUP: &str = "$ retry sh -c 'etcdctl get --from backup -n shop --kind cm settings -w yaml | grep discount...100'\n";

fn look_into_cluster(server: &str, has_backup: bool) -> Result<()> {
    let page = fs::read_to_string(format!("{REPOSITORY}/docs/manual/objects.md"))?;
    let (on_etcd, on_kvorum) = page.split_once(BACKUP_SECTION).expect("the section exists");
    let (wait, page) = if has_backup {
        (WAIT_FOR_BACKUP, on_kvorum)
    } else {
        ("", on_etcd)
    };
    let page = transcript::console_blocks(page);
    let checks = include_str!("transcripts/objects.txt");
    run_under_kubernetes(&format!(
        "$ source start-kubernetes {server}\n{BEFORE_PAGE}{wait}{page}{checks}"
    ))
}

/// Runs a transcript that may use `start-kubernetes`.
pub(crate) fn run_under_kubernetes(text: &str) -> Result<()> {
    let Some(artifacts) = artifacts::build_or_skip()? else {
        return Ok(());
    };
    artifacts::install_tools(artifacts, "package-tools --kubernetes")?;
    let steps = transcript::parse(text)?;
    let output = sandbox::run_script(System::Host, artifacts, &transcript::to_script(&steps))?;
    transcript::verify_ignoring_numbers(&steps, &output)
}

#[test]
fn objects_in_kvorum_equal_those_of_kubectl() -> Result<()> {
    look_into_cluster("etcd --kvorum-backup-url file://$PWD/backup", true)
}

#[test]
fn objects_in_etcd_3_5_equal_those_of_kubectl() -> Result<()> {
    look_into_cluster("$REPOSITORY/target/peers/etcd-3.5.36/etcd", false)
}

#[test]
fn objects_in_etcd_3_6_equal_those_of_kubectl() -> Result<()> {
    look_into_cluster("$REPOSITORY/target/peers/etcd-3.6.14/etcd", false)
}

#[test]
fn objects_in_etcd_3_7_equal_those_of_kubectl() -> Result<()> {
    look_into_cluster("$REPOSITORY/target/peers/etcd-3.7.1/etcd", false)
}
