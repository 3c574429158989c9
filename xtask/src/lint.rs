//! `cargo xtask lint`: checks the shell, Python and Go code and the hosted workflows. The settings are in `ruff.toml` and `mypy.ini`.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::process::{output, run_verbose};
use crate::{developer_tools, peers, root, source};

/// Runs shellcheck, ruff, mypy, gofmt, go vet and actionlint. Installs them if they are missing.
pub(crate) fn run() -> Result<()> {
    crate::shellcheck::run()?;
    run_verbose(
        developer_tools::ACTIONLINT
            .command()?
            .args([".github/workflows/ci.yml", ".github/workflows/release.yml"]),
    )?;

    let tools = root().join("target/linters");
    peers::create_venv_with_requirements(&tools, "linters.txt")?;
    let tool = |name: &str| {
        let mut command = Command::new(tools.join("bin").join(name));
        command.current_dir(root());
        command
    };
    let python = source_paths(".py")?;
    run_verbose(tool("ruff").arg("check").args(&python))?;
    run_verbose(tool("ruff").args(["format", "--diff"]).args(&python))?;
    run_verbose(tool("mypy").args(&python))?;

    let go = peers::find_or_install_go()?;
    let go_root = output(Command::new(&go).args(["env", "GOROOT"]))?;
    let mut gofmt = Command::new(format!("{}/bin/gofmt", go_root.trim()));
    let unformatted = output(
        gofmt
            .current_dir(root())
            .arg("-l")
            .args(source_paths(".go")?),
    )?;
    ensure!(
        unformatted.is_empty(),
        "Go files are not formatted; run gofmt -w on:\n{unformatted}"
    );
    // Run `go vet` with the same options as the build, to reuse its cache.
    for module in ["go", peers::GO_EXAMPLES] {
        run_verbose(peers::go_command(module, "vet")?.arg("./..."))?;
    }
    Ok(())
}

fn source_paths(suffix: &str) -> Result<Vec<String>> {
    Ok(source::read_project_files(suffix)?
        .into_iter()
        .map(|file| file.path)
        .collect())
}
