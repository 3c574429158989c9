//! Finds the recent changes with etcd's API alone.
//!
//! Only a watch shows every change. But to serve one, etcd loads the changes of all keys from its start to the present,
//! and holds up all writes meanwhile. So we begin with a few revisions, go further back only while rows are missing, and
//! stop where that would become a burden. [Comparing states](super::states) takes over from there.
//!
//! A watch of some keys has to ask when it has caught up. Early releases say yes even if it has not. So there we watch all
//! keys, whose events reach every revision, and leave a user who may not do that to the comparison of states.
//!
//! Source: etcd v3.7.1, `server/storage/mvcc/watchable_store.go` (`syncWatchers`).

use std::ops::RangeInclusive;
use std::time::Duration;

use futures_util::future::try_join_all;
use kvorum_client::{Client, Error, KeyRange};
use kvorum_proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use kvorum_proto::mvccpb::KeyValue;
use prost::Message as _;
use tokio::time::timeout;

use super::question::{NewestRows, Question};
use super::states;
use crate::output::history::{History, Layout};

const FIRST_WATCH_REVISIONS: i64 = 32;
/// Each watch reaches this many times as far back as the one before.
const WATCH_GROWTH: i64 = 8;
const WATCH_REVISIONS_MAX: i64 = 10_000;
/// What a watch may make etcd load. That holds up writes about as long as a page of a list does.
const WATCH_BYTES_MAX: i64 = 8 << 20;
/// What we take a revision for if the user may not ask for the size of the store.
const ASSUMED_REVISION_BYTES: i64 = 8 << 10;

/// etcd ignores progress requests until a watcher has caught up, so they are repeated after this much silence.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// The reads that look for the compacted revision in one round trip.
const CONCURRENT_PROBES: i64 = 16;

struct Search<'a> {
    client: &'a Client,
    question: &'a Question,
    range: KeyRange,
    rows: NewestRows,
    /// The rows have all changes after this revision.
    complete_after: i64,
    /// Whether the server answers a progress request only for a watcher that has caught up.
    trusts_progress: bool,
}

/// Source: etcd's changelogs of v3.4.31 and v3.5.13, which have the last fixes of progress notifications.
fn has_reliable_progress(version: &str) -> bool {
    let numbers = version
        .split(['.', '-'])
        .map_while(|it| it.parse::<u32>().ok());
    !matches!(
        Vec::from_iter(numbers)[..],
        [3, ..4, ..] | [3, 4, ..31, ..] | [3, 5, ..13, ..]
    )
}

/// Returns the newest changes, and the revision before which short-lived keys may be missing.
pub(super) async fn search(client: &Client, question: &Question) -> Result<(History, i64), Error> {
    // Only late releases keep this from a user.
    let status = match client.status().await {
        Err(Error::Status(_)) => None,
        result => Some(result?),
    };
    let mut search = Search {
        client,
        question,
        range: question.scope.range(),
        rows: NewestRows::new(question),
        complete_after: 0,
        trusts_progress: (status.as_ref()).is_none_or(|it| has_reliable_progress(&it.version)),
    };
    // This fails like a range if the revision cannot be read.
    let current = search.probe(question.revision).await?;
    search.complete_after = if question.revision > 0 {
        question.revision
    } else {
        current
    };
    let compacted = search.find_compacted_revision(current).await?;
    // etcd can still watch the compacted revision itself.
    let oldest = compacted.max(1);
    // A compaction may have left its own revision without an event, and then only a progress notification ends a watch.
    let first = oldest + i64::from(!search.trusts_progress && compacted > 0);
    if first <= current {
        let store_bytes = status.map(|it| it.db_size_in_use);
        search.watch_back_to(first, current, store_bytes).await?;
    }

    let Search {
        mut rows,
        complete_after,
        ..
    } = search;
    let top = complete_after.max(oldest);
    if !rows.is_full() {
        // A compaction keeps the version that was current at it. For all keys of a prefix, those are no news.
        let kept_before = (question.layout == Layout::Key).then_some(complete_after);
        states::search(client, question, oldest..top, kept_before, &mut rows).await?;
    }
    Ok((rows.into_history(compacted), complete_after + 1))
}

