//! The `diff` command.

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs};
use kvorum_client::{Diff, KeyRange};

use super::past::{Moment, Past, parse_moment};
use super::selection::selected_keys;
use crate::failure::from_client_error;
use crate::output::changes::ChangePrinter;
use crate::run::load_settings;

/// Exit codes, as in diff(1).
const DIFFERENT: u8 = 1;
const TROUBLE: u8 = 2;

pub(crate) async fn diff(line: ParsedArgs) -> Result<(), CommandError> {
    match print_differences(line).await.map_err(as_diff_error)? {
        0 => Ok(()),
        _ => Err(CommandError::silent(DIFFERENT)),
    }
}

/// Keeps scripts from mistaking an error for a difference.
pub(crate) fn as_diff_error(error: CommandError) -> CommandError {
    CommandError::verbatim(TROUBLE, error.text)
}

/// Returns the number of keys that differ.
async fn print_differences(mut line: ParsedArgs) -> Result<usize, CommandError> {
    let past = Past::from_flags(&line)?;
    let (old, new) = match line.arguments.as_slice() {
        [] if !past.is_own_cluster() => (Moment::Latest, Moment::Latest),
        [old] => (parse_moment(old)?, Moment::Latest),
        [old, new] => (parse_moment(old)?, parse_moment(new)?),
        _ => {
            let text = "diff needs one or two revisions, as in `diff 9119 --prefix /app/`, or times in quotes";
            return refuse(text);
        }
    };
    let range = selected_keys(&line, None)?.unwrap_or_else(|| KeyRange::prefix(""));
    let with_values = line.bool_flag("values");
    let settings = load_settings(&mut line).await?;
    let mut printer = ChangePrinter::new(settings.printer)?;
    let client = settings.connect_with_response_timeout().await?;
    let new = Past::OwnCluster
        .open(&settings, Some(&client), &range, new)
        .await?;
    let old = past.open(&settings, Some(&client), &range, old).await?;
    let revisions = (old.revision(), new.revision());
    let mut diff = Diff::new(old, new);
    if !with_values {
        diff = diff.keys_only();
    }
    let mut count = 0;
    while let Some(changes) = diff.next().await.map_err(from_client_error)? {
        count += changes.len();
        for change in &changes {
            printer.print_change(change, with_values);
        }
    }
    printer.finish_diff(revisions.0, revisions.1);
    Ok(count)
}
