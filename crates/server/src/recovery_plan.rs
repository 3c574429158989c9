//! `etcd --kvorum-recover=plan`: prints what a recovery from this member would keep, and the token that confirms it.

use std::process::ExitCode;

use anyhow::Context as _;
use kvorum_config::{Config, EarlyExit, STATUS_FAILED};
use kvorum_embed::binary::{BackupSettings, PeerTlsAndDialer, name_of_failure, name_of_obstacle};
use kvorum_logging::format_error_chain;
use kvorum_runtime::bootstrap::{self, RecoveryReport};
use kvorum_runtime::disk::data_directory::{DataDirectory, IfLocked};
use serde_json::{Value, json};

/// Succeeds if the plan has a token.
pub(crate) fn print_plan(config: &Config) -> ExitCode {
    let plan = make_plan(config);
    let mut exit = EarlyExit::success(match &plan {
        _ if config.plans_recovery_as_json() => format!("{}\n", to_json(&plan)),
        Ok(report) => report.text.clone(),
        Err(error) => {
            eprintln!("Error: {}", format_error_chain(&**error));
            return ExitCode::from(STATUS_FAILED);
        }
    });
    if !plan.is_ok_and(|it| it.token.is_ok()) {
        exit.status = STATUS_FAILED;
    }
    ExitCode::from(exit.write_output())
}

/// `docs/formats/check.md` describes the fields.
fn to_json(plan: &anyhow::Result<RecoveryReport>) -> Value {
    let report = plan.as_ref().ok();
    let (refusal, text) = match plan {
        Ok(it) => (
            it.token.as_ref().err().map(name_of_obstacle),
            it.assessment.clone(),
        ),
        Err(error) => (Some(name_of_failure(error)), format_error_chain(&**error)),
    };
    json!({
        "format": "kvorum-recovery-plan 1",
        "token": report.and_then(|it| it.token.as_ref().ok()).map(ToString::to_string),
        "revision": report.map(|it| it.revision),
        "backup_revision": report.and_then(|it| it.backup_revision),
        "refusal": refusal,
        "text": text,
    })
}

fn make_plan(config: &Config) -> anyhow::Result<RecoveryReport> {
    bootstrap::check_data_for_plan(config)?;
    let directory = DataDirectory::open(config, IfLocked::Fail)
        .context("a plan needs the data directory of a stopped member")?;
    let dialer = PeerTlsAndDialer::from_config(config, true)?.dialer;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let backed_up = find_backup_revision(config, &directory).map_err(|it| format_error_chain(&*it));
    let plan = bootstrap::plan_recovery(directory.files(), None, &dialer, backed_up);
    Ok(runtime.block_on(plan)?)
}

fn find_backup_revision(config: &Config, directory: &DataDirectory) -> anyhow::Result<i64> {
    let Some(backup) = BackupSettings::from_config(config)? else {
        return Ok(0);
    };
    let history = directory.files().load()?.best();
    Ok(
        backup
            .find_newest_revision(history.context("this member has no record of its history")?)?,
    )
}
