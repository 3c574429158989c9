//! Reads the values that the rows of a history are described by.

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvorum_cli::CommandError;
use kvorum_client::{Client, Error};
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::kvorumpb::HistoryRequest;
use kvorum_proto::mvccpb::KeyValue;

use super::member::ask_member;
use crate::failure::from_client_error;
use crate::output::history::{History, HistoryPrinter, Row};

/// Each row may need two values of 1.5 MiB.
const CONCURRENT_ROWS: usize = 16;

const REMOVED: Error = Error::Protocol("a compaction has removed a listed change; try again");

/// A server that has old values.
#[derive(Clone, Copy)]
pub(super) enum Versions<'a> {
    /// A Kvorum member. It tells them also as a learner, and also from before its compacted revision.
    Member(&'a Client),
    /// Any server, with its compacted revision.
    Ranges(&'a Client, i64),
}

impl Versions<'_> {
    pub(super) async fn describe(
        self,
        history: &mut History,
        printer: &HistoryPrinter,
    ) -> Result<(), CommandError> {
        let rows = stream::iter(&mut history.rows).map(Ok);
        let described =
            rows.try_for_each_concurrent(CONCURRENT_ROWS, |row| self.describe_row(row, printer));
        described.await.map_err(from_client_error)
    }

    async fn describe_row(self, row: &mut Row, printer: &HistoryPrinter) -> Result<(), Error> {
        let (key, revision) = (Bytes::copy_from_slice(row.key()), row.change.revision);
        let mut previous = None;
        if printer.needs_value(row) {
            // An object's change is told by its two versions, which a member sends in one page.
            let count = if printer.lists_objects() { 2 } else { 1 };
            let mut versions = self.last_changes(&key, revision, count).await?.into_iter();
            let pair = versions.next().filter(is_put).ok_or(REMOVED)?;
            if printer.needs_previous(&pair) {
                previous = match versions.next() {
                    Some(before) => Some(before).filter(is_put),
                    None => self.last_put(&key, revision - 1).await?,
                };
            }
            row.change.kv = Some(pair);
        }
        printer.describe(row, previous.as_ref());
        Ok(())
    }

    /// The put that a search has found at this revision.
    pub(super) async fn listed_put(self, key: &Bytes, revision: i64) -> Result<KeyValue, Error> {
        self.last_put(key, revision).await?.ok_or(REMOVED)
    }

    /// The key as it was at a revision, unless a compaction has removed that version.
    async fn last_put(self, key: &Bytes, revision: i64) -> Result<Option<KeyValue>, Error> {
        Ok(self
            .last_changes(key, revision, 1)
            .await?
            .pop()
            .filter(is_put))
    }

    /// The key's newest change up to a revision. A member may add earlier ones, up to `limit` in all.
    async fn last_changes(
        self,
        key: &Bytes,
        revision: i64,
        limit: u32,
    ) -> Result<Vec<KeyValue>, Error> {
        let mut pairs = match self {
            Self::Member(client) => {
                let request = HistoryRequest {
                    key: key.clone(),
                    revision,
                    limit,
                    ..HistoryRequest::default()
                };
                let changes = ask_member(client, &request).await?.changes;
                changes.into_iter().filter_map(|it| it.kv).collect()
            }
            Self::Ranges(client, compacted) => {
                let request = RangeRequest {
                    revision: revision.max(compacted),
                    ..RangeRequest::for_key(key.clone())
                };
                match client.range(&request).await {
                    Err(error) if error.is_compacted() => Vec::new(),
                    response => response?.kvs,
                }
            }
        };
        pairs.retain(|it| it.mod_revision <= revision);
        Ok(pairs)
    }
}

fn is_put(pair: &KeyValue) -> bool {
    pair.version > 0
}
