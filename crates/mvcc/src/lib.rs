//! The multi-version store: every change gets a revision, and old revisions stay readable until
//! they are compacted.
//!
//! [`Store`] is the only writer. It applies a request in a [`WriteTxn`], whose changes share one revision and
//! yield an [`EventBatch`] for watchers. Readers use an immutable [`View`].
//!
//! The state consists of the in-memory key index (key to [`ChangeMeta`]s) and the record log (revision to
//! [`KvRecord`], including values). The newest records are in memory, the others in mapped segment files. Both
//! structures are copy-on-write, so a view costs a few reference counts. A record is encoded once; ranges,
//! events, hashes and snapshots share its bytes.
//!
//! The store does no I/O. It emits [`StoreJob`]s ([`Store::take_job`]) and provides a [`StoreImage`] for
//! checkpoints, from which [`Store::restore`] rebuilds it.
//!
//! Worked example, on an empty store (revision 1):
//!
//! ```
//! use bytes::Bytes;
//! use kvorum_mvcc::{Interval, Store};
//! use kvorum_proto::ids::LeaseId;
//!
//! let mut store = Store::new();
//! let mut txn = store.begin();
//! txn.put(b"a", b"1", LeaseId(0));
//! txn.put(b"b", b"1", LeaseId(0));
//! let batch = txn.finish().expect("two changes");
//! assert_eq!((batch.revision, batch.events.len()), (2, 2));
//!
//! let before = store.view();
//! let mut txn = store.begin();
//! txn.delete_range(&Interval::single(Bytes::from_static(b"a")));
//! assert_eq!(txn.finish().expect("one change").revision, 3);
//!
//! let pair = before.get(b"a").expect("undamaged").expect("key exists");
//! assert_eq!(pair.value(), b"1");
//! assert_eq!(store.view().key_metadata(b"a"), None);
//! assert!(store.view().get_at(b"a", 2).expect("2 is not compacted").is_some());
//! ```

mod block_hashes;
mod btree;
mod change;
mod change_scan;
mod compaction;
mod compaction_pass;
mod counts;
mod crc;
mod creation_order;
mod error;
mod event;
mod hash;
mod image;
mod import;
mod index;
mod interval;
mod kept_changes;
mod key_map;
mod lookup_many;
mod memory;
mod packed_encoder;
mod pair_ref;
pub mod range;
mod record;
mod record_arena;
mod record_log;
mod revision;
mod saved_hashes;
mod scrub;
mod segment_encoder;
mod segment_tracker;
mod segments;
mod shared_map;
mod size;
mod small_list;
mod store;
mod view;
pub mod watch;
mod write_txn;

#[cfg(test)]
mod tests;

pub use block_hashes::SavedHashes;
pub use btree::{KeyPath, KeyRef, PREFETCH_KEYS_MAX};
pub use change::ChangeMeta;
pub use compaction::{CompactionStepResult, FinishedCompaction};
pub use counts::StoreCounters;
pub use crc::BufferedCrc;
pub use creation_order::CreationOrder;
pub use error::StoreReadError;
pub use event::{BATCH_EVENTS_MAX, EventBatch, KeyEvent};
pub use hash::{HASHES_KEPT_MAX, HashKv, HashKvScan};
pub use image::{SegmentCompactionHash, StoreImage, StoreRestoreError};
pub use import::{RecordImportError, StoreImporter};
pub use interval::{Interval, IntervalEnd};
pub use key_map::KeyMap;
pub use kvorum_storage::segment::SegmentDamage;
pub use pair_ref::PairRef;
pub use range::RangeReply;
pub use record::KvRecord;
pub use record_log::ReplacedRuns;
pub use revision::{NEVER_COMPACTED, REVISION_FIRST, Revision};
pub use scrub::{ScrubProgress, StoreScrubber};
pub use segment_encoder::SegmentEncoder;
pub use segment_tracker::StoreJob;
pub use segments::{MERGE_BYTES_MAX, RUN_RECORD_BYTES, SegmentCounts, UNWRITTEN_RUNS_MAX};
pub use shared_map::SharedMap;
pub use size::{DbSize, RECORD_OVERHEAD_BYTES, STORE_BASE_BYTES};
pub use small_list::SmallList;
pub use store::Store;
pub use view::{DbRecord, DbRecordLength, HistoryPage, HistoryPageLimits, View};
pub use write_txn::{SuspendedTxn, WriteTxn};
