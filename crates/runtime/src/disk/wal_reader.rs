//! The thread that reads old entries from the WAL for lagging followers.
//!
//! At full speed, their messages would keep the `peer` thread busy, and delay those that clients wait for. So while
//! clients write, the reader pauses after each batch, but never for so long that a follower gains too little on them.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use kvorum_logging::format_error_chain;
use kvorum_member::consensus::{LogReadResult, LogReadTicket};
use kvorum_member::core::CoreInput;
use kvorum_metrics::Metrics;
use kvorum_storage::vfs::Vfs;
use kvorum_storage::wal::{WalRead, WalReader};
use kvorum_threads::JoinHandle;

use crate::commands::command::CoreCommand;
use crate::commands::command_queue::CommandQueue;

/// A pause ends in time for each follower to get this many entries per entry that clients write.
const CATCH_UP_FACTOR: u64 = 3;
/// A pause lasts at most this many times as long as the reads before it.
const PAUSE_FACTOR_MAX: u32 = 16;
/// A slow disk must not lengthen the pauses as well.
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// Reads without a pause make up for at most this many applied entries.
const OVERSHOOT_ENTRIES_MAX: u64 = 10_000;
/// How often a pause checks the clients' progress.
const PAUSE_STEP: Duration = Duration::from_millis(1);
/// Clients count as writing for this long after an entry was applied.
const RECENT_WRITE_WINDOW: Duration = Duration::from_millis(100);

pub(super) type ReadRequest = (LogReadTicket, WalRead);

/// The thread ends when the sender is dropped.
pub(super) fn start<V: Vfs>(
    reader: WalReader<V>,
    results: Arc<CommandQueue>,
    metrics: Arc<Metrics>,
) -> std::io::Result<(Sender<ReadRequest>, JoinHandle<()>)> {
    let (reads, requests) = channel();
    let serve = move || serve_reads(&reader, &requests, &results, &metrics);
    Ok((reads, kvorum_threads::spawn("wal-reader", serve)?))
}

fn serve_reads<V: Vfs>(
    reader: &WalReader<V>,
    requests: &Receiver<ReadRequest>,
    results: &CommandQueue,
    metrics: &Metrics,
) {
    let applied = || metrics.proposals_applied.value() as u64;
    let (mut pace, origin) = (ReadPace::default(), Instant::now());
    for first in requests {
        // Each follower has at most one request, so a round serves them all before the next pause.
        let round = Vec::from_iter([first].into_iter().chain(requests.try_iter()));
        let (started, applied_before, mut fewest) = (Instant::now(), applied(), u64::MAX);
        for (ticket, request) in round {
            let batch = reader.read(&request).map_err(|it| format_error_chain(&it));
            let entries = batch.as_ref().map_or(0, |it| it.entries.len()) as u64;
            metrics.wal_entries_read.add(entries);
            // The follower that got the fewest entries limits the pause, because each one must gain
            // on the clients.
            fewest = fewest.min(entries);
            let result = Box::new(LogReadResult { ticket, batch });
            results.execute_or_send(CoreCommand::Input(CoreInput::LogRead(result)));
        }
        pace.on_round(origin.elapsed(), started.elapsed(), applied_before, fewest);
        while pace.should_pause(origin.elapsed(), applied()) {
            // Polling spares apply from waking this thread.
            kvorum_threads::sleep(PAUSE_STEP);
        }
    }
}

/// Decides when the next round of reads may start.
#[derive(Default)]
struct ReadPace {
    pauses_until: Duration,
    /// The applied index at which the pause ends early.
    pauses_until_applied: u64,
    applied: u64,
    is_writing_until: Duration,
}

impl ReadPace {
    fn on_round(&mut self, now: Duration, took: Duration, applied_before: u64, entries: u64) {
        self.pauses_until = now + PAUSE_MAX.min(took * PAUSE_FACTOR_MAX);
        // Entries are applied in batches, so a pause can overshoot. The next rounds make up for that.
        let base = self.pauses_until_applied.min(applied_before);
        let base = base.max(applied_before.saturating_sub(OVERSHOOT_ENTRIES_MAX));
        self.pauses_until_applied = base + entries / CATCH_UP_FACTOR;
    }

    fn should_pause(&mut self, now: Duration, applied: u64) -> bool {
        if std::mem::replace(&mut self.applied, applied) != applied {
            self.is_writing_until = now + RECENT_WRITE_WINDOW;
        }
        now < self.pauses_until.min(self.is_writing_until) && applied < self.pauses_until_applied
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, ReadPace};

    /// Entries per millisecond that a follower gets, if 1,000 take one to read. Writes are applied every 20 ms.
    fn catch_up_rate(writes_per_millisecond: u64) -> u64 {
        const MILLISECONDS: u64 = 100_000;
        let applied = |now: u64| now / 20 * 20 * writes_per_millisecond;
        let (mut pace, mut entries, time) = (ReadPace::default(), 0, Duration::from_millis);
        for now in 0..MILLISECONDS {
            if !pace.should_pause(time(now), applied(now)) {
                pace.on_round(time(now + 1), time(1), applied(now), 1000);
                entries += 1000;
            }
        }
        (entries + MILLISECONDS / 2) / MILLISECONDS
    }

    #[test]
    fn reads_yield_to_writes_but_outpace_them() {
        assert_eq!([0, 1, 100, 400].map(catch_up_rate), [1000, 59, 300, 1000]);
    }
}
