//! What takes up the space: the largest folders and keys, and the limits per prefix.

use std::cmp::Reverse;

use bytes::Bytes;
use kvorum_insight::{KeyInterval, KeySpanSet, quotas_concerning, step_timer, usage_step};
use kvorum_proto::folders::UsageTally;
use kvorum_proto::kvorumpb::{UsageRequest, UsageResponse, UsageRow};
use kvorum_transport::Status;
use serde::Deserialize;
use serde_json::{Value, json};

use super::encoding::{Base64Bytes, to_base64};
use super::keys::folder_children;
use super::workers::SerialReadWorker;
use crate::viewer::DashboardUserContext;

/// Number of folders and keys that are listed. The total includes the others.
const LARGEST_ROWS_MAX: usize = 10;

/// Limits of the search for the level where the tree branches: how deep it goes, and how many children of a folder
/// it reads.
const LEVELS_MAX: usize = 16;
const LEVEL_CHILDREN_MAX: usize = 2000;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct LargestQuery {
    separator: Base64Bytes,
}

/// The scan of one folder, without the subfolder that the next level measures.
#[derive(Clone)]
struct LevelScan {
    request: UsageRequest,
    next_level: Option<Bytes>,
}

/// The largest folders and keys, and the total of all keys that the viewer may read.
///
/// A folder without siblings, such as `/registry/`, would be a useless row, so its children take its place. Every key
/// belongs to exactly one level on the way down, which keeps loose keys and deleted folders in the result.
pub(crate) async fn largest_rows(
    viewer: &DashboardUserContext,
    worker: &SerialReadWorker,
    query: LargestQuery,
) -> Result<Value, Status> {
    let separator = Bytes::from(query.separator.0);
    let levels = worker
        .run(levels_down_to_branch, viewer, separator.clone())
        .await?;
    let (mut rows, mut total) = (Vec::new(), UsageRow::default());
    for (index, prefix) in levels.iter().enumerate() {
        let mut scan = LevelScan {
            request: UsageRequest {
                separator: separator.clone(),
                prefix: prefix.clone(),
                limit: LARGEST_ROWS_MAX as u32,
                ..UsageRequest::default()
            },
            next_level: levels.get(index + 1).cloned(),
        };
        let mut tally = UsageTally::new(scan.request.limit);
        loop {
            let step = worker.run(measure_step, viewer, scan.clone()).await?;
            tally.add_step(&step);
            if step.cursor.is_empty() {
                break;
            }
            scan.request.cursor = step.cursor;
        }
        let (largest, sum) = tally.into_largest();
        rows.extend(largest);
        total.keys += sum.keys;
        total.live_bytes += sum.live_bytes;
        total.history_bytes += sum.history_bytes;
    }
    rows.sort_by_key(|row| Reverse(row.live_bytes + row.history_bytes));
    let listed: Value = rows.iter().take(LARGEST_ROWS_MAX).map(to_json).collect();
    Ok(json!({ "folders": listed, "total": to_json(&total) }))
}

/// The rows of the quota file that concern the viewer.
pub(crate) fn prefix_quotas(viewer: &DashboardUserContext) -> Result<Value, Status> {
    let readable = viewer.readable_under(b"")?;
    let quotas = quotas_concerning(viewer.member.prefix_quotas(), &readable).into_iter().map(|row| {
        json!({ "key": to_base64(row.prefix), "bytes": row.bytes, "bytesMax": row.bytes_max, "keys": row.keys, "keysMax": row.keys_max })
    });
    Ok(json!({ "quotas": quotas.collect::<Value>() }))
}

fn to_json(row: &UsageRow) -> Value {
    json!({ "key": to_base64(&row.prefix), "count": row.keys, "size": row.live_bytes, "history": row.history_bytes })
}

fn measure_step(viewer: &DashboardUserContext, scan: &LevelScan) -> Result<UsageResponse, Status> {
    let mut spans = viewer.readable_under(b"")?;
    if let Some(next_level) = &scan.next_level {
        let KeyInterval { start, end } = KeyInterval::prefix(next_level);
        let before = spans.intersect(&KeyInterval {
            start: Bytes::new(),
            end: start,
        });
        let after = spans.intersect(&KeyInterval::starting_at(&end));
        spans = KeySpanSet::new([before.ranges(), after.ranges()].concat());
    }
    let keys = &viewer.view.keys;
    Ok(usage_step(keys, &spans, &scan.request, step_timer()))
}

/// Starts at the empty prefix, and descends while there is only one folder and it has folders of its own.
fn levels_down_to_branch(
    viewer: &DashboardUserContext,
    separator: &Bytes,
) -> Result<Vec<Bytes>, Status> {
    let (view, spans) = (&viewer.view.keys, viewer.readable_under(b"")?);
    let folders_in = |prefix: &[u8]| -> Vec<Bytes> {
        let inside = spans.intersect(&KeyInterval::prefix(prefix));
        folder_children(view, inside, prefix.len(), separator)
            .take(LEVEL_CHILDREN_MAX)
            .filter(|child| child.is_folder)
            .map(|child| child.key)
            .collect()
    };
    let (mut levels, mut folders) = (vec![Bytes::new()], folders_in(b""));
    while let [only] = &folders[..] {
        let inner = folders_in(only);
        if inner.is_empty() || levels.len() == LEVELS_MAX {
            break;
        }
        levels.push(only.clone());
        folders = inner;
    }
    Ok(levels)
}
