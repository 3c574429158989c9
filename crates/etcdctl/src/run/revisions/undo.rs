//! The `undo` command.

use aws_lc_rs::digest::{SHA256, digest};
use kvorum_cli::failure::{INTERRUPTED, refuse};
use kvorum_cli::{CommandError, ParsedArgs};
use kvorum_client::{Client, Code, KeyRange, RangeAt, UndoError, UndoOptions, UndoPlan};
use kvorum_kubernetes::undo::WrittenServices;

use super::addresses::reserve_addresses;
use super::object_rules::ObjectRules;
use super::past::{Moment, Past, explain, parse_moment};
use super::selection::selected_keys;
use super::undo_objects::{is_about_objects, undo_objects};
use crate::failure::from_client_error;
use crate::output::changes::{UndoPrinter, count_keys};
use crate::run::moments::{parse_revision, parse_typed_time};
use crate::run::{if_lock, load_settings};
use crate::settings::GlobalSettings;
use crate::signals::ShutdownSignal;

const PLAN_AGAIN: &str =
    "One more transaction may have been applied.\nRun it without --confirm for a new plan.";

/// The changes to revert.
#[derive(Clone, Copy)]
enum Changes {
    After(Moment),
    Of(i64),
}

/// The value of `--confirm`.
pub(super) struct Confirmation {
    pub(super) revision: i64,
    /// Ties it to the keys and revisions of its plan. Scripts may leave it out.
    check: Option<String>,
}

impl Confirmation {
    pub(super) fn from_flags(line: &ParsedArgs) -> Result<Option<Self>, CommandError> {
        if !line.is_flag_set("confirm") {
            return Ok(None);
        }
        let typed = line.bytes_flag("confirm");
        let text = typed.trim_ascii();
        let dash = text.iter().rposition(|it| *it == b'-').filter(|at| *at > 0);
        Ok(Some(Self {
            revision: parse_revision(&text[..dash.unwrap_or(text.len())]).map_err(|mut error| {
                error.text += "\nRun the command without --confirm. Its plan ends with the value to give.";
                error
            })?,
            check: dash.map(|at| String::from_utf8_lossy(&text[at + 1..]).to_lowercase()),
        }))
    }

    /// Whether it belongs to the plan with these check digits.
    pub(super) fn allows(&self, check: &str) -> bool {
        self.check.as_ref().is_none_or(|it| it == check)
    }
}

/// The validated arguments.
struct UndoArguments {
    range: KeyRange,
    past: Past,
    changes: Changes,
    confirmation: Option<Confirmation>,
    allows_batches: bool,
    options: UndoOptions,
}

impl UndoArguments {
    fn parse(line: &ParsedArgs) -> Result<Self, CommandError> {
        if line.arguments.len() > 1 {
            return refuse(
                "undo takes at most one key, as in `undo /app/db --to 9119`; a time with spaces needs quotes",
            );
        }
        let past = Past::from_flags(line)?;
        let changes = parse_changes(line, &past)?;
        let range = match (
            selected_keys(line, line.arguments.first())?,
            line.bool_flag("all"),
        ) {
            (Some(range), false) => range,
            (None, true) => KeyRange::prefix(""),
            (Some(_), true) => return refuse("--all cannot be combined with --prefix or --only"),
            (None, false) => {
                return refuse(
                    "undo needs a non-empty --prefix, or --only, --all, --namespace or --crd",
                );
            }
        };
        Ok(Self {
            range,
            past,
            changes,
            confirmation: Confirmation::from_flags(line)?,
            allows_batches: line.bool_flag("batches"),
            options: options_from_flags(line)?,
        })
    }

    fn check_digits(&self, old: &RangeAt, new: &RangeAt) -> String {
        let UndoOptions {
            drop_leases,
            only_deletes,
            ..
        } = self.options;
        let (range, is_own) = (&self.range, self.past.is_own_cluster());
        let plan = (
            &range.key,
            &range.range_end,
            old.revision(),
            new.revision(),
            is_own,
            drop_leases,
            only_deletes,
        );
        check_digits(format!("{plan:?}").as_bytes())
    }
}

/// Enough to notice the token of another plan.
pub(super) fn check_digits(plan: &[u8]) -> String {
    let hash = digest(&SHA256, plan);
    format!("{:02x}{:02x}", hash.as_ref()[0], hash.as_ref()[1])
}

