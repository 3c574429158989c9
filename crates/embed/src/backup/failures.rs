//! Logs failed requests, and shows in a metric which kinds keep failing, since when, and why.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use kvorum_backup_store::FailureCause;
use kvorum_metrics::Metrics;
use kvorum_threads::Mutex;
use tracing::warn;

/// A request to a network disk can hang without ever failing.
const HANG_TIME: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Request {
    Log,
    Base,
    Check,
    Read,
    Survey,
    CleanUp,
    Save,
}

impl Request {
    /// The metric's label, and the words for the log.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Log => ("log", "upload the log"),
            Self::Base => ("base", "upload a base"),
            Self::Check => ("check", "list the chain"),
            Self::Read => ("read", "read objects back"),
            Self::Survey => ("survey", "list all chains"),
            Self::CleanUp => ("cleanup", "delete old objects"),
            Self::Save => ("bookmark", "write member/state/backup"),
        }
    }

    /// A failed request is repeated within this time, unless nothing is left to do.
    fn retry_time(self) -> Duration {
        match self {
            Self::Log | Self::Check => Duration::from_secs(12),
            Self::Base | Self::Read | Self::Survey | Self::CleanUp | Self::Save => {
                Duration::from_mins(5)
            }
        }
    }

    /// The others take as long as the data needs.
    fn is_quick(self) -> bool {
        matches!(self, Self::Log | Self::Check)
    }
}

#[derive(Debug, Default)]
struct Record {
    running_since: Option<Instant>,
    failure: Option<Failure>,
}

#[derive(Clone, Copy, Debug)]
struct Failure {
    since: Instant,
    last: Instant,
    cause: FailureCause,
}

#[derive(Debug, Default)]
pub(super) struct Failures(Mutex<BTreeMap<Request, Record>>);

impl Failures {
    /// Runs a request. The shipper's retry delays limit the rate of the log lines.
    pub(super) async fn watch<T>(
        &self,
        request: Request,
        metrics: &Metrics,
        work: impl Future<Output = io::Result<T>>,
    ) -> Option<T> {
        let started = Instant::now();
        self.0.lock().entry(request).or_default().running_since = Some(started);
        let result = work.await;
        let earlier = self.0.lock().remove(&request).and_then(|it| it.failure);
        if let Err(error) = &result {
            metrics.backup_failures.increment();
            warn!(action = request.names().1, %error, "backup request failed");
            self.0.lock().entry(request).or_default().failure = Some(Failure {
                since: earlier.map_or(started, |it| it.since),
                last: Instant::now(),
                cause: FailureCause::of(error),
            });
        }
        result.ok()
    }

    /// The labels of the kinds that fail, and for how many seconds they have.
    pub(super) fn current(&self) -> BTreeMap<[&'static str; 2], f64> {
        let describe = |(request, record): (&Request, &Record)| {
            let is_recent = |it: &Failure| {
                record.running_since.is_some() || it.last.elapsed() < request.retry_time()
            };
            let failure = record
                .failure
                .filter(is_recent)
                .map(|it| (it.since, it.cause));
            let hang =
                (record.running_since).filter(|it| request.is_quick() && it.elapsed() > HANG_TIME);
            let (since, cause) = failure.or(hang.zip(Some(FailureCause::Unreachable)))?;
            Some((
                [cause.label(), request.names().0],
                since.elapsed().as_secs_f64(),
            ))
        };
        self.0.lock().iter().filter_map(describe).collect()
    }
}
