//! The `diff` and `undo` commands.

use kvorum_cli::{CommandError, ParsedArgs, go};
use kvorum_client::{
    Client, Code, Diff, Error, KeyRange, RangeAt, UndoError, UndoOptions, UndoPlan,
};

use super::load_settings;
use crate::failure::from_client_error;
use crate::output::changes::{ChangePrinter, UndoPrinter, count_keys};
use crate::settings::{GlobalSettings, endpoints_in_flag};

/// Exit codes of `diff`, as in diff(1).
const DIFFERENT: u8 = 1;
const TROUBLE: u8 = 2;
/// Selects the current revision.
const CURRENT: i64 = 0;

pub(super) async fn diff(line: ParsedArgs) -> Result<(), CommandError> {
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
    let backup = backup_endpoints(&line)?;
    let (old, new) = match line.arguments.as_slice() {
        [] if backup.is_some() => (CURRENT, CURRENT),
        [old] => (parse_revision(old)?, CURRENT),
        [old, new] => (parse_revision(old)?, parse_revision(new)?),
        _ => return refuse("diff needs one or two revisions, as in `diff 9119 --prefix /app/`"),
    };
    let range = selected_keys(&line)?.unwrap_or_else(|| KeyRange::prefix(""));
    let with_values = line.bool_flag("values");
    let settings = load_settings(&mut line).await?;
    let mut printer = ChangePrinter::new(settings.printer)?;
    let (old_client, client) = connect(&settings, backup).await?;
    let new = open_range(&client, &range, new).await?;
    let old = open_range(&old_client, &range, old).await?;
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

/// The validated arguments of `undo`.
struct UndoArguments {
    range: KeyRange,
    backup: Option<Vec<String>>,
    old_revision: i64,
    /// The value of `--revision`.
    new_revision: Option<i64>,
    confirmed_revision: Option<i64>,
    allows_batches: bool,
    options: UndoOptions,
}

impl UndoArguments {
    fn parse(line: &ParsedArgs) -> Result<Self, CommandError> {
        if !line.arguments.is_empty() {
            return refuse("undo takes only flags, as in `undo --prefix /app/ --to 9119`");
        }
        let revision = |flag| {
            line.is_flag_set(flag)
                .then(|| parse_revision(&line.bytes_flag(flag)))
                .transpose()
        };
        let backup = backup_endpoints(line)?;
        let new_revision = revision("revision")?;
        let old_revision = match (revision("to")?, new_revision, &backup) {
            (Some(to), None, _) => to,
            // A backup changes too: its leases expire, which would turn a skipped key into a deleted one.
            (None, None, Some(_)) if line.is_flag_set("confirm") => {
                return refuse("with --from-endpoints, --confirm needs the --to of the plan");
            }
            (None, None, Some(_)) => CURRENT,
            (None, None, None) => return refuse("undo needs --to, --revision or --from-endpoints"),
            (None, Some(1), None) => {
                return refuse("revision 1 is the empty store; it changed nothing");
            }
            (None, Some(revision), None) => revision - 1,
            (_, Some(_), _) => {
                return refuse("--revision cannot be combined with --to or --from-endpoints");
            }
        };
        let range = match (selected_keys(line)?, line.bool_flag("all")) {
            (Some(range), false) => range,
            (None, true) => KeyRange::prefix(""),
            (Some(_), true) => return refuse("--all cannot be combined with --prefix or --only"),
            (None, false) => return refuse("undo needs a non-empty --prefix, or --only or --all"),
        };
        let mut options = UndoOptions::default();
        options.drop_leases = line.bool_flag("drop-leases");
        options.txn_ops_max = match line.uint_flag("max-txn-ops") {
            0 => return refuse("--max-txn-ops must be at least 1"),
            limit => limit as usize,
        };
        Ok(Self {
            range,
            backup,
            old_revision,
            new_revision,
            confirmed_revision: revision("confirm")?,
            allows_batches: line.bool_flag("batches"),
            options,
        })
    }
}

pub(super) async fn undo(mut line: ParsedArgs) -> Result<(), CommandError> {
    // Parsed before the environment is read, so that no variable can confirm or widen an undo.
    let mut arguments = UndoArguments::parse(&line)?;
    let settings = load_settings(&mut line).await?;
    if line.int_flag("max-request-bytes") > 0 {
        arguments.options.request_bytes_max = settings.config().request_bytes_max;
    }
    let mut printer = UndoPrinter::new(settings.printer)?;
    let (old, new, base) = open_undo_ranges(&settings, &arguments).await?;
    printer.backup_revision = arguments.backup.is_some().then(|| old.revision());
    let base_revision = base.revision();
    let report = |key: &[u8], action| printer.print_key(key, action);
    let plan = UndoPlan::prepare(old, new, base, arguments.options, report).await;
    let mut plan = plan.map_err(from_undo_error)?;
    let applied = match arguments.confirmed_revision {
        None => {
            printer.finish_preview(&plan, base_revision);
            return Ok(());
        }
        Some(_) if arguments.allows_batches => plan.apply_in_batches().await,
        Some(_) => plan.apply().await,
    };
    printer.finish_undo(&plan, base_revision, applied.as_ref().ok().copied());
    applied
        .map(drop)
        .map_err(|error| describe_failed_undo(error, &plan))
}

/// Opens the old side, the new side and the base of a plan.
async fn open_undo_ranges(
    settings: &GlobalSettings,
    arguments: &UndoArguments,
) -> Result<(RangeAt, RangeAt, RangeAt), CommandError> {
    let range = &arguments.range;
    let (old_client, client) = connect(settings, arguments.backup.clone()).await?;
    let base = open_range(
        &client,
        range,
        arguments.confirmed_revision.unwrap_or(CURRENT),
    )
    .await?;
    let new = match arguments.new_revision {
        Some(revision) => open_range(&client, range, revision).await?,
        None => base.clone(),
    };
    let old = open_range(&old_client, range, arguments.old_revision).await?;
    if arguments.backup.is_none() && old.revision().max(new.revision()) > base.revision() {
        return refuse("--confirm must not be less than --to or --revision");
    }
    Ok((old, new, base))
}

fn from_undo_error(error: UndoError) -> CommandError {
    match error {
        UndoError::Client(error) => from_client_error(error),
        error => CommandError::error(error.to_string()),
    }
}

/// Adds how far the undo got, and how to continue.
fn describe_failed_undo(error: UndoError, plan: &UndoPlan) -> CommandError {
    const INVALID_ARGUMENT: Code = Code(3);
    let advice = match &error {
        UndoError::NeedsBatches => "Add --batches, which is not atomic.",
        UndoError::Client(error) => match error.status().map(|status| status.code) {
            Some(Code::PERMISSION_DENIED) => "An undo needs read and write permission.",
            Some(INVALID_ARGUMENT | Code::RESOURCE_EXHAUSTED) => {
                "Check the quota, and that --max-txn-ops and\n--max-request-bytes match the server's."
            }
            _ => {
                "One more transaction may have been applied.\nRun it without --confirm for a new plan."
            }
        },
        _ => "Run it without --confirm for a new plan.",
    };
    let mut failure = from_undo_error(error);
    failure.text += &format!("\nWrote {}. {advice}", count_keys(plan.keys_written()));
    failure
}

fn refuse<T>(message: &str) -> Result<T, CommandError> {
    Err(CommandError::bad_arguments(message))
}

pub(super) fn parse_revision(text: &[u8]) -> Result<i64, CommandError> {
    match go::parse_int(text.trim_ascii(), 10) {
        Ok(revision @ 1..) => Ok(revision),
        _ => refuse(&format!(
            "invalid revision {}: expected a positive integer",
            go::quote(text)
        )),
    }
}

/// Returns `None` if no flag restricts the keys.
fn selected_keys(line: &ParsedArgs) -> Result<Option<KeyRange>, CommandError> {
    let (prefix, key) = (line.bytes_flag("prefix"), line.bytes_flag("only"));
    match line.is_flag_set("only") {
        true if line.is_flag_set("prefix") => refuse("--only cannot be combined with --prefix"),
        true if key.is_empty() => refuse("--only needs a key"),
        true => Ok(Some(KeyRange::single(key))),
        // `get --prefix` takes no value. Typed that way here, it would swallow the next flag and match nothing.
        false
            if line
                .known_flags()
                .iter()
                .any(|flag| prefix.strip_prefix(b"--") == Some(flag.name.as_bytes())) =>
        {
            refuse("--prefix needs a value, as in `--prefix /app/`")
        }
        false => Ok((!prefix.is_empty()).then(|| KeyRange::prefix(prefix))),
    }
}

fn backup_endpoints(line: &ParsedArgs) -> Result<Option<Vec<String>>, CommandError> {
    let endpoints = endpoints_in_flag(line, "from-endpoints");
    match line.is_flag_set("from-endpoints") {
        true if endpoints.iter().all(String::is_empty) => refuse("--from-endpoints is empty"),
        is_set => Ok(is_set.then_some(endpoints)),
    }
}

/// Returns clients for the old and the new side.
async fn connect(
    settings: &GlobalSettings,
    backup: Option<Vec<String>>,
) -> Result<(Client, Client), CommandError> {
    let client = settings.connect_with_response_timeout().await?;
    let old_client = match backup {
        Some(endpoints) => {
            settings
                .for_endpoints(endpoints)
                .connect_with_response_timeout()
                .await?
        }
        None => client.clone(),
    };
    Ok((old_client, client))
}

async fn open_range(
    client: &Client,
    range: &KeyRange,
    revision: i64,
) -> Result<RangeAt, CommandError> {
    let explain = |error: Error| match error.status().map(|status| status.message.as_str()) {
        Some("etcdserver: mvcc: required revision has been compacted") => {
            CommandError::error(format!(
                "revision {revision} has been compacted\n\
             Use a later one, or serve a restored backup and name it in --from-endpoints."
            ))
        }
        Some("etcdserver: mvcc: required revision is a future revision") => {
            CommandError::error(format!("revision {revision} does not exist yet"))
        }
        _ => from_client_error(error),
    };
    RangeAt::open(client, range.clone(), revision)
        .await
        .map_err(explain)
}
