//! Values and their changes.

use std::collections::VecDeque;
use std::time::Instant;

use kvorum_insight::{KeyInterval, SCAN_STEP};
use kvorum_mvcc::{KeyEvent, Revision, StoreReadError};
use kvorum_transport::Status;
use serde::Deserialize;
use serde_json::{Value, json};

use super::encoding::{
    Base64Bytes, EXCERPT_BYTES_MAX, LIST_BYTES_MAX, record_to_json, whole_record_to_json,
};
use crate::viewer::{DashboardUserContext, to_dashboard_status};

/// Value previews are truncated to this size; comparisons and downloads are not.
const PREVIEW_BYTES_MAX: usize = 64 << 10;

const PAGE_CHANGES_MAX: usize = 50;

/// Maximum number of watch events per poll, which is as many as the page shows. It polls twice a second.
const WATCH_EVENTS_MAX: usize = 100;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ValueQuery {
    /// The key to read, or the prefix to watch.
    key: Base64Bytes,
    /// The requested revision; 0 means the current one.
    revision: i64,
    /// Asks for the value as it is stored.
    whole: bool,
    /// Asks for all of the text that a preview is the start of.
    untruncated: bool,
}

pub(crate) fn read_value(
    viewer: &DashboardUserContext,
    query: &ValueQuery,
) -> Result<Value, Status> {
    viewer.readable_key_spans(&KeyInterval::single_key(&query.key.0))?;
    let (view, key) = (&viewer.view.keys, &query.key.0);
    // A compaction keeps the value that was current then, although the revision that wrote it can no longer be read.
    let compacted = view.compact_revision();
    let is_kept = view
        .key_changes_newest_first(key, compacted)
        .any(|kept| (kept.mod_revision().main..compacted).contains(&query.revision));
    let record = view
        .get_at(key, if is_kept { compacted } else { query.revision })
        .map_err(to_dashboard_status)?;
    let pair = record.map(|record| match (query.whole, query.untruncated) {
        (true, _) => whole_record_to_json(&record),
        (false, true) => record_to_json(&record, usize::MAX),
        (false, false) => record_to_json(&record, PREVIEW_BYTES_MAX),
    });
    Ok(json!({ "pair": pair }))
}

/// One page of a key's changes, from a revision backwards.
pub(crate) fn key_history(
    viewer: &DashboardUserContext,
    query: &ValueQuery,
) -> Result<Value, Status> {
    viewer.readable_key_spans(&KeyInterval::single_key(&query.key.0))?;
    let view = &viewer.view.keys;
    let up_to = view
        .resolve_read_revision(query.revision)
        .map_err(to_dashboard_status)?;
    let mut changes = view.key_changes_newest_first(&query.key.0, up_to);
    let page: Value = changes
        .by_ref()
        .take(PAGE_CHANGES_MAX)
        .map(
            |change| json!({ "modified": change.mod_revision().main, "version": change.version() }),
        )
        .collect();
    let next = changes
        .next()
        .map(|change| change.mod_revision().main.max(view.compact_revision()));
    Ok(json!({ "changes": page, "next": next, "compacted": view.compact_revision() }))
}

/// The latest events under a prefix since a revision, and their total count.
///
/// If that revision is compacted, the events start at the compaction, and the reply names the revisions that are lost.
///
/// The browser keeps the cursor and polls. Unlike a stream, this leaves no state on the member, checks permissions every
/// time, and does not occupy one of the six connections that a browser opens to a host.
pub(crate) fn poll_events(
    viewer: &DashboardUserContext,
    query: &ValueQuery,
) -> Result<Value, Status> {
    let (view, spans) = (&viewer.view.keys, viewer.readable_under(&query.key.0)?);
    let asked = if query.revision > 0 {
        query.revision
    } else {
        view.current_revision() + 1
    };
    let mut next = asked.max(view.compact_revision());
    let lost = (asked < next).then(|| json!({ "first": asked, "last": next - 1 }));
    let (mut newest, mut count, started) = (VecDeque::new(), 0_u64, Instant::now());
    let mut records = view.records_from(Revision::start_of(next));
    next = loop {
        let record = records.next().transpose();
        let Some(record) = record.map_err(|it| to_dashboard_status(StoreReadError::from(it)))?
        else {
            break next.max(view.current_revision() + 1);
        };
        let revision = record.mod_revision().main;
        if revision > next && started.elapsed() > SCAN_STEP {
            break revision;
        }
        next = revision;
        if spans.contains(record.key()) {
            count += 1;
            newest.truncate(WATCH_EVENTS_MAX - 1);
            newest.push_front(KeyEvent { record });
        }
    };
    let (mut events, mut bytes) = (Vec::new(), 0);
    for event in &newest {
        let previous = view
            .previous_pair(event)
            .map_err(|damage| to_dashboard_status(StoreReadError::from(damage)))?;
        events.push(json!({
            "pair": record_to_json(&event.record, EXCERPT_BYTES_MAX),
            "previous": previous.map(|record| record_to_json(&record, EXCERPT_BYTES_MAX)),
        }));
        bytes += event.record.key().len();
        if bytes >= LIST_BYTES_MAX {
            break;
        }
    }
    Ok(json!({ "events": events, "count": count, "next": next, "lost": lost }))
}
