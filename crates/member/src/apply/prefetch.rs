//! Tells the store which keys the next entries will write. A wrong guess only costs time.

use kvorum_mvcc::{KeyPath, PREFETCH_KEYS_MAX, Store};
use kvorum_proto::raftpb::Entry;
use prost::encoding::{WireType, decode_key, decode_varint};

/// With fewer entries, the extra lookups cost more than they save.
const ENTRIES_MIN: usize = 4;

/// Protobuf field numbers that lead from an `InternalRaftRequest` to a key.
const PUT_KEY: &[u32] = &[4, 1];
const TXN_COMPARE_KEY: &[u32] = &[6, 1, 3];

/// Prefetches the keys of the first [`PREFETCH_KEYS_MAX`] entries, and returns the path of each entry's key.
pub(super) fn prefetch_keys(
    store: &Store,
    entries: &[Entry],
) -> [Option<KeyPath>; PREFETCH_KEYS_MAX] {
    let mut paths = [None; PREFETCH_KEYS_MAX];
    if entries.len() < ENTRIES_MIN {
        return paths;
    }
    let (mut keys, mut positions) = ([&[][..]; PREFETCH_KEYS_MAX], [0; PREFETCH_KEYS_MAX]);
    let mut count = 0;
    for (position, entry) in entries.iter().take(PREFETCH_KEYS_MAX).enumerate() {
        if let Some(key) = likely_written_key(entry.data()) {
            (keys[count], positions[count]) = (key, position);
            count += 1;
        }
    }
    for (position, path) in positions[..count]
        .iter()
        .zip(store.prefetch(&keys[..count]))
    {
        paths[*position] = path;
    }
    paths
}

fn likely_written_key(request: &[u8]) -> Option<&[u8]> {
    let follow = |path: &[u32]| path.iter().copied().try_fold(request, first_bytes_field);
    follow(PUT_KEY).or_else(|| follow(TXN_COMPARE_KEY))
}

/// Returns a message's first length-delimited field, if it has the given number.
fn first_bytes_field(mut message: &[u8], number: u32) -> Option<&[u8]> {
    while !message.is_empty() {
        let (field, kind) = decode_key(&mut message).ok()?;
        let length = decode_varint(&mut message).ok()?;
        // For a varint field, the number just read was its value, so that field has been skipped already.
        if kind != WireType::Varint {
            return message
                .get(..usize::try_from(length).ok()?)
                .filter(|_| field == number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
    use kvorum_proto::etcdserverpb::{Compare, InternalRaftRequest, PutRequest, TxnRequest};
    use prost::Message as _;

    use super::likely_written_key;

    #[test]
    fn prefetch_finds_key_of_put_or_txn_unless_entry_is_truncated() {
        let put = PutRequest {
            key: "key".into(),
            value: "value".into(),
            ..PutRequest::default()
        };
        let compare = vec![Compare {
            key: "key".into(),
            target: 2,
            ..Compare::default()
        }];
        let txn = TxnRequest {
            compare,
            ..TxnRequest::default()
        };
        for payload in [Payload::Put(put), Payload::Txn(txn)] {
            let request = InternalRaftRequest {
                header: None,
                id: 7,
                payload: Some(payload),
            };
            let bytes = request.encode_to_vec();
            assert_eq!(likely_written_key(&bytes), Some(&b"key"[..]));
            for length in 0..bytes.len() {
                assert_eq!(likely_written_key(&bytes[..length]), None);
            }
        }
    }
}
