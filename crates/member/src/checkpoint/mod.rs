//! Writes checkpoints, opens them at startup, and receives snapshots.
//!
//! # Overview
//!
//! The WAL makes every request durable. A *checkpoint*, the state at entry N on disk, bounds how much of it
//! must be replayed. Checkpoints are incremental: the in-memory run becomes a new segment, and older segments
//! are only listed again. `Checkpointer` makes each of these durable before it starts the next:
//!
//! 1. the segments and their directory entries, and entry N in the WAL;
//! 2. the manifest: N, its term, the segment list, and all state that is not in segments;
//! 3. in the WAL, a hard state with commit ≥ N and the snapshot record {N}.
//!
//! Only then are older WAL files and replaced segments deleted. The manifest's content is captured atomically
//! between two entries; later compactions, merges and writes go into the next checkpoint.
//!
//! Startup ([`open()`]) loads the manifest and replays the WAL from N, discarding effects. The manifest may
//! be newer than the WAL's snapshot record (after a crash between steps 2 and 3), but never older.
//!
//! A snapshot from the leader is read by [`import_snapshot`] (etcd's database file) or [`stream`] (native segments).
//! `persist_snapshot` stores it next to the current checkpoint, with its own segment IDs and manifest name.
//! The WAL record {N} that follows is the commit point, so a crash at any step leaves a directory that opens.

mod body;
mod executor;
pub mod fuzzing;
mod import;
mod machine;
mod offline;
mod open;
mod receive;
mod seal;
pub mod stream;

pub use body::ManifestBodyError;
pub use executor::{JobObserver, StateJob, StateJobDone, StateJobExecutor, StateLane};
pub use machine::CheckpointPolicy;
pub use offline::{OfflineState, ReplayError};
pub use open::{LoadedCheckpoint, OpenError, OpenedCheckpoint, open, preload_checkpoint};
pub use receive::{ReceiveError, import_snapshot, persist_snapshot};

pub(crate) use import::{ImportError, ImportOptions, ImportedDatabase};
pub(crate) use machine::Checkpointer;
#[cfg(test)]
pub(crate) use open::decode_checkpoint;
pub(crate) use open::{
    VerifiedCheckpoint, check_wal_continues, current_manifest, load_checkpoint,
    membership_in_manifest, revision_in_manifest, verify,
};
pub(crate) use receive::first_snapshot_segment_id;
pub(crate) use seal::capture_checkpoint;
