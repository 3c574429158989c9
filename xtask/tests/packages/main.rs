//! Packages the debug binaries with `cargo xtask dist`, then installs and uses each artifact. As in the end-to-end tests,
//! `KVORUM_ETCD`, `KVORUM_ETCDCTL` and `KVORUM_ETCDUTL` select other binaries.
//!
//! The tests are the shell transcripts in `transcripts/`. They need root on Debian and the test tiers skip them elsewhere.

mod artifacts;
mod consumers;
mod control_plane;
mod objects;
mod sandbox;
mod transcript;
mod undo;
mod vm;

use std::fs;

use anyhow::Result;

use crate::sandbox::System;

fn run_and_verify_transcript(system: System, text: &str) -> Result<()> {
    let Some(artifacts) = artifacts::build_or_skip()? else {
        return Ok(());
    };
    let steps = transcript::parse(text)?;
    let output = sandbox::run_script(system, artifacts, &transcript::to_script(&steps))?;
    transcript::verify(&steps, &output)
}

/// Runs a transcript on this machine, after the xtask commands that install its programs.
fn run_with_tools(installers: &[&str], text: &str) -> Result<()> {
    let Some(artifacts) = artifacts::build_or_skip()? else {
        return Ok(());
    };
    for command in installers {
        artifacts::install_tools(artifacts, command)?;
    }
    run_and_verify_transcript(System::Host, text)
}

#[test]
fn install_guide_commands_work_on_fresh_debian() -> Result<()> {
    let page = fs::read_to_string(format!("{}/docs/manual/install.md", artifacts::REPOSITORY))?;
    run_and_verify_transcript(System::FreshDebian, &transcript::console_blocks(&page))
}

#[test]
fn readme_first_steps_work_with_the_deb() -> Result<()> {
    const START: &str = "$ dpkg -i kvorum_*-1_amd64.deb\n...\n$ etcd 2>etcd.log &\n$ retry etcdctl endpoint health\n";
    // The next step prints a time, which only the manual's tests let vary.
    let (first_steps, _) = include_str!("../../../README.md")
        .split_once("$ etcdctl history")
        .expect("the README shows the history");
    let steps = transcript::console_blocks(first_steps);
    assert!(steps.contains("$ etcdctl put"), "{steps}");
    run_and_verify_transcript(System::FreshDebian, &format!("{START}{steps}"))
}

#[test]
fn packages_ship_the_manual_without_dead_links() -> Result<()> {
    run_and_verify_transcript(System::Host, include_str!("transcripts/manual.txt"))
}

#[test]
fn tarball_binaries_serve_and_back_up() -> Result<()> {
    run_and_verify_transcript(System::Host, include_str!("transcripts/tarball.txt"))
}

#[test]
fn static_binaries_serve_in_an_empty_root() -> Result<()> {
    run_and_verify_transcript(System::Host, include_str!("transcripts/static.txt"))
}

#[test]
fn man_pages_and_completions_cover_the_commands() -> Result<()> {
    run_and_verify_transcript(System::Host, include_str!("transcripts/documentation.txt"))
}

#[test]
fn packaging_twice_gives_identical_checksums() -> Result<()> {
    run_and_verify_transcript(System::Host, include_str!("transcripts/reproducible.txt"))
}

#[test]
fn sbom_is_valid_and_lists_only_shipped_dependencies() -> Result<()> {
    run_and_verify_transcript(System::Host, include_str!("transcripts/sbom.txt"))
}

#[test]
fn deb_passes_lintian() -> Result<()> {
    run_and_verify_transcript(System::Host, include_str!("transcripts/lintian.txt"))
}

#[test]
fn deb_keeps_data_through_upgrade_removal_and_purge() -> Result<()> {
    run_and_verify_transcript(System::FreshDebian, include_str!("transcripts/deb.txt"))
}

#[test]
fn migrated_data_survives_purging_debian_etcd_package() -> Result<()> {
    run_and_verify_transcript(
        System::FreshDebian,
        include_str!("transcripts/takeover.txt"),
    )
}

#[test]
fn rpm_keeps_data_through_upgrade_and_removal() -> Result<()> {
    run_and_verify_transcript(System::FreshDebian, include_str!("transcripts/rpm.txt"))
}

#[test]
fn image_runs_unprivileged_on_a_read_only_root() -> Result<()> {
    run_and_verify_transcript(System::Host, include_str!("transcripts/image.txt"))
}

#[test]
fn container_image_with_shell_runs_scripts() -> Result<()> {
    run_and_verify_transcript(System::Host, include_str!("transcripts/image-shell.txt"))
}

#[test]
fn image_merge_combines_architectures_and_rejects_mismatches() -> Result<()> {
    run_and_verify_transcript(System::Host, include_str!("transcripts/merge.txt"))
}

#[test]
fn kubernetes_manifests_match_helm_chart() -> Result<()> {
    run_and_verify_transcript(System::Host, include_str!("transcripts/manifests.txt"))
}

#[test]
fn bootstrap_requires_all_pods_to_be_empty() -> Result<()> {
    run_and_verify_transcript(System::Host, include_str!("transcripts/bootstrap.txt"))
}

#[test]
fn upgrade_hooks_protect_the_quorum() -> Result<()> {
    run_and_verify_transcript(System::Host, include_str!("transcripts/hooks.txt"))
}

#[test]
fn chart_keeps_keys_history_and_claims_with_and_without_access_to_kubernetes() -> Result<()> {
    run_with_tools(
        &["package-tools --kubernetes"],
        include_str!("transcripts/releases.txt"),
    )
}

#[test]
fn helm_chart_values_configure_the_cluster() -> Result<()> {
    run_and_verify_transcript(System::Host, include_str!("transcripts/chart.txt"))
}
