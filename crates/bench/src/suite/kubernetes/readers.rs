//! The reads of one API server. It prefers its own member, and uses the next while that is out of service.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{RangeResponse, WatchCreateRequest, WatchRequest, WatchResponse};
use kvorum_proto::mvccpb::Event;
use prost::Message as _;

use super::{CALL_TIMEOUT, POLL, Run};
use crate::http2::GrpcConnection;
use crate::{api, keys};

/// A watcher that hears nothing for this long connects again.
const SILENCE_MAX: Duration = Duration::from_secs(2);
const PAGE_KEYS: usize = 500;
const LIST_KEYS: usize = 10_000;
/// At full scale.
const PAGES_PER_SECOND: f64 = 5.0;
/// Faults interrupt lists, but this many failures in a row fail the run.
const LIST_FAILURES_MAX: u32 = 20;

/// Every revision changes a watched key, so a gap between revisions is a missed event.
struct WatchProgress {
    revision: i64,
    missed: u64,
}

impl WatchProgress {
    fn advance(&mut self, response: &WatchResponse) {
        self.skip_to(response.compact_revision);
        let resumed_after = self.revision;
        for Event { kv, prev_kv, .. } in &response.events {
            let Some(kv) = kv else { continue };
            let is_repeated = kv.mod_revision <= resumed_after;
            self.missed += u64::from(is_repeated || (kv.version > 1 && prev_kv.is_none()));
            self.skip_to(kv.mod_revision);
            self.revision = self.revision.max(kv.mod_revision);
        }
    }

    fn skip_to(&mut self, next: i64) {
        if next > self.revision + 1 {
            self.missed += (next - self.revision - 1).unsigned_abs();
            self.revision = next - 1;
        }
    }
}

/// Watches all keys after `revision`, up to the last write. Returns how many revisions were missing or wrong.
pub(super) fn watch(run: &Run, member: usize, revision: i64) -> Result<u64> {
    let mut progress = WatchProgress {
        revision,
        missed: 0,
    };
    let mut ended_at: Option<Instant> = None;
    let mut is_done = |progress: &mut WatchProgress| {
        if !run.is_over() {
            return false;
        }
        let last = run.revision.load(Ordering::Relaxed);
        if ended_at.get_or_insert_with(Instant::now).elapsed() > CALL_TIMEOUT {
            progress.skip_to(last + 1);
        }
        progress.revision >= last
    };
    while !is_done(&mut progress) {
        let endpoint = run.endpoint_near(member)?;
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
                key: keys::PREFIX.into(),
                range_end: keys::range_end().into(),
                start_revision: progress.revision + 1,
                prev_kv: true,
                ..WatchCreateRequest::default()
            })),
        };
        let (request, mut checked_at) = (request.encode_to_vec(), Instant::now());
        // However the call ends, the next one resumes after the last event.
        let _ = GrpcConnection::call_server_streaming(
            &endpoint,
            api::WATCH,
            &request,
            SILENCE_MAX,
            |message| {
                let response = WatchResponse::decode(message)?;
                progress.advance(&response);
                ensure!(
                    !response.canceled && !is_done(&mut progress),
                    "the watch is over"
                );
                if checked_at.elapsed() > SILENCE_MAX {
                    checked_at = Instant::now();
                    ensure!(
                        run.endpoint_near(member)?.address == endpoint.address,
                        "the own member is back"
                    );
                }
                Ok(())
            },
        );
        std::thread::sleep(POLL);
    }
    Ok(progress.missed)
}

/// Lists one slice of the keys after another, each in pages at one revision.
pub(super) fn list_in_pages(run: &Run, member: usize) -> Result<()> {
    let resources = run.resources;
    let pause = Duration::from_secs_f64(1e6 / resources.objects as f64 / PAGES_PER_SECOND)
        .min(run.cycle / 4);
    // A list has to end before its revision is compacted.
    let pages = (run.cycle.div_duration_f64(pause) as usize / 2).clamp(1, LIST_KEYS / PAGE_KEYS);
    let (mut first, mut failures) = (resources.count() / super::MEMBERS * member, 0);
    loop {
        let mut numbers = first..resources.count().min(first + pages * PAGE_KEYS);
        first = numbers.end % resources.count();
        let mut revision = 0;
        while !numbers.is_empty() {
            if !run.sleep_until(Instant::now() + pause) || Instant::now() > run.end() {
                return Ok(());
            }
            let request = resources.page_request(&numbers, PAGE_KEYS, revision);
            let endpoint = run.endpoint_near(member)?;
            let page: RangeResponse =
                match api::call_unary(&endpoint, api::RANGE, &request, CALL_TIMEOUT) {
                    Ok(page) => page,
                    Err(error) if failures == LIST_FAILURES_MAX => {
                        bail!("lists keep failing: {error:#}")
                    }
                    Err(_) => {
                        failures += 1;
                        break;
                    }
                };
            resources.check_page(&numbers, &request, &page)?;
            if revision == 0 {
                revision = page.header.unwrap_or_default().revision;
            }
            ensure!(
                page.kvs.iter().all(|it| it.mod_revision <= revision),
                "a list at revision {revision} shows a later change"
            );
            (numbers.start, failures) = (numbers.start + page.kvs.len(), 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_proto::etcdserverpb::WatchResponse;
    use kvorum_proto::mvccpb::{Event, KeyValue};

    use super::WatchProgress;

    #[test]
    fn gaps_repeats_and_compactions_count_as_missed() {
        let missed = |revisions: &[i64], compact_revision| {
            let event = |&mod_revision| Event {
                kv: Some(KeyValue {
                    mod_revision,
                    ..KeyValue::default()
                }),
                ..Event::default()
            };
            let mut progress = WatchProgress {
                revision: 10,
                missed: 0,
            };
            progress.advance(&WatchResponse {
                events: revisions.iter().map(event).collect(),
                compact_revision,
                ..WatchResponse::default()
            });
            progress.missed
        };
        assert_eq!(missed(&[11, 12, 12, 13], 0), 0);
        assert_eq!(missed(&[11, 14], 0), 2);
        assert_eq!(missed(&[10, 11], 0), 1);
        assert_eq!(missed(&[], 15), 4);
    }
}
