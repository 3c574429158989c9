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

use super::encoding::{Binary, LIST_BYTES_MAX, encode};
use super::workers::SCAN_STEP;
use crate::span::{Span, Spans};
use crate::viewer::{Viewer, refusal};

const PAGE_CHILDREN_MAX: usize = 200;

/// Children that are compared in the search for the largest folders, and folders in its result.
const COMPARED_CHILDREN_MAX: usize = 2000;
const LARGEST_FOLDERS_MAX: usize = 10;

/// Values from which the size of a folder is estimated.
const SAMPLED_VALUES_MAX: usize = 16;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Query {
    prefix: Binary,
    /// Empty for a flat list.
    separator: Binary,
    from: Binary,
    contains: Binary,
}

struct Child {
    key: Bytes,
    is_folder: bool,
    /// For a folder, that of its first key.
    modified: i64,
}

#[derive(Default)]
struct Page {
    children: Vec<Value>,
    bytes: usize,
}

impl Page {
    fn is_full(&self) -> bool {
        self.children.len() >= PAGE_CHILDREN_MAX || self.bytes >= LIST_BYTES_MAX
    }

    fn push(&mut self, key: &[u8], field: &str, number: i64) {
        self.bytes += key.len();
        self.children
            .push(json!({ "key": encode(key), field: number }));
    }

    fn finish(self, view: &View, spans: &Spans, next: Option<&[u8]>) -> Value {
        json!({
            "children": self.children,
            "next": next.map(encode),
            "total": count(view, spans),
            "remaining": next.map_or(0, |next| count(view, &spans.within(&Span::starting_at(next)))),
        })
    }
}

/// One page of a folder.
pub(crate) fn list(viewer: &Viewer, query: &Query) -> Result<Value, Status> {
    let (view, spans) = (
        &viewer.view.keys,
        viewer.readable(&Span::prefix(&query.prefix.0))?,
    );
    let rest = spans.within(&Span::starting_at(&query.from.0));
    let mut page = Page::default();
    for child in children(view, rest, query.prefix.0.len(), &query.separator.0) {
        if page.is_full() {
            return Ok(page.finish(view, &spans, Some(&child.key)));
        }
        if child.is_folder {
            page.push(
                &child.key,
                "count",
                count(view, &spans.within(&Span::prefix(&child.key))),
            );
        } else {
            page.push(&child.key, "modified", child.modified);
        }
    }
    Ok(page.finish(view, &spans, None))
}

/// One step of a search for keys that contain a text.
pub(crate) fn search(viewer: &Viewer, query: &Query) -> Result<Value, Status> {
    let (view, spans) = (
        &viewer.view.keys,
        viewer.readable(&Span::prefix(&query.prefix.0))?,
    );
    let (mut page, started) = (Page::default(), Instant::now());
    for span in spans.within(&Span::starting_at(&query.from.0)).ranges() {
        for (key, change) in view.live_changes(&span.interval()) {
            let key = key.to_slice();
            if page.is_full() || started.elapsed() > SCAN_STEP {
                return Ok(page.finish(view, &spans, Some(&key)));
            }
            if find(&key, &query.contains.0).is_some() {
                page.push(&key, "modified", change.mod_revision().main);
            }
        }
    }
    Ok(page.finish(view, &spans, None))
}

/// The largest folders at the first level where the tree branches, such as below `/registry/`.
pub(crate) fn largest(viewer: &Viewer, query: &Query) -> Result<Value, Status> {
    let (view, spans) = (&viewer.view.keys, viewer.readable(&Span::prefix(b""))?);
    let started = Instant::now();
    let folders_in = |prefix: &[u8]| -> Vec<Bytes> {
        children(
            view,
            spans.within(&Span::prefix(prefix)),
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
        let inside = spans.within(&Span::prefix(&folder));
        let keys = count(view, &inside);
        sized.push((
            Reverse(keys * mean_pair_bytes(view, &inside)?),
            keys,
            folder,
        ));
    }
    sized.sort();
    let rows = sized
        .iter()
        .take(LARGEST_FOLDERS_MAX)
        .map(|(size, keys, key)| json!({ "key": encode(key), "count": keys, "size": size.0 }));
    Ok(json!({ "folders": rows.collect::<Value>() }))
}

fn mean_pair_bytes(view: &View, spans: &Spans) -> Result<i64, Status> {
    let (mut pairs, mut bytes) = (0, 0);
    for child in children(view, spans.clone(), 0, b"").take(SAMPLED_VALUES_MAX) {
        let record = view.get_at(&child.key, 0).map_err(refusal)?;
        pairs += 1;
        bytes += record.map_or(0, |record| record.stored().len() as i64);
    }
    Ok(bytes / pairs.max(1))
}

/// The keys in `rest`, grouped by the first separator after their common prefix.
fn children(
    view: &View,
    mut rest: Spans,
    prefix_bytes: usize,
    separator: &[u8],
) -> impl Iterator<Item = Child> {
    std::iter::from_fn(move || {
        let (mut key, change) = rest.ranges().iter().find_map(|span| {
            let interval = span.interval();
            view.live_changes(&interval)
                .next()
                .map(|(key, change)| (key.to_bytes(), change))
        })?;
        let position = find(&key[prefix_bytes..], separator);
        let covered = if let Some(position) = position {
            key.truncate(prefix_bytes + position + separator.len());
            Span::prefix(&key)
        } else {
            Span::key(&key)
        };
        rest = rest.within(&Span::starting_at(&covered.end));
        Some(Child {
            key,
            is_folder: position.is_some(),
            modified: change.mod_revision().main,
        })
    })
}

fn count(view: &View, spans: &Spans) -> i64 {
    // Counting at the newest revision cannot fail.
    spans
        .ranges()
        .iter()
        .map(|span| view.count(&span.interval(), 0).unwrap_or_default())
        .sum()
}

/// An empty needle is never found.
fn find(haystack: &[u8], needle: &[u8]) -> Option<usize> {
    haystack
        .windows(needle.len().max(1))
        .position(|window| window == needle)
}
