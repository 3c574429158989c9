//! Runs the test functions with cargo-nextest and reads its report.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::{cost, skips};
use crate::default_build::Packages;
use crate::{developer_tools, root};

/// The programs that end-to-end tests run. A test calls cargo itself unless `KVORUM_<NAME>` has their path.
pub(super) const PROGRAMS: [&str; 5] = ["etcd", "etcdctl", "etcdutl", "bench", "examples"];

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct TestResults {
    /// Tests, such as `kvorum-e2e::api watch::resumes::kvorum`, and names of stages.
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

/// The environment variable that gives the tests the path of a program.
pub(super) fn path_variable(program: &str) -> String {
    format!("KVORUM_{}", program.to_uppercase())
}

/// Returns the command that runs the tests of a profile, and records what each costs.
pub(super) fn command(packages: Packages, profile: &str) -> Result<Command> {
    let mut command = developer_tools::NEXTEST.command()?;
    command.args(["nextest", "run", "--profile", profile]);
    command.args(packages.arguments());
    command.env(cost::TEST_LOG_VARIABLE, cost::test_log_path());
    Ok(command)
}

/// Runs the tests of a profile that match a filter, with `substitutes` in place of the built binaries of the same
/// name. The report stays in `target/nextest/PROFILE/junit.xml`.
pub(super) fn run(
    packages: Packages,
    profile: &str,
    filter: &str,
    substitutes: &[(&str, PathBuf)],
) -> Result<TestResults> {
    let report = root().join(format!("target/nextest/{profile}/junit.xml"));
    if report.exists() {
        std::fs::remove_file(&report)?;
    }
    let mut command = command(packages, profile)?;
    command.args(["--filterset", filter]);
    // nextest would print PASS for the tests that record a skip.
    command.env(skips::LOG_VARIABLE, skips::log_path());
    command.arg("--status-level=slow");
    for name in PROGRAMS {
        command.env(path_variable(name), built_binary(name)?);
    }
    for (name, program) in substitutes {
        command.env(path_variable(name), program);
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
        let [program, path] =
            ["classname", "name"].map(|it| case.attribute(it).unwrap_or_default());
        let test = format!("{program} {path}");
        let failure = case
            .children()
            .find(|child| child.has_tag_name("failure") || child.has_tag_name("error"));
        match failure {
            None => results.passed.push(test),
            Some(failure) => {
                let cause = failure.attribute("message").or(failure.attribute("type"));
                let cause = cause.unwrap_or_default();
                results.failed.push(format!("{test}: {cause}"));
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
        assert_eq!(results.passed, ["p a::ok"]);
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
