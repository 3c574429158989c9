//! The threads that write checkpoints and merge segments.
//!
//! Both write in small steps and yield to the WAL, which shares the disk and which clients wait for. Merges
//! are throttled by WAL latency ([`Pace`]). If checkpoint jobs pile up they run unthrottled, because apply
//! stalls when too much data is unwritten.
//!
//! A failed job stops the process. A job that finds no free inode waits instead, since its data is safe in
//! the WAL. Neither thread is joined at exit: a file that no manifest lists is not part of the checkpoint.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use kvorum_member::checkpoint::{Done, Executor, Job, Lane, Progress};
use kvorum_mvcc::{Freed, StoreJob};
use kvorum_storage::checkpoint::StateError;
use kvorum_storage::vfs::Vfs;
use tracing::{info, warn};

use super::command::Command;
use super::command_queue::CommandQueue;
use super::disk::Load;
use super::pace::{Latency, Pace, time_for};
use super::priority::lower_priority;
use kvorum_logging::with_causes;
use kvorum_metrics::Metrics;

/// Applies while the WAL is busy and no other checkpoint job is waiting.
const STATE_BYTES_PER_SECOND: u64 = 128 << 20;
const COPIER_BYTES_PER_SECOND_MAX: u64 = 128 << 20;
/// Charged for a merge step that only scanned rows.
const LOOK_BYTES: usize = 16 << 10;
const FULL_PAUSE: Duration = Duration::from_millis(100);

/// Sends jobs to the thread of their lane.
pub(super) struct StateThreads {
    state: Sender<Job>,
    /// Number of checkpoint jobs queued or running.
    unfinished: Arc<AtomicUsize>,
    copier: Sender<Job>,
    free: Sender<Freed>,
}

impl StateThreads {
    /// Starts the threads. They report completions as [`Command::StateDone`] and errors as
    /// [`Command::Failed`].
    pub(super) fn start<V: Vfs>(
        executor: Executor<V>,
        load: &Load,
        completions: &Arc<CommandQueue>,
        metrics: &Arc<Metrics>,
    ) -> std::io::Result<Self> {
        let (checkpoint_jobs, jobs) = channel();
        let unfinished = Arc::new(AtomicUsize::new(0));
        let (busy, waiting) = (load.clone(), Arc::clone(&unfinished));
        let mut last_completed = 0;
        let pace = move |bytes| {
            if busy.is_busy(&mut last_completed) && waiting.load(Ordering::Relaxed) <= 1 {
                std::thread::sleep(time_for(bytes as u64, STATE_BYTES_PER_SECOND));
            }
        };
        let latency = load.latency();
        let finished = Arc::clone(&unfinished);
        let mut run = runner(executor.clone(), latency, pace);
        let commits = Arc::clone(metrics);
        let run = move |job, queue: &mut Queue| {
            let commits = is_commit(&job).then_some(&commits.backend_commit);
            let started = Instant::now();
            let result = run(job, queue);
            if let Some(commits) = commits {
                commits.observe_duration(started.elapsed());
            }
            let removals = std::mem::take(&mut queue.removals_done);
            finished.fetch_sub(1 + removals, Ordering::Relaxed);
            result
        };
        spawn("state", || {}, jobs, run, Arc::clone(completions))?;
        let (merge_jobs, jobs) = channel();
        let mut throttle = Pace::new(latency.clone(), COPIER_BYTES_PER_SECOND_MAX);
        let metrics = Arc::clone(metrics);
        let pace = move |bytes: usize| {
            let pause = throttle.pause(bytes.max(LOOK_BYTES) as u64);
            metrics.copied_bytes.add(bytes as u64);
            metrics.copier_speed.set(throttle.bytes_per_second() as f64);
            std::thread::sleep(pause);
        };
        spawn(
            "copier",
            lower_priority,
            jobs,
            runner(executor, latency, pace),
            Arc::clone(completions),
        )?;
        Ok(Self {
            state: checkpoint_jobs,
            unfinished,
            copier: merge_jobs,
            free: free_thread()?,
        })
    }

    pub(super) fn free(&self, freed: Freed) {
        let _ = self.free.send(freed);
    }

