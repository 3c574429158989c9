//! Builds the workspace once and locates its executables, so that tests can run without cargo.
//!
//! `cargo test --package` resolves features per package selection and rebuilds most of the workspace each time.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::root;

/// The executables produced by a workspace build.
#[derive(Default)]
pub(crate) struct Programs {
    /// The test executables, sorted by package.
    pub(crate) tests: Vec<TestProgram>,
    binaries: Vec<(String, PathBuf)>,
}

/// The test executable of one cargo target.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TestProgram {
    pub(crate) package: String,
    /// Name of the library, the binary or the file below `tests`.
    pub(crate) target: String,
    pub(crate) path: PathBuf,
    pub(crate) directory: PathBuf,
}

impl TestProgram {
    /// Gives `command` the working directory that `cargo test` would use.
    pub(crate) fn set_environment(&self, command: &mut Command) {
        command
            .current_dir(&self.directory)
            .env("CARGO_MANIFEST_DIR", &self.directory);
    }
}

impl Programs {
    /// Builds every target of the workspace.
    ///
    /// # Errors
    /// The build fails. Compiler diagnostics go to stderr.
    pub(crate) fn build() -> Result<Self> {
        let output = Command::new(env!("CARGO"))
            .args(["build", "--workspace", "--all-targets", "--quiet"])
            .arg("--message-format=json-render-diagnostics")
            .current_dir(root())
            .stdin(Stdio::null())
            .stderr(Stdio::inherit())
            .output()
            .context("cannot start cargo")?;
        ensure!(output.status.success(), "the workspace does not build");
        let mut programs = Self::default();
        for line in output.stdout.split(|byte| *byte == b'\n') {
            if !line.is_empty() {
                programs.record_artifact(
                    &serde_json::from_slice(line).context("cannot parse cargo's JSON messages")?,
                )?;
            }
        }
        programs.tests.sort();
        ensure!(
            !programs.tests.is_empty(),
            "cargo built no test executables"
        );
        Ok(programs)
    }

    fn record_artifact(&mut self, message: &Value) -> Result<()> {
        let Some(path) = message["executable"].as_str().map(PathBuf::from) else {
            return Ok(());
        };
        let target = json_string(&message["target"]["name"])?;
        if message["profile"]["test"] == true {
            let manifest = PathBuf::from(json_string(&message["manifest_path"])?);
            let directory = manifest
                .parent()
                .context("Cargo.toml path has no parent directory")?;
            self.tests.push(TestProgram {
                package: package_name(&json_string(&message["package_id"])?),
                target,
                path,
                directory: directory.to_owned(),
            });
        } else if message["target"]["kind"][0] == "bin" {
            self.binaries.push((target, path));
        }
        Ok(())
    }

    /// Variables that tell the end-to-end tests which binaries to run.
    pub(crate) fn binary_path_variables(&self) -> impl Iterator<Item = (String, &PathBuf)> {
        self.binaries
            .iter()
            .map(|(name, path)| (format!("KVORUM_{}", name.to_uppercase()), path))
    }
}

fn json_string(value: &Value) -> Result<String> {
    Ok(value
        .as_str()
        .with_context(|| format!("expected a string in cargo's JSON output, got {value}"))?
        .to_owned())
}

/// Extracts the package name from `path+file:///src/crates/member#kvorum-member@0.1.0` or `path+file:///src/xtask#0.1.0`.
fn package_name(id: &str) -> String {
    let (path, fragment) = id.rsplit_once('#').unwrap_or(("", id));
    match fragment.split_once('@') {
        Some((name, _)) => name.to_owned(),
        None => path.rsplit('/').next().unwrap_or(path).to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::package_name;

    #[test]
    fn package_name_is_parsed_from_both_cargo_id_formats() {
        let named = "path+file:///src/crates/member#kvorum-member@0.1.0";
        assert_eq!(package_name(named), "kvorum-member");
        assert_eq!(package_name("path+file:///src/xtask#0.1.0"), "xtask");
    }
}
