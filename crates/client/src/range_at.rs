//! A key range at a fixed revision, in a cluster or in saved data.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::{RangeRequest, RangeResponse};
use kvorum_proto::mvccpb::KeyValue;
use prost::Message as _;

use crate::client::Client;
use crate::error::{Code, Error, Status};
use crate::kv::KeyRange;

/// Kvorum keeps v2 data under this prefix and hides it, but official members of a mixed cluster list it.
pub(crate) const RESERVED_PREFIX: &[u8] = &[0xff; 16];
/// A member counts all remaining keys for each page, so pages grow until they are about this large.
const PAGE_BYTES: usize = 8 << 20;
const PAGE_KEYS_MIN: usize = 16;
const PAGE_KEYS_MAX: usize = 50_000;

/// Keys that no cluster serves, such as those in a snapshot.
pub trait RangeSource: Send + Sync {
    /// Answers as a member would, with the newest revision in the header.
    ///
    /// # Errors
    /// The text for the user.
    fn range(&self, request: &RangeRequest) -> Result<RangeResponse, String>;
}

#[derive(Clone)]
enum Origin {
    Cluster(Client),
    Saved(Arc<dyn RangeSource>),
}

/// A key range at a fixed revision.
#[derive(Clone)]
pub struct RangeAt {
    origin: Origin,
    pub(crate) range: KeyRange,
    revision: i64,
}

/// The keys and values of a [`RangeAt`], in key order.
pub struct RangePages {
    source: RangeAt,
    start: Option<Bytes>,
    keys: usize,
}

impl RangeAt {
    /// Checks that `revision` can be read. Zero selects the revision that is current now.
    ///
    /// # Errors
    /// The revision is compacted or in the future, or the call fails.
    pub async fn open(client: &Client, range: KeyRange, revision: i64) -> Result<Self, Error> {
        Self::check(Origin::Cluster(client.clone()), range, revision).await
    }

    /// Like [`open`](Self::open), for saved keys. Such a range can be either side of a diff, but not the base of an undo.
    ///
    /// # Errors
    /// The source does not have the revision.
    pub async fn of_source(
        source: Arc<dyn RangeSource>,
        range: KeyRange,
        revision: i64,
    ) -> Result<Self, Error> {
        Self::check(Origin::Saved(source), range, revision).await
    }

    /// The same keys at another revision.
    ///
    /// # Errors
    /// See [`open`](Self::open).
    pub async fn at(&self, revision: i64) -> Result<Self, Error> {
        Self::check(self.origin.clone(), self.range.clone(), revision).await
    }

    /// The revision, which is never zero.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Reads the range in pages of a few megabytes.
    pub fn into_pages(self) -> RangePages {
        RangePages {
            start: Some(self.range.key.clone()),
            keys: PAGE_KEYS_MIN,
            source: self,
        }
    }

    async fn check(origin: Origin, range: KeyRange, revision: i64) -> Result<Self, Error> {
        let probe = RangeRequest {
            key: range.key.clone(),
            count_only: true,
            ..RangeRequest::default()
        };
        let mut opened = Self {
            origin,
            range,
            revision,
        };
        let header = opened.read(probe).await?.header;
        let header = header.ok_or(Error::Protocol("the range response has no header"))?;
        if revision <= 0 {
            opened.revision = header.revision;
        }
        Ok(opened)
    }

    pub(crate) fn client(&self) -> Option<&Client> {
        match &self.origin {
            Origin::Cluster(client) => Some(client),
            Origin::Saved(_) => None,
        }
    }

    /// Two clusters can have different values at the same revision.
    pub(crate) fn has_same_origin_as(&self, other: &Self) -> bool {
        match (&self.origin, &other.origin) {
            (Origin::Cluster(one), Origin::Cluster(other)) => Arc::ptr_eq(&one.pool, &other.pool),
            (Origin::Saved(one), Origin::Saved(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }

    pub(crate) async fn get(&self, key: &Bytes) -> Result<Option<KeyValue>, Error> {
        let request = RangeRequest {
            key: key.clone(),
            ..RangeRequest::default()
        };
        Ok(self.read(request).await?.kvs.pop())
    }

    /// Returns the page that begins at `start`, and the start of the next.
    pub(crate) async fn read_page(
        &self,
        start: Bytes,
        limit: i64,
        keys_only: bool,
    ) -> Result<(RangeResponse, Option<Bytes>), Error> {
        let request = RangeRequest {
            key: start,
            range_end: self.range.range_end.clone(),
            limit,
            keys_only,
            ..RangeRequest::default()
        };
        let page = self.read(request).await?;
        // The next page may go to a Kvorum member, which denies a range that begins in the reserved keys.
        let last = page
            .kvs
            .last()
            .filter(|last| page.more && !last.key.starts_with(RESERVED_PREFIX));
        let next = last.map(|last| [&last.key[..], b"\0"].concat().into());
        Ok((page, next))
    }

    async fn read(&self, mut request: RangeRequest) -> Result<RangeResponse, Error> {
        request.revision = self.revision;
        match &self.origin {
            Origin::Cluster(client) => client.range(&request).await,
            Origin::Saved(source) => source.range(&request).map_err(|message| {
                Error::Status(Status {
                    code: Code(kvorum_proto::grpc::Code::Unknown as u32),
                    message,
                })
            }),
        }
    }
}

impl RangePages {
    /// Returns the next page, which may be empty, or `None` at the end. Cancel safe.
    ///
    /// # Errors
    /// The revision was compacted meanwhile, or a call fails.
    pub async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, Error> {
        let Some(start) = self.start.clone() else {
            return Ok(None);
        };
        let (mut page, next) = self
            .source
            .read_page(start, self.keys as i64, false)
            .await?;
        let fitting = page.kvs.len() * PAGE_BYTES / page.encoded_len().max(1);
        self.keys = fitting
            .min(2 * self.keys)
            .clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX);
        self.start = next;
        page.kvs
            .retain(|pair| !pair.key.starts_with(RESERVED_PREFIX));
        Ok(Some(page.kvs))
    }
}
