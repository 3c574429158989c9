//! Range request evaluation.
//!
//! The order of evaluation is observable and follows etcd: fetch in key order, filter by revision, sort,
//! apply the limit, strip values. `count` covers the whole interval regardless of limit and filters.
//!
//! A limit stops the fetch early only if the pairs are already in the requested order. The exception is an
//! etcd quirk: a sort target other than the key, with no sort order, sorts only the first limit + 1 pairs,
//! ascending.
//!
//! Everything except sorting by value uses only the index. Records are read only for the returned pairs, and
//! not at all for `keys_only`. Most records of a large response are read only as it is sent.
//!
//! Source: etcd v3.7.1, `server/etcdserver/txn/range.go` (`executeRange`).

mod count;
mod pages;
mod records;
mod reply;

use std::cmp::Reverse;

use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_storage::segment::SegmentDamage;
use thiserror::Error;

use crate::btree::KeyRef;
use crate::index::KeyHistory;
use crate::interval::IntervalEnd;
use crate::{ChangeMeta, Interval, KvRecord, SmallList, StoreReadError, View};
use count::count_keys;
pub use pages::{RangePage, RangePageIter, RangeStreamError, STREAM_FIRST_CHUNK_KEYS};
use records::{RangeRecords, ReturnedFields};
use reply::encoded_field_len;
pub use reply::{LazyRangeReply, RangeReply, RangeReplyChunks, SingleKeyReply};

/// A state that ranges can be read from: a view, or a transaction that sees its own writes.
pub trait RangeSource {
    /// The view of the store that range requests read.
    fn view(&self) -> &View;
}

impl RangeSource for View {
    fn view(&self) -> &View {
        self
    }
}

/// Evaluates a validated range request. Unknown sort values count as the default. The caller handles
/// permissions and linearizability.
///
/// # Errors
///
/// [`StoreReadError`] if the revision is compacted or in the future, or a segment is corrupt.
pub fn execute<R: RangeSource + ?Sized>(
    reader: &R,
    request: &RangeRequest,
) -> Result<RangeReply, StoreReadError> {
    let (reply, _) = evaluate_range(reader.view(), request, usize::MAX)?;
    Ok(reply.read_all()?)
}

/// Reasons a size-limited range fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RangeError {
    /// The revision cannot be read, or a file is damaged.
    #[error(transparent)]
    Read(#[from] StoreReadError),
    /// The key-value pairs exceed the response size limit.
    #[error("range response of {bytes} bytes exceeds the size limit")]
    TooLarge {
        /// Encoded size of the key-value pairs in the response.
        bytes: usize,
    },
}

impl View {
    /// Number of pairs of an interval, at a revision as in [`View::resolve_read_revision`].
    ///
    /// # Errors
    ///
    /// [`StoreReadError`] when the revision cannot be read.
    pub fn count(&self, interval: &Interval, revision: i64) -> Result<i64, StoreReadError> {
        let revision = self.resolve_read_revision(revision)?;
        Ok(count_keys(self, interval, revision)?)
    }

    /// Evaluates a range request; see [`execute`].
    ///
    /// # Errors
    ///
    /// [`StoreReadError`] when the revision cannot be read.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeReply, StoreReadError> {
        execute(self, request)
    }

    /// Like [`View::range`], but leaves most values of a large response unread, and fails if the encoded pairs
    /// exceed `bytes_max`. The index has their sizes.
    ///
    /// # Errors
    ///
    /// [`RangeError`].
    pub fn range_with_byte_limit(
        &self,
        request: &RangeRequest,
        bytes_max: usize,
    ) -> Result<LazyRangeReply, RangeError> {
        let (reply, bytes) = evaluate_range(self, request, bytes_max)?;
        if bytes > bytes_max {
            return Err(RangeError::TooLarge { bytes });
        }
        Ok(reply)
    }
}

