//! `cargo xtask check` and `cargo xtask test`: run the stages of a tier, cheapest first.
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

use anyhow::{Result, ensure};

use crate::compat;
use cost::CostMeter;
use nextest::TestResults;
use stages::{STAGES, Stage};

/// How much is tested. `stages` says what each tier runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tier {
    /// `./run check`: needs neither root nor the programs of `cargo xtask peers`.
    Check,
    /// `./run test`, which CI runs.
    Test,
    /// `./run test --full`, before a release.
    Full,
}

/// Runs the stages named in `only`, or all stages of the tier if it is empty.
pub(crate) fn run(tier: Tier, only: &[&str]) -> Result<()> {
    let stages = select_stages(tier, only)?;
    skips::clear_log()?;
    let mut results = run_stages(tier, &stages)?;

    let skips = skips::read_log()?;
    let is_ci = std::env::var("CI").is_ok_and(|value| value == "true");
    for skip in &skips {
        println!("skipped: {skip}");
        if is_ci && !skip.is_allowed {
            let failure = format!("{skip} (skips.toml does not allow this skip)");
            results.failed.push(failure);
        }
    }
    // A skipped test returns early, which nextest takes for a pass.
    let skipped: BTreeSet<&String> = skips.iter().map(|skip| &skip.test).collect();
    results.passed.retain(|test| !skipped.contains(test));
    if tier == Tier::Full && only.is_empty() && skips.is_empty() {
        let not_run = compat::find_listed_tests_not_run(&results.passed)?;
        results.failed.extend(not_run);
    }

    for failure in &results.failed {
        println!("failed: {failure}");
    }
    let (passed, failed) = (results.passed.len(), results.failed.len());
    match skipped.len() {
        0 => println!("{passed} passed, {failed} failed"),
        skipped => println!("{passed} passed, {failed} failed, {skipped} skipped"),
    }
    if failed > 0 {
        // An error would print a message after the line that has to come last.
        std::process::exit(1);
    }
    Ok(())
}

/// Runs the stages in order and prints what they cost.
fn run_stages(tier: Tier, stages: &[&Stage]) -> Result<TestResults> {
    cost::clear_test_log()?;
    let total = CostMeter::start()?;
    let mut results = TestResults::default();
    let mut costs = Vec::new();
    for stage in stages {
        println!("== {} ==", stage.name);
        let meter = CostMeter::start()?;
        match stage.run(tier) {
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
    use super::{Tier, select_stages};

    fn names(tier: Tier, only: &[&str]) -> Vec<&'static str> {
        let stages = select_stages(tier, only).expect("the stages exist");
        stages.iter().map(|stage| stage.name).collect()
    }

    #[test]
    fn check_tier_installs_no_peers() {
        assert!(!names(Tier::Check, &[]).contains(&"peers"));
        assert!(names(Tier::Test, &[]).contains(&"peers"));
    }

    #[test]
    fn full_tier_has_every_stage_of_the_test_tier() {
        let full = names(Tier::Full, &[]);
        for name in names(Tier::Test, &[]) {
            assert!(full.contains(&name), "{name}");
        }
    }

    #[test]
    fn named_stages_run_in_their_usual_order_whatever_the_tier() {
        assert_eq!(names(Tier::Check, &["peers", "tidy"]), ["tidy", "peers"]);
        assert!(select_stages(Tier::Test, &["tidy", "typo"]).is_err());
    }
}
