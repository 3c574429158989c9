//! Slowly re-reads the checkpoint files to detect damage before a client or a restart hits it.
//!
//! A damaged segment stops the member with its file and offset: its data cannot be served, and the peers
//! have a copy. A damaged manifest is rewritten from memory. The same thread runs the [`FileCheck`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_member::core;
use kvorum_member::stop::{FatalError, StopCause};
use kvorum_mvcc::StoreScrubber;
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::vfs::OsVfs;
use tracing::{debug, error};

use crate::MemberHandle;
use crate::disk::defects::unix_seconds;
use crate::disk::file_check::FileCheck;
use crate::pacing::io_throttle::{IoThrottle, WalLatency};
use crate::pacing::priority::lower_priority;
use kvorum_logging::format_error_chain;

const STEP_BYTES: usize = 256 << 10;
/// Maximum read rate of a scrub. At this rate, 1 TB takes a day and a half. The throttle lowers it if WAL
/// writes slow down.
const BYTES_PER_SECOND_MAX: u64 = 8 << 20;
/// The longest time between two runs of the [`FileCheck`].
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Scrubber {
    pub(crate) member: MemberHandle,
    pub(crate) directory: CheckpointDir<OsVfs>,
    pub(crate) latency: WalLatency,
    /// Time between scrubs of the checkpoint files.
    pub(crate) interval: Duration,
    pub(crate) files: FileCheck,
}

impl Scrubber {
    /// Starts the scrub thread.
    ///
    /// # Errors
    ///
    /// If the thread cannot be spawned.
    pub(crate) fn start(self) -> std::io::Result<()> {
        kvorum_threads::spawn("scrub", move || self.scrub_until_stopped()).map(drop)
    }

    fn scrub_until_stopped(mut self) {
        lower_priority();
        let directory = &self.directory.clone();
        let mut next_file_check = Instant::now();
        let mut scrub = StoreScrubber::default();
        let mut pace = IoThrottle::new(self.latency.clone(), BYTES_PER_SECOND_MAX);
        let metrics = Arc::clone(self.member.shared_metrics());
        let mut next_step = Instant::now() + self.interval;
        while !kvorum_threads::is_stopping() {
            let now = Instant::now();
            if now >= next_file_check {
                self.files.run(&self.member);
                next_file_check = now + self.interval.min(FILE_CHECK_INTERVAL);
            }
            if now < next_step {
                // The scrub is paced, and the check of the files must not wait for its next step.
                kvorum_threads::sleep(next_step.min(next_file_check) - now);
                continue;
            }
            // WAL writes that compete with this read must not raise the baseline against which the
            // throttle measures them.
            let io_guard = self.latency.begin_background_io();
            let step = scrub.step(&self.member.keys_view(), STEP_BYTES);
            drop(io_guard);
            match step {
                Ok(step) if step.pass_complete => {
                    self.request_checkpoint_if_manifest_damaged(directory);
                    metrics.scrub_rounds.increment();
                    metrics.scrub_last.set(unix_seconds() as f64);
                    debug!("finished scanning the checkpoint files for corruption");
                    self.files.forget_damage();
                    next_step = Instant::now() + self.interval;
                }
                Ok(step) => {
                    metrics.scrub_bytes.add(step.bytes as u64);
                    next_step =
                        Instant::now() + pace.adjust_rate_and_compute_delay(step.bytes as u64);
                }
                Err(damage) => {
                    metrics.scrub_damages.increment();
                    let cause = Some(StopCause::Damage(damage));
                    let reason = format_error_chain(&directory.damaged_segment_error(damage));
                    error!(
                        damage = reason,
                        "the background scan found that a checkpoint file is damaged"
                    );
                    return self
                        .member
                        .stop_on_disk_failure(FatalError { cause, reason });
                }
            }
        }
    }

    fn request_checkpoint_if_manifest_damaged(&self, directory: &CheckpointDir<OsVfs>) {
        if let Err(damage) = directory.load_manifest() {
            self.member.metrics().scrub_damages.increment();
            let damage = format_error_chain(&damage);
            error!(
                damage,
                "the checkpoint manifest on disk is damaged; rewriting it"
            );
            self.member.send_core_input(core::CoreInput::Checkpoint);
        }
    }
}
