//! Runs shellcheck on the scripts that run as root on a user's hosts, on those of the testbed, and on `./run`.

use std::process::Command;

use anyhow::Result;

use crate::installer::apt_install_if_command_missing;
use crate::process::run_verbose;
use crate::root;

const SCRIPTS: &str = "deploy/linux/*.sh crates/e2e/testbed/{testbed,hosts,*.sh,files/usr/sbin/*} \
    crates/e2e/tests/tools/manual/*.sh xtask/tests/packages/support/{enter-*,vm/*} run .ci/run xtask/scripts/*";

pub(crate) fn run() -> Result<()> {
    apt_install_if_command_missing("shellcheck", &["shellcheck"])?;
    let command = format!(
        "shellcheck --severity=warning --external-sources --source-path=SCRIPTDIR {SCRIPTS}"
    );
    run_verbose(
        Command::new("bash")
            .current_dir(root())
            .args(["-c", &command]),
    )
}
