//! Reads the values that the rows of a history are described by.

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvorum_cli::CommandError;
use kvorum_client::{Client, Error};
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::response_op::Response;
use kvorum_proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};
use kvorum_proto::kvorumpb::HistoryRequest;
use kvorum_proto::mvccpb::KeyValue;
use rayon::prelude::*;

use super::member::ask_member;
use crate::failure::from_client_error;
use crate::output::PAIRS_PER_THREAD_MIN;
use crate::output::history::{History, HistoryPrinter, Row};

/// Each row may need two values of 1.5 MiB.
const CONCURRENT_ROWS: usize = 16;

/// Rows whose two versions are read in one transaction. etcd allows 128 operations by default.
const BATCH_ROWS_MAX: usize = 64;
/// Batches grow only while their values are smaller than this.
const BATCH_BYTES: usize = 2 << 20;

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
        let mut rest = &mut history.rows[..];
        if printer.lists_objects() {
            rest = self.describe_in_batches(rest, printer).await;
        }
        let rows = stream::iter(rest).map(Ok);
        let described =
            rows.try_for_each_concurrent(CONCURRENT_ROWS, |row| self.describe_row(row, printer));
        described.await.map_err(from_client_error)
    }

    /// Returns the rows from the first batch on that the server refuses: a learner takes no transactions, and only a
    /// member's index has the versions from before a compaction. Reading those one by one also shows any real error.
    async fn describe_in_batches<'r>(
        self,
        mut rest: &'r mut [Row],
        printer: &HistoryPrinter,
    ) -> &'r mut [Row] {
        let mut count = CONCURRENT_ROWS.min(rest.len());
        while count > 0
            && let Some(versions) = self.read_versions(&rest[..count]).await
        {
            let bytes: usize = versions
                .iter()
                .flatten()
                .flatten()
                .map(|it| it.value.len())
                .sum();
            let rows;
            (rows, rest) = rest.split_at_mut(count);
            let rows = rows
                .par_iter_mut()
                .zip(versions)
                .with_min_len(PAIRS_PER_THREAD_MIN);
            rows.for_each(|(row, [pair, previous])| {
                let previous =
                    previous.filter(|_| pair.as_ref().is_some_and(|it| printer.needs_previous(it)));
                row.change.kv = pair.or(row.change.kv.take());
                printer.describe(row, previous.as_ref());
            });
            let rows_max = if bytes < BATCH_BYTES {
                BATCH_ROWS_MAX
            } else {
                CONCURRENT_ROWS
            };
            count = rows_max.min(rest.len());
        }
        rest
    }

    /// For each row that is a put, the pair that it has written and the one that it has replaced.
    async fn read_versions(self, rows: &[Row]) -> Option<Vec<[Option<KeyValue>; 2]>> {
        let (Self::Member(client) | Self::Ranges(client, _)) = self;
        let wanted = |row: &Row| {
            let version = row.change.kv.as_ref().map_or(0, |it| it.version);
            [0, 1].map(|back| (version > back).then_some(row.change.revision - back))
        };
        let mut txn = TxnRequest::default();
        for row in rows {
            txn.success
                .extend(wanted(row).into_iter().flatten().map(|revision| RequestOp {
                    request: Some(Request::RequestRange(RangeRequest {
                        revision,
                        // The past does not change, and this needs no quorum.
                        serializable: true,
                        ..RangeRequest::for_key(Bytes::copy_from_slice(row.key()))
                    })),
                }));
        }
        // A transaction without operations would need a quorum.
        if txn.success.is_empty() {
            return Some(vec![[None, None]; rows.len()]);
        }
        let mut responses = client.txn(&txn).await.ok()?.responses.into_iter();
        let mut next_pair = || match responses.next()?.response? {
            Response::ResponseRange(mut range) => range.kvs.pop(),
            _ => None,
        };
        let mut take = |revision: Option<i64>| match revision {
            Some(_) => next_pair().map(Some),
            None => Some(None),
        };
        let pairs = rows.iter().map(wanted);
        pairs
            .map(|[own, before]| Some([take(own)?, take(before)?]))
            .collect()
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