    /// Queues a job. Send errors are ignored: a thread that has exited has already reported its failure.
    pub(super) fn submit(&self, job: Job) {
        let lane = match job.lane() {
            Lane::State => {
                self.unfinished.fetch_add(1, Ordering::Relaxed);
                &self.state
            }
            Lane::Copier => &self.copier,
        };
        let _ = lane.send(job);
    }
}

/// Whether this job is the commit point for the files written before it.
fn is_commit(job: &Job) -> bool {
    matches!(job, Job::Manifest(_) | Job::Adopt)
}

fn free_thread() -> std::io::Result<Sender<Freed>> {
    let (free, freed) = channel::<Freed>();
    std::thread::Builder::new()
        .name("free".to_owned())
        .spawn(move || {
            lower_priority();
            freed.into_iter().for_each(drop);
        })?;
    Ok(free)
}

/// The jobs of one lane, in order.
struct Queue {
    jobs: Receiver<Job>,
    /// Jobs dequeued while looking for removals.
    waiting: VecDeque<Job>,
    /// Removals run out of order during the current job.
    removals_done: usize,
}

impl Queue {
    fn next(&mut self) -> Option<Job> {
        self.waiting.pop_front().or_else(|| self.jobs.recv().ok())
    }

    /// Removals need no space, so they may overtake other jobs.
    fn take_removals(&mut self) -> Vec<Job> {
        let removes = |job: &Job| matches!(job, Job::Store(StoreJob::Remove(_)));
        let (removals, others): (VecDeque<_>, _) = self
            .waiting
            .drain(..)
            .chain(self.jobs.try_iter())
            .partition(removes);
        self.waiting = others;
        removals.into()
    }
}

/// Throttles a job, and makes it wait while no file can be created.
struct Patience<'a, V, P> {
    pace: &'a mut P,
    executor: &'a Executor<V>,
    queue: &'a mut Queue,
    is_waiting: bool,
}

impl<V: Vfs, P: FnMut(usize)> Progress for Patience<'_, V, P> {
    fn wrote(&mut self, bytes: usize) {
        if std::mem::take(&mut self.is_waiting) {
            info!("files can be created again; resuming checkpoint writes");
        }
        (self.pace)(bytes);
    }

    fn no_new_file(&mut self, error: &StateError) -> bool {
        if !std::mem::replace(&mut self.is_waiting, true) {
            let error = with_causes(error);
            warn!(
                error,
                "cannot create a file; checkpoint writes are paused until the disk has free space and inodes"
            );
        }
        let removals = self.queue.take_removals();
        if removals.is_empty() {
            std::thread::sleep(FULL_PAUSE);
        }
        self.queue.removals_done += removals.len();
        // Give up if even a removal fails.
        removals
            .into_iter()
            .all(|removal| self.executor.run(removal, |_| ()).is_ok())
    }
}

fn runner<V: Vfs, P: FnMut(usize) + Send + 'static>(
    executor: Executor<V>,
    latency: &Latency,
    mut pace: P,
) -> impl FnMut(Job, &mut Queue) -> Result<Done, StateError> + Send + use<V, P> {
    let latency = latency.clone();
    move |job, queue| {
        let _io_guard = latency.disturb();
        let mut progress = Patience {
            pace: &mut pace,
            executor: &executor,
            queue,
            is_waiting: false,
        };
        executor.run_with(job, &mut progress)
    }
}

fn spawn(
    name: &str,
    init_thread: fn(),
    jobs: Receiver<Job>,
    mut run: impl FnMut(Job, &mut Queue) -> Result<Done, StateError> + Send + 'static,
    done: Arc<CommandQueue>,
) -> std::io::Result<()> {
    let run = move || {
        init_thread();
        let mut queue = Queue {
            jobs,
            waiting: VecDeque::new(),
            removals_done: 0,
        };
        while let Some(job) = queue.next() {
            let result = run(job, &mut queue);
            let failed = result.is_err();
            let command = match result {
                Ok(done) => Command::StateDone(done),
                Err(error) => Command::Failed(with_causes(&error)),
            };
            done.send(command);
            if failed {
                return;
            }
        }
    };
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(run)
        .map(drop)
}