pub(super) fn options_from_flags(line: &ParsedArgs) -> Result<UndoOptions, CommandError> {
    let mut options = UndoOptions::default();
    options.drop_leases = line.bool_flag("drop-leases");
    options.only_deletes = line.bool_flag("deletes");
    options.txn_ops_max = match line.uint_flag("max-txn-ops") {
        0 => return refuse("--max-txn-ops must be at least 1"),
        limit => limit as usize,
    };
    Ok(options)
}

/// Reads `--to`.
pub(super) fn moment_to_revert_to(line: &ParsedArgs) -> Result<Option<Moment>, CommandError> {
    // The plan for a time says to add the revision that it has found.
    match (line.is_flag_set("to"), line.is_flag_set("to-time")) {
        (true, _) => parse_moment(&line.bytes_flag("to")).map(Some),
        (false, true) => {
            parse_typed_time(&line.bytes_flag("to-time")).map(|it| Some(Moment::Time(it)))
        }
        (false, false) => Ok(None),
    }
}

/// Reads the environment. The arguments must be parsed before, so that no variable can confirm or widen an undo.
pub(super) async fn settings_for_undo(
    line: &mut ParsedArgs,
    is_confirmed: bool,
    options: &mut UndoOptions,
) -> Result<GlobalSettings, CommandError> {
    if is_confirmed {
        if_lock::refuse_guard("undo")?;
    }
    let settings = load_settings(line)
        .await?
        .without_default_request_limit(line);
    if line.int_flag("max-request-bytes") > 0 {
        options.request_bytes_max = settings.config().request_bytes_max;
    }
    Ok(settings)
}

fn parse_changes(line: &ParsedArgs, past: &Past) -> Result<Changes, CommandError> {
    let value = |flag| line.is_flag_set(flag).then(|| line.bytes_flag(flag));
    let to = moment_to_revert_to(line)?;
    let revision = value("revision")
        .or(value("rev"))
        .map(|it| parse_revision(&it));
    let moment = match (to, revision.transpose()?, past) {
        (Some(_), Some(_), _) | (_, Some(_), Past::OtherCluster(_)) => {
            return refuse("--revision cannot be combined with --to or --from-endpoints");
        }
        (None, Some(1), _) => return refuse("revision 1 is the empty store; it changed nothing"),
        (None, Some(revision), _) => return Ok(Changes::Of(revision)),
        (None, None, Past::OwnCluster) => {
            return refuse("undo needs --to, --revision or --from, or else --namespace or --crd");
        }
        (to, None, _) => to.unwrap_or(Moment::Latest),
    };
    // A backup changes too: its leases expire, which would turn a skipped key into a deleted one. And so does "1h ago".
    if line.is_flag_set("confirm") && !matches!(moment, Moment::Revision(_)) {
        return refuse("with a time or a backup, --confirm needs the --to of the plan");
    }
    Ok(Changes::After(moment))
}

pub(crate) async fn undo(mut line: ParsedArgs) -> Result<(), CommandError> {
    if is_about_objects(&line) {
        return undo_objects(line).await;
    }
    let mut arguments = UndoArguments::parse(&line)?;
    let is_confirmed = arguments.confirmation.is_some();
    let settings = settings_for_undo(&mut line, is_confirmed, &mut arguments.options).await?;
    let mut printer = UndoPrinter::new(settings.printer)?;
    let client = settings.connect_with_response_timeout().await?;
    let (old, new, base) = open_ranges(&settings, &client, &arguments).await?;
    let check = arguments.check_digits(&old, &new);
    if arguments
        .confirmation
        .as_ref()
        .is_some_and(|it| !it.allows(&check))
    {
        return refuse(
            "--confirm belongs to a plan with other keys or flags; run without it for a new plan",
        );
    }
    match (arguments.changes, &arguments.past) {
        (Changes::After(Moment::Revision(to)), Past::OwnCluster) => {
            printer.kept_revision = Some(to);
        }
        (Changes::After(_), _) => printer.found_revision = Some(old.revision()),
        (Changes::Of(_), _) => {}
    }
    let base_revision = base.revision();
    let (mut plan, services) = make_plan([old, new, base], arguments.options, &mut printer).await?;
    if !is_confirmed {
        printer.finish_preview(&plan, base_revision, &check);
        return Ok(());
    }
    let applied = apply_until_interrupted(&mut plan, arguments.allows_batches).await;
    printer.finish_undo(&plan, base_revision, applied.as_ref().ok().copied());
    // An undo in batches may have written Services before it failed.
    let reserved = match plan.keys_written() {
        0 => Ok(()),
        _ => reserve_addresses(&services, &client).await,
    };
    applied.and(reserved)
}

