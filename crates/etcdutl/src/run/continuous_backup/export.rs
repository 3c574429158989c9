//! `backup export`, and `backup verify`, which is an export without the file.

use std::cell::RefCell;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use chrono::Local;
use kvorum_backup::{
    Catalog, Chain, Restored, Target, WallTime, find_fork, find_time_doubts, restore,
};
use kvorum_backup_store::ReadProgress;
use kvorum_cli::progress::{ProgressBar, ProgressUnit};
use kvorum_cli::{CommandError, ParsedArgs, go, input, print_stderr, print_text, time};
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::vfs::{DIRECTORY_MODE, OsVfs, SyncMode};
use tempfile::TempDir;

use super::open::{open_and_list, read_identities};
use super::{list, snapshot_file};
use crate::files;

/// The advised revision is this far above the backup's newest, because clients may have seen later ones.
const REVISION_MARGIN: i64 = 1_000_000_000;
/// Even an idle member uploads a base every 24 h, so a backup of twice that age has stopped.
const STALE_AGE: Duration = Duration::from_hours(48);
/// How far a member's clock may be ahead of this machine's.
const CLOCK_LEAD_MAX: Duration = Duration::from_secs(30);

pub(crate) fn run_export(url: &[u8], line: &ParsedArgs) -> Result<(), CommandError> {
    let output = line.path_flag("output");
    let is_other = output.as_os_str() == "-" || (output.exists() && !output.is_file());
    let path = Path::new(".").join(&output);
    let Some(folder) = path
        .parent()
        .filter(|_| !is_other && output.file_name().is_some())
    else {
        return Err(CommandError::bad_arguments(
            "--output must name a regular file",
        ));
    };
    let scratch = create_scratch_directory(folder)?;
    let (restored, newest_revision, _) = restore_target(url, line, scratch.path())?;
    snapshot_file::save(&restored.state, &scratch.path().join("snapshot"), &path)
        .map_err(|error| files::io_error("write", &output, &error))?;
    print_summary(&restored);
    let bump = (newest_revision - restored.position.revision).saturating_add(REVISION_MARGIN);
    let output = input::display_path(&output);
    print_text(&format!(
        "On every member: etcdutl snapshot restore {output} --bump-revision {bump} --mark-compacted ...\n"
    ));
    Ok(())
}

pub(crate) fn run_verify(url: &[u8], line: &ParsedArgs) -> Result<(), CommandError> {
    let scratch = create_scratch_directory(&std::env::temp_dir())?;
    let (restored, _, newest_time) = restore_target(url, line, scratch.path())?;
    // Records of the base are verified when they are read.
    snapshot_file::write("Checking the snapshot", &restored.state, io::sink())
        .map_err(|error| CommandError::error(format!("chain {}: {error}", restored.chain)))?;
    print_summary(&restored);
    let now = now();
    if line.is_flag_set("max-age") {
        check_age(newest_time, now, line.duration_flag("max-age")).map_err(CommandError::error)?;
    } else if let Err(problem) = check_age(newest_time, now, STALE_AGE) {
        print_stderr(&format!("Warning: {problem}."));
    }
    if !restored.failures.is_empty() {
        return Err(CommandError::error(
            "the backup can be restored, but has unusable objects",
        ));
    }
    Ok(())
}

fn now() -> WallTime {
    WallTime(Local::now().timestamp_millis().max(0) as u64)
}

fn is_future(stamp: WallTime, now: WallTime) -> bool {
    stamp.since(now) > CLOCK_LEAD_MAX
}

fn check_age(newest: WallTime, now: WallTime, age_max: Duration) -> Result<(), String> {
    if is_future(newest, now) {
        return Err(format!(
            "the backup's newest state is stamped {newest}, which is in the future, so its age is unknown; check \
             the clocks"
        ));
    }
    if now.since(newest) <= age_max {
        return Ok(());
    }
    let age_max = go::format_duration(age_max);
    Err(format!(
        "the backup's newest state is from {newest}, more than {age_max} ago; check that a member still uploads"
    ))
}

fn create_scratch_directory(parent: &Path) -> Result<TempDir, CommandError> {
    std::fs::metadata(parent).map_err(|error| files::io_error("open", parent, &error))?;
    tempfile::Builder::new()
        .prefix("kvorum-scratch-")
        .permissions(Permissions::from_mode(DIRECTORY_MODE))
        .tempdir_in(parent)
        .map_err(|error| files::io_error("create a scratch directory in", parent, &error))
}

