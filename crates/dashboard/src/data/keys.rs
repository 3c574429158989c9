//! The key space as a tree.
//!
//! Listing a folder reads one key per child and skips the rest; counts come from the sums in the index. So the cost does
//! not depend on the number of keys below it. A user with a limited role sees the tree of the keys they may read.

use std::time::Instant;

use bytes::Bytes;
use kvorum_insight::{KeyInterval, KeySpanSet, SCAN_STEP};
use kvorum_mvcc::View;
use kvorum_transport::Status;
use serde::Deserialize;
use serde_json::{Value, json};

use super::encoding::{Base64Bytes, LIST_BYTES_MAX, to_base64};
use crate::viewer::DashboardUserContext;

const PAGE_CHILDREN_MAX: usize = 200;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct KeyListQuery {
    prefix: Base64Bytes,
    /// The separator that splits keys into folders. Empty for a flat list.
    separator: Base64Bytes,
    from: Base64Bytes,
    contains: Base64Bytes,
}

pub(super) struct KeyTreeChild {
    pub(super) key: Bytes,
    pub(super) is_folder: bool,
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
    let (view, spans) = (&viewer.view.keys, viewer.readable_under(&query.prefix.0)?);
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
    let (view, spans) = (&viewer.view.keys, viewer.readable_under(&query.prefix.0)?);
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

/// The keys in `rest`, grouped by the first separator after their common prefix.
pub(super) fn folder_children(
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
