//! The stages of the test tiers, in the order in which they run.

use std::fs::File;
use std::io::{self, Seek as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, bail};

use super::nextest::{self, TestResults};
use super::{Tier, arm64};
use crate::dist::{binaries, host_target};
use crate::installer::CannotInstall;
use crate::process::run_verbose;
use crate::{dashboard, developer_tools, docs, lint, peers, previous_release, root, sim, tidy};

pub(super) struct Stage {
    pub(super) name: &'static str,
    pub(super) tiers: &'static [Tier],
    action: Action,
}

enum Action {
    /// Passes or fails as a whole.
    Check(fn() -> Result<()>),
    /// Runs the tier's test functions.
    Tests,
    /// Runs the test functions that match this nextest filter, whatever their tier.
    FilteredTests(&'static str),
    /// Runs the tests of the profile with the stage's name, on another build of the server and the tools.
    TestsOnBuild(fn() -> Result<Vec<(&'static str, PathBuf)>>),
    /// Runs a cargo command beside all other stages, whenever they leave a core idle.
    Background(&'static str),
}

const ALL_TIERS: &[Tier] = &[Tier::Check, Tier::Test, Tier::Full];
const TEST_AND_FULL: &[Tier] = &[Tier::Test, Tier::Full];

pub(super) const STAGES: &[Stage] = &[
    check("format", ALL_TIERS, || run_cargo("fmt --all --check")),
    check("tidy", ALL_TIERS, tidy::run),
    check("clippy", ALL_TIERS, || {
        run_cargo("clippy --workspace --all-targets --quiet -- -Dwarnings")
    }),
    check("docs", &[Tier::Full], build_docs),
    // A workspace build always turns this feature on.
    check("without-backup", &[Tier::Full], || {
        run_cargo("check --quiet --package=kvorum-embed --no-default-features")
    }),
    check("site", TEST_AND_FULL, docs::site::build),
    check("licences", TEST_AND_FULL, check_licences_and_bans),
    check("dashboard", TEST_AND_FULL, dashboard::run_npm_checks),
    check("build", ALL_TIERS, build_everything),
    check("doctests", TEST_AND_FULL, || {
        run_cargo("test --workspace --doc --no-fail-fast --quiet")
    }),
    check("peers", TEST_AND_FULL, peers::install_third_party_programs),
    check("previous-release", &[Tier::Full], previous_release::build),
    check("lint", TEST_AND_FULL, lint::run),
    Stage {
        name: "tests",
        tiers: ALL_TIERS,
        action: Action::Tests,
    },
    // Runs only by name. The tiers have these among their tests.
    Stage {
        name: "packages",
        tiers: &[],
        action: Action::FilteredTests("binary_id(xtask::packages)"),
    },
    Stage {
        name: "arm64",
        tiers: &[Tier::Full],
        action: Action::TestsOnBuild(arm64::build_emulated_programs),
    },
    Stage {
        name: "static",
        tiers: &[Tier::Full],
        action: Action::TestsOnBuild(build_shipped_programs),
    },
    check("seeds", &[Tier::Check], || {
        run_verbose(Command::new(nextest::built_binary("sim")?).args(["--seeds", "0..100"]))
    }),
    // The simulator only computes, in virtual time, so waiting for a core cannot fail it.
    Stage {
        name: "thousand-seeds",
        tiers: TEST_AND_FULL,
        action: Action::Background(
            "run --quiet --profile=sim --package=kvorum-sim -- --seeds 0..1000 --coverage",
        ),
    },
    check("planted-bugs", &[Tier::Full], || sim::run(&["--planted"])),
    check("new-seeds", &[Tier::Full], || {
        sim::run(&["--minutes", "30"])
    }),
    check("fuzzing", &[Tier::Full], || {
        build_everything()?;
        run_verbose(Command::new(nextest::built_binary("fuzz")?).arg("all"))
    }),
];

const fn check(name: &'static str, tiers: &'static [Tier], run: fn() -> Result<()>) -> Stage {
    let action = Action::Check(run);
    Stage {
        name,
        tiers,
        action,
    }
}

impl Stage {
    /// Starts the command of a background stage. Other stages do all their work in [`Self::finish`].
    pub(super) fn start(&self) -> Option<Result<BackgroundCargo>> {
        match self.action {
            Action::Background(arguments) => Some(BackgroundCargo::spawn(arguments)),
            _ => None,
        }
    }

    /// A failed command counts as one failure, so that the later stages still run. An error means that the stage was skipped.
    pub(super) fn finish(
        &self,
        tier: Tier,
        started: Option<Result<BackgroundCargo>>,
    ) -> Result<TestResults, CannotInstall> {
        let passed = |()| TestResults {
            passed: vec![self.name.to_owned()],
            failed: Vec::new(),
        };
        let outcome = match self.action {
            Action::Check(run) => run().map(passed),
            Action::Background(_) => started
                .expect("a background stage is started first")
                .and_then(BackgroundCargo::wait)
                .map(passed),
            Action::Tests => {
                build_everything().and_then(|()| nextest::run(nextest::profile(tier), "all()", &[]))
            }
            Action::FilteredTests(filter) => {
                build_everything().and_then(|()| nextest::run("full", filter, &[]))
            }
            Action::TestsOnBuild(build) => build_everything()
                .and_then(|()| build())
                .and_then(|programs| nextest::run(self.name, "all()", &programs)),
        };
        outcome.or_else(|error| match error.downcast() {
            Ok(missing) => Err(missing),
            Err(error) => Ok(TestResults {
                passed: Vec::new(),
                failed: vec![format!("{}: {error:#}", self.name)],
            }),
        })
    }
}

fn cargo(arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO"));
    command.args(arguments.split(' ')).current_dir(root());
    command
}

pub(super) fn run_cargo(arguments: &str) -> Result<()> {
    run_verbose(&mut cargo(arguments))
}

/// A cargo command that only gets idle cores. Linux adds a child's CPU time to its parent's when the parent waits for it,
/// so none of that time counts for the stages that run meanwhile.
pub(super) struct BackgroundCargo {
    arguments: &'static str,
    child: Child,
    output: File,
}

impl BackgroundCargo {
    fn spawn(arguments: &'static str) -> Result<Self> {
        let output = tempfile::tempfile()?;
        let child = Command::new("chrt")
            .args(["--idle", "0", env!("CARGO")])
            .args(arguments.split(' '))
            .current_dir(root())
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output.try_clone()?)
            .spawn()
            .context("cannot start chrt")?;
        Ok(Self {
            arguments,
            child,
            output,
        })
    }

    /// Prints the output only after a failure.
    fn wait(mut self) -> Result<()> {
        let status = self.child.wait()?;
        if !status.success() {
            self.output.rewind()?;
            io::copy(&mut self.output, &mut io::stdout())?;
            bail!("cargo {} failed: {status}", self.arguments);
        }
        Ok(())
    }
}

/// Features are resolved per selection of packages, so selecting fewer would rebuild most of the workspace.
fn build_everything() -> Result<()> {
    run_cargo("build --workspace --all-targets --quiet")
}

/// Builds the static programs that `cargo xtask dist` packages.
fn build_shipped_programs() -> Result<Vec<(&'static str, PathBuf)>> {
    let directory = binaries::build(&host_target(), &binaries::BINARIES, &[])?;
    Ok(binaries::BINARIES
        .map(|name| (name, directory.join(name)))
        .into())
}

fn build_docs() -> Result<()> {
    let mut command = cargo("doc --workspace --no-deps --document-private-items --quiet");
    run_verbose(command.env("RUSTDOCFLAGS", "-Dwarnings"))
}

/// Leaves out advisories, because a new one would fail a commit that passed yesterday.
fn check_licences_and_bans() -> Result<()> {
    let mut command = developer_tools::CARGO_DENY.command()?;
    run_verbose(command.args("--log-level error check licenses bans sources".split(' ')))
}

#[cfg(test)]
mod tests {
    use anyhow::Context as _;

    use super::{Action, CannotInstall, Stage, Tier, check, run_cargo};

    #[test]
    fn failing_command_counts_as_one_failure_of_its_stage() {
        let in_background = Stage {
            name: "broken",
            tiers: &[],
            action: Action::Background("--no-such-flag"),
        };
        let in_foreground = check("broken", &[], || run_cargo("--no-such-flag"));
        for stage in [in_foreground, in_background] {
            let results = stage.finish(Tier::Check, stage.start()).unwrap();
            assert_eq!((results.passed.len(), results.failed.len()), (0, 1));
            assert!(results.failed[0].starts_with("broken: "), "{results:?}");
        }
    }

    #[test]
    fn stage_is_skipped_if_its_packages_cannot_be_installed() {
        let stage = check("unequipped", &[], || {
            Err(CannotInstall("no root".into())).context("cannot set up")
        });
        assert_eq!(stage.finish(Tier::Check, None).unwrap_err().0, "no root");
    }
}
