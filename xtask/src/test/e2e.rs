//! `./run e2e`: runs some end-to-end tests on the workspace's build. A test that lacks a program or privilege fails, and so
//! does a filter that matches no test.

use std::fs;

use anyhow::Result;

use super::stages::run_cargo;
use super::{cost, nextest};
use crate::default_build::Packages;
use crate::process::run_verbose;
use crate::{peers, root};

/// Passes `arguments` to nextest.
pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    peers::install_third_party_programs()?;
    run_cargo("build --workspace --bins --examples")?;
    let mut command = nextest::command(Packages::All, "e2e")?;
    // Without `--test`, nextest would also build the unit tests of every crate.
    if !arguments.contains(&"--test") {
        for program in list_test_programs()? {
            command.args(["--test", &program]);
        }
    }
    for name in nextest::PROGRAMS {
        let variable = nextest::path_variable(name);
        if std::env::var_os(&variable).is_none() {
            command.env(variable, nextest::built_binary(name)?);
        }
    }
    cost::clear_test_log()?;
    run_verbose(command.args(arguments))?;
    cost::print_dearest_tests()
}

fn list_test_programs() -> Result<Vec<String>> {
    let mut programs = Vec::new();
    for entry in fs::read_dir(root().join("crates/e2e/tests"))? {
        let entry = entry?;
        if entry.path().join("main.rs").exists() {
            programs.push(entry.file_name().display().to_string());
        }
    }
    Ok(programs)
}
