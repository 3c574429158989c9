//! The threads that write checkpoints and merge segments.
//!
//! Both write in small steps and yield to the WAL, which shares the disk and which clients wait for. Merges
//! are throttled by WAL latency ([`IoThrottle`]). If checkpoint jobs pile up they run unthrottled, because apply
//! stalls when too much data is unwritten.
//!
//! A failed job stops the member. A job that lacks disk space or file descriptors waits instead, since its data is safe in
//! the WAL. When the member stops, the running job finishes unthrottled and queued ones are dropped: a file that no
//! manifest lists is not part of the checkpoint.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use kvorum_member::checkpoint::{JobObserver, StateJob, StateJobDone, StateJobExecutor, StateLane};
use kvorum_member::core::CoreInput;
use kvorum_member::stop::{FatalError, StopCause};
use kvorum_mvcc::{ReplacedRuns, StoreJob};
use kvorum_storage::checkpoint::CheckpointFileError;
use kvorum_storage::vfs::Vfs;
use kvorum_threads::free_memory;
use tracing::{info, warn};

use crate::commands::command::CoreCommand;
use crate::commands::command_queue::CommandQueue;
use crate::disk::wal_threads::WalLoad;
use crate::pacing::io_throttle::{IoThrottle, WalLatency, transfer_time};
use crate::pacing::priority::lower_priority;
use kvorum_logging::format_error_chain;
use kvorum_metrics::Metrics;

/// Rate limit of checkpoint writes while the WAL is busy and no other checkpoint job is waiting.
const CHECKPOINT_BYTES_PER_SECOND: u64 = 128 << 20;
/// Maximum rate of segment merges. The throttle lowers it if WAL writes slow down.
const MERGE_BYTES_PER_SECOND_MAX: u64 = 128 << 20;
/// Minimum bytes charged to the I/O throttle per merge step, even if it only scanned rows.
const MERGE_STEP_BYTES_MIN: usize = 16 << 10;
/// With a sync of this length for each MiB, a member could apply only 20 MiB per second.
const SLOW_STEP: Duration = Duration::from_millis(50);
const CREATE_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Routes checkpoint and segment merge jobs to their threads.
pub(crate) struct CheckpointThreads {
    checkpoint_jobs: Sender<StateJob>,
    /// Number of checkpoint jobs queued or running.
    unfinished: Arc<AtomicUsize>,
    merge_jobs: Sender<StateJob>,
    free: Sender<ReplacedRuns>,
}

impl CheckpointThreads {
    /// Starts the checkpoint and segment merge threads. They report completions as
    /// [`CoreInput::StateDone`] and errors as [`CoreCommand::DiskFailed`].
    pub(crate) fn start<V: Vfs>(
        executor: StateJobExecutor<V>,
        load: &WalLoad,
        completions: &Arc<CommandQueue>,
        metrics: &Arc<Metrics>,
    ) -> std::io::Result<Self> {
        let (checkpoint_jobs, jobs) = channel();
        let unfinished = Arc::new(AtomicUsize::new(0));
        let (busy, waiting) = (load.clone(), Arc::clone(&unfinished));
        let mut last_completed = 0;
        let pace = move |bytes| {
            // The job yields only to clients that are writing, and not while other jobs wait behind it, because apply
            // would stall.
            if busy.is_busy(&mut last_completed) && waiting.load(Ordering::Relaxed) <= 1 {
                kvorum_threads::sleep(transfer_time(bytes as u64, CHECKPOINT_BYTES_PER_SECOND));
            }
        };
        let latency = load.latency();
        let finished = Arc::clone(&unfinished);
        let mut run = throttled_job_runner(executor.clone(), latency, metrics, pace);
        let commits = Arc::clone(metrics);
        let run = move |job, queue: &mut CheckpointJobQueue| {
            let commits = commits_checkpoint(&job).then_some(&commits.backend_commit);
            let started = Instant::now();
            let result = run(job, queue);
            if let Some(commits) = commits {
                commits.observe_duration(started.elapsed());
            }
            let removals = std::mem::take(&mut queue.removals_done);
            let counted = finished.fetch_sub(1 + removals, Ordering::Relaxed);
            assert!(
                counted > removals,
                "more checkpoint jobs have ended than were submitted"
            );
            result
        };
        spawn_job_thread("state", jobs, run, Arc::clone(completions))?;
        let (merge_jobs, jobs) = channel();
        let mut throttle = IoThrottle::new(latency.clone(), MERGE_BYTES_PER_SECOND_MAX);
        let copier = Arc::clone(metrics);
        let pace = move |bytes: usize| {
            let pause =
                throttle.adjust_rate_and_compute_delay(bytes.max(MERGE_STEP_BYTES_MIN) as u64);
            copier.copied_bytes.add(bytes as u64);
            copier.copier_speed.set(throttle.bytes_per_second() as f64);
            kvorum_threads::sleep(pause);
        };
        spawn_job_thread(
            "copier",
            jobs,
            throttled_job_runner(executor, latency, metrics, pace),
            Arc::clone(completions),
        )?;
        Ok(Self {
            checkpoint_jobs,
            unfinished,
            merge_jobs,
            free: spawn_deallocation_thread()?,
        })
    }

    pub(crate) fn free_in_background(&self, freed: ReplacedRuns) {
        let _ = self.free.send(freed);
    }

    /// Queues a checkpoint or merge job. Send errors are ignored: a thread that has exited has already
    /// reported its failure.
    pub(crate) fn submit_job(&self, job: StateJob) {
        let lane = match job.lane() {
            StateLane::State => {
                self.unfinished.fetch_add(1, Ordering::Relaxed);
                &self.checkpoint_jobs
            }
            StateLane::Merge => &self.merge_jobs,
        };
        let _ = lane.send(job);
    }
}

