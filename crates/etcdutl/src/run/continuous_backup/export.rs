//! `backup export`, and `backup verify`, which is an export without the file.

use std::io;
use std::time::{Duration, UNIX_EPOCH};

use chrono::Local;
use kvorum_backup::{
    Catalog, Chain, ReplayObserver, RestoreError, Restored, Target, WallTime, restore_observed,
    select_chains,
};
use kvorum_backup_store::BackupReader;
use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs, go, input, print_stderr, print_text, time};
use kvorum_member::recovery::revision_after_recovery;

use super::list;
use super::open::{open_and_list, read_identities};
use crate::scratch::{Scratch, SnapshotOutput, temporary_scratch};

/// How far a member's clock may be ahead of this machine's.
const CLOCK_LEAD_MAX: Duration = Duration::from_secs(30);

pub(crate) fn run_export(url: &[u8], line: &ParsedArgs) -> Result<(), CommandError> {
    let output = line.path_flag("output");
    let file = SnapshotOutput::open(&output)?;
    let target = parse_target(line)?;
    let (restored, newest_revision, _) = restore_backup(url, target, line, &file.scratch)?;
    let replaces = output.exists();
    file.save(&restored.state)?;
    print_summary(&restored);
    // A recovery or a restore that the backup has missed has gone by the clock too.
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    let bump = revision_after_recovery(newest_revision, now) - restored.position.revision;
    let output = input::display_path(&output);
    if replaces {
        print_stderr(&format!("Warning: replaced the existing {output}."));
    }
    print_text(&format!(
        "To restore it, copy it to every member, and restart them with its path in\n--kvorum-restore. \
         Official etcd needs `etcdutl snapshot restore` with each\nmember's own flags, and with \
         --bump-revision {bump} --mark-compacted\n"
    ));
    Ok(())
}

pub(crate) fn run_verify(url: &[u8], line: &ParsedArgs) -> Result<(), CommandError> {
    let scratch = temporary_scratch()?;
    let target = parse_target(line)?;
    let (restored, _, newest_time) = restore_backup(url, target, line, &scratch)?;
    // Records of the base are verified when they are read.
    kvorum_snapshot::write(&restored.state, &mut io::sink())
        .map_err(|error| CommandError::error(format!("chain {}: {error}", restored.chain)))?;
    check_age(newest_time, now(), line.duration_flag("max-age")).map_err(CommandError::error)?;
    print_summary(&restored);
    if !restored.failures.is_empty() {
        return Err(CommandError::error(
            "the backup can be restored, but has unusable objects or doubtful data; see above",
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
        "the backup's newest state is from {newest}, more than {age_max} ago; check that a member still uploads, \
         or allow an older backup with --max-age"
    ))
}

/// Returns the state at `target`, the newest revision in any chain, and the time of the newest state
/// that the selected chains can restore.
fn restore_backup(
    url: &[u8],
    target: Target,
    line: &ParsedArgs,
    scratch: &Scratch,
) -> Result<(Restored, i64, WallTime), CommandError> {
    let (reader, mut catalog) = open_and_list(url, read_identities(line)?)?;
    let newest_revision = catalog
        .values()
        .flat_map(Chain::positions)
        .map(|at| at.revision)
        .max();
    select_history(&mut catalog, &reader, target, line)?;
    let restored = try_replay(&catalog, &reader, target, scratch, None).map_err(|error| {
        CommandError::error(match error.names_a_revision() {
            true => format!("{error} (use --to-revision)"),
            false => error.to_string(),
        })
    })?;
    // A stamp from the future must neither hide a stale chain nor spoil a good one.
    let tips = catalog.values().filter_map(Chain::tip).map(|tip| tip.end());
    let newest = tips.max_by_key(|tip| (tip.index, !is_future(tip.time, now()), tip.time));
    Ok((
        restored,
        newest_revision.unwrap_or_default(),
        newest.unwrap_or_default().time,
    ))
}

/// Keeps the chains that `--chain` names, or else those of the history that has `target`.
pub(crate) fn select_history(
    catalog: &mut Catalog,
    reader: &BackupReader,
    target: Target,
    line: &ParsedArgs,
) -> Result<(), CommandError> {
    let selected = select_chains(catalog, &line.string_flag("chain"), target, reader);
    list::warn_about_gaps(catalog);
    if let Some(warning) = selected.map_err(|problem| choice_error(&problem, catalog))? {
        print_stderr(&format!("Warning: {warning}."));
    }
    Ok(())
}

/// Restores `target` from the chains of one history, and warns of the objects that were unusable.
pub(crate) fn replay(
    catalog: &Catalog,
    reader: &BackupReader,
    target: Target,
    scratch: &Scratch,
    observer: Option<&mut (dyn ReplayObserver + '_)>,
) -> Result<Restored, CommandError> {
    try_replay(catalog, reader, target, scratch, observer)
        .map_err(|error| CommandError::error(error.to_string()))
}

fn try_replay(
    catalog: &Catalog,
    reader: &BackupReader,
    target: Target,
    scratch: &Scratch,
    observer: Option<&mut (dyn ReplayObserver + '_)>,
) -> Result<Restored, RestoreError> {
    let restored = restore_observed(catalog, (target, now()), reader, scratch, observer)?;
    for failure in &restored.failures {
        print_stderr(&format!("Warning: {failure}."));
    }
    Ok(restored)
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
        (true, true) => refuse("give either --to-time or --to-revision"),
    }
}

fn choice_error(problem: &str, catalog: &Catalog) -> CommandError {
    let chains = list::render_columns(catalog);
    CommandError::error(format!(
        "{problem}; choose one with --chain:\n{}",
        chains.trim_end()
    ))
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
                check_age(hour(newest), hour(now), Duration::from_hours(48)).is_err(),
                is_stale
            );
        }
    }
}
