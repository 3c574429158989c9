//! Counts requests by client or key, but only while a [`Recording`] is open. Otherwise a request costs one atomic load.
//!
//! Threads count in separate shards, which are merged when the recording ends.

mod table;
mod watch;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::time::Instant;

use bytes::Bytes;
use kvorum_proto::folders::Folders;
use kvorum_proto::kvorumpb::top_request::{Grouping, Order};
use kvorum_proto::kvorumpb::{TopRequest, TopResponse, TopRow};
use kvorum_threads::Mutex;

pub use table::Counts;
use table::{ROWS_MAX, Table};
pub use watch::WatchMeter;

/// Maximum number of recordings at a time.
pub const RECORDINGS_MAX: usize = 4;

/// Longer keys and client names are cut.
const NAME_BYTES_MAX: usize = 256;

const SHARDS: usize = 16;

thread_local! {
    static SHARD: usize = {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        THREADS.fetch_add(1, Ordering::Relaxed) % SHARDS
    };
}

/// The request counts of one member.
#[derive(Default)]
pub struct Traffic {
    /// One bit for each slot that a recording holds.
    slots: AtomicU8,
    shards: [Mutex<Shard>; SHARDS],
}

#[derive(Default)]
#[repr(align(64))] // Keeps the locks in different cache lines.
struct Shard {
    tables: [Option<(Query, Table)>; RECORDINGS_MAX],
    client_name: Vec<u8>,
}

#[derive(Clone)]
struct Query {
    by: Grouping,
    sort: Order,
    folders: Folders,
    key_prefix: Bytes,
    client_part: Bytes,
}

/// Requests are counted until this is finished or dropped.
pub struct Recording<'a> {
    traffic: &'a Traffic,
    slot: usize,
    sort: Order,
    limit: usize,
    started: Instant,
}

impl Traffic {
    /// Whether [`Traffic::count`] has any effect.
    #[inline]
    pub fn is_recording(&self) -> bool {
        self.slots.load(Ordering::Relaxed) != 0
    }

    /// Adds to all open recordings. `client` appends the client's name, and is called only if that is needed.
    pub fn count(&self, client: impl Fn(&mut Vec<u8>), key: &[u8], counts: Counts) {
        self.add(client, key, counts, false);
    }

    /// Adds a request that has been counted to a second row, which says that it was denied.
    pub fn count_denial(&self, client: impl Fn(&mut Vec<u8>), key: &[u8], counts: Counts) {
        self.add(client, key, counts, true);
    }

    fn add(&self, client: impl Fn(&mut Vec<u8>), key: &[u8], counts: Counts, is_denial: bool) {
        let mut shard = self.shards[SHARD.with(|shard| *shard)].lock();
        let Shard {
            tables,
            client_name,
        } = &mut *shard;
        for (query, table) in tables.iter_mut().flatten() {
            let part = &query.client_part[..];
            if query.by == Grouping::Client || !part.is_empty() {
                client_name.clear();
                client(client_name);
            }
            let is_wanted = part.is_empty() || client_name.windows(part.len()).any(|it| it == part);
            if !is_wanted || !key.starts_with(&query.key_prefix) {
                continue;
            }
            let name = match query.by {
                Grouping::Key => key,
                Grouping::Prefix => query.folders.folder_of(key, query.key_prefix.len()),
                Grouping::Client => &client_name[..],
            };
            let name = &name[..name.len().min(NAME_BYTES_MAX)];
            let weight = rank(counts, query.sort).0;
            if is_denial {
                let total = table.total;
                table.add(&[name, b" (denied)"].concat(), weight, counts);
                table.total = total;
            } else {
                table.add(name, weight, counts);
            }
        }
    }

