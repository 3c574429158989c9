//! Reads the keys of a loss, in the old state and in the present.

use std::collections::HashMap;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvorum_cli::CommandError;
use kvorum_client::{Client, Error, KeyRange, RangeAt};
use kvorum_kubernetes::undo::{Loss, Present};
use kvorum_kubernetes::{Root, Stored, decode};
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::mvccpb::KeyValue;

use crate::failure::from_client_error;
use crate::run::revisions::addresses::read_addresses;

/// Up to this many keys of a folder are read one by one. For more, the range that they span is read.
const SINGLE_READS_MAX: usize = 16;
const CONCURRENT_READS: usize = 32;

/// The cluster at one revision.
pub(super) struct Look {
    pub(super) state: RangeAt,
    pub(super) objects: Present,
    mod_revisions: HashMap<Bytes, i64>,
}

impl Look {
    /// It is zero for a missing key, as in the comparisons of a transaction.
    pub(super) fn mod_revision(&self, key: &[u8]) -> i64 {
        self.mod_revisions.get(key).copied().unwrap_or(0)
    }
}

pub(super) async fn read_present(client: &Client, loss: &Loss) -> Result<Look, CommandError> {
    let keys = loss.keys();
    let reading = async {
        let state = RangeAt::open(client, KeyRange::single(keys[0].to_vec()), 0).await?;
        let (mut objects, mut mod_revisions) = (Present::default(), HashMap::new());
        for pair in read_keys(&state, &keys).await? {
            objects.add(&pair.key, &pair.value);
            mod_revisions.insert(Bytes::copy_from_slice(&pair.key), pair.mod_revision);
        }
        if loss.needs_addresses(&objects) {
            objects.addresses = read_addresses(&state, loss.root()).await?;
        }
        Ok(Look {
            state,
            objects,
            mod_revisions,
        })
    };
    reading.await.map_err(from_client_error)
}

/// Returns those of the `keys`, which are in order, that exist.
pub(super) async fn read_keys(state: &RangeAt, keys: &[&[u8]]) -> Result<Vec<KeyValue>, Error> {
    let mut ranges = Vec::new();
    for folder in keys.chunk_by(|one, next| folder_of(one) == folder_of(next)) {
        match folder {
            [first, .., last] if folder.len() > SINGLE_READS_MAX => {
                ranges.push(KeyRange::between(first.to_vec(), [*last, b"\0"].concat()));
            }
            _ => ranges.extend(folder.iter().map(|key| KeyRange::single(key.to_vec()))),
        }
    }
    let read = async |range| {
        let (mut pages, mut pairs) = (state.with_range(range).into_pages(), Vec::new());
        while let Some(page) = pages.next().await? {
            pairs.extend(
                page.into_iter()
                    .filter(|it| keys.binary_search(&&it.key[..]).is_ok()),
            );
        }
        Ok(pairs)
    };
    stream::iter(ranges)
        .map(read)
        .buffered(CONCURRENT_READS)
        .try_concat()
        .await
}

/// The UID of `kube-system`, which cannot be deleted, and so identifies a cluster. It is empty if it cannot be read.
pub(super) async fn read_cluster_uid(state: &RangeAt, root: &Root) -> Result<String, Error> {
    let key = [root.as_bytes(), b"namespaces/kube-system"].concat();
    let found = state.range(RangeRequest::for_key(key.into())).await?;
    Ok(match found.kvs.first().map(|pair| decode(&pair.value, 0)) {
        Some(Ok(Stored::Object(namespace))) => namespace.text(&["metadata", "uid"]).to_owned(),
        _ => String::new(),
    })
}

fn folder_of(key: &[u8]) -> &[u8] {
    &key[..key.iter().rposition(|byte| *byte == b'/').unwrap_or(0)]
}
