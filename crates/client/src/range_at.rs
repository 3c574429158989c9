//! A key range at a fixed revision, in a cluster or in saved data.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use kvorum_proto::etcdserverpb::{RangeRequest, RangeResponse};
use kvorum_proto::mvccpb::KeyValue;
use prost::Message as _;

use crate::client::Client;
use crate::error::{Code, Error, NOT_FOR_LEARNER, Status};
use crate::kv::KeyRange;
use crate::page_cursor::{PageCursor, RESERVED_PREFIX};

/// Keys that no cluster serves, such as those in a snapshot.
pub trait RangeSource: Send + Sync {
    /// Answers as a member would, with the newest revision in the header. A page may end before its limit, and its
    /// count need not include the keys after it.
    ///
    /// # Errors
    /// The text for the user.
    fn range(&self, request: &RangeRequest) -> Result<RangeResponse, String>;

    /// The oldest revision that can be read.
    fn oldest_revision(&self) -> i64 {
        1
    }
}

#[derive(Clone)]
enum Origin {
    Cluster(Client),
    Saved(Arc<dyn RangeSource>),
}

/// Neighbouring keys that one request can read.
#[derive(Clone, Debug)]
pub(crate) struct KeyRun {
    pub(crate) first: Bytes,
    pub(crate) last: Bytes,
    /// The number of keys from the first to the last, as far as it is known.
    pub(crate) keys: usize,
}

/// A key range at a fixed revision.
#[derive(Clone)]
pub struct RangeAt {
    origin: Origin,
    range: KeyRange,
    revision: i64,
    is_serializable: bool,
}

/// The keys and values of a [`RangeAt`], in key order.
pub struct RangePages {
    pub(crate) source: RangeAt,
    pub(crate) is_keys_only: bool,
    cursor: PageCursor,
}

impl RangeAt {
    /// Checks that `revision` can be read. Zero selects the revision that is current now.
    ///
    /// # Errors
    /// The revision is compacted or in the future, or the call fails.
    pub async fn open(client: &Client, range: KeyRange, revision: i64) -> Result<Self, Error> {
        Self::check(Origin::Cluster(client.clone()), range, revision, false).await
    }

    /// Like [`open`](Self::open), but needs no quorum. The current revision is that of the member that answers.
    ///
    /// # Errors
    /// See [`open`](Self::open).
    pub async fn open_serializable(
        client: &Client,
        range: KeyRange,
        revision: i64,
    ) -> Result<Self, Error> {
        Self::check(Origin::Cluster(client.clone()), range, revision, true).await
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
        Self::check(Origin::Saved(source), range, revision, false).await
    }

    /// The same keys at another revision.
    ///
    /// # Errors
    /// See [`open`](Self::open).
    pub async fn at(&self, revision: i64) -> Result<Self, Error> {
        let (origin, range) = (self.origin.clone(), self.range.clone());
        Self::check(origin, range, revision, self.is_serializable).await
    }

    /// Like [`at`](Self::at), but returns `None` if a compaction has removed the revision.
    ///
    /// # Errors
    /// The revision is in the future, or the call fails.
    pub async fn at_unless_compacted(&self, revision: i64) -> Result<Option<Self>, Error> {
        if matches!(&self.origin, Origin::Saved(source) if revision < source.oldest_revision()) {
            return Ok(None);
        }
        match self.at(revision).await {
            Err(error) if error.is_compacted() => Ok(None),
            opened => opened.map(Some),
        }
    }

    /// Other keys at the same revision.
    #[must_use]
    pub fn with_range(&self, range: KeyRange) -> Self {
        Self {
            range,
            ..self.clone()
        }
    }

