//! Runs the test functions with cargo-nextest and reads its report.

use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};

use super::Tier;
use crate::{developer_tools, root};

/// The binaries that end-to-end tests run. A test builds a binary itself unless `KVORUM_<NAME>` has its path.
const BINARIES: [&str; 4] = ["etcd", "etcdctl", "etcdutl", "bench"];

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct TestResults {
    /// Paths of tests, such as `watch::resumes::kvorum`, and names of stages.
    pub(super) passed: Vec<String>,
    /// One summary per failure.
    pub(super) failed: Vec<String>,
}

impl TestResults {
    pub(super) fn add(&mut self, other: Self) {
        self.passed.extend(other.passed);
        self.failed.extend(other.failed);
    }
}

/// The path of one of the workspace's binaries, which cargo puts beside xtask.
pub(super) fn built_binary(name: &str) -> Result<PathBuf> {
    Ok(std::env::current_exe()?.with_file_name(name))
}

/// The profile in `.config/nextest.toml` that selects the tests of a tier.
pub(super) fn profile(tier: Tier) -> &'static str {
    match tier {
        Tier::Check => "check",
        Tier::Test => "test",
        Tier::Full => "full",
    }
}

/// Runs the tests of a profile that match a filter, with `substitutes` in place of the built binaries of the same
/// name. The report, with the time of each test, stays in `target/nextest/PROFILE/junit.xml`.
pub(super) fn run(
    profile: &str,
    filter: &str,
    substitutes: &[(&str, PathBuf)],
) -> Result<TestResults> {
    let report = root().join(format!("target/nextest/{profile}/junit.xml"));
    if report.exists() {
        std::fs::remove_file(&report)?;
    }
    let mut command = developer_tools::NEXTEST.command()?;
    command.args(["nextest", "run", "--workspace", "--profile", profile]);
    command.args(["--filterset", filter]);
    let variable = |name: &str| format!("KVORUM_{}", name.to_uppercase());
    for name in BINARIES {
        command.env(variable(name), built_binary(name)?);
    }
    for (name, program) in substitutes {
        command.env(variable(name), program);
    }
    let status = command.stdin(Stdio::null()).status()?;
    let report = std::fs::read_to_string(&report)
        .with_context(|| format!("nextest wrote no report ({status})"))?;
    let results = parse_report(&report)?;
    ensure!(
        status.success() || !results.failed.is_empty(),
        "nextest failed ({status})"
    );
    Ok(results)
}

fn parse_report(junit: &str) -> Result<TestResults> {
    let document = roxmltree::Document::parse(junit).context("cannot parse nextest's report")?;
    let mut results = TestResults::default();
    for case in document.descendants() {
        if !case.has_tag_name("testcase") {
            continue;
        }
        let name = case.attribute("name").unwrap_or_default();
        let failure = case
            .children()
            .find(|child| child.has_tag_name("failure") || child.has_tag_name("error"));
        match failure {
            None => results.passed.push(name.to_owned()),
            Some(failure) => {
                let program = case.attribute("classname").unwrap_or_default();
                let cause = failure.attribute("message").or(failure.attribute("type"));
                let cause = cause.unwrap_or_default();
                results.failed.push(format!("{program} {name}: {cause}"));
            }
        }
    }
    Ok(results)
}

#[cfg(test)]
mod tests {
    use super::parse_report;

    #[test]
    fn panics_timeouts_and_failed_starts_count_as_failures() {
        let results = parse_report(
            r#"<testsuites><testsuite name="p">
                <testcase name="a::ok" classname="p"><system-out>failure</system-out></testcase>
                <testcase name="b" classname="p"><failure message="panicked at x.rs" type="test failure"/></testcase>
                <testcase name="c" classname="p"><failure type="test timeout"/></testcase>
                <testcase name="d" classname="p"><error type="execution failure"/></testcase>
            </testsuite></testsuites>"#,
        )
        .expect("the report is valid");
        assert_eq!(results.passed, ["a::ok"]);
        assert_eq!(
            results.failed,
            [
                "p b: panicked at x.rs",
                "p c: test timeout",
                "p d: execution failure"
            ]
        );
    }
}
