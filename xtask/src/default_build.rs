//! The packages that `./run test` builds, and the check that the rest of CI can reuse that build.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::Result;

use crate::process::output;
use crate::root;

/// No crate depends on these. `default-members` in `Cargo.toml` leaves them out too.
pub(crate) const LEFT_OUT: [&str; 2] = ["kvorum-bench", "kvorum-fuzz"];

/// The packages that a command of cargo or nextest selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Packages {
    /// All but [`LEFT_OUT`].
    Default,
    All,
}

impl Packages {
    pub(crate) fn arguments(self) -> Vec<String> {
        let mut arguments = vec!["--workspace".to_owned()];
        if self == Self::Default {
            arguments.extend(LEFT_OUT.map(|package| format!("--exclude={package}")));
        }
        arguments
    }
}

/// Reports each dependency to which the packages in [`LEFT_OUT`] add a feature. Cargo resolves features for the
/// selected packages, so CI would compile that dependency, and all that uses it, a second time.
pub(crate) fn find_dependencies_built_twice() -> Result<Vec<String>> {
    let default = list_packages_with_features(Packages::Default)?;
    let all = list_packages_with_features(Packages::All)?;
    let describe = |package| {
        format!("{package}: {LEFT_OUT:?} add a feature to these; turn it on in the root Cargo.toml")
    };
    Ok(default.difference(&all).map(describe).collect())
}

fn list_packages_with_features(packages: Packages) -> Result<BTreeSet<String>> {
    let tree = output(
        Command::new(env!("CARGO"))
            .current_dir(root())
            .args([
                "tree",
                "--prefix=none",
                "--color=never",
                "--format={p} [{f}]",
            ])
            .args(packages.arguments()),
    )?;
    // Cargo marks a package that it has printed before.
    let lines = tree.lines().map(|line| line.trim_end_matches(" (*)"));
    Ok(lines.map(str::to_owned).collect())
}