/// Evaluates a range request. Returns the reply and the encoded size of its pairs. The pairs may be omitted
/// if they exceed `bytes_max`.
fn evaluate_range(
    view: &View,
    request: &RangeRequest,
    bytes_max: usize,
) -> Result<(LazyRangeReply, usize), StoreReadError> {
    let revision = view.resolve_read_revision(request.revision)?;
    let interval = Interval::from_wire(request.key.clone(), request.range_end.clone());
    if request.count_only {
        let count = count_keys(view, &interval, revision)?;
        return Ok((RangeReply::count_only(count).into(), 0));
    }
    let plan = RangePlan::new(request, bytes_max);
    let FetchedPairs {
        records,
        fetched,
        bytes,
    } = plan.read_pairs(view, &interval, revision)?;
    let whole = !plan.filtered && fetched < plan.fetch_max;
    let count = if whole {
        fetched as i64
    } else {
        count_keys(view, &interval, revision)?
    };
    let more = fetched > plan.limit;
    let reply = LazyRangeReply {
        records,
        more,
        count,
    };
    Ok((reply, bytes))
}

struct FetchedPairs {
    /// The fetched records; empty if the byte limit was exceeded.
    records: RangeRecords,
    /// Number of pairs fetched before applying the limit.
    fetched: usize,
    /// Encoded size of the pairs to return. Pairs built from the index alone are not counted.
    bytes: usize,
}

/// A key and the change visible at the read revision.
type KeyAndChange<'a> = (KeyRef<'a>, ChangeMeta);

/// The execution plan of a range request.
struct RangePlan<'a> {
    request: &'a RangeRequest,
    target: SortTarget,
    descending: bool,
    filtered: bool,
    /// Maximum number of pairs to return; `usize::MAX` for no limit.
    limit: usize,
    /// Maximum number of pairs to fetch; `usize::MAX` for all.
    fetch_max: usize,
    content: ReturnedFields,
    /// The range read stops loading records once their encoded size exceeds this many bytes.
    bytes_max: usize,
}

impl<'a> RangePlan<'a> {
    fn new(request: &'a RangeRequest, bytes_max: usize) -> Self {
        let target = SortTarget::try_from(request.sort_target).unwrap_or_default();
        let order = SortOrder::try_from(request.sort_order).unwrap_or_default();
        let filtered = has_revision_filter(request);
        let limit = match usize::try_from(request.limit) {
            Ok(0) | Err(_) => usize::MAX,
            Ok(limit) => limit,
        };
        // The index scan can stop after limit + 1 pairs if they are sorted by key, or if the request has no
        // sort order and no revision filter. Only pairs that pass the filter count.
        let ends_early = target == SortTarget::Key || (order == SortOrder::None && !filtered);
        let fetch_max = if ends_early {
            limit.saturating_add(1)
        } else {
            usize::MAX
        };
        let content = match (request.keys_only, target) {
            (false, _) => ReturnedFields::Full,
            // etcd reads whole pairs to sort by value, so this `keys_only` response includes the lease ID.
            (true, SortTarget::Value) => ReturnedFields::WithoutValue,
            (true, _) => ReturnedFields::KeyOnly,
        };
        let descending = order == SortOrder::Descend;
        RangePlan {
            request,
            target,
            descending,
            filtered,
            limit,
            fetch_max,
            content,
            bytes_max,
        }
    }

    fn read_pairs(
        &self,
        view: &View,
        interval: &Interval,
        revision: i64,
    ) -> Result<FetchedPairs, SegmentDamage> {
        if self.target == SortTarget::Key {
            return self.read_in_key_order(view, interval, revision);
        }
        let mut found = Vec::new();
        self.for_each_match(view, interval, revision, |pair| {
            found.push(pair);
            Ok(())
        })?;
        let fetched = found.len();
        if self.target == SortTarget::Value {
            let records = self.load_sorted_by_value_up_to_limit(view, &found)?;
            let lengths = records.iter().map(|record| record.encoded().len());
            let bytes = lengths.map(encoded_field_len).sum();
            return Ok(FetchedPairs {
                records: records.into(),
                fetched,
                bytes,
            });
        }
        self.sort(&mut found);
        found.truncate(self.limit);
        let bytes = found
            .iter()
            .map(|(_, change)| self.content.response_bytes(change));
        let bytes = bytes.sum();
        if bytes > self.bytes_max {
            found.clear();
        }
        Ok(FetchedPairs {
            records: RangeRecords::collect(view, self.content, &found)?,
            fetched,
            bytes,
        })
    }

