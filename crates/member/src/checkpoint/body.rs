//! The body of a manifest: the store's metadata, all buckets of etcd's database except `key`, and cached
//! segment hashes.
//!
//! The buckets go through [`BackendExport`] and [`BackendMetadata`], so anything added to snapshots is checkpointed too.
//! See `docs/formats/checkpoint.md` for the format.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kvorum_mvcc::{DbSize, HashKv, SegmentCompactionHash, StoreImage};
use kvorum_storage::bolt::schema;
use kvorum_storage::checkpoint::Manifest;
use kvorum_storage::segment::SegmentId;
use kvorum_v2_store::LegacyStore;

use crate::backend::import::{BackendMetadata, InvalidPair};
use crate::backend::{BackendExport, BackendItem};

/// Used instead of a bucket number to mark a [`SegmentCompactionHash`].
const SECTION_TAG: u8 = u8::MAX;
/// Used instead of a bucket number to mark a pair of the [`LegacyStore`].
const LEGACY_V2_TAG: u8 = SECTION_TAG - 1;
/// Encoded size of a cached segment hash: a `u32` hash and a `u64` length.
const SECTION_BYTES: usize = 12;

/// Reasons a manifest body with a valid checksum cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum ManifestBodyError {
    /// The manifest body ends unexpectedly.
    #[error("checkpoint manifest body is truncated")]
    Truncated,
    /// The manifest refers to a bucket that this release does not know.
    #[error("checkpoint manifest body refers to unknown bucket {0}")]
    Bucket(u8),
    /// A key-value pair is invalid.
    #[error(
        "checkpoint manifest body has an invalid key-value pair in bucket {bucket:?}: {damage}"
    )]
    Pair {
        /// Name of the bucket.
        bucket: String,
        /// Why the pair is invalid.
        damage: InvalidPair,
    },
}

pub(super) fn encode_body(backend: &BackendExport, image: &StoreImage) -> Bytes {
    let mut out = BytesMut::new();
    encode_store_metadata(image, &mut out);
    let mut number = 0;
    for item in backend.items_except_key_bucket() {
        match item {
            BackendItem::Bucket(name) => {
                let found = schema::BUCKETS.iter().position(|bucket| *bucket == name);
                number =
                    found.expect("every checkpoint item must belong to a known etcd bucket") as u8;
            }
            BackendItem::Pair { key, value } => {
                out.put_u8(number);
                put_length_prefixed(&key, &mut out);
                put_length_prefixed(&value, &mut out);
            }
        }
    }
    for (key, value) in backend.legacy_v2().into_iter().flat_map(LegacyStore::pairs) {
        out.put_u8(LEGACY_V2_TAG);
        put_length_prefixed(key, &mut out);
        put_length_prefixed(value, &mut out);
    }
    for kept in &image.segment_hashes {
        out.put_u8(SECTION_TAG);
        put_length_prefixed(&kept.segment.0.to_le_bytes(), &mut out);
        out.put_u32_le(SECTION_BYTES as u32);
        out.put_u32_le(kept.hash);
        out.put_u64_le(kept.bytes);
    }
    if !image.block_hashes.is_empty() {
        // Release 0.3 takes this for the hash of segment 0, which never exists.
        out.put_u8(SECTION_TAG);
        put_length_prefixed(&[0; 8], &mut out);
        out.put_u32_le((SECTION_BYTES + image.block_hashes.len()) as u32);
        out.put([0; SECTION_BYTES].chain(&image.block_hashes[..]));
    }
    out.freeze()
}

