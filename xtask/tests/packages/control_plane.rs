//! The chart on a real `kube-apiserver` with its controllers. `support/kubelet.py` stands in for the nodes.

use anyhow::Result;

use crate::sandbox::System;
use crate::{artifacts, run_and_verify_transcript};

fn run_on_kubernetes(transcript: &str) -> Result<()> {
    let Some(artifacts) = artifacts::build_or_skip()? else {
        return Ok(());
    };
    artifacts::install_kubernetes(artifacts)?;
    run_and_verify_transcript(System::Host, transcript)
}

#[test]
fn resizing_and_a_lost_volume_lose_no_write() -> Result<()> {
    run_on_kubernetes(include_str!("transcripts/kubernetes-resize.txt"))
}

#[test]
fn wiped_founders_never_create_a_second_cluster() -> Result<()> {
    run_on_kubernetes(include_str!("transcripts/kubernetes-founders.txt"))
}

#[test]
fn upgrade_from_previous_release_loses_no_write() -> Result<()> {
    run_on_kubernetes(include_str!("transcripts/kubernetes-upgrade.txt"))
}

#[test]
fn chart_installs_from_its_own_encrypted_backup() -> Result<()> {
    run_on_kubernetes(include_str!("transcripts/kubernetes-backup.txt"))
}
