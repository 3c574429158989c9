//! The threads that run WAL jobs.
//!
//! The foreground thread runs jobs that clients wait for: group writes and file rotation. The background
//! thread runs slow ones: zero-filling ahead of the writes and removing old files. A failed job stops the
//! process and is never retried, because the disk's contents are unknown after a failed sync.
//! A third thread reads old entries for followers, which may take long and must not hold up the zero-filling.
//!
//! The core thread may run a foreground job itself ([`WalThreads::run_job_inline`]). At most one such job is in flight,
//! so the executor's lock is never contended.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kvorum_storage::vfs::Vfs;
use kvorum_storage::wal::{
    BackgroundExecutor, WalDiskOp, WalError, WalExecutor, WalJob, WalJobLane,
};
use kvorum_threads::JoinHandle;

use crate::commands::command::CoreCommand;
use crate::commands::command_queue::CommandQueue;
use crate::disk::wal_reader::{self, ReadRequest};
use crate::pacing::io_throttle::WalLatency;
use kvorum_config::GoDuration;
use kvorum_logging::format_error_chain;
use kvorum_member::disk_space::POLL_INTERVAL_MIN;
use kvorum_metrics::Metrics;

/// Longer writes are logged. Source: etcd v3.7.1 `server/storage/wal/wal.go`, `warnSyncDuration`.
const SLOW_SYNC: Duration = Duration::from_secs(1);
const DESCRIPTOR_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How often a write that the disk has no space for is repeated. That takes four polls of a disk that seems roomy.
const SPACE_RETRIES: u32 = 40;

type ForegroundJobRunner = Arc<Mutex<dyn FnMut(&WalJob) -> Result<(), WalError> + Send>>;

/// Activity and latency of foreground WAL jobs. Clones share their counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct WalLoad {
    pending_jobs: Arc<AtomicUsize>,
    completed_jobs: Arc<AtomicUsize>,
    latency: WalLatency,
}

impl WalLoad {
    /// Whether a WAL job is pending, or has completed since the previous call with the same `last_completed`.
    pub(crate) fn is_busy(&self, last_completed: &mut usize) -> bool {
        let done = self.completed_jobs.load(Ordering::Relaxed);
        self.pending_jobs.load(Ordering::Relaxed) > 0
            || done != std::mem::replace(last_completed, done)
    }

    pub(crate) fn latency(&self) -> &WalLatency {
        &self.latency
    }
}

/// Routes WAL jobs to the foreground or background thread.
pub(crate) struct WalThreads {
    load: WalLoad,
    executor: ForegroundJobRunner,
    foreground: Sender<WalJob>,
    background: Sender<WalJob>,
    reads: Sender<ReadRequest>,
    threads: Vec<JoinHandle<()>>,
}

impl WalThreads {
    /// Starts the foreground and background WAL threads. They report completions as
    /// [`CoreCommand::WalJobDone`] and errors as [`CoreCommand::DiskFailed`].
    pub(crate) fn start<V: Vfs>(
        mut executor: WalExecutor<V>,
        mut background: BackgroundExecutor<V>,
        done: &Arc<CommandQueue>,
        metrics: &Arc<Metrics>,
    ) -> std::io::Result<Self> {
        executor.watch_current_file();
        let (foreground_jobs, foreground) = channel();
        let (background_jobs, slow) = channel();
        let load = WalLoad::default();
        let executor: ForegroundJobRunner = {
            let (metrics, load) = (Arc::clone(metrics), load.clone());
            Arc::new(Mutex::new(move |job: &WalJob| {
                let result =
                    run_job_and_record_latency(&mut executor, job, &metrics, &load.latency);
                load.completed_jobs.fetch_add(1, Ordering::Relaxed);
                result
            }))
        };
        let timed = {
            let (executor, load) = (Arc::clone(&executor), load.clone());
            move |job: &WalJob| {
                let done = run_foreground_job(&executor, job);
                // The job stops counting before it is reported, because the report may start the next one.
                load.pending_jobs.fetch_sub(1, Ordering::Relaxed);
                done
            }
        };
        let (reads, reader) =
            wal_reader::start(background.reader(), Arc::clone(done), Arc::clone(metrics))?;
        let slow_run = move |job: &WalJob| wait_for_descriptors(|| background.run(job));
        let threads = vec![
            spawn_job_thread("wal", foreground, Arc::clone(done), timed)?,
            spawn_job_thread("wal-background", slow, Arc::clone(done), slow_run)?,
            reader,
        ];
        Ok(Self {
            load,
            executor,
            foreground: foreground_jobs,
            background: background_jobs,
            reads,
            threads,
        })
    }

    /// Queues a WAL job. Send errors are ignored: a thread that has exited has already reported its failure.
    pub(crate) fn submit_job(&self, job: WalJob) {
        let _ = self.count_and_select_lane(&job).send(job);
    }

