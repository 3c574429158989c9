//! `defrag`: rewrites an etcd database without its free pages.
//!
//! Kvorum data directories need no defragmentation, because compaction reclaims space automatically.

use std::path::Path;
use std::time::Instant;

use kvorum_cli::{Failure, Line, go, input};
use kvorum_storage::bolt::Patch;

use crate::files::{self, database_of};
use crate::log::{self, Value};

const PLACE: &str = "defrag.rs";
/// Scripts wait for this line.
const FINISHED: &str = "finished defragmenting directory";

pub(super) fn run(line: &Line) -> Result<(), Failure> {
    let directory = line.path("data-dir");
    defragment(&directory, line).map_err(|failure| {
        let (cause, directory) = (failure.message(), input::shown_path(&directory));
        Failure::error(format!(
            "Failed to defragment etcd data[{directory}] ({cause})"
        ))
    })
}

fn defragment(directory: &Path, line: &Line) -> Result<(), Failure> {
    let database = database_of(directory);
    if !database.exists() && files::is_ours(directory) {
        let shown = directory.display().to_string();
        let path = || [("path", Value::Text(&shown))];
        let message = "nothing to defragment: Kvorum reclaims space automatically after compaction";
        log::info(PLACE, message, &path());
        log::info(PLACE, FINISHED, &path());
        return Ok(());
    }
    files::stat(&database)?;
    let (file, _lock) = files::open_locked(&database, line)?;
    let started = Instant::now();
    let shown = database.display().to_string();
    let before = files::length(&database)?;
    let size = go::bytes_short(before);
    let fields = [
        ("path", Value::Text(&shown)),
        ("current-db-size-bytes", Value::Number(before)),
        ("current-db-size", Value::Text(&size)),
    ];
    log::info(PLACE, "defragmenting", &fields);
    files::replace(&database, &file, &Patch::new())?;
    let after = files::length(&database)?;
    let (size, took) = (go::bytes_short(after), go::duration(started.elapsed()));
    let difference = after.cast_signed().wrapping_sub(before.cast_signed());
    let fields = [
        ("path", Value::Text(&shown)),
        ("current-db-size-bytes-diff", Value::Signed(difference)),
        ("current-db-size-bytes", Value::Number(after)),
        ("current-db-size", Value::Text(&size)),
        ("took", Value::Text(&took)),
    ];
    log::info(PLACE, FINISHED, &fields);
    Ok(())
}
