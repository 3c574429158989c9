//! Command implementations, one per file.

mod backup;
mod continuous_backup;
mod defrag;
mod deploy;
mod hash;
mod init;
mod migrate;
mod restore;
mod save;
mod status;
mod to_etcd;
mod v2_store;

use kvorum_cli::failure::refuse;
use kvorum_cli::line::{self, ResolvedCommand};
use kvorum_cli::{CommandError, ParsedArgs, completion, input, print_stderr, print_text, usage};
use kvorum_member::cluster::SERVER_VERSION;

use crate::commands::{EtcdutlAction, TOOL};

pub use backup::run_backup;
pub use continuous_backup::{RestoreReceipt, find_earlier_chain};
pub(crate) use continuous_backup::{open_and_list, read_identities, replay, select_history};
pub use defrag::defragment_directory;
pub use restore::run_snapshot_restore;
pub use status::run_etcdctl_snapshot_status;
pub use v2_store::run_migrate_v2_keys;

pub(crate) fn dispatch_command(
    action: EtcdutlAction,
    line: &ParsedArgs,
    resolved: &ResolvedCommand<EtcdutlAction>,
) -> Result<(), CommandError> {
    match action {
        EtcdutlAction::Backup
            if !line.is_flag_set("data-dir") && !line.is_flag_set("backup-dir") =>
        {
            Err(resolved.usage_error("expected list, verify or export"))
        }
        EtcdutlAction::Backup => {
            require_flags(line, resolved, &["backup-dir", "data-dir"])?;
            run_backup(line).map_err(|error| CommandError::error(error.to_string()))
        }
        EtcdutlAction::BackupExport => {
            require_flags(line, resolved, &["output"])?;
            continuous_backup::run_export(backup_url(line, resolved)?, line)
        }
        EtcdutlAction::BackupList => {
            continuous_backup::run_list(single_argument(line, resolved)?, line)
        }
        EtcdutlAction::BackupVerify => {
            continuous_backup::run_verify(backup_url(line, resolved)?, line)
        }
        EtcdutlAction::CheckV2store => {
            require_flags(line, resolved, &["data-dir"])?;
            v2_store::run_check_v2store(line)
        }
        EtcdutlAction::Completion => {
            let shell = input::display_bytes(single_argument(line, resolved)?);
            let Some(script) = completion::script_for_shell(&shell, TOOL.root.name()) else {
                let text = format!("invalid argument \"{shell}\" for \"etcdutl completion\"");
                return Err(resolved.usage_error(&text));
            };
            print_text(&script);
            Ok(())
        }
        EtcdutlAction::Defrag => {
            require_flags(line, resolved, &["data-dir"])?;
            defrag::run_defrag(&line.path_flag("data-dir"), line)
        }
        EtcdutlAction::Deploy => deploy::run_deploy(line),
        EtcdutlAction::DeployHost => deploy::run_deploy_host(line),
        EtcdutlAction::Hashkv => {
            hash::run_hashkv(input::bytes_to_path(single_argument(line, resolved)?), line)
        }
        EtcdutlAction::Help => print_help(line),
        EtcdutlAction::Init => init::run_init(line),
        EtcdutlAction::Migrate if line.is_flag_set("to-etcd") => {
            require_flags(line, resolved, &["data-dir"])?;
            to_etcd::run_migrate_to_etcd(line)
        }
        EtcdutlAction::Migrate => {
            require_flags(line, resolved, &["data-dir", "target-version"])?;
            migrate::run_migrate(line)
        }
        EtcdutlAction::SnapshotRestore => run_snapshot_restore(line),
        EtcdutlAction::SnapshotSave if line.is_flag_set("data-dir") => {
            save::run_save(input::bytes_to_path(single_argument(line, resolved)?), line)
        }
        EtcdutlAction::SnapshotSave => {
            refuse("In order to download snapshot use: `etcdctl snapshot save ...`")
        }
        EtcdutlAction::SnapshotStatus => status::run_snapshot_status(line),
        EtcdutlAction::Version => {
            let short = SERVER_VERSION.major_minor_string();
            print_text(&format!(
                "etcdutl version: {SERVER_VERSION}\nAPI version: {short}\n"
            ));
            Ok(())
        }
    }
}

fn print_help(line: &ParsedArgs) -> Result<(), CommandError> {
    let Some(path) = line::resolve_help_topic(&TOOL, &line.arguments) else {
        print_stderr(&usage::render_unknown_topic(&line.arguments));
        // In this one case etcd omits `--help` from the flag list.
        let usage = usage::render_usage(&TOOL, &[&TOOL.root]);
        for line in usage.lines().filter(|line| !line.contains("-h, --help")) {
            print_stderr(line);
        }
        return Ok(());
    };
    print_text(&usage::render_help(&TOOL, &path));
    Ok(())
}

fn backup_url<'a>(
    line: &'a ParsedArgs,
    resolved: &ResolvedCommand<EtcdutlAction>,
) -> Result<&'a [u8], CommandError> {
    if line.arguments.len() > 1 && line.is_flag_set("to-time") {
        let text = "too many arguments; a time with spaces needs quotes: --to-time '10m ago'";
        return refuse(text);
    }
    single_argument(line, resolved)
}

fn single_argument<'a>(
    line: &'a ParsedArgs,
    resolved: &ResolvedCommand<EtcdutlAction>,
) -> Result<&'a [u8], CommandError> {
    match line.arguments.as_slice() {
        [only] => Ok(only),
        other => {
            let text = format!("accepts 1 arg(s), received {}", other.len());
            Err(resolved.usage_error(&text))
        }
    }
}

fn require_flags(
    line: &ParsedArgs,
    resolved: &ResolvedCommand<EtcdutlAction>,
    names: &[&str],
) -> Result<(), CommandError> {
    let missing: Vec<String> = names
        .iter()
        .filter(|name| !line.is_flag_set(name))
        .map(|name| format!("\"{name}\""))
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    let text = format!("required flag(s) {} not set", missing.join(", "));
    Err(resolved.usage_error(&text))
}