    pub(crate) fn submit_read(&self, read: ReadRequest) {
        let _ = self.reads.send(read);
    }

    fn count_and_select_lane(&self, job: &WalJob) -> &Sender<WalJob> {
        match job.lane() {
            WalJobLane::Foreground => {
                self.assert_no_foreground_job();
                self.load.pending_jobs.fetch_add(1, Ordering::Relaxed);
                &self.foreground
            }
            WalJobLane::Background => &self.background,
        }
    }

    pub(crate) fn wal_load(&self) -> &WalLoad {
        &self.load
    }

    /// Runs a foreground WAL job on the calling thread.
    ///
    /// # Errors
    /// On an I/O error, after which the process must stop.
    pub(crate) fn run_job_inline(&self, job: &WalJob) -> Result<(), WalError> {
        self.assert_no_foreground_job();
        run_foreground_job(&self.executor, job)
    }

    /// A write may begin only once the previous one is durable, or a torn tail could not be told from damage.
    fn assert_no_foreground_job(&self) {
        let pending = self.load.pending_jobs.load(Ordering::Relaxed);
        assert_eq!(pending, 0, "only one foreground WAL job may be in flight");
    }

    /// Waits for the WAL threads to finish their queued jobs and exit.
    pub(crate) fn join(self) {
        drop((self.foreground, self.background, self.reads));
        for thread in self.threads {
            let _ = thread.join();
        }
    }
}

fn spawn_job_thread(
    name: &str,
    jobs: Receiver<WalJob>,
    completions: Arc<CommandQueue>,
    mut run: impl FnMut(&WalJob) -> Result<(), WalError> + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    kvorum_threads::spawn(name, move || {
        for job in jobs {
            let command = match run(&job) {
                Ok(()) => CoreCommand::WalJobDone(job),
                Err(error) => CoreCommand::DiskFailed(format_error_chain(&error).into()),
            };
            let failed = matches!(command, CoreCommand::DiskFailed(_));
            completions.execute_or_send(command);
            if failed {
                // No job may follow a failed one, because the disk's contents are unknown.
                return;
            }
        }
    })
}

/// To the core, a write that waits here looks like a hung disk, so the member steps aside.
fn wait_for_descriptors(mut run: impl FnMut() -> Result<(), WalError>) -> Result<(), WalError> {
    loop {
        match run() {
            Err(error) if error.lacks_descriptors() && !kvorum_threads::is_stopping() => {
                // Nothing signals that a descriptor has been closed.
                kvorum_threads::sleep(DESCRIPTOR_RETRY_DELAY);
            }
            done => return done,
        }
    }
}

/// Gives the disk monitor time to release the reserve, which must never be the reason why a member stops. Repeating a
/// write is safe: all earlier ones are durable, and it writes all its bytes again before it syncs them.
fn wait_for_space(
    job: &WalJob,
    metrics: &Metrics,
    mut run: impl FnMut() -> Result<(), WalError>,
) -> Result<(), WalError> {
    let is_write = matches!(job.work, WalDiskOp::Write { .. });
    let mut retries = 0;
    loop {
        let result = run();
        let may_wait = match &result {
            Err(WalError::DiskFull { .. }) if is_write => retries < SPACE_RETRIES,
            // A rotation waits like a hung disk, because a member that stopped for lack of a file could not start again.
            Err(WalError::DiskFull { .. }) => !kvorum_threads::is_stopping(),
            _ => false,
        };
        if !may_wait {
            return result;
        }
        retries += 1;
        metrics.disk_refusals.increment();
        // Nothing signals that space has been freed.
        kvorum_threads::sleep(POLL_INTERVAL_MIN);
    }
}

fn run_foreground_job(executor: &ForegroundJobRunner, job: &WalJob) -> Result<(), WalError> {
    // No write may follow one that was left half done.
    let mut run = executor.lock().expect("no WAL job has panicked");
    run(job)
}

fn run_job_and_record_latency<V: Vfs>(
    executor: &mut WalExecutor<V>,
    job: &WalJob,
    metrics: &Metrics,
    latency: &WalLatency,
) -> Result<(), WalError> {
    let before = executor.counters().bytes_written;
    let started = Instant::now();
    wait_for_space(job, metrics, || wait_for_descriptors(|| executor.run(job)))?;
    if matches!(job.work, WalDiskOp::Write { .. }) {
        let bytes = executor.counters().bytes_written - before;
        let took = started.elapsed();
        metrics.wal_fsync.observe_duration(took);
        latency.record_write(took);
        if took > SLOW_SYNC {
            tracing::warn!(
                took = %GoDuration::from(took),
                "expected-duration" = %GoDuration::from(SLOW_SYNC),
                "slow fdatasync"
            );
        }
        metrics.wal_write_bytes.add(bytes as f64);
        // Write and sync are a single call, so all of the time counts as sync time.
        metrics.wal_write.observe_duration(Duration::ZERO);
    }
    Ok(())
}
