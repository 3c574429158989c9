//! The `history` command.

use kvorum_cli::{CommandError, ParsedArgs};
use kvorum_client::{Client, Error, KeyRange};
use kvorum_proto::kvorumpb::{Change, HistoryRequest, HistoryResponse};

use super::members::{Connections, Target, list_members};
use super::{history_fallback, row_limit};
use crate::failure::from_client_error;
use crate::output::insight::InsightPrinter;
use crate::run::load_settings;
use crate::run::revisions::parse_revision;

pub(crate) async fn history(mut line: ParsedArgs) -> Result<(), CommandError> {
    let settings = load_settings(&mut line).await?;
    let is_prefix = line.bool_flag("prefix");
    let KeyRange { key, range_end } = match line.arguments.as_slice() {
        [prefix] if is_prefix => KeyRange::prefix(prefix.clone()),
        [key] if !key.is_empty() => KeyRange::single(key.clone()),
        _ => {
            return Err(CommandError::bad_arguments(
                "history needs one key or prefix, as in `history --prefix /app/`",
            ));
        }
    };
    let revision = match line.is_flag_set("rev") {
        true => parse_revision(&line.bytes_flag("rev"))?,
        false => 0,
    };
    let printer = InsightPrinter::new(settings.printer)?;
    let request = HistoryRequest {
        key,
        range_end,
        revision,
        limit: 0,
        keys_only: is_prefix,
    };
    let limit = row_limit(&line);
    let cluster = match line.bool_flag("cluster") {
        true => list_members(&settings).await?,
        false => Vec::new(),
    };
    let mut members = Connections::open(Target::list(&settings, &cluster)?);
    let (found, searched_from) = match members
        .first_answer(async |client| ask_member(client, request.clone(), limit).await)
        .await?
    {
        Some(mut found) => {
            complete_authors(&mut members, request, &mut found.changes).await;
            (found, None)
        }
        None => {
            let client = settings.connect_with_response_timeout().await?;
            let (found, from) = history_fallback::search(&client, &request, limit)
                .await
                .map_err(from_client_error)?;
            (found, Some(from))
        }
    };
    printer.print_history(&found, is_prefix, searched_from);
    Ok(())
}

/// Joins pages until there are `limit` changes.
async fn ask_member(
    client: &Client,
    mut request: HistoryRequest,
    limit: usize,
) -> Result<HistoryResponse, Error> {
    let mut changes = Vec::new();
    loop {
        request.limit = (limit - changes.len()).try_into().unwrap_or(u32::MAX);
        let mut page: HistoryResponse = client
            .call_method("/kvorumpb.Insight/History", &request)
            .await?;
        changes.append(&mut page.changes);
        if page.next_revision == 0 || changes.len() >= limit {
            return Ok(HistoryResponse { changes, ..page });
        }
        request.revision = page.next_revision;
    }
}

/// Only the member that took a call knows its address, and one that has restarted may know nothing.
async fn complete_authors(
    members: &mut Connections,
    mut request: HistoryRequest,
    changes: &mut [Change],
) {
    let knowledge = |change: &Change| {
        change
            .author
            .as_ref()
            .map(|it| (!it.address.is_empty(), it.time != 0))
    };
    request.keys_only = true;
    while let Some(incomplete) = changes
        .iter()
        .find(|change| knowledge(change) != Some((true, true)))
        && let Some(client) = members.next().await
    {
        request.revision = incomplete.revision;
        let Ok(client) = client else { continue };
        let answer = ask_member(&client, request.clone(), changes.len()).await;
        for other in answer.unwrap_or_default().changes {
            if let Ok(index) =
                changes.binary_search_by(|change| other.revision.cmp(&change.revision))
                && knowledge(&other) > knowledge(&changes[index])
            {
                changes[index].author = other.author;
            }
        }
    }
}
