//! The `diff` command.

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs};
use kvorum_client::{Diff, KeyRange};

use super::past::{Moment, Past, parse_moment};
use super::selection::selected_keys;
use crate::failure::from_client_error;
use crate::output::changes::ChangePrinter;
use crate::run::load_settings;
use crate::run::objects::{ObjectFilter, Scope};

/// Exit codes, as in diff(1).
const DIFFERENT: u8 = 1;
const TROUBLE: u8 = 2;

pub(crate) async fn diff(line: ParsedArgs) -> Result<(), CommandError> {
    kvorum_cli::set_failed_write_code(TROUBLE);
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
    let old_source = Past::from_flags(&line)?;
    let new_source = match line.is_flag_set("new-from") {
        true => Past::saved(&line, "new-from")?,
        false => Past::OwnCluster,
    };
    let selects_objects = line.is_flag_set("namespace") || line.is_flag_set("kind");
    let (name, moments) = match line.arguments.split_last() {
        Some((last, moments)) if selects_objects && is_object_name(last) => (Some(last), moments),
        _ => (None, &line.arguments[..]),
    };
    let (old, new) = match moments {
        [] if !old_source.is_own_cluster() || !new_source.is_own_cluster() => {
            (Moment::Latest, Moment::Latest)
        }
        [old] => (parse_moment(old)?, Moment::Latest),
        [old, new] => (parse_moment(old)?, parse_moment(new)?),
        _ => {
            let text = "diff needs one or two revisions, as in `diff 9119 --prefix /app/`, or times in quotes";
            return refuse(text);
        }
    };
    let mut scope = selected_scope(&line, name)?;
    let with_values = line.bool_flag("values");
    let settings = load_settings(&mut line).await?;
    let mut printer = ChangePrinter::new(settings.printer)?;
    let client = match old_source.is_own_cluster() || new_source.is_own_cluster() {
        true => Some(settings.connect_with_response_timeout().await?),
        false => None,
    };
    let (client, range) = (client.as_ref(), scope.range());
    let new = new_source.open(&settings, client, &range, new).await?;
    let old = old_source.open(&settings, client, &range, old).await?;
    let states = [old, new];
    scope.resolve(&states).await?;
    let ranges = scope.occupied_ranges(&states).await;
    let ranges = ranges.map_err(from_client_error)?;
    let ([old, new], mut count) = (&states, 0);
    for range in ranges {
        let mut diff = Diff::new(old.with_range(range.clone()), new.with_range(range));
        if !with_values {
            diff = diff.keys_only();
        }
        while let Some(mut changes) = diff.next().await.map_err(from_client_error)? {
            changes.retain(|it| scope.keeps(&it.key));
            count += changes.len();
            printer.print_changes(&changes, with_values);
        }
    }
    if count == 0 {
        scope.explain_empty_result(&states).await?;
    }
    printer.finish_diff(old.revision(), new.revision());
    Ok(count)
}

/// Kubernetes allows names such as `today` too. Those need `--only`.
fn is_object_name(argument: &[u8]) -> bool {
    argument.first().is_some_and(|it| !it.is_ascii_digit()) && parse_moment(argument).is_err()
}

fn selected_scope(line: &ParsedArgs, name: Option<&Vec<u8>>) -> Result<Scope, CommandError> {
    let range = selected_keys(line, None)?.unwrap_or_else(|| KeyRange::prefix(""));
    // Beside `--namespace` or `--kind`, `--only` takes the name of an object.
    let (prefix, only) = (line.bytes_flag("prefix"), line.bytes_flag("only"));
    let argument = match name {
        Some(_) if !only.is_empty() || !prefix.is_empty() => {
            return refuse("diff takes only one of a name, --only and --prefix");
        }
        Some(name) => name,
        None if only.is_empty() => &prefix,
        None => &only,
    };
    match ObjectFilter::from_flags(line, argument)? {
        Some(_) if only.contains(&b'/') => {
            refuse("with --namespace or --kind, --only takes the name of an object")
        }
        Some(filter) => Ok(Scope::Objects(filter)),
        None => Ok(Scope::Range(range)),
    }
}
