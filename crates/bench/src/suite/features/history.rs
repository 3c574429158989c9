//! The store that the reading rows share: keys with five versions each, never compacted.
//!
//! Every key, value and revision follows from the input, so a row can verify what it has read. The first two writes
//! create and delete one further key. Then each version of all keys is written in their order.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use anyhow::{Result, ensure};
use aws_lc_rs::digest;
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::mvccpb::KeyValue;
use prost::Message as _;

use super::caller::{Caller, prefix_range};
use super::row::{Input, TXN_OPERATIONS_MAX};
use super::tool;
use crate::keys::{KeySpace, PREFIX, XorshiftRng};
use crate::servers::LocalCluster;

pub(super) const VERSIONS: u64 = 5;
pub(super) const VALUE_BYTES: usize = 100;
pub(super) const DELETED_KEY: &str = "/bench/deleted";
/// The revision that deletes [`DELETED_KEY`].
const DELETION_REVISION: i64 = 3;

pub(super) fn fill(servers: &mut LocalCluster, input: Input) -> Result<()> {
    tool::run_tool(servers, &format!("etcdctl put {DELETED_KEY} value"))?;
    tool::run_tool(servers, &format!("etcdctl del {DELETED_KEY}"))?;
    let mut caller = Caller::new(servers.endpoint(0));
    for version in 1..=VERSIONS {
        let pairs =
            (0..input.keys).map(|number| (key(number).into(), value(number, version).into()));
        let revision = caller.write(pairs, keys_per_txn(input), 0)?.value;
        ensure!(
            revision == revision_of(input, version),
            "version {version} of the keys has the unexpected revision {revision}"
        );
    }
    tool::save_snapshot(servers)
}

pub(super) fn key(number: u64) -> String {
    String::from_utf8_lossy(&KeySpace::with_short_keys(1, 0).key(number)).into_owned()
}

/// Has only letters, so that no output format escapes it.
pub(super) fn value(number: u64, version: u64) -> String {
    let mut rng = XorshiftRng::new(number * (VERSIONS + 1) + version);
    (0..VALUE_BYTES)
        .map(|_| char::from(b'a' + rng.next_below(26) as u8))
        .collect()
}

/// The revision at which all keys have got this version.
pub(super) fn revision_of(input: Input, version: u64) -> i64 {
    revision_after(input, version * input.keys)
}

/// The last revision that consists only of the first `puts` puts.
pub(super) fn revision_after(input: Input, puts: u64) -> i64 {
    DELETION_REVISION + (puts / keys_per_txn(input)) as i64
}

/// A watcher that starts here gets the last version of each key.
pub(super) fn start_of_last_version(input: Input) -> i64 {
    revision_of(input, VERSIONS - 1) + 1
}

fn keys_per_txn(input: Input) -> u64 {
    (input.keys / 4).min(TXN_OPERATIONS_MAX)
}

pub(super) fn all_keys() -> RangeRequest {
    prefix_range(PREFIX)
}

pub(super) fn only_keys() -> RangeRequest {
    RangeRequest {
        keys_only: true,
        ..all_keys()
    }
}

pub(super) fn all_keys_at(input: Input, version: u64) -> RangeRequest {
    RangeRequest {
        revision: revision_of(input, version),
        ..all_keys()
    }
}

pub(super) fn one_key(number: u64) -> RangeRequest {
    RangeRequest {
        key: key(number).into(),
        ..RangeRequest::default()
    }
}

/// Whether `kvs` are the keys with these numbers, in this version.
pub(super) fn are_keys(kvs: &[KeyValue], numbers: std::ops::Range<u64>, version: u64) -> bool {
    let is_key = |(kv, number): (&KeyValue, u64)| {
        kv.key == key(number) && kv.value == value(number, version)
    };
    kvs.len() == numbers.clone().count() && kvs.iter().zip(numbers).all(is_key)
}

/// Whether `file` is large enough for the store's values, and ends with the SHA-256 of the rest.
pub(super) fn is_snapshot(file: &[u8], input: Input) -> bool {
    file.split_last_chunk::<32>()
        .is_some_and(|(database, hash)| {
            database.len() as u64 > VERSIONS * input.keys * VALUE_BYTES as u64
                && digest::digest(&digest::SHA256, database).as_ref() == hash
        })
}

/// What `HashKV` must return: the CRC-32C of the bucket's name, and of each record after its revision.
/// Source: etcd v3.7.1 `server/storage/mvcc/hash.go`, `kvHasher`.
pub(super) fn hash(input: Input) -> u32 {
    // A large store takes longer to hash here than a row is repeated for.
    static BY_KEYS: Mutex<BTreeMap<u64, u32>> = Mutex::new(BTreeMap::new());
    let mut known = BY_KEYS.lock().unwrap_or_else(PoisonError::into_inner);
    *known
        .entry(input.keys)
        .or_insert_with(|| compute_hash(input))
}

fn compute_hash(input: Input) -> u32 {
    let mut hash = crc32c::crc32c(b"key");
    let mut add = |revision: i64, position: u64, mark: &[u8], kv: KeyValue| {
        let record = [
            &revision.to_be_bytes()[..],
            b"_",
            &position.to_be_bytes(),
            mark,
            &kv.encode_to_vec(),
        ];
        hash = crc32c::crc32c_append(hash, &record.concat());
    };
    let record = |key: String, value: String, create_revision, mod_revision, version| KeyValue {
        key: key.into(),
        value: value.into(),
        create_revision,
        mod_revision,
        version,
        lease: 0,
    };
    let created = DELETION_REVISION - 1;
    add(
        created,
        0,
        b"",
        record(DELETED_KEY.into(), "value".into(), created, created, 1),
    );
    add(
        DELETION_REVISION,
        0,
        b"t",
        record(DELETED_KEY.into(), String::new(), 0, 0, 0),
    );
    for put in 0..VERSIONS * input.keys {
        let (number, version) = (put % input.keys, put / input.keys + 1);
        let [created, revision] = [number, put].map(|before| revision_after(input, before) + 1);
        let kv = record(
            key(number),
            value(number, version),
            created,
            revision,
            version as i64,
        );
        add(revision, put % keys_per_txn(input), b"", kv);
    }
    hash
}
