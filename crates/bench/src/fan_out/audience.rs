//! Watchers that consume events while another load is measured.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::stream::{Answer, Streams, all_keys};
use crate::tally::{Tally, Window};
use crate::target::Target;

/// Maximum poll timeout, so that the end of the run is noticed.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// Watchers on the same key range.
pub(crate) struct Audience(Streams);

impl Audience {
    /// Spreads `watchers` watchers on all keys evenly over `streams` connections.
    pub(crate) fn open(target: &Target, streams: usize, watchers: usize) -> Result<Self> {
        Self::of_range(target, streams, watchers, all_keys())
    }

    /// Like `open`, for a half-open key range.
    pub(crate) fn of_range(
        target: &Target,
        streams: usize,
        watchers: usize,
        range: (Vec<u8>, Vec<u8>),
    ) -> Result<Self> {
        Ok(Self(Streams::open(target, streams, watchers, range)?))
    }

    /// Receives events until the window ends, and counts those within it.
    pub(crate) fn listen(mut self, window: Window) -> Result<Tally> {
        let mut tally = Tally::default();
        while Instant::now() < window.until {
            let received = self.take()?;
            if window.holds(Instant::now()) {
                tally.events += received;
            }
        }
        Ok(tally)
    }

    /// Waits briefly for events and returns how many arrived.
    pub(crate) fn take(&mut self) -> Result<u64> {
        let mut ready = Vec::new();
        self.0.poller.wait(WAIT_MAX, &mut ready)?;
        let mut received = 0;
        for index in ready {
            let stream = &mut self.0.all[index];
            let watchers = stream.watchers();
            stream.connection.receive(|event, _| {
                let response = Answer::read(event)?;
                ensure!(response.watch < watchers, "received an event for an unknown watcher");
                received += response.events as u64;
                Ok(())
            })?;
            self.0.write(index)?;
        }
        Ok(received)
    }
}
