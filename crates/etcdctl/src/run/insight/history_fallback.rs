//! Finds a history with etcd's API alone.
//!
//! Only a watch shows deletes, but etcd reads the changes of all keys to serve it. So a watch covers the recent
//! revisions, and ranges follow a single key further back.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_client::{Client, Error};
use kvorum_proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use kvorum_proto::kvorumpb::{Change, HistoryRequest, HistoryResponse};
use kvorum_proto::mvccpb::KeyValue;
use tokio::time::timeout;

use super::RESERVED_PREFIX;

const WATCHED_REVISIONS_MAX: i64 = 10_000;

/// etcd ignores progress requests until a watcher has caught up, so they are repeated after this much silence.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

struct Search<'a> {
    client: &'a Client,
    request: &'a HistoryRequest,
    limit: usize,
    /// One more than `limit`, to tell where the next page starts.
    found: BTreeMap<i64, Change>,
}

/// Returns the newest `limit` changes, and the revision before which some may be missing.
pub(super) async fn search(
    client: &Client,
    request: &HistoryRequest,
    limit: usize,
) -> Result<(HistoryResponse, i64), Error> {
    let mut search = Search {
        client,
        request,
        limit,
        found: BTreeMap::new(),
    };
    // This fails like a range if the revision cannot be read.
    let header = client
        .range(&search.range_at(request.revision))
        .await?
        .header;
    let last = match request.revision {
        0 => header.unwrap_or_default().revision,
        revision => revision,
    };
    let (mut first, mut compact_revision) = ((last - WATCHED_REVISIONS_MAX + 1).max(1), 0);
    while let Err(error) = client
        .within_timeout("/etcdserverpb.Watch/Watch", search.watch(first, last))
        .await
    {
        match error {
            Error::WatchCanceled(response) if response.compact_revision > first => {
                (first, compact_revision) = (response.compact_revision, response.compact_revision);
                search.found.clear();
            }
            error => return Err(error),
        }
    }
    if request.range_end.is_empty() {
        search.walk_back((first - 1).max(compact_revision)).await?;
    }
    let mut found = search.found.into_values().rev();
    let changes = found.by_ref().take(limit).collect();
    let next_revision = found.next().map_or(0, |change| change.revision);
    Ok((
        HistoryResponse {
            header,
            changes,
            next_revision,
            compact_revision,
        },
        first,
    ))
}

impl Search<'_> {
    async fn watch(&mut self, first: i64, last: i64) -> Result<(), Error> {
        let request = WatchCreateRequest {
            key: self.request.key.clone(),
            range_end: self.request.range_end.clone(),
            start_revision: first,
            fragment: true,
            ..WatchCreateRequest::default()
        };
        let (mut watcher, mut reached) = (self.client.watch(request).await?, 0);
        while reached < last {
            let Ok(response) = timeout(PROGRESS_INTERVAL, watcher.next()).await else {
                watcher.request_progress().await?;
                continue;
            };
            let response = response?.ok_or(Error::Protocol("the watch ended early"))?;
            if response.events.is_empty() {
                reached = response.header.unwrap_or_default().revision;
            }
            for kv in response.events.into_iter().filter_map(|event| event.kv) {
                reached = kv.mod_revision;
                if reached <= last {
                    self.add(kv);
                }
            }
        }
        Ok(())
    }

    /// Adds the key's versions from `revision` back to its creation or the last compaction.
    async fn walk_back(&mut self, mut revision: i64) -> Result<(), Error> {
        while revision > 0 && self.found.len() <= self.limit {
            let kv = match self.client.range(&self.range_at(revision)).await {
                Err(error) if error.has_status_message(COMPACTED) => None,
                response => response?.kvs.pop(),
            };
            let Some(kv) = kv else { break };
            revision = kv.mod_revision - 1;
            if !self.found.contains_key(&kv.mod_revision) {
                self.add(kv);
            }
        }
        Ok(())
    }

    fn range_at(&self, revision: i64) -> RangeRequest {
        RangeRequest {
            revision,
            ..RangeRequest::for_key(self.request.key.clone())
        }
    }

    fn add(&mut self, mut kv: KeyValue) {
        if kv.key.starts_with(RESERVED_PREFIX) {
            return;
        }
        if self.request.keys_only {
            kv.value.clear();
        }
        let change = self.found.entry(kv.mod_revision).or_default();
        change.revision = kv.mod_revision;
        change.puts += u64::from(kv.version != 0);
        change.deletes += u64::from(kv.version == 0);
        if change.kv.as_ref().is_none_or(|first| kv.key <= first.key) {
            change.kv = Some(kv);
        }
        if self.found.len() - 1 > self.limit {
            self.found.pop_first();
        }
    }
}
