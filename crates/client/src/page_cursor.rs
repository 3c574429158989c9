//! Chooses the requests that list a key range, so that time is linear and memory constant.
//!
//! etcd's API limits a page by keys, not by bytes, so the limit follows the sizes seen so far.
//!
//! A member also counts all keys up to the end of each request, which makes plain paging quadratic. So a request covers
//! only a *window*: the keys that share their first `depth` bytes with its start. A crowded window is narrowed, and an
//! empty one widened. Each request begins where the last one ended, so no choice of depth can lose a key.

use bytes::Bytes;
use kvorum_proto::etcdserverpb::{RangeRequest, RangeResponse};
use prost::Message as _;

use crate::kv::{KeyRange, UNBOUNDED, prefix_end};

/// Kvorum keeps v2 data under this prefix and hides it, but official members of a mixed cluster list it.
pub(crate) const RESERVED_PREFIX: &[u8] = &[0xff; 16];
/// Pages grow until they are about this large. One of twice the size is dropped unread.
pub(crate) const PAGE_BYTES: usize = 4 << 20;
pub(crate) const FIRST_PAGE_KEYS: usize = 16;
/// Tiny in tests, so that short lists have many windows.
const PAGE_KEYS_MAX: usize = if cfg!(test) { 32 } else { 4096 };
/// A window with more keys is narrowed.
const WINDOW_KEYS_MAX: i64 = 8 * PAGE_KEYS_MAX as i64;
/// Each byte of depth may cost an empty request on the way back.
const DEPTH_MAX: usize = 256;

pub(crate) struct PageCursor {
    /// `None` at the end.
    start: Option<Bytes>,
    range_end: Bytes,
    depth: usize,
    keys: usize,
}

impl PageCursor {
    pub(crate) fn new(range: KeyRange) -> Self {
        Self {
            start: Some(range.key),
            range_end: range.range_end,
            depth: 0,
            keys: FIRST_PAGE_KEYS,
        }
    }

    /// For a caller that knows about how many keys fit into a page.
    pub(crate) fn with_first_page(self, keys: usize) -> Self {
        Self { keys, ..self }
    }

    pub(crate) fn request(&self) -> Option<RangeRequest> {
        let key = self.start.clone()?;
        let end = prefix_end(&key[..self.depth.min(key.len())]);
        let is_inside = end != UNBOUNDED && (self.range_end == UNBOUNDED || end < self.range_end);
        Some(RangeRequest {
            key,
            range_end: if is_inside {
                end
            } else {
                self.range_end.clone()
            },
            limit: self.keys as i64,
            ..RangeRequest::default()
        })
    }

    /// A single key is read whatever its size.
    pub(crate) fn response_bytes_max(&self) -> usize {
        if self.keys > 1 {
            2 * PAGE_BYTES
        } else {
            usize::MAX
        }
    }

    /// Asks for less after a response that was too large. Returns whether that is possible.
    pub(crate) fn shrink(&mut self) -> bool {
        // Halving would make the member build a large page several times.
        std::mem::replace(&mut self.keys, 1) > 1
    }

    pub(crate) fn advance(&mut self, request: &RangeRequest, page: &RangeResponse) {
        let next = match page.kvs.last().filter(|_| page.more) {
            Some(last) => Some([&last.key[..], b"\0"].concat().into()),
            None => (request.range_end != self.range_end).then(|| request.range_end.clone()),
        };
        // The next page may go to a Kvorum member, which denies a range that begins in the reserved keys.
        self.start = next.filter(|it: &Bytes| !it.starts_with(RESERVED_PREFIX));
        let Some((first, last)) = page.kvs.first().zip(page.kvs.last()) else {
            self.depth = self.depth.min(request.key.len()).saturating_sub(1);
            return;
        };
        let fitting = page.kvs.len() * PAGE_BYTES / page.encoded_len();
        self.keys = fitting.min(4 * self.keys).clamp(1, PAGE_KEYS_MAX);
        if page.count > WINDOW_KEYS_MAX {
            // All keys may share a long prefix, which steps of one byte would take many pages to cross.
            let shared = first
                .key
                .iter()
                .zip(&last.key)
                .take_while(|(a, b)| a == b)
                .count();
            self.depth = self
                .depth
                .midpoint(shared)
                .max(self.depth + 1)
                .min(DEPTH_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_proto::mvccpb::KeyValue;

    use super::*;

    fn keys_in<'a>(keys: &'a [Bytes], start: &Bytes, end: &Bytes) -> &'a [Bytes] {
        &keys[keys.partition_point(|it| it < start)
            ..keys.partition_point(|it| *end == UNBOUNDED || it < end)]
    }

    /// Lists `range` of sorted keys. Returns the number of requests, and of keys that the member counts.
    fn list(keys: &[Bytes], range: &KeyRange) -> (usize, usize) {
        let (mut cursor, mut listed) = (PageCursor::new(range.clone()), Vec::new());
        let (mut requests, mut counted) = (0, 0);
        while let Some(request) = cursor.request() {
            let window = keys_in(keys, &request.key, &request.range_end);
            let sent = &window[..window.len().min(request.limit as usize)];
            let pair = |key: &Bytes| KeyValue {
                key: key.clone(),
                ..KeyValue::default()
            };
            let page = RangeResponse {
                header: None,
                kvs: sent.iter().map(pair).collect(),
                more: sent.len() < window.len(),
                count: window.len() as i64,
            };
            cursor.advance(&request, &page);
            listed.extend_from_slice(sent);
            (requests, counted) = (requests + 1, counted + window.len());
        }
        assert!(listed == keys_in(keys, &range.key, &range.range_end));
        (requests, counted)
    }

    /// Without windows, the member would count each key 312 times on average.
    #[test]
    fn every_key_is_listed_once_and_counted_a_few_times() {
        const KEYS: usize = 20_000;
        const SCATTER: u32 = 0x9e37_79b9;
        let shapes: [fn(u32) -> Vec<u8>; 6] = [
            |n| format!("/k/{n}").into(),
            |n| format!("/{}/{n:09}", "long".repeat(20)).into(),
            |n| format!("/registry/team-{}/pods/web-{n}", n % 300).into(),
            |n| format!("{:08x}", n.wrapping_mul(SCATTER)).into(),
            |n| n.wrapping_mul(SCATTER).to_be_bytes().into(),
            |n| (!n).to_be_bytes().into(),
        ];
        for shape in shapes {
            let mut keys = Vec::from_iter((0..KEYS as u32).map(shape).map(Bytes::from));
            keys.sort();
            let (requests, counted) = list(&keys, &KeyRange::prefix(""));
            assert!(
                requests < 5 * KEYS / PAGE_KEYS_MAX && counted < 30 * KEYS,
                "{:?}: {requests} requests count {counted} keys",
                keys[0]
            );
            list(
                &keys,
                &KeyRange::between(keys[777].clone(), keys[3333].clone()),
            );
        }
    }
}
