//! The two threads that run WAL jobs.
//!
//! The foreground thread runs jobs that clients wait for: group writes and file rotation. The background
//! thread runs slow ones: zero-filling ahead of the writes and removing old files. A failed job stops the
//! process and is never retried, because the disk's contents are unknown after a failed sync.
//!
//! The core thread may run a foreground job itself ([`DiskThreads::run`]). At most one such job is in flight,
//! so the executor's lock is never contended.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use kvorum_storage::vfs::Vfs;
use kvorum_storage::wal::{BackgroundExecutor, Executor, Job, Lane, WalError, Work};

use super::command::Command;
use super::command_queue::CommandQueue;
use super::pace::Latency;
use kvorum_logging::with_causes;
use kvorum_metrics::Metrics;

type Foreground = Arc<Mutex<dyn FnMut(&Job) -> Result<(), WalError> + Send>>;

/// Activity and latency of foreground WAL jobs. Clones share their counters.
#[derive(Clone, Debug, Default)]
pub(super) struct Load {
    waiting: Arc<AtomicUsize>,
    done: Arc<AtomicUsize>,
    latency: Latency,
}

impl Load {
    /// Whether a job is pending, or has completed since the previous call with the same `last_completed`.
    pub(super) fn is_busy(&self, last_completed: &mut usize) -> bool {
        let done = self.done.load(Ordering::Relaxed);
        self.waiting.load(Ordering::Relaxed) > 0 || done != std::mem::replace(last_completed, done)
    }

    pub(super) fn latency(&self) -> &Latency {
        &self.latency
    }
}

/// Sends jobs to the thread of their lane.
pub(super) struct DiskThreads {
    load: Load,
    executor: Foreground,
    foreground: Sender<Job>,
    background: Sender<Job>,
    threads: Vec<JoinHandle<()>>,
}

impl DiskThreads {
    /// Starts both threads. They report completions as [`Command::JobDone`] and errors as
    /// [`Command::Failed`].
    pub(super) fn start<V: Vfs>(
        executor: Executor<V>,
        background: BackgroundExecutor<V>,
        done: &Arc<CommandQueue>,
        metrics: &Arc<Metrics>,
    ) -> std::io::Result<Self> {
        let (foreground_jobs, foreground) = channel();
        let (background_jobs, slow) = channel();
        let load = Load::default();
        let executor: Foreground = {
            let (metrics, load) = (Arc::clone(metrics), load.clone());
            let mut executor = executor;
            Arc::new(Mutex::new(move |job: &Job| {
                let result = run_timed(&mut executor, job, &metrics, &load.latency);
                load.done.fetch_add(1, Ordering::Relaxed);
                result
            }))
        };
        let timed = {
            let (executor, load) = (Arc::clone(&executor), load.clone());
            move |job: &Job| {
                let done = run(&executor, job);
                load.waiting.fetch_sub(1, Ordering::Relaxed);
                done
            }
        };
        let slow_run = {
            let mut background = background;
            move |job: &Job| background.run(job)
        };
        let threads = vec![
            spawn("wal", foreground, Arc::clone(done), timed)?,
            spawn("wal-background", slow, Arc::clone(done), slow_run)?,
        ];
        Ok(Self {
            load,
            executor,
            foreground: foreground_jobs,
            background: background_jobs,
            threads,
        })
    }

    /// Queues a job. Send errors are ignored: a thread that has exited has already reported its failure.
    pub(super) fn submit(&self, job: Job) {
        let lane = match job.lane() {
            Lane::Foreground => {
                self.load.waiting.fetch_add(1, Ordering::Relaxed);
                &self.foreground
            }
            Lane::Background => &self.background,
        };
        let _ = lane.send(job);
    }

    pub(super) fn load(&self) -> &Load {
        &self.load
    }

    /// Runs a foreground job on the calling thread.
    ///
    /// # Errors
    /// On an I/O error, after which the process must stop.
    pub(super) fn run(&self, job: &Job) -> Result<(), WalError> {
        run(&self.executor, job)
    }

    /// Waits for the threads to finish their queued jobs and exit.
    pub(super) fn join(self) {
        drop((self.foreground, self.background));
        for thread in self.threads {
            let _ = thread.join();
        }
    }
}

fn spawn(
    name: &str,
    jobs: Receiver<Job>,
    completions: Arc<CommandQueue>,
    mut run: impl FnMut(&Job) -> Result<(), WalError> + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || {
            for job in jobs {
                let command = match run(&job) {
                    Ok(()) => Command::JobDone(job),
                    Err(error) => Command::Failed(with_causes(&error)),
                };
                let failed = matches!(command, Command::Failed(_));
                completions.send(command);
                if failed {
                    return;
                }
            }
        })
}

fn run(executor: &Foreground, job: &Job) -> Result<(), WalError> {
    // A panic in a job ends the process.
    let mut run = executor.lock().unwrap_or_else(PoisonError::into_inner);
    run(job)
}

fn run_timed<V: Vfs>(
    executor: &mut Executor<V>,
    job: &Job,
    metrics: &Metrics,
    latency: &Latency,
) -> Result<(), WalError> {
    let before = executor.counts().bytes_written;
    let started = Instant::now();
    executor.run(job)?;
    if matches!(job.work, Work::Write { .. }) {
        let bytes = executor.counts().bytes_written - before;
        let took = started.elapsed();
        metrics.wal_fsync.observe_duration(took);
        latency.observe(took);
        metrics.wal_write_bytes.add(bytes as f64);
        // Write and sync are a single call, so all of the time counts as sync time.
        metrics.wal_write.observe_duration(Duration::ZERO);
    }
    Ok(())
}