    /// Reads a range sorted by key. The index yields that order, so no buffering is needed.
    fn read_in_key_order(
        &self,
        view: &View,
        interval: &Interval,
        revision: i64,
    ) -> Result<FetchedPairs, SegmentDamage> {
        let (mut records, mut fetched, mut bytes) = (RangeRecords::default(), 0, 0);
        self.for_each_match(view, interval, revision, |found| {
            fetched += 1;
            if fetched > self.limit {
                return Ok(());
            }
            bytes += self.content.response_bytes(&found.1);
            if bytes <= self.bytes_max {
                records.push(view, self.content, &found)?;
            } else if !records.read.is_empty() {
                records = RangeRecords::default();
            }
            Ok(())
        })?;
        Ok(FetchedPairs {
            records,
            fetched,
            bytes,
        })
    }

    /// Visits up to `fetch_max` matching pairs in key order.
    fn for_each_match<'v>(
        &self,
        view: &'v View,
        interval: &'v Interval,
        revision: i64,
        visit: impl FnMut(KeyAndChange<'v>) -> Result<(), SegmentDamage>,
    ) -> Result<(), SegmentDamage> {
        let keep =
            |(_, change): &KeyAndChange<'_>| !self.filtered || self.passes_revision_filters(change);
        if interval.end == IntervalEnd::Single {
            let key: &[u8] = &interval.start;
            let change = view.index.live_at(key, revision);
            let found = change.map(|change| (KeyRef::from_slice(key), change));
            return found.filter(keep).into_iter().try_for_each(visit);
        }
        let live =
            |(key, history): (KeyRef<'v>, &'v KeyHistory)| Some((key, history.live_at(revision)?));
        if self.target == SortTarget::Key && self.descending {
            let live = view.index.iter_descending(interval).filter_map(live);
            return live.filter(keep).take(self.fetch_max).try_for_each(visit);
        }
        let live = view.index.iter_ascending(interval).filter_map(live);
        live.filter(keep).take(self.fetch_max).try_for_each(visit)
    }

    /// Whether a change passes the request's min and max revision filters. A bound of 0 disables its filter.
    fn passes_revision_filters(&self, change: &ChangeMeta) -> bool {
        let (modified, created) = (change.mod_revision().main, change.create_revision());
        let at_least = |min, revision| min == 0 || revision >= min;
        let at_most = |max, revision| max == 0 || revision <= max;
        at_least(self.request.min_mod_revision, modified)
            && at_most(self.request.max_mod_revision, modified)
            && at_least(self.request.min_create_revision, created)
            && at_most(self.request.max_create_revision, created)
    }

    /// Sorts the range results. The sort is stable, so ties stay in key order.
    fn sort(&self, found: &mut [KeyAndChange<'_>]) {
        let by: fn(&ChangeMeta) -> i64 = match self.target {
            // The pairs are already in key order, and sorting by value happens where the records are loaded.
            SortTarget::Key | SortTarget::Value => return,
            SortTarget::Version => ChangeMeta::version,
            SortTarget::Create => ChangeMeta::create_revision,
            SortTarget::Mod => |change| change.mod_revision().main,
        };
        if self.descending {
            found.sort_by_key(|(_, change)| Reverse(by(change)));
        } else {
            found.sort_by_key(|(_, change)| by(change));
        }
    }

    /// Sorts by value and applies the limit. Ties stay in key order.
    fn load_sorted_by_value_up_to_limit(
        &self,
        view: &View,
        found: &[KeyAndChange<'_>],
    ) -> Result<SmallList<KvRecord>, SegmentDamage> {
        let records = RangeRecords::collect(view, ReturnedFields::Full, found)?.read_all()?;
        let mut pairs: Vec<_> = records.into_vec().into_iter().zip(found).collect();
        if self.descending {
            pairs.sort_by(|(a, _), (b, _)| b.value().cmp(a.value()));
        } else {
            pairs.sort_by(|(a, _), (b, _)| a.value().cmp(b.value()));
        }
        pairs.truncate(self.limit);
        if self.content == ReturnedFields::Full {
            return Ok(pairs.into_iter().map(|(record, _)| record).collect());
        }
        let found: Vec<KeyAndChange<'_>> = pairs.into_iter().map(|(_, found)| *found).collect();
        RangeRecords::collect(view, self.content, &found)?.read_all()
    }
}

fn has_revision_filter(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}
