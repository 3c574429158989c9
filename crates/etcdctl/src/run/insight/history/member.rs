//! Finds a history in the index of a Kvorum member, which also knows the authors.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvorum_client::{Client, Error, KeyRange};
use kvorum_proto::kvorumpb::{Author, Change, HistoryRequest, HistoryResponse};
use kvorum_proto::mvccpb::KeyValue;

use super::filter::Filter;
use super::question::{NewestRows, Question, change_of};
use crate::output::history::{History, Layout, Row};
use crate::run::insight::members::{Connections, unimplemented_error};
use crate::run::insight::times::warn_of_other_clock;

/// A namespace has about a hundred ranges. This many are asked for at once.
const CONCURRENT_RANGES: usize = 32;

/// The changes that pass a filter.
pub(super) struct Answer {
    pub(super) found: History,
    /// The revision from which on back the member cannot apply the filter.
    pub(super) unjudged: Option<i64>,
    cluster: Option<u64>,
}

/// Joins the pages of all ranges until enough changes have passed the filter.
pub(super) async fn search(
    client: &Client,
    question: &Question,
    filter: &Filter,
) -> Result<Answer, Error> {
    // One request more tells where the next page starts. With a filter, most changes may not count.
    let is_sparse = filter.only_deletes || filter.needs_authors();
    let limit = question
        .limit
        .saturating_add(1)
        .try_into()
        .ok()
        .filter(|_| !is_sparse);
    let (mut ranges, mut revision) = (question.scope.ranges(), question.revision);
    let (mut rows, mut compact_revision) = (NewestRows::new(question), 0);
    let (mut unjudged, mut cluster) = (None, None);
    while !ranges.is_empty() && !rows.is_full() {
        let ask = |range| ask_for_page(client, range, revision, limit.unwrap_or(0));
        let pages = stream::iter(ranges.clone())
            .map(ask)
            .buffered(CONCURRENT_RANGES);
        let pages: Vec<_> = pages.try_collect().await?;
        cluster = pages[0].header.map(|it| it.cluster_id);
        compact_revision = pages[0].compact_revision;
        // From here on back, some range has changes that it has not told yet.
        revision = pages.iter().map(|it| it.next_revision).max().unwrap_or(0);
        let mut changes = Vec::new();
        for (range, page) in std::mem::take(&mut ranges).into_iter().zip(pages) {
            let (known, older): (Vec<_>, _) = page
                .changes
                .into_iter()
                .partition(|it| it.revision > revision);
            changes.extend(known.into_iter().map(|change| (range.clone(), change)));
            ranges.extend((page.next_revision > 0 || !older.is_empty()).then_some(range));
        }
        changes.sort_by_key(|(_, change)| std::cmp::Reverse(change.revision));
        for (range, change) in changes {
            if rows.is_full() {
                break;
            }
            if filter.cannot_judge(&change) || filter.is_too_old(&change) {
                unjudged = filter.cannot_judge(&change).then_some(change.revision);
                (ranges, compact_revision) = (Vec::new(), 0);
                break;
            }
            match question.layout {
                _ if !filter.accepts(&change) => {}
                Layout::Objects => {
                    add_each_key(client, question, (range, change), &mut rows).await?;
                }
                Layout::Key | Layout::Prefix => rows.add(change.into()),
            }
        }
    }
    let found = rows.into_history(compact_revision);
    if found.rows.iter().any(|row| has_time(&row.change)) {
        warn_of_other_clock(client).await;
    }
    Ok(Answer {
        unjudged: unjudged.filter(|_| found.next_revision == 0),
        found,
        cluster,
    })
}

async fn ask_for_page(
    client: &Client,
    KeyRange { key, range_end }: KeyRange,
    revision: i64,
    limit: u32,
) -> Result<HistoryResponse, Error> {
    let request = HistoryRequest {
        key,
        range_end,
        revision,
        limit,
        keys_only: true,
        events_from: None,
    };
    ask_member(client, &request).await
}

pub(super) async fn ask_member(
    client: &Client,
    request: &HistoryRequest,
) -> Result<HistoryResponse, Error> {
    client
        .call_method("/kvorumpb.Insight/History", request)
        .await
}

/// Adds a row for each key that the revision of `change` has changed in `range`.
async fn add_each_key(
    client: &Client,
    question: &Question,
    (range, change): (KeyRange, Change),
    rows: &mut NewestRows,
) -> Result<(), Error> {
    let mut add = |pair: KeyValue| {
        if question.accepts(&pair.key, pair.version == 0) {
            rows.add(Row::from(Change {
                author: change.author.clone(),
                ..change_of(pair)
            }));
        }
    };
    if change.puts + change.deletes == 1 {
        change.kv.clone().into_iter().for_each(add);
        return Ok(());
    }
    let mut request = HistoryRequest {
        key: range.key,
        range_end: range.range_end,
        revision: change.revision,
        events_from: Some(0),
        ..HistoryRequest::default()
    };
    loop {
        let page = ask_member(client, &request).await?;
        // A member that ignores the field must not pass for one without such keys.
        if !page.changes.is_empty() {
            return Err(unimplemented_error());
        }
        page.events.into_iter().for_each(&mut add);
        if page.next_event == 0 {
            return Ok(());
        }
        request.events_from = Some(page.next_event);
    }
}

/// Only the member that took a call knows its address, one that lagged knows no time, and one that has restarted may
/// know nothing.
pub(super) async fn complete_authors(
    members: &mut Connections,
    (question, filter): (&Question, &Filter),
    answer: &mut Answer,
    is_complete: fn(&Change) -> bool,
) {
    let rows = &mut answer.found.rows;
    while let Some(incomplete) = rows.iter().find(|row| !is_complete(&row.change))
        && let Some(client) = members.next().await
    {
        let Ok(client) = client else { continue };
        let question = Question {
            revision: incomplete.change.revision,
            limit: rows.len(),
            ..question.clone()
        };
        let other = search(&client, &question, filter).await.ok();
        let other = other.filter(|it| it.cluster == answer.cluster);
        for Row { change, .. } in other.into_iter().flat_map(|it| it.found.rows) {
            let Some(author) = change.author else {
                continue;
            };
            let first = rows.partition_point(|row| row.change.revision > change.revision);
            for row in rows[first..]
                .iter_mut()
                .take_while(|row| row.change.revision == change.revision)
            {
                merge_author(row.change.author.get_or_insert_default(), author.clone());
            }
        }
    }
}

pub(super) fn has_time(change: &Change) -> bool {
    change.author.as_ref().is_some_and(|it| it.time != 0)
}

pub(super) fn has_time_and_address(change: &Change) -> bool {
    has_time(change) && change.author.iter().all(|it| !it.address.is_empty())
}

fn merge_author(known: &mut Author, other: Author) {
    // No member applies a change before it is made, so the earliest time is the best.
    let time = [known.time, other.time]
        .into_iter()
        .filter(|it| *it != 0)
        .min();
    if known.address.is_empty() {
        *known = other;
    }
    known.time = time.unwrap_or(0);
}
