//! The image and the chart on Kubernetes, with real kubelets, containerd, kube-proxy and cluster DNS.
//!
//! A *scenario* is a transcript in `transcripts/kubernetes`. Scenarios mostly wait, so they share one cluster, each in a
//! namespace of its own. `KVORUM_SCENARIOS=drain,resize` runs only those.

mod cluster;

use std::path::Path;
use std::sync::Mutex;
use std::time::Instant;
use std::{env, fs, thread};

use anyhow::{Result, ensure};

use self::cluster::{Cluster, Store};
use crate::artifacts::REPOSITORY;
use crate::transcript;

/// More would keep two cores so busy that writes are late.
const CONCURRENT_SCENARIOS_MAX: usize = 3;

/// One group runs after the other. Long scenarios come first, and those that disturb the nodes run alone.
const GROUPS: &[&[&str]] = &[
    &[
        "rollouts",
        "stuck-rollouts",
        "resize",
        "founders",
        "backup",
        "leftovers",
        "quorum",
        "previous-chart",
        "bitnami",
        "manifests",
        "subchart",
    ],
    &["drain"],
    &["kubeadm"],
];

#[test]
fn chart_and_kubeadm_keep_data_and_quorum_on_three_nodes() -> Result<()> {
    let selection = env::var("KVORUM_SCENARIOS").unwrap_or_default();
    let selection = Vec::from_iter(selection.split_terminator(','));
    for name in &selection {
        ensure!(GROUPS.concat().contains(name), "unknown scenario {name}");
    }
    let is_selected = |name: &&str| selection.is_empty() || selection.contains(name);
    let Some(cluster) = Cluster::start_or_skip(3, Store::Kvorum)? else {
        return Ok(());
    };
    let mut failed = Vec::new();
    for group in GROUPS {
        let queue = Mutex::new(group.iter().copied().filter(is_selected));
        let next = || queue.lock().expect("taking a name cannot panic").next();
        let work = || Vec::from_iter(std::iter::from_fn(next).filter(|it| !passes(&cluster, it)));
        thread::scope(|scope| {
            for worker in [work; CONCURRENT_SCENARIOS_MAX].map(|work| scope.spawn(work)) {
                failed.extend(worker.join().expect("scenarios return their errors"));
            }
        });
    }
    ensure!(failed.is_empty(), "failed scenarios: {}", failed.join(","));
    Ok(())
}

#[test]
fn trial_brings_back_config_maps_under_kubeadm_on_etcd() -> Result<()> {
    match Cluster::start_or_skip(1, Store::Etcd)? {
        Some(cluster) => cluster.run_transcript("trial", &read_scenario("trial")?),
        None => Ok(()),
    }
}

fn bring_back_namespace(store: Store) -> Result<()> {
    match Cluster::start_or_skip(1, store)? {
        Some(cluster) => cluster.run_transcript("undo", &read_scenario("undo")?),
        None => Ok(()),
    }
}

#[test]
fn workloads_of_a_deleted_namespace_serve_again_on_etcd() -> Result<()> {
    bring_back_namespace(Store::Etcd)
}

#[test]
fn workloads_of_a_deleted_namespace_serve_again_on_kvorum() -> Result<()> {
    bring_back_namespace(Store::Kvorum)
}

/// Runs a scenario, and prints its outcome.
fn passes(cluster: &Cluster, name: &str) -> bool {
    let start = Instant::now();
    let outcome = read_scenario(name).and_then(|text| cluster.run_transcript(name, &text));
    let seconds = start.elapsed().as_secs();
    match &outcome {
        Ok(()) => eprintln!("{name} passed in {seconds} s"),
        Err(error) => eprintln!("{name} failed after {seconds} s:\n{error:#}"),
    }
    outcome.is_ok()
}

fn read_scenario(name: &str) -> Result<String> {
    let read = |path: String| fs::read_to_string(Path::new(REPOSITORY).join(path));
    let text = read(format!(
        "xtask/tests/packages/transcripts/kubernetes/{name}.txt"
    ))?;
    let Some((before, after)) = text.split_once("# The page's commands run here.\n") else {
        return Ok(text);
    };
    let page = transcript::console_blocks(&read(format!("docs/manual/{name}.md"))?);
    Ok([before, &page, after].concat())
}