impl Search<'_> {
    /// Returns the current revision.
    async fn probe(&self, revision: i64) -> Result<i64, Error> {
        let request = RangeRequest {
            revision,
            count_only: true,
            ..RangeRequest::for_key(self.range.key.clone())
        };
        let response = self.client.range(&request).await?;
        Ok(response.header.unwrap_or_default().revision)
    }

    /// Returns 0 without a compaction. A watch from the first revision would tell it too, but only if there was one.
    async fn find_compacted_revision(&self, current: i64) -> Result<i64, Error> {
        let is_readable = async |revision| match self.probe(revision).await {
            Err(error) if error.is_compacted() => Ok(false),
            result => result.map(|_| true),
        };
        if is_readable(1).await? {
            return Ok(0);
        }
        let (mut gone, mut readable) = (1, current);
        while readable - gone > 1 {
            let step = ((readable - gone) / CONCURRENT_PROBES).max(1);
            let revisions = Vec::from_iter((gone + step..readable).step_by(step as usize));
            let answers = try_join_all(revisions.iter().map(|it| is_readable(*it))).await?;
            let first = answers.iter().position(|it| *it).unwrap_or(answers.len());
            gone = revisions[..first].last().copied().unwrap_or(gone);
            readable = revisions.get(first).copied().unwrap_or(readable);
        }
        Ok(readable)
    }

    /// Stops early once the rows are full, or at the limits of a watch.
    async fn watch_back_to(
        &mut self,
        oldest: i64,
        current: i64,
        store_bytes: Option<i64>,
    ) -> Result<(), Error> {
        let kept_revisions = current - oldest + 1;
        let mut width = FIRST_WATCH_REVISIONS.min(kept_revisions);
        let recent = current - width + 1..=current;
        // A watch of all keys shows how large the revisions are that the next ones will make etcd load.
        let recent_bytes = match self.watch(KeyRange::prefix(""), recent.clone()).await {
            Err(Error::WatchCanceled(refusal)) if refusal.compact_revision == 0 => {
                if !self.trusts_progress {
                    return Ok(());
                }
                self.watch(self.range.clone(), recent).await?
            }
            result => result?,
        };
        if self.rows.is_full() || width == kept_revisions {
            return Ok(());
        }
        // The recent revisions may be smaller than those before, but all of them together fit into the store.
        let average_bytes = store_bytes.map_or(ASSUMED_REVISION_BYTES, |it| it / kept_revisions);
        let range = match self.trusts_progress {
            true => self.range.clone(),
            false => KeyRange::prefix(""),
        };
        let mut revision_bytes = average_bytes.max(recent_bytes / width).max(1);
        while !self.rows.is_full() {
            let reach = (WATCH_BYTES_MAX / revision_bytes).min(WATCH_REVISIONS_MAX);
            let next_width = (width * WATCH_GROWTH).min(reach).min(kept_revisions);
            if next_width <= width {
                break;
            }
            let (first, last) = (current - next_width + 1, self.complete_after);
            if first <= last {
                let bytes = self.watch(range.clone(), first..=last).await?;
                revision_bytes = revision_bytes.max(bytes / (last - first + 1));
            }
            width = next_width;
        }
        Ok(())
    }

    /// Adds the wanted changes among `revisions`. Returns the bytes of all their events.
    async fn watch(
        &mut self,
        range: KeyRange,
        revisions: RangeInclusive<i64>,
    ) -> Result<i64, Error> {
        let (client, first) = (self.client, *revisions.start());
        let watching = self.read_events(range, revisions);
        let bytes = client
            .within_timeout("/etcdserverpb.Watch/Watch", watching)
            .await?;
        self.complete_after = self.complete_after.min(first - 1);
        Ok(bytes)
    }

    async fn read_events(
        &mut self,
        range: KeyRange,
        revisions: RangeInclusive<i64>,
    ) -> Result<i64, Error> {
        // etcd needs quadratic time to cut a response into fragments.
        let request = WatchCreateRequest {
            key: range.key,
            range_end: range.range_end,
            start_revision: *revisions.start(),
            ..WatchCreateRequest::default()
        };
        let mut watcher = self.client.watch(request).await?;
        let (mut reached, mut bytes) = (0, 0);
        // No event has the first revision, which is that of the empty store.
        while reached < *revisions.end() && *revisions.end() > 1 {
            let Ok(response) = timeout(PROGRESS_INTERVAL, watcher.next()).await else {
                if self.trusts_progress {
                    watcher.request_progress().await?;
                }
                continue;
            };
            let response = response?.ok_or(Error::Protocol("the watch ended early"))?;
            if response.events.is_empty() {
                reached = response.header.unwrap_or_default().revision;
            }
            for pair in response.events.into_iter().filter_map(|event| event.kv) {
                reached = pair.mod_revision;
                if revisions.contains(&reached) {
                    bytes += pair.encoded_len() as i64;
                    self.add(&pair);
                }
            }
        }
        Ok(bytes)
    }

    fn add(&mut self, pair: &KeyValue) {
        if pair.mod_revision <= self.complete_after
            && self.range.contains(&pair.key)
            && self.question.accepts(&pair.key, pair.version == 0)
        {
            self.rows.add_event(pair);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::has_reliable_progress;

    #[test]
    fn progress_is_trusted_from_the_releases_that_have_fixed_it() {
        for version in ["3.3.27", "3.4.30", "3.5.0-rc.1", "3.5.12"] {
            assert!(!has_reliable_progress(version), "{version}");
        }
        for version in ["3.4.31", "3.5.13", "3.6.0", "3.7.1"] {
            assert!(has_reliable_progress(version), "{version}");
        }
    }
}
