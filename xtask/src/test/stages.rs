//! The stages of the test tiers, in the order in which they run.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use super::nextest::{self, TestResults};
use super::{Tier, arm64};
use crate::default_build::{self, Packages};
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
    /// Runs the quick ones among the test functions that CI runs.
    QuickTests,
    /// Runs the test functions that no other stage has.
    RemainingTests,
    /// Runs the test functions that match this nextest filter.
    FilteredTests(&'static str),
    /// The same, with the programs of another build in place of the usual ones.
    FilteredTestsOnBuild(&'static str, Build),
    /// Runs the tests of the profile with the stage's name, on another build of the server and the tools.
    TestsOnBuild(Build),
}

/// Builds programs, and returns their names and paths.
type Build = fn() -> Result<Vec<(&'static str, PathBuf)>>;

// CI runs `Tier::Test` and then `Tier::Ci`, so no stage is in both.
const QUICK: &[Tier] = &[Tier::Test, Tier::Check, Tier::Full];
const STYLE: &[Tier] = &[Tier::Check, Tier::Ci, Tier::Full];
const CI: &[Tier] = &[Tier::Ci, Tier::Full];

/// The tests that need neither root nor any program that is not ours, such as git or xz.
const SELF_CONTAINED: &str = "(
    (not package(kvorum-e2e) and not (package(xtask) and test(/^dist::assets::/)))
    or (
        test(/^(bad_input|command_line|damage|flags|lifecycle|own_client|pages|run_script|services|settings|watch)::/)
        and not test(/::official$/)
    )
)";

/// Self-contained tests that would take `./run test` over five minutes.
const SLOW: &str = "binary_id(kvorum-sim::seeds)";

/// Slow tests that CI can spare, because it keeps a similar one: with another release, object store, size or fault.
const VARIANTS: &str = "(
    (binary_id(kvorum-sim::every_place) and test(/_with_more_seeds$/))
    or test(=rare_mistakes_are_survived) or test(=leader_priorities_do_no_harm)
    or test(/^conversions::(replays|restores|snapshots_and|snapshots_with|takeover_of)_/)
    or test(/^backup::bucket::(log_of_a_thousand|.*::rclone$)/)
    or test(/^limits::(random_life::members|compact_when_full::(client|history)|memory::history)_/)
    or test(/^(switching::histories|official_members|etcdctl)::(late_)?etcd(ctl)?_3_[456]_/)
    or test(/^(versions::rolling::rolling_upgrade_from_3_5|v2::migration::v2_data_of_3_4)_/)
    or test(/^own_(etcdctl::.*(::official|_on_older_servers)$|terminal::check_perf_)/)
    or test(/^joining::under_load::(corrupt_wal|join_survives|wiped_leader)_/)
    or test(/^faults::(soak::operator_follows|network::cluster_tolerates|repair::member_repairs_every_defect_under)_/)
    or test(/^dashboard::faults::/)
)";