pub(super) fn decode_body(
    manifest: &Manifest,
) -> Result<(StoreImage, BackendMetadata), ManifestBodyError> {
    let mut body = manifest.body.clone();
    let mut image =
        decode_store_metadata(manifest, &mut body).ok_or(ManifestBodyError::Truncated)?;
    let mut imported = BackendMetadata::default();
    let mut legacy_v2 = BTreeMap::new();
    while body.has_remaining() {
        let number = body.get_u8();
        if number == SECTION_TAG {
            decode_cached_hash(&mut body, &mut image).ok_or(ManifestBodyError::Truncated)?;
            continue;
        }
        if number == LEGACY_V2_TAG {
            let mut next = || take_length_prefixed(&mut body).ok_or(ManifestBodyError::Truncated);
            legacy_v2.insert(next()?, next()?);
            continue;
        }
        let bucket = schema::BUCKETS.get(usize::from(number));
        let bucket = *bucket.ok_or(ManifestBodyError::Bucket(number))?;
        let key = take_length_prefixed(&mut body).ok_or(ManifestBodyError::Truncated)?;
        let value = take_length_prefixed(&mut body).ok_or(ManifestBodyError::Truncated)?;
        let result = imported.import_pair(bucket, &key, &value);
        result.map_err(|damage| ManifestBodyError::Pair {
            bucket: String::from_utf8_lossy(bucket).into_owned(),
            damage,
        })?;
    }
    if !legacy_v2.is_empty() {
        imported.cluster.legacy_v2 = Some(LegacyStore::from_pairs(legacy_v2).into());
    }
    Ok((image, imported))
}

fn encode_store_metadata(image: &StoreImage, out: &mut BytesMut) {
    out.put_i64_le(image.current_revision);
    out.put_i64_le(image.compact_revision);
    out.put_u64_le(image.sizes.total_bytes);
    out.put_u64_le(image.sizes.in_use_bytes);
    out.put_u32_le(image.hashes.len() as u32);
    for hash in &image.hashes {
        out.put_u32_le(hash.hash);
        out.put_i64_le(hash.revision);
        out.put_i64_le(hash.compact_revision);
    }
}

fn decode_store_metadata(manifest: &Manifest, body: &mut Bytes) -> Option<StoreImage> {
    let current_revision = body.try_get_i64_le().ok()?;
    let compact_revision = body.try_get_i64_le().ok()?;
    let sizes = DbSize {
        total_bytes: body.try_get_u64_le().ok()?,
        in_use_bytes: body.try_get_u64_le().ok()?,
    };
    let count = body.try_get_u32_le().ok()?;
    let mut hashes = Vec::new();
    for _ in 0..count {
        hashes.push(HashKv {
            hash: body.try_get_u32_le().ok()?,
            revision: body.try_get_i64_le().ok()?,
            compact_revision: body.try_get_i64_le().ok()?,
        });
    }
    Some(StoreImage {
        current_revision,
        compact_revision,
        sizes,
        hashes,
        segments: manifest.segments.iter().map(|listed| listed.id).collect(),
        segment_hashes: Vec::new(),
        block_hashes: Bytes::new(),
        next_segment: manifest.next_segment,
    })
}

fn decode_cached_hash(body: &mut Bytes, image: &mut StoreImage) -> Option<()> {
    let mut segment = take_length_prefixed(body)?;
    let mut section = take_length_prefixed(body)?;
    let kept = SegmentCompactionHash {
        segment: SegmentId(segment.try_get_u64_le().ok()?),
        hash: section.try_get_u32_le().ok()?,
        bytes: section.try_get_u64_le().ok()?,
    };
    match kept.segment {
        // No segment has the ID 0, so `encode_body` uses it to mark the block hashes.
        SegmentId(0) => image.block_hashes = section,
        _ => image.segment_hashes.push(kept),
    }
    Some(())
}

fn put_length_prefixed(bytes: &[u8], out: &mut BytesMut) {
    out.put_u32_le(bytes.len() as u32);
    out.put_slice(bytes);
}

fn take_length_prefixed(body: &mut Bytes) -> Option<Bytes> {
    let length = body.try_get_u32_le().ok()? as usize;
    (length <= body.len()).then(|| body.split_to(length))
}
