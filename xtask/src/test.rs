//! `cargo xtask check` and `cargo xtask test`: run the stages of a tier, cheapest first.
//!
//! The output ends with the time of each stage, the skipped tests, the failures, and `N passed, N failed`. Each test
//! function counts as one, and so does a stage without test functions.

mod arm64;
mod nextest;
mod skips;
mod stages;

use std::thread;
use std::time::Instant;

use anyhow::{Result, ensure};

use crate::compat;
use nextest::TestResults;
use stages::{STAGES, Stage};

/// How much is tested. `.config/nextest.toml` selects the tests of each tier.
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
        println!("skipped: {}", skip.line);
        if is_ci && !skip.is_allowed {
            let failure = format!("{} (skips.toml does not allow this skip)", skip.line);
            results.failed.push(failure);
        }
    }
    if tier != Tier::Check && only.is_empty() && skips.is_empty() {
        let not_run = compat::find_listed_tests_not_run(&results.passed)?;
        results.failed.extend(not_run);
    }

    for failure in &results.failed {
        println!("failed: {failure}");
    }
    let (passed, failed) = (results.passed.len(), results.failed.len());
    println!("{passed} passed, {failed} failed");
    if failed > 0 {
        // An error would print a message after the line that has to come last.
        std::process::exit(1);
    }
    Ok(())
}

/// Runs the stages in order and prints their times. A background stage starts at once, and its time is only the wait
/// for it when its turn comes.
fn run_stages(tier: Tier, stages: &[&Stage]) -> Result<TestResults> {
    thread::scope(|scope| {
        let threads: Vec<_> = (stages.iter())
            .map(|stage| (stage.runs_in_background()).then(|| scope.spawn(move || stage.run(tier))))
            .collect();
        let mut results = TestResults::default();
        let mut times = Vec::new();
        for (stage, thread) in stages.iter().zip(threads) {
            println!("== {} ==", stage.name);
            let started = Instant::now();
            let outcome = match thread {
                Some(thread) => thread.join().expect("a background stage panicked"),
                None => stage.run(tier),
            };
            match outcome {
                Ok(outcome) => results.add(outcome),
                Err(missing) => skips::record(stage.name, &missing.to_string())?,
            }
            times.push(format!("{} {} s", stage.name, started.elapsed().as_secs()));
        }
        println!("time: {}", times.join(", "));
        Ok(results)
    })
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
