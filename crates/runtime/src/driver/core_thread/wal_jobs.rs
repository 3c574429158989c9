//! Starts and completes WAL jobs.

use kvorum_logging::format_error_chain;
use kvorum_member::core::CoreInput;
use kvorum_storage::wal::WalJob;
use kvorum_transport::completion;

use super::CoreThread;
use crate::driver::choice::{WalWrite, WalWriter, choose_wal_writer};

impl CoreThread {
    pub(super) fn start_wal_job(&mut self, job: WalJob) {
        let writer = choose_wal_writer(WalWrite {
            is_small: job.is_small_write(),
            has_peers: !self.has_no_peers,
            is_awaited: self.waiters.len() > 0,
            commands_in_iteration: self.commands_in_iteration,
            wrote_inline: self.wrote_inline,
        });
        match writer {
            WalWriter::WalThread => self.wal_threads.submit_job(job),
            WalWriter::Driver => {
                self.wrote_inline = true;
                self.published.metrics().inline_wal_writes.increment();
                // Replies that are ready must not wait for the disk.
                completion::flush_wakeups();
                let started = self.clock.now();
                // No tick can notice that this write hangs.
                let limit = Some(2 * self.settings.disk_timeout).filter(|it| !it.is_zero());
                self.published.set_write_deadline(limit);
                let result = self.wal_threads.run_job_inline(&job);
                self.published.set_write_deadline(None);
                let took = self.clock.now().since(started);
                if took > self.settings.tick {
                    // No keep-alive was taken during the write, so its time must not count against the leases.
                    self.core.input(CoreInput::Blocked(took));
                }
                match result {
                    Ok(()) => self.on_wal_job_done(job),
                    Err(error) => self.stop_with_fatal_error(format_error_chain(&error)),
                }
            }
        }
    }

    pub(super) fn on_wal_job_done(&mut self, job: WalJob) {
        self.core.input(CoreInput::JobDone(job.id));
        self.core.recycle_wal_job(job);
    }
}
