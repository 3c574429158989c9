//! The newest revisions that changed a key or range.
//!
//! The index is ordered by key, so one page takes a scan of the whole range. A revision is one item however many keys
//! it changed, so a large delete does not hide what came before it.

use std::collections::BTreeMap;

use kvorum_mvcc::{ChangeMeta, StoreReadError, View};
use kvorum_proto::kvorumpb::{Change, HistoryRequest, HistoryResponse};

use crate::span::KeyInterval;

const PAGE_REVISIONS_MAX: usize = 1000;

/// A page ends once the keys and values read for it reach this size.
const PAGE_BYTES_MAX: u64 = 1 << 20;

/// The search for one page of history.
pub struct HistoryScan {
    view: View,
    remaining: KeyInterval,
    up_to: i64,
    limit: usize,
    keys_only: bool,
    /// The newest revisions so far: one more than `limit`, to tell where the next page starts.
    found: BTreeMap<i64, FoundRevision>,
}

struct FoundRevision {
    first: ChangeMeta,
    puts: u64,
    deletes: u64,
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
        Ok(Self {
            view,
            remaining: KeyInterval::from_wire(&request.key, &request.range_end),
            up_to,
            limit: match request.limit as usize {
                0 => PAGE_REVISIONS_MAX,
                limit => limit.min(PAGE_REVISIONS_MAX),
            },
            keys_only: request.keys_only,
            found: BTreeMap::new(),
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
        let interval = self.remaining.interval();
        for (key, changes) in self.view.kept_changes(&interval, self.up_to) {
            if is_step_over() {
                self.remaining.start = key.to_bytes();
                return Ok(None);
            }
            for change in changes {
                let revision = change.mod_revision().main;
                let found = self.found.entry(revision).or_insert(FoundRevision {
                    first: change,
                    puts: 0,
                    deletes: 0,
                });
                found.puts += u64::from(!change.is_tombstone());
                found.deletes += u64::from(change.is_tombstone());
                if self.found.len() > self.limit + 1
                    && self
                        .found
                        .pop_first()
                        .is_some_and(|(oldest, _)| oldest == revision)
                {
                    // The key's other changes are older still.
                    break;
                }
            }
        }
        self.read_page().map(Some)
    }

    fn read_page(&self) -> Result<HistoryResponse, StoreReadError> {
        let mut page = HistoryResponse {
            compact_revision: self.view.compact_revision().max(0),
            ..HistoryResponse::default()
        };
        let mut bytes = 0;
        for (&revision, found) in self.found.iter().rev() {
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
