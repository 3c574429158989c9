//! The key space as a tree.
//!
//! Listing a folder reads one key per child and skips the rest; counts come from the sums in the index. So the cost does
//! not depend on the number of keys below it. A user with a limited role sees the tree of the keys they may read.

use std::cmp::Reverse;
use std::time::Instant;

use bytes::Bytes;
use kvorum_mvcc::View;
use kvorum_transport::Status;
use serde::Deserialize;
use serde_json::{Value, json};

use super::encoding::{Base64Bytes, LIST_BYTES_MAX, to_base64};
use super::workers::SCAN_STEP;
use crate::span::{KeyInterval, KeySpanSet};
use crate::viewer::{DashboardUserContext, to_dashboard_status};

const PAGE_CHILDREN_MAX: usize = 200;

/// Limits of the search for the largest key folders: how many children it compares, and how many folders it
/// returns.
const COMPARED_CHILDREN_MAX: usize = 2000;
const LARGEST_FOLDERS_MAX: usize = 10;

/// Maximum number of values sampled to estimate the size of a key folder.
const SAMPLED_VALUES_MAX: usize = 16;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct KeyListQuery {
    prefix: Base64Bytes,
    /// The separator that splits keys into folders. Empty for a flat list.
    separator: Base64Bytes,
    from: Base64Bytes,
    contains: Base64Bytes,
}

struct KeyTreeChild {
    key: Bytes,
    is_folder: bool,
    /// The key's mod revision. A folder uses that of its first key.
    modified: i64,
}

#[derive(Default)]
struct KeyListPage {
    children: Vec<Value>,
    bytes: usize,
}

impl KeyListPage {
    fn is_full(&self) -> bool {
        self.children.len() >= PAGE_CHILDREN_MAX || self.bytes >= LIST_BYTES_MAX
    }

    fn push(&mut self, key: &[u8], field: &str, number: i64) {
        self.bytes += key.len();
        self.children
            .push(json!({ "key": to_base64(key), field: number }));
    }

    fn into_json(self, view: &View, spans: &KeySpanSet, next: Option<&[u8]>) -> Value {
        json!({
            "children": self.children,
            "next": next.map(to_base64),
            "total": count_keys(view, spans),
            "remaining": next.map_or(0, |next| count_keys(view, &spans.intersect(&KeyInterval::starting_at(next)))),
        })
    }
}

/// Returns one page of the keys and subfolders in a folder.
pub(crate) fn list_folder(
    viewer: &DashboardUserContext,
    query: &KeyListQuery,
) -> Result<Value, Status> {
    let (view, spans) = (
        &viewer.view.keys,
        viewer.readable_key_spans(&KeyInterval::prefix(&query.prefix.0))?,
    );
    let rest = spans.intersect(&KeyInterval::starting_at(&query.from.0));
    let mut page = KeyListPage::default();
    for child in folder_children(view, rest, query.prefix.0.len(), &query.separator.0) {
        if page.is_full() {
            return Ok(page.into_json(view, &spans, Some(&child.key)));
        }
        if child.is_folder {
            page.push(
                &child.key,
                "count",
                count_keys(view, &spans.intersect(&KeyInterval::prefix(&child.key))),
            );
        } else {
            page.push(&child.key, "modified", child.modified);
        }
    }
    Ok(page.into_json(view, &spans, None))
}

/// One step of a search for keys that contain a text.
pub(crate) fn search(viewer: &DashboardUserContext, query: &KeyListQuery) -> Result<Value, Status> {
    let (view, spans) = (
        &viewer.view.keys,
        viewer.readable_key_spans(&KeyInterval::prefix(&query.prefix.0))?,
    );
    let (mut page, started) = (KeyListPage::default(), Instant::now());
    for span in spans
        .intersect(&KeyInterval::starting_at(&query.from.0))
        .ranges()
    {
        for (key, change) in view.live_keys(&span.interval()) {
            let key = key.to_slice();
            if page.is_full() || started.elapsed() > SCAN_STEP {
                return Ok(page.into_json(view, &spans, Some(&key)));
            }
            if find_subslice(&key, &query.contains.0).is_some() {
                page.push(&key, "modified", change.mod_revision().main);
            }
        }
    }
    Ok(page.into_json(view, &spans, None))
}