    /// Sends one request at this revision. The request names its own keys.
    ///
    /// # Errors
    /// The revision was compacted meanwhile, or the call fails.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        self.read(request, usize::MAX).await
    }

    /// The revision, which is never zero.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Reads the range in pages of a few megabytes.
    pub fn into_pages(self) -> RangePages {
        RangePages {
            cursor: PageCursor::new(self.range.clone()),
            is_keys_only: false,
            source: self,
        }
    }

    async fn check(
        origin: Origin,
        range: KeyRange,
        revision: i64,
        is_serializable: bool,
    ) -> Result<Self, Error> {
        let probe = RangeRequest {
            key: range.key.clone(),
            count_only: true,
            ..RangeRequest::default()
        };
        let mut opened = Self {
            origin,
            range,
            revision,
            is_serializable,
        };
        let header = opened.read(probe, usize::MAX).await?.header;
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

    /// Reads all `runs` at once, and returns the pairs that are wanted. Also returns the bytes of all pairs that were read.
    pub(crate) async fn read_runs(
        &self,
        runs: &[KeyRun],
        is_wanted: impl Fn(&Bytes) -> bool,
    ) -> Result<(HashMap<Bytes, KeyValue>, usize), Error> {
        let read_run = async |run: &KeyRun| {
            let range = match run.first == run.last {
                true => KeyRange::single(run.first.clone()),
                false => KeyRange::between(run.first.clone(), [&run.last[..], b"\0"].concat()),
            };
            let mut pages = self.with_range(range).into_pages();
            pages.cursor = pages.cursor.with_first_page(run.keys);
            let (mut pairs, mut bytes) = (Vec::new(), 0);
            while let Some(page) = pages.next().await? {
                bytes += page.iter().map(KeyValue::encoded_len).sum::<usize>();
                pairs.extend(page.into_iter().filter(|pair| is_wanted(&pair.key)));
            }
            Ok::<_, Error>((pairs, bytes))
        };
        let read = try_join_all(runs.iter().map(read_run)).await?;
        let bytes = read.iter().map(|(_, bytes)| bytes).sum();
        let pairs = read.into_iter().flat_map(|(pairs, _)| pairs);
        Ok((pairs.map(|pair| (pair.key.clone(), pair)).collect(), bytes))
    }

    async fn read(
        &self,
        mut request: RangeRequest,
        bytes_max: usize,
    ) -> Result<RangeResponse, Error> {
        request.revision = self.revision;
        request.serializable = self.is_serializable;
        match &self.origin {
            Origin::Cluster(client) => {
                let mut client = client.clone();
                client.response_bytes_max = bytes_max;
                match client.range(&request).await {
                    // A given revision is the same on every member that has it.
                    Err(Error::Status(it))
                        if it.message == NOT_FOR_LEARNER && self.revision > 0 =>
                    {
                        request.serializable = true;
                        client.range(&request).await
                    }
                    result => result,
                }
            }
            Origin::Saved(source) => source
                .range(&request)
                .map_err(|message| Error::Status(Status::new(Code::UNKNOWN, message))),
        }
    }
}

impl RangePages {
    /// Leaves the values out.
    #[must_use]
    pub fn keys_only(mut self) -> Self {
        self.is_keys_only = true;
        self
    }

    /// Reads each page at the revision that is current then. The pages may not fit together, but no compaction can end
    /// a long scan.
    #[must_use]
    pub fn following_writes(mut self) -> Self {
        self.source.revision = 0;
        self
    }

    /// Returns the next page, which may be empty, or `None` at the end. Cancel safe.
    ///
    /// # Errors
    /// The revision was compacted meanwhile, or a call fails.
    pub async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, Error> {
        while let Some(mut request) = self.cursor.request() {
            request.keys_only = self.is_keys_only;
            let bytes_max = self.cursor.response_bytes_max();
            let mut page = match self.source.read(request.clone(), bytes_max).await {
                Err(error) if error.is_too_large() && self.cursor.shrink() => continue,
                page => page?,
            };
            self.cursor.advance(&request, &page);
            page.kvs
                .retain(|pair| !pair.key.starts_with(RESERVED_PREFIX));
            return Ok(Some(page.kvs));
        }
        Ok(None)
    }
}
