//! The `history` command.
//!
//! A search finds the newest changes without their values: in a [member's index](member), with [etcd's API](watches), or
//! in [saved data](saved). Values are read only for the rows that are printed, and are not kept.

mod filter;
mod key_versions;
mod member;
mod question;
mod saved;
mod states;
mod versions;
mod watches;

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs, print_stderr};
use kvorum_client::{Client, RangeAt};

use super::members::{Connections, Target, WholeCluster, list_members};
use crate::failure::from_client_error;
use crate::output::history::{HistoryPrinter, Origin};
use crate::run::load_settings;
use crate::run::objects::Scope;
use crate::run::revisions::Past;
use crate::settings::GlobalSettings;
use filter::Filter;
pub(crate) use filter::with_author_flag;
pub(crate) use key_versions::find_in_versions;
use member::{complete_authors, has_time, has_time_and_address};
use question::Question;
use versions::Versions;

pub(crate) async fn history(mut line: ParsedArgs) -> Result<(), CommandError> {
    let past = Past::from_flags(&line)?;
    let settings = load_settings(&mut line).await?;
    let mut question = Question::from_flags(&line)?;
    let printer = HistoryPrinter::new(settings.printer, question.layout, line.bool_flag("values"))?;
    if let Past::Saved(source, _) = &past {
        if line.is_flag_set("by") || line.bool_flag("cluster") {
            return refuse(
                "saved data has no users and addresses, so --by and --cluster need a running member",
            );
        }
        let start = question.start();
        if let Scope::Objects(filter) = &mut question.scope
            && filter.has_custom_kinds()
        {
            let state = past.open(&settings, None, &filter.range(), start).await?;
            filter.resolve(&[state]).await?;
        }
        let rows = saved::print_history(source, &question, &line, &printer)?;
        if rows == 0 && question.scope.filter().is_some() {
            let state = past
                .open(&settings, None, &question.scope.range(), start)
                .await?;
            question.scope.explain_empty_result(&[state]).await?;
        }
        return Ok(());
    }
    if let Scope::Objects(filter) = &mut question.scope {
        // A learner answers only such reads.
        let client = settings.connect_with_response_timeout().await?;
        let state = RangeAt::open_serializable(&client, filter.range(), 0).await;
        filter.resolve(&[state.map_err(from_client_error)?]).await?;
    }
    if print_from_cluster(&line, &settings, &question, &printer).await? == 0 {
        question.scope.explain_empty_present(&settings).await?;
    }
    Ok(())
}

/// Returns the number of rows.
async fn print_from_cluster(
    line: &ParsedArgs,
    settings: &GlobalSettings,
    question: &Question,
    printer: &HistoryPrinter,
) -> Result<usize, CommandError> {
    let filter = Filter::from_flags(line, settings).await?;
    let cluster = match line.bool_flag("cluster") {
        true => list_members(settings).await?,
        false => Vec::new(),
    };
    let mut members = Connections::open(Target::list(settings, &cluster)?);
    let ask = async |client: &Client| {
        let answer = member::search(client, question, &filter).await?;
        Ok((answer, client.clone()))
    };
    let Some((mut answer, client)) = members.first_answer(ask).await? else {
        if filter.needs_authors() {
            return Err(CommandError::error(
                "this server records no times and users, so it cannot filter by them",
            ));
        }
        let client = settings.connect_with_response_timeout().await?;
        let found = watches::search(&client, question).await;
        let (mut found, searched_from) = found.map_err(from_client_error)?;
        let versions = Versions::Ranges(&client, found.compact_revision);
        versions.describe(&mut found, printer).await?;
        printer.print(&found, Origin::Etcd { searched_from });
        return Ok(found.rows.len());
    };
    let asked = (question, &filter);
    complete_authors(&mut members, asked, &mut answer, has_time_and_address).await;
    if cluster.is_empty()
        && !answer.found.rows.iter().all(|row| has_time(&row.change))
        && let Ok(all) = WholeCluster::find(settings).await
    {
        let mut members = Connections::open(all.targets);
        complete_authors(&mut members, asked, &mut answer, has_time).await;
    }
    let mut found = answer.found;
    let incomplete = answer.unjudged.map(|it| filter.explain_unjudged(it));
    // "No changes" would be untrue.
    if let Some(text) = incomplete.as_ref().filter(|_| found.rows.is_empty()) {
        return Err(CommandError::error(text));
    }
    Versions::Member(&client)
        .describe(&mut found, printer)
        .await?;
    printer.print(&found, Origin::Member);
    if let Some(text) = incomplete {
        print_stderr(&format!("The list is incomplete: {text}"));
    }
    if filter.only_deletes && found.rows.is_empty() && found.compact_revision > 0 {
        print_stderr("For earlier deletes, add --from with the URL of a continuous backup.");
    }
    Ok(found.rows.len())
}
