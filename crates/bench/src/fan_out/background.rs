//! Watchers that consume events while another load is measured.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kvorum_proto::etcdserverpb::WatchCreateRequest;

use super::stream::{WatchConnections, WatchResponseSummary, watch_all_keys};
use crate::tally::{MeasurementWindow, RunStats};
use crate::target::TargetServers;

/// Maximum poll timeout, so that the end of the run is noticed.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// Watchers on the same key range.
pub(crate) struct BackgroundWatchers(WatchConnections);

impl BackgroundWatchers {
    /// Spreads `watchers` watchers on all keys evenly over `streams` connections.
    pub(crate) fn open(target: &TargetServers, streams: usize, watchers: usize) -> Result<Self> {
        WatchConnections::open(target, streams, watchers, watch_all_keys()).map(Self)
    }

    /// Like `open`, on a key that no load writes.
    pub(crate) fn open_idle(
        target: &TargetServers,
        streams: usize,
        watchers: usize,
    ) -> Result<Self> {
        let create = WatchCreateRequest {
            key: "/idle".into(),
            ..WatchCreateRequest::default()
        };
        WatchConnections::open(target, streams, watchers, create).map(Self)
    }

    /// Creates a single watcher.
    pub(crate) fn open_one(target: &TargetServers, create: WatchCreateRequest) -> Result<Self> {
        WatchConnections::open(target, 1, 1, create).map(Self)
    }

    /// Receives watch events until the measurement window ends, and counts those within it.
    pub(crate) fn count_events(mut self, window: MeasurementWindow) -> Result<RunStats> {
        let mut tally = RunStats::default();
        while Instant::now() < window.until {
            let received = self.poll_events()?;
            if window.contains(Instant::now()) {
                tally.events += received;
            }
        }
        Ok(tally)
    }

    /// Waits briefly for events and returns how many arrived.
    pub(crate) fn poll_events(&mut self) -> Result<u64> {
        let mut ready = Vec::new();
        self.0.poller.wait(WAIT_MAX, &mut ready)?;
        let mut received = 0;
        for index in ready {
            let stream = &mut self.0.all[index];
            let watchers = stream.watcher_count();
            stream.connection.receive_events(|event, _| {
                let response = WatchResponseSummary::parse(event)?;
                ensure!(
                    response.watch < watchers,
                    "the server sent an event for a watch ID that the benchmark did not create"
                );
                received += response.events as u64;
                Ok(())
            })?;
            self.0.flush_stream(index)?;
        }
        Ok(received)
    }
}
