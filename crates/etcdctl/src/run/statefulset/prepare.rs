//! The init container: holds an empty pod back until there is a cluster, or creates one with a single member.

use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::Stdio;

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs, input, print_stderr};
use kvorum_etcdutl::RestoreReceipt;
use kvorum_member::official::UNFINISHED_RESTORE;
use tokio::process::Command;

use super::bootstrap::request_permission;
use super::pods::Pods;
use super::progress::Progress;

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
        return Ok(());
    }
    while !pods.any_server_answers().await {
        match request_permission(pods, &line.string_flag("name")).await {
            Ok(()) => {
                return create_cluster(line, &scratch)
                    .await
                    .and(remove_scratch(&scratch));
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
        if with_receipt(line, RestoreReceipt::exists)
            .await?
            .map_err(|error| file_error("read", Path::new("the backup"), &error))?
        {
            return Err(CommandError::error(
                "these restore values have been used before, and would bring back an old state; if the volumes are \
                 lost for good, set restore.attempt to any new text",
            ));
        }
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
    if !line.arguments.is_empty()
        && let Err(error) = with_receipt(line, RestoreReceipt::leave).await?
    {
        print_stderr(&format!(
            "Warning: cannot leave a receipt in the backup ({error}). Remove the restore values now, or a new \
             installation with them brings this state back."
        ));
    }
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

/// See [`RestoreReceipt::predecessors`].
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

/// The bootstrap Job remembers that a cluster has formed, but tools may create it again after all volumes are lost.
async fn with_receipt<T: Send + 'static>(
    line: &ParsedArgs,
    action: impl FnOnce(&RestoreReceipt) -> T + Send + 'static,
) -> Result<T, CommandError> {
    let own =
        ["initial-advertise-peer-urls", "attempt"].map(|flag| line.string_flag(flag).into_bytes());
    let settings = [&line.arguments[..], &own].concat();
    let run = move || RestoreReceipt::open(&settings[0], &settings).map(|receipt| action(&receipt));
    tokio::task::spawn_blocking(run)
        .await
        .map_err(|error| CommandError::error(error.to_string()))?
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

fn file_error(verb: &str, path: &Path, error: &io::Error) -> CommandError {
    CommandError::error(format!(
        "cannot {verb} {}: {error}",
        input::display_path(path)
    ))
}