/// Whether this job is the commit point for the checkpoint files written before it.
fn commits_checkpoint(job: &StateJob) -> bool {
    matches!(job, StateJob::Manifest(_) | StateJob::AdoptSnapshot)
}

fn spawn_deallocation_thread() -> std::io::Result<Sender<ReplacedRuns>> {
    let (free, freed) = channel::<ReplacedRuns>();
    kvorum_threads::spawn("free", move || {
        lower_priority();
        std::iter::from_fn(|| free_memory::recv(&freed)).for_each(drop);
    })?;
    Ok(free)
}

/// The pending jobs of one checkpoint thread, in order.
struct CheckpointJobQueue {
    jobs: Receiver<StateJob>,
    /// Jobs dequeued early while searching for file removal jobs.
    waiting: VecDeque<StateJob>,
    /// Number of file removal jobs run out of order during the current job.
    removals_done: usize,
}

impl CheckpointJobQueue {
    fn next(&mut self) -> Option<StateJob> {
        self.waiting
            .pop_front()
            .or_else(|| free_memory::recv(&self.jobs))
    }

    /// File removals need no disk space, so they may overtake other jobs.
    fn take_file_removal_jobs(&mut self) -> Vec<StateJob> {
        let removes = |job: &StateJob| matches!(job, StateJob::Store(StoreJob::Remove(_)));
        let (removals, others): (VecDeque<_>, _) = self
            .waiting
            .drain(..)
            .chain(self.jobs.try_iter())
            .partition(removes);
        self.waiting = others;
        removals.into()
    }
}

/// Throttles a checkpoint job, and makes it wait while disk space or descriptors are short.
struct JobThrottleAndRetry<'a, V, P> {
    pace: &'a mut P,
    executor: &'a StateJobExecutor<V>,
    queue: &'a mut CheckpointJobQueue,
    metrics: &'a Metrics,
    is_waiting: bool,
    /// When the current step began. It is `None` for a merge, which apply never waits for.
    step_start: Option<Instant>,
    has_slow_syncs: bool,
}

impl<V: Vfs, P: FnMut(usize)> JobObserver for JobThrottleAndRetry<'_, V, P> {
    fn on_bytes_written(&mut self, bytes: usize) {
        if std::mem::take(&mut self.is_waiting) {
            info!("files can be written again; resuming checkpoint writes");
        }
        self.has_slow_syncs |= self.step_start.is_some_and(|it| it.elapsed() >= SLOW_STEP);
        (self.pace)(bytes);
        self.step_start = self.step_start.map(|_| Instant::now());
    }

    fn has_slow_syncs(&self) -> bool {
        self.has_slow_syncs
    }

    fn should_retry_write(&mut self, error: &CheckpointFileError) -> bool {
        if kvorum_threads::is_stopping() {
            return false;
        }
        self.metrics.disk_refusals.add(error.is_disk_full().into());
        if !std::mem::replace(&mut self.is_waiting, true) {
            let error = format_error_chain(error);
            warn!(
                error,
                "cannot write a file; checkpoint writes are paused until there are disk space, inodes and file descriptors"
            );
        }
        // The removals that would free the space may be queued behind this very job.
        let removals = self.queue.take_file_removal_jobs();
        if removals.is_empty() {
            kvorum_threads::sleep(CREATE_RETRY_DELAY);
        }
        self.queue.removals_done += removals.len();
        // Stop retrying if even deleting files fails.
        removals
            .into_iter()
            .all(|removal| self.executor.run(removal, |_| ()).is_ok())
    }
}

fn throttled_job_runner<V: Vfs, P: FnMut(usize) + Send + 'static>(
    executor: StateJobExecutor<V>,
    latency: &WalLatency,
    metrics: &Arc<Metrics>,
    mut pace: P,
) -> impl FnMut(StateJob, &mut CheckpointJobQueue) -> Result<StateJobDone, CheckpointFileError>
+ Send
+ use<V, P> {
    let (latency, metrics) = (latency.clone(), Arc::clone(metrics));
    move |job, queue| {
        let _io_guard = latency.begin_background_io();
        let mut progress = JobThrottleAndRetry {
            pace: &mut pace,
            executor: &executor,
            queue,
            metrics: &metrics,
            is_waiting: false,
            step_start: (job.lane() == StateLane::State).then(Instant::now),
            has_slow_syncs: false,
        };
        executor.run_with_observer(job, &mut progress)
    }
}

fn spawn_job_thread(
    name: &str,

    jobs: Receiver<StateJob>,
    mut run: impl FnMut(StateJob, &mut CheckpointJobQueue) -> Result<StateJobDone, CheckpointFileError>
    + Send
    + 'static,
    done: Arc<CommandQueue>,
) -> std::io::Result<()> {
    let run = move || {
        let mut queue = CheckpointJobQueue {
            jobs,
            waiting: VecDeque::new(),
            removals_done: 0,
        };
        while let Some(job) = queue.next().filter(|_| !done.is_closed()) {
            let result = run(job, &mut queue);
            let failed = result.is_err();
            let command = match result {
                Ok(done) => CoreCommand::Input(CoreInput::StateDone(Box::new(done))),
                Err(error) => CoreCommand::DiskFailed(FatalError {
                    cause: StopCause::of_file_error(&error),
                    reason: format_error_chain(&error),
                }),
            };
            done.send(command);
            if failed {
                return;
            }
        }
    };
    kvorum_threads::spawn(name, run).map(drop)
}