/// Prints the keys of the plan.
async fn make_plan(
    [old, new, base]: [RangeAt; 3],
    options: UndoOptions,
    printer: &mut UndoPrinter,
) -> Result<(UndoPlan, WrittenServices), CommandError> {
    let mut rules = ObjectRules::new(old.clone());
    let report = |key: &[u8], action| printer.print_key(key, action);
    let plan =
        UndoPlan::prepare_with_rules([old, new, base.clone()], options, &mut rules, report).await;
    let plan = plan.map_err(from_undo_error)?;
    for key in &rules.skipped {
        printer.print_terminating_key(key);
    }
    Ok((plan, rules.check(&base).await?))
}

async fn apply_until_interrupted(
    plan: &mut UndoPlan,
    allows_batches: bool,
) -> Result<i64, CommandError> {
    let mut stop = ShutdownSignal::new()?;
    let applying = async {
        match allows_batches {
            true => plan.apply_in_batches().await,
            false => plan.apply().await,
        }
    };
    let (mut failure, advice) = tokio::select! {
        applied = applying => match applied {
            Ok(revision) => return Ok(revision),
            Err(error) => {
                let advice = advice_after(&error);
                (from_undo_error(error), advice)
            }
        },
        () = stop.wait_for_signal() => (CommandError::new(INTERRUPTED, "interrupted"), PLAN_AGAIN),
    };
    failure.text += &format!("\nWrote {}. {advice}", count_keys(plan.keys_written()));
    Err(failure)
}

/// Opens the old side, the new side and the base of a plan.
async fn open_ranges(
    settings: &GlobalSettings,
    client: &Client,
    arguments: &UndoArguments,
) -> Result<(RangeAt, RangeAt, RangeAt), CommandError> {
    let (range, past) = (&arguments.range, &arguments.past);
    // The base comes last: loading a backup may outlast a compaction.
    let (old, new) = match arguments.changes {
        Changes::After(moment) => (
            past.open(settings, Some(client), range, moment).await?,
            None,
        ),
        Changes::Of(revision) => {
            let new = past
                .open(settings, Some(client), range, Moment::Revision(revision))
                .await?;
            let old = new.at(revision - 1).await;
            (
                old.map_err(|error| explain(error, revision - 1))?,
                Some(new),
            )
        }
    };
    let confirmed = arguments.confirmation.as_ref();
    let confirmed = confirmed.map_or(Moment::Latest, |it| Moment::Revision(it.revision));
    let base = Past::OwnCluster
        .open(settings, Some(client), range, confirmed)
        .await?;
    let new = new.unwrap_or_else(|| base.clone());
    if past.is_own_cluster() && old.revision().max(new.revision()) > base.revision() {
        return refuse("--confirm must not be less than --to or --revision");
    }
    Ok((old, new, base))
}

pub(super) fn from_undo_error(error: UndoError) -> CommandError {
    match error {
        UndoError::Client(error) => from_client_error(error),
        error => CommandError::error(error.to_string()),
    }
}

fn advice_after(error: &UndoError) -> &'static str {
    const INVALID_ARGUMENT: Code = Code(3);
    match error {
        UndoError::NeedsBatches => "Add --batches, which is not atomic.",
        UndoError::DoesNotFit(_) => "The server's limits do not allow this plan.",
        UndoError::Client(error) => match error.status().map(|status| status.code) {
            Some(Code::PERMISSION_DENIED) => "An undo needs read and write permission.",
            Some(INVALID_ARGUMENT | Code::RESOURCE_EXHAUSTED) => {
                "Check the quota, and that --max-txn-ops and\n--max-request-bytes match the server's."
            }
            _ => PLAN_AGAIN,
        },
        _ => "Run it without --confirm for a new plan.",
    }
}