pub(super) const STAGES: &[Stage] = &[
    check("format", STYLE, || run_cargo("fmt --all --check")),
    check("tidy", STYLE, tidy::run),
    check("clippy", STYLE, || {
        run_cargo("clippy --workspace --all-targets --quiet -- -Dwarnings")
    }),
    check("docs", &[Tier::Full], build_docs),
    // A workspace build always turns this feature on.
    check("without-backup", &[Tier::Full], || {
        run_cargo("check --quiet --package=kvorum-embed --no-default-features")
    }),
    check("site", &[Tier::Full], docs::site::build),
    check("licences", CI, check_licences_and_bans),
    check("dashboard", CI, dashboard::run_npm_checks),
    check("quick-build", QUICK, || build(Packages::Default)),
    Stage {
        name: "quick-tests",
        tiers: QUICK,
        action: Action::QuickTests,
    },
    check("build", CI, build_everything),
    check("doctests", CI, || {
        run_cargo("test --workspace --doc --no-fail-fast --quiet")
    }),
    check("peers", CI, peers::install_third_party_programs),
    check("previous-release", &[Tier::Full], previous_release::build),
    check("lint", CI, lint::run),
    Stage {
        name: "tests",
        tiers: CI,
        action: Action::RemainingTests,
    },
    check(
        "apiserver-client",
        &[Tier::Full],
        peers::build_apiserver_client,
    ),
    check("other-clients", &[Tier::Full], peers::install_other_clients),
    full_tier_tests("variants", VARIANTS),
    // A run on official etcd alone validates the test. Those of our client, tools and proxies run our code against etcd.
    full_tier_tests(
        "official",
        "test(/::official$/) and not test(/^(own_[a-z_]+|proxies|runbooks|tools_io)::/)",
    ),
    full_tier_tests(
        "clients",
        "test(/^(other_clients|gateway::(openapi|patroni|python)|v2::programs|client_tls::libraries)::/)",
    ),
    full_tier_tests("hosts", "test(/^manual::full_tier::/)"),
    full_tier_tests(
        "packages",
        "binary_id(xtask::packages) and not test(/^(control_plane|undo|vm)::/)",
    ),
    full_tier_tests(
        "kubernetes",
        "binary_id(xtask::packages) and test(/^control_plane::/)",
    ),
    full_tier_tests("undo", "binary_id(xtask::packages) and test(/^undo::/)"),
    full_tier_tests("upgrades", "package(kvorum-e2e) and test(previous_release)"),
    full_tier_tests(
        "soak",
        "test(/^(faults::soak::(random_operator|long_lived)|joining::under_load::mixed_kills::)/)",
    ),
    Stage {
        name: "bench",
        tiers: &[Tier::Full],
        action: Action::FilteredTestsOnBuild("test(/^bench::/)", peers::build_newest_etcd),
    },
    full_tier_tests(
        "large",
        "test(/::full_tier::/) and not test(/^(conversions|limits|faults::twin|manual)::/)",
    ),
    full_tier_tests("twin-disks", "test(=faults::twin::full_tier::disks)"),
    full_tier_tests("twin-hosts", "test(=faults::twin::full_tier::hosts)"),
    full_tier_tests("twin-network", "test(=faults::twin::full_tier::network)"),
    full_tier_tests("twin-clients", "test(=faults::twin::full_tier::clients)"),
    full_tier_tests("twin-pairs", "test(=faults::twin::full_tier::pairs)"),
    full_tier_tests("twin-trial", "test(/^faults::twin::trial::/)"),
    Stage {
        name: "newest-etcd",
        tiers: &[Tier::Full],
        action: Action::TestsOnBuild(peers::build_newest_etcd),
    },
    // A cold build and its tests together could take over an hour.
    check("arm64-build", &[Tier::Full], || {
        arm64::build_emulated_programs().map(drop)
    }),
    check("static-build", &[Tier::Full], || {
        build_shipped_programs().map(drop)
    }),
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
    // The debug build is too slow for gigabytes.
    Stage {
        name: "memory",
        tiers: &[Tier::Full],
        action: Action::FilteredTestsOnBuild(
            "test(/::full_tier::/) and test(/^(conversions|limits)::/)",
            build_shipped_programs,
        ),
    },
    Stage {
        name: "vm",
        tiers: &[Tier::Full],
        action: Action::FilteredTestsOnBuild(
            "binary_id(xtask::packages) and test(/^vm::/)",
            build_shipped_programs,
        ),
    },
    // The debug build, because another one would take longer than these seeds.
    check("seeds", QUICK, || {
        run_verbose(Command::new(nextest::built_binary("sim")?).args(["--seeds", "0..40"]))
    }),
    check("thousand-seeds", &[Tier::Full], || {
        sim::run(&["--seeds", "0..1000", "--coverage"])
    }),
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

const fn full_tier_tests(name: &'static str, filter: &'static str) -> Stage {
    Stage {
        name,
        tiers: &[Tier::Full],
        action: Action::FilteredTests(filter),
    }
}

/// The nextest filter for the tests that CI runs: those that have no stage in the full tier.
fn ci_tests() -> String {
    let filters = STAGES.iter().filter_map(|stage| match stage.action {
        Action::FilteredTests(filter) | Action::FilteredTestsOnBuild(filter, _) => {
            Some(format!("not ({filter})"))
        }
        _ => None,
    });
    Vec::from_iter(filters).join(" and ")
}

/// Splits [`ci_tests`] between `./run test` and `./run ci`.
fn quick_tests() -> String {
    let left_out = default_build::LEFT_OUT.join("|");
    format!("({SELF_CONTAINED} and not ({SLOW}) and not package(/^({left_out})$/))")
}

/// Builds `packages`, and runs those of CI's tests that match `filter`.
fn run_ci_tests(packages: Packages, filter: &str) -> Result<TestResults> {
    build(packages)?;
    let filter = format!("{filter} and {}", ci_tests());
    nextest::run(packages, "full", &filter, &[])
}

/// Runs the self-contained tests of some packages, also the slow ones.
pub(super) fn run_tests_of_packages(names: &[String]) -> Result<TestResults> {
    let is_left_out = |name: &String| default_build::LEFT_OUT.contains(&name.as_str());
    let packages = match names.iter().any(is_left_out) {
        true => Packages::All,
        false => Packages::Default,
    };
    let names = names.join("|");
    let filter = format!("package(/^({names})$/) and {SELF_CONTAINED}");
    run_ci_tests(packages, &filter)
}

impl Stage {
    /// Nobody runs a stage that takes over an hour, so that counts as a failure. CI has a limit of its own.
    pub(super) fn overrun(&self, wall: Duration) -> Option<String> {
        (self.tiers == [Tier::Full] && wall > Duration::from_hours(1))
            .then(|| format!("{}: took over an hour; split the stage", self.name))
    }

    /// A failed command counts as one failure, so that the later stages still run. An error means that the stage was skipped.
    pub(super) fn run(&self) -> Result<TestResults, CannotInstall> {
        let passed = |()| TestResults {
            passed: vec![self.name.to_owned()],
            failed: Vec::new(),
        };
        let outcome = match self.action {
            Action::Check(run) => run().map(passed),
            Action::QuickTests => run_ci_tests(Packages::Default, &quick_tests()),
            Action::RemainingTests => {
                run_ci_tests(Packages::All, &format!("not {}", quick_tests()))
            }
            Action::FilteredTests(filter) => {
                build_everything().and_then(|()| nextest::run(Packages::All, "full", filter, &[]))
            }
            Action::FilteredTestsOnBuild(filter, build) => build_everything()
                .and_then(|()| build())
                .and_then(|programs| nextest::run(Packages::All, "full", filter, &programs)),
            Action::TestsOnBuild(build) => build_everything()
                .and_then(|()| build())
                .and_then(|programs| nextest::run(Packages::All, self.name, "all()", &programs)),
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

/// Features are resolved per selection of packages, so selecting any others would rebuild most of the workspace.
fn build(packages: Packages) -> Result<()> {
    run_verbose(cargo("build --all-targets").args(packages.arguments()))
}

fn build_everything() -> Result<()> {
    build(Packages::All)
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

    use super::{CI, CannotInstall, Duration, Tier, check, run_cargo};

    #[test]
    fn stage_of_the_full_tier_fails_after_an_hour() {
        let fails = |tiers, minutes| {
            let stage = check("slow", tiers, || Ok(()));
            stage.overrun(Duration::from_mins(minutes)).is_some()
        };
        assert!(fails(&[Tier::Full], 61));
        assert!(!fails(&[Tier::Full], 59));
        assert!(!fails(CI, 61));
    }

    #[test]
    fn failing_command_counts_as_one_failure_of_its_stage() {
        let stage = check("broken", &[], || run_cargo("--no-such-flag"));
        let results = stage.run().unwrap();
        assert_eq!((results.passed.len(), results.failed.len()), (0, 1));
        assert!(results.failed[0].starts_with("broken: "), "{results:?}");
    }

    #[test]
    fn stage_is_skipped_if_its_packages_cannot_be_installed() {
        let stage = check("unequipped", &[], || {
            Err(CannotInstall("no root".into())).context("cannot set up")
        });
        assert_eq!(stage.run().unwrap_err().0, "no root");
    }
}