    /// Starts a recording of the keys with a prefix and the clients with `client_part` in their name. Returns `None` if
    /// [`RECORDINGS_MAX`] are open.
    pub fn record_only(
        &self,
        request: &TopRequest,
        key_prefix: Bytes,
        client_part: Bytes,
    ) -> Option<Recording<'_>> {
        let claim =
            |slot: &usize| self.slots.fetch_or(1 << slot, Ordering::Acquire) & (1 << slot) == 0;
        let slot = (0..RECORDINGS_MAX).find(claim)?;
        let query = Query {
            by: request.by(),
            sort: request.sort(),
            folders: Folders::new(request.separator.clone(), request.depth),
            key_prefix,
            client_part,
        };
        for shard in &self.shards {
            shard.lock().tables[slot] = Some((query.clone(), Table::default()));
        }
        Some(Recording {
            traffic: self,
            slot,
            sort: query.sort,
            limit: match request.limit as usize {
                0 => ROWS_MAX,
                limit => limit.min(ROWS_MAX),
            },
            started: Instant::now(),
        })
    }
}

impl Recording<'_> {
    /// Returns the busiest rows. The response has no header.
    pub fn finish(self) -> TopResponse {
        let (tables, duration) = (self.take_tables(), self.started.elapsed());
        let (mut merged, mut total) = (BTreeMap::<_, Counts>::new(), Counts::default());
        for table in tables {
            total.add(table.total);
            for (name, (_, counts)) in table.rows {
                merged.entry(name).or_default().add(counts);
            }
        }
        let mut rows = Vec::from_iter(merged);
        rows.sort_by_key(|(_, counts)| Reverse(rank(*counts, self.sort)));
        rows.truncate(self.limit);
        TopResponse {
            header: None,
            rows: rows
                .into_iter()
                .map(|(name, counts)| to_row(name.into(), counts))
                .collect(),
            total: Some(to_row(Bytes::new(), total)),
            duration_ms: duration.as_millis() as u32,
        }
    }

    fn take_tables(&self) -> Vec<Table> {
        let shards = self.traffic.shards.iter();
        shards
            .filter_map(|shard| Some(shard.lock().tables[self.slot].take()?.1))
            .collect()
    }
}

impl Drop for Recording<'_> {
    fn drop(&mut self) {
        self.take_tables();
        self.traffic
            .slots
            .fetch_and(!(1 << self.slot), Ordering::Release);
    }
}

/// The weight of a row, and what decides between equal weights.
fn rank(counts: Counts, sort: Order) -> (u64, u64) {
    let requests = counts.reads + counts.writes;
    let bytes = counts.received_bytes + counts.sent_bytes;
    match sort {
        Order::Requests => (requests, bytes),
        Order::Bytes => (bytes, requests),
    }
}

fn to_row(name: Bytes, counts: Counts) -> TopRow {
    TopRow {
        name,
        reads: counts.reads,
        writes: counts.writes,
        received_bytes: counts.received_bytes,
        sent_bytes: counts.sent_bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recordings_are_limited_and_free_their_slots() {
        let (traffic, request) = (Traffic::default(), TopRequest::default());
        let open: Vec<_> = (0..9)
            .filter_map(|_| traffic.record_only(&request, Bytes::new(), Bytes::new()))
            .collect();
        assert_eq!(open.len(), RECORDINGS_MAX);
        drop(open);
        assert!(!traffic.is_recording());
    }

    #[test]
    fn counts_of_all_threads_are_merged_and_sorted() {
        let traffic = Traffic::default();
        let recordings = [
            (Grouping::Prefix, Order::Requests),
            (Grouping::Key, Order::Bytes),
        ]
        .map(|(by, sort)| {
            let request = TopRequest {
                by: by.into(),
                sort: sort.into(),
                limit: 1,
                ..TopRequest::default()
            };
            traffic
                .record_only(&request, Bytes::new(), Bytes::new())
                .expect("a free slot")
        });
        std::thread::scope(|scope| {
            for (key, bytes) in [(b"/a/1", 1), (b"/b/1", 1), (b"/b/2", 1), (b"/c/1", 9)] {
                let traffic = &traffic;
                scope.spawn(move || traffic.count(|_| {}, key, Counts::write(bytes)));
            }
        });
        let [folders, keys] = recordings.map(|it| it.finish().rows);
        assert_eq!(
            folders,
            [to_row(
                "/b/".into(),
                Counts {
                    writes: 2,
                    ..Counts::write(2)
                }
            )]
        );
        assert_eq!(keys, [to_row("/c/1".into(), Counts::write(9))]);
    }
}
