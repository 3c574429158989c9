//! Copies a bbolt file with some pairs changed.
//!
//! The old file's pairs are streamed and merged with the changes. The copy has no free pages.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use kvorum_proto::progress::Progress;

use super::{BoltReadError, BoltReader, BoltWriteError, BoltWriter, LayoutPlanner, ReadAt};

/// Changes to apply while copying a file.
#[derive(Clone, Debug, Default)]
pub struct Patch {
    /// Buckets whose existing pairs are dropped. Puts in this patch still apply.
    cleared: BTreeSet<Vec<u8>>,
    pairs: BTreeMap<Vec<u8>, BucketChanges>,
}

/// New values by key. `None` removes the key.
type BucketChanges = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Reasons a patched copy of a bbolt file cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum RewriteError {
    /// The source file cannot be read.
    #[error(transparent)]
    Read(#[from] BoltReadError),
    /// The patched copy cannot be written.
    #[error(transparent)]
    Write(#[from] BoltWriteError),
}

impl Patch {
    /// Creates an empty patch.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Drops a bucket's existing pairs but keeps the bucket.
    pub fn clear_bucket(&mut self, bucket: &[u8]) {
        self.cleared.insert(bucket.to_vec());
    }

    /// Puts a pair into a bucket, which need not exist.
    pub fn put(&mut self, bucket: &[u8], key: &[u8], value: &[u8]) {
        self.set(bucket, key, Some(value.to_vec()));
    }

    /// Removes a key.
    pub fn remove(&mut self, bucket: &[u8], key: &[u8]) {
        self.set(bucket, key, None);
    }

    fn set(&mut self, bucket: &[u8], key: &[u8], value: Option<Vec<u8>>) {
        let bucket = self.pairs.entry(bucket.to_vec()).or_default();
        bucket.insert(key.to_vec(), value);
    }
}

enum RewriteItem<'a> {
    Bucket(&'a [u8]),
    Pair(&'a [u8], &'a [u8]),
}

/// Writes a patched copy of `file` and returns the output without flushing it.
///
/// # Errors
///
/// [`RewriteError`]. The partial output is invalid.
pub fn rewrite<S: ReadAt, W: Write>(
    file: &BoltReader<S>,
    patch: &Patch,
    output: W,
) -> Result<W, RewriteError> {
    let mut sizer = LayoutPlanner::new();
    visit_patched_file(file, patch, &mut |item| match item {
        RewriteItem::Bucket(name) => sizer.begin_bucket(name),
        RewriteItem::Pair(key, value) => sizer.add_pair(key.len(), value.len()),
    })?;
    let mut writer = BoltWriter::new(output, sizer.finish()?)?;
    visit_patched_file(file, patch, &mut |item| match item {
        RewriteItem::Bucket(name) => writer.begin_bucket(name),
        RewriteItem::Pair(key, value) => writer.add_pair(key, value),
    })?;
    Ok(writer.finish()?)
}

type ItemVisitor<'t> = &'t mut dyn FnMut(RewriteItem<'_>) -> Result<(), BoltWriteError>;

fn visit_patched_file<S: ReadAt>(
    file: &BoltReader<S>,
    patch: &Patch,
    visit: ItemVisitor<'_>,
) -> Result<(), RewriteError> {
    let mut names = BTreeSet::new();
    let mut buckets = file.buckets()?;
    while let Some(bucket) = buckets.next()? {
        names.insert(bucket.name().to_vec());
    }
    names.extend(patch.pairs.keys().cloned());
    for name in names {
        visit(RewriteItem::Bucket(&name))?;
        visit_patched_bucket(file, &name, patch, visit)?;
    }
    Ok(())
}

fn visit_patched_bucket<S: ReadAt>(
    file: &BoltReader<S>,
    name: &[u8],
    patch: &Patch,
    visit: ItemVisitor<'_>,
) -> Result<(), RewriteError> {
    let mut put = |key: &[u8], value: Option<&[u8]>| match value {
        Some(value) => visit(RewriteItem::Pair(key, value)),
        None => Ok(()),
    };
    let mut changed = patch.pairs.get(name).into_iter().flatten().peekable();
    let bucket = file.bucket(name)?;
    if let Some(bucket) = bucket.filter(|_| !patch.cleared.contains(name)) {
        let mut pairs = file.pairs(&bucket)?;
        let mut progress = Progress::bytes("Writing the database", 0);
        while let Some((key, value)) = pairs.next()? {
            progress.add(value.len());
            // The writer needs ascending keys, so new keys that sort before this one go first.
            while let Some((changed, value)) = changed.next_if(|(at, _)| at.as_slice() < key) {
                put(changed, value.as_deref())?;
            }
            match changed.next_if(|(at, _)| at.as_slice() == key) {
                Some((_, value)) => put(key, value.as_deref())?,
                None => put(key, Some(value))?,
            }
        }
    }
    // The remaining changes sort after all old keys, or their bucket is new or cleared.
    for (key, value) in changed {
        put(key, value.as_deref())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    type TextBuckets = Vec<(String, Vec<(String, String)>)>;

    fn read_buckets(file: &[u8]) -> TextBuckets {
        let reader = BoltReader::open(file).unwrap();
        let mut buckets = reader.buckets().unwrap();
        let mut content = TextBuckets::new();
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        while let Some(bucket) = buckets.next().unwrap() {
            let mut entries = Vec::new();
            let mut pairs = reader.pairs(&bucket).unwrap();
            while let Some((key, value)) = pairs.next().unwrap() {
                entries.push((text(key), text(value)));
            }
            content.push((text(bucket.name()), entries));
        }
        content
    }

    fn build_file(content: &TextBuckets) -> Vec<u8> {
        let mut sizer = LayoutPlanner::new();
        sizer.begin_bucket(b"a").unwrap();
        let empty = BoltWriter::new(Vec::new(), sizer.finish().unwrap());
        let mut empty = empty.unwrap();
        empty.begin_bucket(b"a").unwrap();
        let empty = empty.finish().unwrap();
        let mut patch = Patch::new();
        for (bucket, pairs) in content {
            for (key, value) in pairs {
                patch.put(bucket.as_bytes(), key.as_bytes(), value.as_bytes());
            }
        }
        let reader = BoltReader::open(empty.as_slice()).unwrap();
        rewrite(&reader, &patch, Vec::new()).unwrap()
    }

    fn parse_bucket(name: &str, pairs: &str) -> (String, Vec<(String, String)>) {
        let pairs = pairs.split_whitespace().map(|pair| {
            let (key, value) = pair.split_once('=').unwrap();
            (key.to_owned(), value.to_owned())
        });
        (name.to_owned(), pairs.collect())
    }

    #[test]
    fn bolt_rewrite_applies_patch_and_preserves_other_pairs() {
        let original = build_file(&vec![
            parse_bucket("a", "b=1 d=1 f=1"),
            parse_bucket("c", "x=1 y=1"),
            parse_bucket("e", "z=1"),
        ]);
        let reader = BoltReader::open(original.as_slice()).unwrap();
        let same = rewrite(&reader, &Patch::new(), Vec::new()).unwrap();
        assert_eq!(read_buckets(&same), read_buckets(&original));
        let mut patch = Patch::new();
        for key in ["a", "c", "d", "g"] {
            patch.put(b"a", key.as_bytes(), b"2");
        }
        patch.remove(b"a", b"f");
        patch.remove(b"a", b"never");
        patch.clear_bucket(b"c");
        patch.put(b"c", b"y", b"3");
        patch.put(b"d", b"new", b"4");
        let copy = rewrite(&reader, &patch, Vec::new()).unwrap();
        let expected = vec![
            parse_bucket("a", "a=2 b=1 c=2 d=2 g=2"),
            parse_bucket("c", "y=3"),
            parse_bucket("d", "new=4"),
            parse_bucket("e", "z=1"),
        ];
        assert_eq!(read_buckets(&copy), expected);
    }
}
