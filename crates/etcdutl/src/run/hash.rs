//! `hashkv`: computes the hash that a server would report for a database file.
//!
//! Source: v3.7.1 `etcdutl/etcdutl/hashkv_command.go`, `server/storage/mvcc/hash.go`.

use std::path::Path;

use kvorum_cli::{CommandError, OutputFormat, ParsedArgs};
use kvorum_member::backend::import::{
    BackendImportError, BackendMetadata, ImportedRecord, KeyBucketReader,
};
use kvorum_mvcc::{BufferedCrc, HashKv, KeyMap};
use kvorum_storage::bolt::{BoltReader, ReadAt, schema};

use crate::files;
use crate::output::{self};

pub(super) fn run_hashkv(path: &Path, line: &ParsedArgs) -> Result<(), CommandError> {
    let format = OutputFormat::from_flag(line)?;
    files::require_exists(path)?;
    let file = files::open_database(path)?;
    let failed = |error: BackendImportError| files::file_error(path, &error);
    let imported = BackendMetadata::read(&file).map_err(failed)?;
    let (requested, compacted) = (line.int_flag("rev"), imported.compact_revision());
    if requested > 0 && requested < compacted {
        let text = "mvcc: required revision has been compacted";
        return Err(CommandError::error(text));
    }
    let up_to = if requested == 0 { i64::MAX } else { requested };
    let (hash, last) = hash_up_to(&file, up_to, compacted).map_err(failed)?;
    let current = imported.current_revision(last);
    if requested > current {
        let text = "mvcc: required revision is a future revision";
        return Err(CommandError::error(text));
    }
    let hash = HashKv {
        hash,
        revision: up_to.min(current),
        compact_revision: compacted,
    };
    output::print_hash(format, &hash)
}

/// Computes the same key-value history hash as `kvorum_mvcc`, by streaming the database file. Also returns the revision
/// of the file's last record.
///
/// Every record above the compacted revision counts, so those are hashed as they come. Whether an older one counts
/// depends on the later ones, so only the older ones are read twice. Without any, no key has to be remembered.
fn hash_up_to<S: ReadAt>(
    file: &BoltReader<S>,
    revision: i64,
    compacted: i64,
) -> Result<(u32, i64), BackendImportError> {
    // The keys that exist so far, each with the number of its record.
    let (mut live, mut old_records) = (KeyMap::default(), 0);
    let (mut new_hash, mut new_bytes) = (BufferedCrc::after(0), 0);
    let mut changes = KeyBucketReader::new(file, "Reading the keys")?;
    while let Some(change) = changes.next()? {
        if change.revision.main > revision {
            continue;
        }
        let number = if change.revision.main <= compacted {
            old_records += 1;
            old_records - 1
        } else {
            new_bytes += append_record(&mut new_hash, &change);
            usize::MAX
        };
        if old_records > 0 {
            live.set(change.pair.key, (!change.is_tombstone).then_some(number));
        }
    }
    let last = changes.last_revision();
    drop(changes);

    // If no key exists, etcd hashes all records.
    let mut counted = vec![live.is_empty(); old_records];
    for number in live.values().filter(|it| **it < old_records) {
        counted[*number] = true;
    }
    let mut hash = BufferedCrc::after(crc32c::crc32c(schema::KEY));
    let mut changes = KeyBucketReader::new(file, "Hashing the keys")?;
    for is_counted in counted {
        let change = changes.next()?.filter(|_| is_counted);
        if let Some(change) = change.filter(|it| it.revision.main < compacted || !it.is_tombstone) {
            append_record(&mut hash, &change);
        }
    }
    Ok((
        crc32c::crc32c_combine(hash.value(), new_hash.value(), new_bytes),
        last,
    ))
}

/// Returns the number of bytes hashed.
fn append_record(hash: &mut BufferedCrc, change: &ImportedRecord<'_>) -> usize {
    hash.append(change.stored_revision);
    hash.append(change.stored);
    change.stored_revision.len() + change.stored.len()
}

#[cfg(test)]
mod tests {
    use kvorum_member::apply::{Apply, LocalIdentity};
    use kvorum_mvcc::{Interval, Store};
    use kvorum_proto::ids::{LeaseId, MemberId, RequestId};

    use super::{BackendMetadata, BoltReader, hash_up_to};

    #[test]
    fn file_has_the_hash_of_its_store_at_every_revision() {
        for seed in 0..200 {
            let (mut store, mut random) = (Store::new(), fastrand::Rng::with_seed(seed));
            for _ in 0..random.usize(..25) {
                let mut txn = store.begin();
                for _ in 0..random.usize(1..3) {
                    let key = vec![random.u8(1..4)];
                    match random.bool() {
                        true => _ = txn.put(&key, &vec![7; random.usize(..600)], LeaseId(0)),
                        false => _ = txn.delete_range(&Interval::single(key.into())),
                    }
                }
                drop(txn.finish());
            }
            if random.usize(..4) > 0 {
                store
                    .compact(random.i64(1..=store.current_revision()))
                    .unwrap();
            }
            let view = store.view();
            let local = LocalIdentity {
                member: MemberId(1),
                first_request: RequestId(1),
            };
            let state = Apply::restore(local, BackendMetadata::default(), store, Vec::new());
            let mut content = Vec::<u8>::new();
            kvorum_snapshot::write(&state, &mut content).unwrap();
            let (file, compacted) = (
                BoltReader::open(&content[..]).unwrap(),
                view.compact_revision(),
            );
            // At the compacted revision, the store answers with the hash from before the compaction.
            for revision in (compacted + 1).max(1)..=view.current_revision() {
                let (hash, _) = hash_up_to(&file, revision, compacted).unwrap();
                assert_eq!(
                    hash,
                    view.hash_kv(revision).unwrap().hash,
                    "seed {seed} at {revision}"
                );
            }
        }
    }
}
