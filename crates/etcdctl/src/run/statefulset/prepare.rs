//! The init container: holds an empty pod back until there is a cluster, or creates one with a single member.

use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::Stdio;

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs, input, print_stderr};
use kvorum_member::official::UNFINISHED_RESTORE;
use tokio::process::Command;

use super::bootstrap::request_permission;
use super::pods::Pods;
use super::progress::Progress;
use super::receipt::{self, file_error, with_receipt};

pub(super) async fn wait_for_data_or_cluster(
    pods: &Pods,
    line: &ParsedArgs,
) -> Result<(), CommandError> {
    let data = line.path_flag("data-dir");
    if data.as_os_str().is_empty() {
        return refuse("--data-dir is required");
    }
    // On the same volume, because a backup can be large. An interrupted attempt leaves it behind.
    let scratch = data.with_extension("bootstrap");
    remove_scratch(&scratch)?;
    let mut progress = Progress::default();
    let peer_url = line.string_flag("initial-advertise-peer-urls");
    // Not every tool runs the hook that checks this. A pod that waits here stops the rollout.
    while let Err(reason) = pods.check_scheme(&peer_url).await {
        progress.pause(reason).await;
    }
    if was_used(&data).map_err(|error| file_error("read", &data, &error))? {
        return receipt::leave_if_due(line).await;
    }
    receipt::forget_restore(line)?;
    let restores = !line.arguments.is_empty();
    while !pods.any_server_answers().await {
        match request_permission(pods, &line.string_flag("name"), restores).await {
            Ok(()) => {
                create_cluster(line, &scratch)
                    .await
                    .and(remove_scratch(&scratch))?;
                return receipt::leave_if_due(line).await;
            }
            Err(reason) => progress.pause(reason).await,
        }
    }
    print_stderr("Found a cluster to join.");
    Ok(())
}

/// Any file counts, such as data that a member has set aside: it shows that there was a cluster.
fn was_used(data: &Path) -> io::Result<bool> {
    if !data.try_exists()? {
        return Ok(false);
    }
    let entries = fs::read_dir(data)?.collect::<io::Result<Vec<_>>>()?;
    Ok(entries
        .iter()
        .any(|entry| entry.file_name() != UNFINISHED_RESTORE))
}

async fn create_cluster(line: &ParsedArgs, scratch: &Path) -> Result<(), CommandError> {
    fs::create_dir_all(scratch).map_err(|error| file_error("create", scratch, &error))?;
    let snapshot = scratch.join("snapshot.db");
    let mut restore = Command::new("etcdutl");
    restore.args(["snapshot", "restore"]).arg(&snapshot);
    let mut predecessors = None;
    if line.arguments.is_empty() {
        refuse_beside_own_backup(line).await?;
        fs::write(&snapshot, kvorum_etcdutl::empty_database())
            .map_err(|error| file_error("write", &snapshot, &error))?;
        restore.arg("--skip-hash-check");
    } else {
        receipt::begin_restore(line).await?;
        predecessors = Some(list_predecessors(line).await?);
        let bump = export_backup(&line.arguments, &snapshot).await?;
        restore.args(["--mark-compacted", "--bump-revision", &bump.to_string()]);
    }
    for flag in ["data-dir", "wal-dir"] {
        let mut argument = OsString::from(format!("--{flag}="));
        argument.push(line.path_flag(flag));
        restore.arg(argument);
    }
    let name = line.string_flag("name");
    let url = line.string_flag("initial-advertise-peer-urls");
    let token = line.string_flag("initial-cluster-token");
    restore.args([
        format!("--name={name}"),
        format!("--initial-advertise-peer-urls={url}"),
        format!("--initial-cluster={name}={url}"),
        format!("--initial-cluster-token={token}"),
    ]);
    run_etcdutl(&mut restore).await?;
    if let Some((path, note)) = predecessors {
        let path = line.path_flag("data-dir").join(path);
        // The receipt must still be left.
        if let Err(error) = fs::write(path, note) {
            print_stderr(&format!(
                "Warning: cannot note the restore ({error}); the next one needs restore.chain."
            ));
        }
    }
    print_stderr("Created the cluster.");
    Ok(())
}

/// The claims may be lost, or the release may have been installed again by a tool.
async fn refuse_beside_own_backup(line: &ParsedArgs) -> Result<(), CommandError> {
    let flags = [
        "backup-url",
        "initial-advertise-peer-urls",
        "initial-cluster-token",
    ];
    let [url, peer_url, token] = flags.map(|it| line.string_flag(it));
    if url.is_empty() {
        return Ok(());
    }
    let find = move || kvorum_etcdutl::find_earlier_chain(&url, &peer_url, &token);
    let found = tokio::task::spawn_blocking(find).await;
    match found.unwrap_or_else(|error| Err(error.into())) {
        Ok(Some(chain)) => Err(CommandError::error(format!(
            "the backup has this cluster's data, in {chain}; to restore it, set restore.url to backup.url; to start \
             afresh, choose another backup.url"
        ))),
        Ok(None) => Ok(()),
        // The members look again, and `doctor` fails if they find such data.
        Err(error) => {
            print_stderr(&format!(
                "Warning: cannot look for this cluster's data in the backup ({error})."
            ));
            Ok(())
        }
    }
}

/// See [`kvorum_etcdutl::RestoreReceipt::predecessors`].
async fn list_predecessors(line: &ParsedArgs) -> Result<(String, String), CommandError> {
    let arguments = line.arguments.join(&b'=');
    let mut words = arguments
        .split(|it| *it == b'=')
        .skip_while(|it| *it != b"--chain");
    let chain = String::from_utf8_lossy(words.nth(1).unwrap_or_default()).into_owned();
    let [url, token] =
        ["initial-advertise-peer-urls", "initial-cluster-token"].map(|it| line.string_flag(it));
    let listed = with_receipt(line, move |it| it.predecessors(&chain, &url, &token)).await?;
    listed.map_err(|error| file_error("restore", Path::new("the backup"), &error))
}

/// Returns the revision bump that the export recommends, which depends on all chains of the backup.
async fn export_backup(arguments: &[Vec<u8>], snapshot: &Path) -> Result<u64, CommandError> {
    let mut export = Command::new("etcdutl");
    export.args(["backup", "export", "--output"]).arg(snapshot);
    export.args(arguments.iter().map(|word| input::bytes_to_path(word)));
    let report = run_etcdutl(&mut export).await?;
    print_stderr(report.trim_end());
    let mut words = report
        .split([' ', '=', '\n'])
        .skip_while(|word| *word != "--bump-revision");
    let bump = words.nth(1).and_then(|number| number.parse().ok());
    bump.ok_or_else(|| CommandError::error("etcdutl backup export printed no --bump-revision"))
}

/// Returns the standard output. Errors go straight to the container's log.
async fn run_etcdutl(command: &mut Command) -> Result<String, CommandError> {
    let failed = |error| CommandError::error(format!("cannot run etcdutl: {error}"));
    let child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn();
    let output = child
        .map_err(failed)?
        .wait_with_output()
        .await
        .map_err(failed)?;
    if !output.status.success() {
        let text = format!(
            "cannot create the cluster: etcdutl ended with {}",
            output.status
        );
        return Err(CommandError::error(text));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn remove_scratch(scratch: &Path) -> Result<(), CommandError> {
    match fs::remove_dir_all(scratch) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(file_error("remove", scratch, &error))
        }
        _ => Ok(()),
    }
}
