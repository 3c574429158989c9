//! The newest revisions that changed a key or range.
//!
//! The index finds them fastest in a range with few keys, and the log in one with many of the store's changes. Both
//! searches take turns until one ends, so a page costs at most twice the cheaper one. A revision is one item however
//! many keys it changed, so a large delete does not hide what came before it.

mod search;

use kvorum_mvcc::{Revision, StoreReadError, View};
use kvorum_proto::kvorumpb::{Change, HistoryRequest, HistoryResponse};

use self::search::{Found, IndexSearch, LogSearch};
use crate::span::KeyInterval;

/// The first turn of a search visits one key, and each further one twice as many, up to this.
const TURN_KEYS_MAX: u64 = 256;

const PAGE_REVISIONS_MAX: usize = 1000;

/// A page ends once the keys and values read for it reach this size.
const PAGE_BYTES_MAX: u64 = 1 << 20;

/// The search for one page of history.
pub struct HistoryScan {
    view: View,
    limit: usize,
    keys_only: bool,
    /// Set if the page lists the keys of one revision: the range, and the position of the first change to read.
    events: Option<(KeyInterval, Revision)>,
    index: IndexSearch,
    log: LogSearch,
    turn_keys: u64,
}

impl HistoryScan {
    /// Prepares the scan. The caller must have checked the permission to read the range.
    ///
    /// # Errors
    /// The requested revision is in the future.
    pub fn new(view: View, request: &HistoryRequest) -> Result<Self, StoreReadError> {
        let up_to = match view.resolve_read_revision(request.revision) {
            // A compaction keeps the versions that were current at it, however old they are.
            Err(StoreReadError::Compacted { requested, .. }) => requested,
            resolved => resolved?,
        };
        let range = KeyInterval::from_wire(&request.key, &request.range_end);
        let limit = match request.limit as usize {
            0 => PAGE_REVISIONS_MAX,
            limit => limit.min(PAGE_REVISIONS_MAX),
        };
        Ok(Self {
            view,
            limit,
            keys_only: request.keys_only,
            events: request.events_from.map(|sub| {
                (
                    range.clone(),
                    Revision {
                        main: up_to,
                        sub: sub.max(0),
                    },
                )
            }),
            index: IndexSearch::new(range.clone(), up_to, limit),
            log: LogSearch::new(range, up_to, limit),
            turn_keys: 1,
        })
    }

    /// Scans until `is_step_over`. The last step returns the page, without header and authors.
    ///
    /// # Errors
    /// A file is damaged.
    pub fn step(
        &mut self,
        mut is_step_over: impl FnMut() -> bool,
    ) -> Result<Option<HistoryResponse>, StoreReadError> {
        if let Some((range, start)) = &self.events {
            return self.read_events(range, *start).map(Some);
        }
        while !is_step_over() {
            if self.index.advance(&self.view, self.turn_keys)? {
                return self.read_page(&self.index.found).map(Some);
            }
            if self.log.advance(&self.view, self.turn_keys)? {
                return self.read_page(&self.log.found).map(Some);
            }
            self.turn_keys = (2 * self.turn_keys).min(TURN_KEYS_MAX);
        }
        Ok(None)
    }

    /// A revision is in one piece in the log, so a page takes no search.
    fn read_events(
        &self,
        range: &KeyInterval,
        start: Revision,
    ) -> Result<HistoryResponse, StoreReadError> {
        let (mut page, interval, mut bytes) = (HistoryResponse::default(), range.interval(), 0);
        for kept in self.view.kept_changes_from(start) {
            let (record, change) = kept?;
            if change.mod_revision().main > start.main {
                break;
            }
            if bytes >= PAGE_BYTES_MAX {
                page.next_event = change.mod_revision().sub;
                break;
            }
            bytes += change.quota_bytes();
            if interval.contains(record.key()) {
                let mut event = record.to_key_value();
                event.value.clear();
                page.events.push(event);
            }
        }
        Ok(page)
    }

    fn read_page(&self, found: &Found) -> Result<HistoryResponse, StoreReadError> {
        let mut page = HistoryResponse {
            compact_revision: self.view.compact_revision().max(0),
            ..HistoryResponse::default()
        };
        let mut bytes = 0;
        for (&revision, found) in found.revisions.iter().rev() {
            if page.changes.len() == self.limit || bytes >= PAGE_BYTES_MAX {
                page.next_revision = revision;
                break;
            }
            bytes += found.first.stored_bytes();
            let mut kv = self.view.read_change(&found.first)?.to_key_value();
            if self.keys_only {
                kv.value.clear();
            }
            page.changes.push(Change {
                revision,
                puts: found.puts,
                deletes: found.deletes,
                kv: Some(kv),
                author: None,
            });
        }
        Ok(page)
    }
}
