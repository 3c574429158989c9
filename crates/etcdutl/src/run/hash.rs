//! `hashkv`: computes the hash that a server would report for a database file.
//!
//! Source: v3.7.1 `etcdutl/etcdutl/hashkv_command.go`, `server/storage/mvcc/hash.go`.

use std::collections::BTreeMap;
use std::path::Path;

use kvorum_cli::{CommandError, OutputFormat, ParsedArgs};
use kvorum_member::backend::import::{
    BackendImportError, BackendMetadata, ImportedRecord, KeyBucketReader,
};
use kvorum_mvcc::{HashKv, Revision};
use kvorum_storage::bolt::schema::{self, RevisionKey};
use kvorum_storage::bolt::{BoltReader, ReadAt};

use crate::files;
use crate::output::{self};

pub(super) fn run_hashkv(path: &Path, line: &ParsedArgs) -> Result<(), CommandError> {
    let format = OutputFormat::from_flag(line)?;
    files::require_exists(path)?;
    let file = files::open_database(path)?;
    let failed = |error: BackendImportError| files::file_error(path, &error);
    let imported = BackendMetadata::read(&file).map_err(failed)?;
    let last = kvorum_snapshot::newest_revision(&file).map_err(failed)?;
    let (current, compacted) = (imported.current_revision(last), imported.compact_revision());
    let revision = match line.int_flag("rev") {
        0 => current,
        requested if requested > 0 && requested < compacted => {
            let text = "mvcc: required revision has been compacted";
            return Err(CommandError::error(text));
        }
        requested if requested > current => {
            let text = "mvcc: required revision is a future revision";
            return Err(CommandError::error(text));
        }
        requested => requested,
    };
    let hash = hash_at_revision(&file, revision, compacted).map_err(failed)?;
    output::print_hash(format, &hash)
}

/// Computes the same key-value history hash as `kvorum_mvcc`, by streaming the database file.
fn hash_at_revision<S: ReadAt>(
    file: &BoltReader<S>,
    revision: i64,
    compacted: i64,
) -> Result<HashKv, BackendImportError> {
    // The last change of each key up to `revision`, and whether it is a deletion. The keys are copies, because
    // a slice of a record would keep its value in memory.
    let mut newest = BTreeMap::<Box<[u8]>, _>::new();
    let mut changes = KeyBucketReader::new(file, "Reading the keys")?;
    while let Some(change) = changes.next()?.filter(|it| it.revision.main <= revision) {
        let last = (change.revision, change.is_tombstone);
        newest.insert(change.pair.key[..].into(), last);
    }
    let is_visible = |change: &ImportedRecord| {
        let last = newest.get(&change.pair.key[..]);
        last == Some(&(change.revision, false))
    };
    let has_live_keys = newest.values().any(|(_, is_tombstone)| !is_tombstone);
    let mut hash = crc32c::crc32c(schema::KEY);
    changes = KeyBucketReader::new(file, "Hashing the keys")?;
    while let Some(change) = changes.next()?.filter(|it| it.revision.main <= revision) {
        let Revision { main, sub } = change.revision;
        let is_compacted = main <= compacted && has_live_keys && !is_visible(&change);
        if is_compacted || (main == compacted && change.is_tombstone) {
            continue;
        }
        let key = RevisionKey {
            main,
            sub,
            tombstone: change.is_tombstone,
        };
        hash = crc32c::crc32c_append(hash, &key.encode());
        hash = crc32c::crc32c_append(hash, &change.stored);
    }
    Ok(HashKv {
        hash,
        revision,
        compact_revision: compacted,
    })
}
