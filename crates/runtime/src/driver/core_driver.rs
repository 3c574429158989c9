//! Access to the state machines: through the queue of the core thread, or directly for short work.
//!
//! A connection, peer reader or WAL thread that finds the queue idle and the lock free may drive the state
//! machines itself; [`choose_driver`] decides. It then also writes the resulting messages to the peers' sockets.
//! Commands that arrive meanwhile are queued, and the core thread takes them as one batch. Only the core thread
//! waits for the lock.
//!
//! # Invariants
//!
//! - A connection's commands run in order: none overtakes a command that is queued or in progress.
//! - A connection that stops the state machines or gives them an earlier deadline wakes the core thread.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::choice::{Driver, choose_driver};
use crate::commands::command::CoreCommand;
use crate::commands::command_queue::{CommandQueue, InlineExecutor};
use crate::driver::core_thread::{CoreThread, StopReason};

/// The state machines and the queue of the core thread.
pub(crate) struct SharedCoreDriver {
    queue: Arc<CommandQueue>,
    /// `None` before the core thread starts and after it stops.
    core: Mutex<Option<CoreThread>>,
    workers: usize,
}

impl SharedCoreDriver {
    /// `workers` is the number of runtime worker threads.
    pub(crate) fn new(queue: Arc<CommandQueue>, workers: usize) -> Self {
        Self {
            queue,
            core: Mutex::new(None),
            workers,
        }
    }

    fn lock_core(&self) -> MutexGuard<'_, Option<CoreThread>> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Drives the state machines until the member stops.
    pub(crate) fn run_core_thread_loop(
        &self,
        core: CoreThread,
        commands: &Receiver<CoreCommand>,
    ) -> StopReason {
        let mut sleep = self.lock_core().insert(core).run_first_iteration();
        while let Some(timeout) = sleep {
            let first = match commands.recv_timeout(timeout) {
                Ok(command) => Some(command),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => break,
            };
            let mut guard = self.lock_core();
            let Some(core) = guard.as_mut() else { break };
            let taken = core.process_queued_commands(first, commands);
            self.queue.mark_finished(taken);
            sleep = core.schedule_next_wakeup();
        }
        let core = self.lock_core().take();
        core.map_or(StopReason::Requested, |core| core.shut_down(commands))
    }
}

impl InlineExecutor for SharedCoreDriver {
    fn try_execute_inline(&self, command: CoreCommand) -> Option<CoreCommand> {
        let work = command.work();
        // A poisoned lock means a panic, which ends the process.
        let Ok(mut guard) = self.core.try_lock() else {
            return Some(command);
        };
        let core = guard
            .as_mut()
            .filter(|core| choose_driver(work, core.load(self.workers)) == Driver::Sender);
        let Some(core) = core.filter(|_| self.queue.is_idle()) else {
            return Some(command);
        };
        let (needs_wakeup, outputs) = core.process_command_inline(command);
        drop(guard);
        if needs_wakeup {
            self.queue.send(CoreCommand::Wake);
        }
        outputs.dispatch();
        None
    }
}