/// The largest folders at the first level where the tree branches, such as below `/registry/`.
pub(crate) fn largest_folders(
    viewer: &DashboardUserContext,
    query: &KeyListQuery,
) -> Result<Value, Status> {
    let (view, spans) = (
        &viewer.view.keys,
        viewer.readable_key_spans(&KeyInterval::prefix(b""))?,
    );
    let started = Instant::now();
    let folders_in = |prefix: &[u8]| -> Vec<Bytes> {
        folder_children(
            view,
            spans.intersect(&KeyInterval::prefix(prefix)),
            prefix.len(),
            &query.separator.0,
        )
        .take(COMPARED_CHILDREN_MAX)
        .filter(|child| child.is_folder)
        .map(|child| child.key)
        .collect()
    };
    let mut folders = folders_in(b"");
    while let [only] = &folders[..] {
        let inner = folders_in(only);
        if inner.is_empty() || started.elapsed() > SCAN_STEP {
            break;
        }
        folders = inner;
    }
    let mut sized = Vec::new();
    for folder in folders {
        let inside = spans.intersect(&KeyInterval::prefix(&folder));
        let keys = count_keys(view, &inside);
        sized.push((
            Reverse(keys * estimate_mean_key_value_bytes(view, &inside)?),
            keys,
            folder,
        ));
    }
    sized.sort();
    let rows = sized
        .iter()
        .take(LARGEST_FOLDERS_MAX)
        .map(|(size, keys, key)| json!({ "key": to_base64(key), "count": keys, "size": size.0 }));
    Ok(json!({ "folders": rows.collect::<Value>() }))
}

fn estimate_mean_key_value_bytes(view: &View, spans: &KeySpanSet) -> Result<i64, Status> {
    let (mut pairs, mut bytes) = (0, 0);
    for child in folder_children(view, spans.clone(), 0, b"").take(SAMPLED_VALUES_MAX) {
        let record = view.get_at(&child.key, 0).map_err(to_dashboard_status)?;
        pairs += 1;
        bytes += record.map_or(0, |record| record.storage_encoding().len() as i64);
    }
    Ok(bytes / pairs.max(1))
}

/// The keys in `rest`, grouped by the first separator after their common prefix.
fn folder_children(
    view: &View,
    mut rest: KeySpanSet,
    prefix_bytes: usize,
    separator: &[u8],
) -> impl Iterator<Item = KeyTreeChild> {
    std::iter::from_fn(move || {
        let (mut key, change) = rest.ranges().iter().find_map(|span| {
            let interval = span.interval();
            view.live_keys(&interval)
                .next()
                .map(|(key, change)| (key.to_bytes(), change))
        })?;
        let position = find_subslice(&key[prefix_bytes..], separator);
        let covered = if let Some(position) = position {
            key.truncate(prefix_bytes + position + separator.len());
            KeyInterval::prefix(&key)
        } else {
            KeyInterval::single_key(&key)
        };
        rest = rest.intersect(&KeyInterval::starting_at(&covered.end));
        Some(KeyTreeChild {
            key,
            is_folder: position.is_some(),
            modified: change.mod_revision().main,
        })
    })
}

fn count_keys(view: &View, spans: &KeySpanSet) -> i64 {
    // Counting keys at the newest revision cannot fail.
    spans
        .ranges()
        .iter()
        .map(|span| view.count(&span.interval(), 0).unwrap_or_default())
        .sum()
}

/// An empty needle is never found.
fn find_subslice(haystack: &[u8], needle: &[u8]) -> Option<usize> {
    haystack
        .windows(needle.len().max(1))
        .position(|window| window == needle)
}