/// Returns the state that the flags ask for, the newest revision in any chain, and the time of the newest state
/// that the selected chains can restore.
fn restore_target(
    url: &[u8],
    line: &ParsedArgs,
    scratch: &Path,
) -> Result<(Restored, i64, WallTime), CommandError> {
    let target = parse_target(line)?;
    let identities = read_identities(line)?;
    let bar = RefCell::new(None);
    let report = |progress| show_progress(&mut bar.borrow_mut(), progress);
    let (reader, mut catalog) = open_and_list(url, identities, &report)?;
    let newest_revision = catalog
        .values()
        .flat_map(Chain::positions)
        .map(|at| at.revision)
        .max();
    select_chain(&mut catalog, line.string_flag("chain").trim())?;
    list::warn_about_gaps(&catalog);
    if let Some([one, other]) = find_fork(&catalog, &reader) {
        let problem = format!("chains {one} and {other} have different histories");
        return Err(choice_error(&problem, &catalog));
    }
    let scratch = CheckpointDir::new(OsVfs::new(SyncMode::Never), scratch.to_owned());
    let restored = restore(&catalog, target, &reader, &scratch)
        .map_err(|error| CommandError::error(error.to_string()))?;
    bar.take();
    for failure in &restored.failures {
        print_stderr(&format!("Warning: {failure}."));
    }
    if let Target::Time(time) = target {
        let route = (restored.chain, restored.base, restored.position);
        for doubt in find_time_doubts((&catalog, &reader), route, (time, now())) {
            print_stderr(&format!("Warning: --to-time: {doubt}."));
        }
        bar.take();
    }
    // A stamp from the future must neither hide a stale chain nor spoil a good one.
    let tips = catalog.values().filter_map(Chain::tip).map(|tip| tip.end());
    let newest = tips.max_by_key(|tip| (tip.index, !is_future(tip.time, now()), tip.time));
    Ok((
        restored,
        newest_revision.unwrap_or_default(),
        newest.unwrap_or_default().time,
    ))
}

fn parse_target(line: &ParsedArgs) -> Result<Target, CommandError> {
    match (line.is_flag_set("to-time"), line.is_flag_set("to-revision")) {
        (false, false) => Ok(Target::Latest),
        (false, true) => Ok(Target::Revision(line.int_flag("to-revision"))),
        (true, false) => {
            let text = line.string_flag("to-time");
            let typed = time::parse_time(&text, &Local::now()).map_err(|problem| {
                CommandError::bad_arguments(format!("invalid --to-time {text:?}: {problem}"))
            })?;
            let time = WallTime(typed.timestamp_millis().max(0) as u64);
            print_text(&format!(
                "Reading --to-time as {}, which is {time}.\n",
                typed.format("%F %T %:z")
            ));
            Ok(Target::Time(time))
        }
        (true, true) => Err(CommandError::bad_arguments(
            "give either --to-time or --to-revision",
        )),
    }
}

/// Keeps the chain whose ID begins with `prefix`, or all of them if that is empty.
fn select_chain(catalog: &mut Catalog, prefix: &str) -> Result<(), CommandError> {
    let prefix = prefix.to_ascii_lowercase();
    let count = catalog
        .keys()
        .filter(|id| id.to_string().starts_with(&prefix))
        .count();
    if count != 1 && !prefix.is_empty() {
        return Err(choice_error(
            &format!("{count} chains begin with {prefix:?}"),
            catalog,
        ));
    }
    catalog.retain(|id, _| id.to_string().starts_with(&prefix));
    Ok(())
}

fn choice_error(problem: &str, catalog: &Catalog) -> CommandError {
    let chains = list::render_columns(catalog);
    CommandError::error(format!(
        "{problem}; choose one with --chain:\n{}",
        chains.trim_end()
    ))
}

fn show_progress(bar: &mut Option<ProgressBar>, progress: ReadProgress) {
    let (label, unit, done, total) = match progress {
        ReadProgress::Base(done, total) => ("Loading the base", ProgressUnit::Bytes, done, total),
        ReadProgress::Log(done, total) => (
            "Replaying the log",
            ProgressUnit::Items("objects"),
            done,
            total,
        ),
    };
    if done == 0 {
        *bar = None;
    }
    bar.get_or_insert_with(|| ProgressBar::start(label, unit, total))
        .set_position(done);
}

fn print_summary(
    Restored {
        chain,
        base,
        position,
        ..
    }: &Restored,
) {
    let entries = position.index.0 - base.index.0;
    let noun = if entries == 1 { "entry" } else { "entries" };
    print_text(&format!(
        "Verified {position}: a base and {entries} log {noun} of chain {chain}.\n"
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_is_stale_after_two_days_or_from_the_future() {
        let hour = |count: u64| WallTime(count * 3_600_000);
        for (newest, now, is_stale) in
            [(1, 26, false), (1, 49, false), (1, 50, true), (99, 1, true)]
        {
            assert_eq!(
                check_age(hour(newest), hour(now), STALE_AGE).is_err(),
                is_stale
            );
        }
    }
}
