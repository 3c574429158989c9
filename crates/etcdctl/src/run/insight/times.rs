//! Finds the revision that was current at a time, from the authors that members remember.

use chrono::{DateTime, FixedOffset};
use kvorum_cli::CommandError;
use kvorum_client::{Client, Code, Error, KeyRange};
use kvorum_proto::kvorumpb::{HistoryRequest, HistoryResponse};

use super::members::{Connections, Target, is_unimplemented};
use crate::failure::from_client_error;
use crate::settings::GlobalSettings;

const UNKNOWN: &str = "no member knows which revision was current at that time\n\
    Members remember the times of recent changes since their start and the last\n\
    compaction, and tell only root. Name a backup in --from, or find the revision\n\
    with `history`.";

/// Times are known to the second. The changes within the second of `time` count as later.
pub(crate) async fn revision_at(
    settings: &GlobalSettings,
    time: DateTime<FixedOffset>,
) -> Result<i64, CommandError> {
    let mut members = Connections::open(Target::list(settings, &[])?);
    let mut failure = None;
    // One that has restarted may know less than the next.
    while let Some(client) = members.next().await {
        match async { search(&client?, time.timestamp()).await }.await {
            Ok(Some(revision)) => return Ok(revision),
            Err(error) if !is_unimplemented(&error) && !is_denied(&error) => {
                _ = failure.get_or_insert(from_client_error(error));
            }
            Ok(None) | Err(_) => failure = Some(CommandError::error(UNKNOWN)),
        }
    }
    Err(failure.unwrap_or_else(|| CommandError::error(UNKNOWN)))
}

fn is_denied(error: &Error) -> bool {
    error
        .status()
        .is_some_and(|it| it.code == Code::PERMISSION_DENIED)
}

async fn search(client: &Client, seconds: i64) -> Result<Option<i64>, Error> {
    let newest = last_change(client, 0).await?;
    let time_of = |page: &HistoryResponse| {
        let change = page.changes.first()?;
        Some(change.author.as_ref().map_or(0, |it| it.time))
    };
    // The answer is in `low..=high`. Unknown times count as early, because members forget the oldest first.
    let (mut low, mut high) = (
        newest.compact_revision.max(1),
        newest.header.unwrap_or_default().revision,
    );
    while low < high {
        let middle = high - (high - low) / 2;
        match time_of(&last_change(client, middle).await?) {
            Some(time) if time >= seconds => high = middle - 1,
            _ => low = middle,
        }
    }
    let page = last_change(client, low).await?;
    let is_hidden =
        low <= page.compact_revision && page.changes.first().is_none_or(|it| it.revision < low);
    Ok(match time_of(&page) {
        // A compaction has removed the change that made this revision, so its time is unknown.
        _ if is_hidden && low > 1 => None,
        Some(time) => (time != 0 && time < seconds).then_some(low),
        None => Some(low),
    })
}

async fn last_change(client: &Client, revision: i64) -> Result<HistoryResponse, Error> {
    let KeyRange { key, range_end } = KeyRange::prefix("");
    let request = HistoryRequest {
        key,
        range_end,
        revision,
        limit: 1,
        keys_only: true,
    };
    client
        .call_method("/kvorumpb.Insight/History", &request)
        .await
}
