//! Ends the core thread.

use std::sync::mpsc::Receiver;

use kvorum_member::apply::RequestError;
use kvorum_member::core::{CoreInput, CoreOutput, MemberComponent};

use super::{CoreThread, StopReason};
use crate::commands::command::CoreCommand;

impl CoreThread {
    /// Fails all pending requests and waits for outstanding WAL writes.
    pub(crate) fn shut_down(mut self, commands: &Receiver<CoreCommand>) -> StopReason {
        self.fail_pending_requests_as_stopped();
        self.published.watch_handle().stop();
        if self.stop == Some(StopReason::Requested) {
            self.write_remaining_entries(commands);
        }
        self.queue.close();
        while let Ok(command) = commands.try_recv() {
            command.reject_as_stopped();
        }
        // Flush the commit index, so that the next start immediately knows which entries are committed.
        self.core.input(CoreInput::Flush);
        self.submit_wal_jobs();
        self.wal_threads.join();
        self.stop.unwrap_or(StopReason::Requested)
    }

    pub(super) fn fail_pending_requests_as_stopped(&mut self) {
        for pending in self.waiters.drain() {
            pending.waiter.send_error(RequestError::Stopped);
        }
        for waiter in self.reads.drain() {
            waiter(Err(RequestError::Stopped));
        }
        for (_, waiter) in self.leases.drain() {
            waiter.deliver_result(Err(RequestError::Stopped));
        }
    }

    /// Apply runs ahead of a slow disk. After a clean stop, the data directory must still have all that the member has
    /// shown to its clients, because tools read it, and an operator may recover from it.
    fn write_remaining_entries(&mut self, commands: &Receiver<CoreCommand>) {
        self.submit_wal_jobs();
        let mut is_reported = false;
        // A thread that has panicked reports no job.
        while self.core.has_unwritten_log() && !kvorum_threads::has_failed() {
            match commands.recv_timeout(self.settings.tick) {
                Ok(CoreCommand::WalJobDone(job)) => self.on_wal_job_done(job),
                Ok(CoreCommand::DiskFailed(error)) => return self.stop_with_fatal_error(error),
                Ok(other) => other.reject_as_stopped(),
                Err(_) if std::mem::replace(&mut is_reported, true) => {}
                Err(_) => tracing::info!("the shutdown waits for a write to the WAL"),
            }
            self.submit_wal_jobs();
        }
    }

    /// Steps the state machines for the sake of the WAL alone. The clients have their errors, and the peers will see the
    /// connections close. The next start replays the entries and resumes a compaction, which may have minutes to go.
    fn submit_wal_jobs(&mut self) {
        let is_needed = |machine: &MemberComponent| {
            !matches!(
                machine,
                MemberComponent::Apply | MemberComponent::Compaction
            )
        };
        loop {
            let Some(machine) = self.core.ready_machines(self.clock.now()).find(is_needed) else {
                return;
            };
            self.core.step(machine, self.clock.now());
            while let Some(output) = self.core.take_output() {
                if let CoreOutput::Job(job) = output {
                    self.wal_threads.submit_job(job);
                }
            }
        }
    }
}
