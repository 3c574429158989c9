//! `cargo xtask`: code generation, checks, test runs and packaging, for developers and CI.

// Printing to stdout is expected of a command line tool.
#![allow(clippy::print_stdout)]

mod arrows;
mod codegen;
mod compat;
mod cycles;
mod dashboard;
mod default_build;
mod developer_tools;
mod dialing;
mod dist;
mod docs;
mod installer;
mod lint;
mod peers;
mod planted;
mod previous_release;
mod process;
mod shellcheck;
mod sim;
mod source;
mod test;
mod tidy;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::test::Tier;

const USAGE: &str = "usage: cargo xtask COMMAND

  codegen [--check]   generate code from proto/*.proto and Kubernetes' types, or check that the former is up to date
  dashboard           lint and type-check the dashboard, and check that its built files are up to date and small
  dist [--target TRIPLE] [--output DIR] [--revision N] [--binaries DIR | --pgo FILE] [--fast]
                      build all packages into target/dist; --revision numbers the .deb and .rpm,
                      --binaries packages existing binaries, --pgo optimizes with a profile, --fast compresses less
  dist --test-deb --binaries DIR [--output DIR]
                      build only the .deb, without compression, for the hosts of crates/e2e/testbed
  dist --merge A.tar B.tar ... [--output DIR]
                      combine the container images of several architectures
  pgo                 profile the server under load; writes etcd.profdata and an optimized etcd to target/pgo
  package-tools [--kubernetes | --consumers | --vm]
                      install the tools for the package tests into target/package-tools
  release-check install [--debug]
                      check `cargo install --git` and `--path`; builds in target/install-check
  release-check reproducible [DIST OPTIONS]
                      run dist in a fresh clone and compare its checksums with target/dist
  release-check tag TAG
                      check that the tag, Cargo.toml, the chart and the changelog name the same version
  release-assets AMD64 ARM64 OUTPUT
                      verify the directories that dist wrote on both architectures, and combine them in a new one
  tidy                check crate dependencies, file sizes, leftover markers, links and the compatibility table
  site                build the documentation as a searchable site into target/site
  links DIR           check the links in an unpacked package or a site
  lint                run ruff and mypy on the Python code, gofmt and go vet on the Go code, actionlint on the workflows
  peers               fetch and build the third-party programs for the end-to-end tests into target/peers
  peers --newest-etcd build only the newest etcd 3.7 with its tools, which bench compares with
  sim [--seeds N,A..B,...] [--seconds N] [--mix quiet|rough|hostile] [--members N] [--find N] [--jobs N] [--pairs] [--verbose]
      [--coverage]    simulate one cluster per seed; --verbose shows the event log of each run
  sim --minutes N [--from SEED] ...
                      run new seeds for N minutes
  sim --replay SEED [--around LINE] [--steps] ...
                      print a seed's event log around its failure, or around LINE
  sim --shrink SEED ...
                      reproduce a failure with a shorter run, fewer clients and fewer faults
  sim --planted [WORDS]
                      check that the simulator detects bugs planted in a copy of the pure crates
  test [CRATE ...]    run the quick tests, or the tests of the given crates
  check [STAGE ...]   run the formatter, tidy, clippy and the quick tests, or only the given stages
  ci [STAGE ...]      run what CI runs after the quick tests, or only the given stages
  ci --full           run every stage, with the slow tests for a release
  e2e [--test PROGRAM] FILTER ... [NEXTEST OPTIONS]
                      run the end-to-end tests whose path contains a FILTER, whatever their tier";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let outcome = match arguments.as_slice() {
        ["codegen"] => codegen::write_generated_files(),
        ["codegen", "--check"] => codegen::check_up_to_date(),
        ["dashboard"] => dashboard::run_npm_checks(),
        ["dist", options @ ..] => dist::run(options),
        ["package-tools"] => dist::tools::install_for_tests(),
        ["package-tools", "--kubernetes"] => dist::tools::install_kubernetes(),
        ["package-tools", "--consumers"] => dist::tools::install_consumers(),
        ["package-tools", "--vm"] => dist::guest_image::install(),
        ["release-check", "install", flags @ ..] => dist::release_check::check_cargo_install(flags),
        ["release-check", "reproducible", flags @ ..] => {
            dist::release_check::check_reproducible(flags)
        }
        ["release-check", "tag", tag] => dist::tag::check(tag),
        ["release-assets", amd64, arm64, output] => {
            dist::assets::collect(Path::new(amd64), Path::new(arm64), Path::new(output))
        }
        ["pgo"] => dist::pgo::record_profile_and_build_server(),
        ["tidy"] => tidy::run(),
        ["site"] => docs::site::build(),
        ["links", directory] => docs::links::check_directory(Path::new(directory)),
        ["lint"] => lint::run(),
        ["peers"] => peers::install_third_party_programs(),
        ["peers", "--newest-etcd"] => peers::build_newest_etcd().map(drop),
        ["sim", arguments @ ..] => sim::run(arguments),
        ["check", stages @ ..] => test::run(Tier::Check, stages),
        ["test"] => test::run(Tier::Test, &[]),
        ["test", crates @ ..] => test::run_crates(crates),
        ["ci", "--full", stages @ ..] => test::run(Tier::Full, stages),
        ["ci", stages @ ..] => test::run(Tier::Ci, stages),
        ["e2e", arguments @ ..] if !arguments.is_empty() => test::e2e::run(arguments),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The root of the workspace.
pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("the xtask directory must have a parent, the workspace root")
        .to_owned()
}
