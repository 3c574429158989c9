//! `./run test`, `./run check` and `./run ci`: run the stages of a tier, cheapest first.
//!
//! The output ends with the dearest tests, the cost of each stage, the skipped tests, the failures, and `N passed, N failed`.
//! Each test function counts as one, and so does a stage without test functions.

mod arm64;
mod cost;
pub(crate) mod e2e;
mod nextest;
mod skips;
mod stages;

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};

use crate::{compat, root};
use cost::CostMeter;
use nextest::TestResults;
use stages::{STAGES, Stage};

/// If this variable names a file, the skips, failures and counts go there. `.ci/run` adds up those of two tiers.
const SUMMARY_FILE_VARIABLE: &str = "KVORUM_SUMMARY_FILE";

/// How much is tested. `stages` says what each tier runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tier {
    /// `./run test`: needs only Rust and a C compiler, and no root.
    Test,
    /// `./run check`: the same, after the formatter, `tidy` and clippy.
    Check,
    /// `./run ci`: what CI runs after `./run test`.
    Ci,
    /// `./run ci --full`: every stage, before a release.
    Full,
}

/// Runs the stages named in `only`, or all stages of the tier if it is empty.
pub(crate) fn run(tier: Tier, only: &[&str]) -> Result<()> {
    let stages = select_stages(tier, only)?;
    skips::clear_log()?;
    let results = run_stages(&stages)?;
    summarize(results, tier == Tier::Full && only.is_empty())
}

/// Runs the tests of some crates, on the build of `./run test`.
pub(crate) fn run_crates(names: &[&str]) -> Result<()> {
    let packages = names.iter().map(|name| find_package(name));
    let packages = packages.collect::<Result<Vec<_>>>()?;
    skips::clear_log()?;
    cost::clear_test_log()?;
    summarize(stages::run_tests_of_packages(&packages)?, false)
}

/// Finds the package that `mvcc`, `crates/mvcc` or `kvorum-mvcc` means.
fn find_package(name: &str) -> Result<String> {
    let directory = name.trim_end_matches('/').trim_start_matches("crates/");
    let directory = directory.trim_start_matches("kvorum-");
    if directory == "xtask" {
        return Ok(directory.to_owned());
    }
    let manifest = root().join("crates").join(directory).join("Cargo.toml");
    ensure!(
        manifest.exists(),
        "there is no crate {name} in crates/; stages and --full belong to `./run ci`"
    );
    Ok(format!("kvorum-{directory}"))
}

/// Prints the skips, the failures and the counts, and exits if anything has failed.
fn summarize(mut results: TestResults, ran_every_stage: bool) -> Result<()> {
    let mut lines = Vec::new();
    let skips = skips::read_log()?;
    let is_ci = std::env::var("CI").is_ok_and(|value| value == "true");
    for skip in &skips {
        lines.push(format!("skipped: {skip}"));
        if is_ci && !skip.is_allowed {
            let failure = format!("{skip} (skips.toml does not allow this skip)");
            results.failed.push(failure);
        }
    }
    // A skipped test returns early, which nextest takes for a pass.
    let skipped: BTreeSet<&String> = skips.iter().map(|skip| &skip.test).collect();
    results.passed.retain(|test| !skipped.contains(test));
    if ran_every_stage && skips.is_empty() {
        let not_run = compat::find_listed_tests_not_run(&results.passed)?;
        results.failed.extend(not_run);
    }

    for failure in &results.failed {
        lines.push(format!("failed: {failure}"));
    }
    let (passed, failed) = (results.passed.len(), results.failed.len());
    lines.push(match skipped.len() {
        0 => format!("{passed} passed, {failed} failed"),
        skipped => format!("{passed} passed, {failed} failed, {skipped} skipped"),
    });
    let summary = lines.join("\n") + "\n";
    match std::env::var_os(SUMMARY_FILE_VARIABLE) {
        Some(path) => std::fs::write(path, summary).context("cannot write the summary")?,
        None => print!("{summary}"),
    }
    if failed > 0 {
        // An error would print a message after the line that has to come last.
        std::process::exit(1);
    }
    Ok(())
}

/// Runs the stages in order and prints what they cost.
fn run_stages(stages: &[&Stage]) -> Result<TestResults> {
    cost::clear_test_log()?;
    let total = CostMeter::start()?;
    let mut results = TestResults::default();
    let mut costs = Vec::new();
    for stage in stages {
        println!("== {} ==", stage.name);
        let meter = CostMeter::start()?;
        match stage.run() {
            Ok(outcome) => results.add(outcome),
            Err(missing) => skips::record_stage(stage.name, &missing.to_string())?,
        }
        let cost = meter.stop(stage.name)?;
        results.failed.extend(stage.overrun(cost.wall));
        costs.push(cost);
    }
    costs.push(total.stop("total")?);
    cost::print_dearest_tests()?;
    cost::print_table("stage", &costs);
    Ok(results)
}

fn select_stages(tier: Tier, only: &[&str]) -> Result<Vec<&'static Stage>> {
    let known: Vec<&str> = STAGES.iter().map(|stage| stage.name).collect();
    for name in only {
        ensure!(
            known.contains(name),
            "unknown test stage {name}; expected one of {}",
            known.join(", ")
        );
    }
    let is_selected = |stage: &&Stage| match only {
        [] => stage.tiers.contains(&tier),
        names => names.contains(&stage.name),
    };
    Ok(STAGES.iter().filter(is_selected).collect())
}

#[cfg(test)]
mod tests {
    use super::{STAGES, Tier, find_package, select_stages};

    fn names(tier: Tier, only: &[&str]) -> Vec<&'static str> {
        let stages = select_stages(tier, only).expect("the stages exist");
        stages.iter().map(|stage| stage.name).collect()
    }

    #[test]
    fn test_tier_installs_no_linters_or_peers() {
        let test = names(Tier::Test, &[]);
        assert_eq!(test, ["quick-build", "quick-tests", "seeds"]);
    }

    #[test]
    fn ci_runs_each_stage_of_the_check_tier_once() {
        let both = [names(Tier::Test, &[]), names(Tier::Ci, &[])].concat();
        for name in names(Tier::Check, &[]) {
            assert_eq!(both.iter().filter(|it| **it == name).count(), 1, "{name}");
        }
    }

    #[test]
    fn full_tier_has_every_stage() {
        assert_eq!(names(Tier::Full, &[]).len(), STAGES.len());
    }

    #[test]
    fn crate_is_found_by_its_directory_or_package() {
        for name in ["mvcc", "kvorum-mvcc", "crates/mvcc/"] {
            assert_eq!(find_package(name).unwrap(), "kvorum-mvcc");
        }
        assert_eq!(find_package("xtask").unwrap(), "xtask");
        let error = find_package("peers").unwrap_err().to_string();
        assert!(error.contains("./run ci"), "{error}");
    }

    #[test]
    fn named_stages_run_in_their_usual_order_whatever_the_tier() {
        assert_eq!(names(Tier::Check, &["peers", "tidy"]), ["tidy", "peers"]);
        assert!(select_stages(Tier::Test, &["tidy", "typo"]).is_err());
    }
}
