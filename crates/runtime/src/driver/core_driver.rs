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
use std::sync::{Arc, Mutex, MutexGuard};

use kvorum_member::backend::BackendExport;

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

    /// Returns `None` after a panic, which may have left the state machines or their surroundings half updated.
    fn lock_core(&self) -> Option<MutexGuard<'_, Option<CoreThread>>> {
        self.core
            .lock()
            .ok()
            .filter(|_| !kvorum_threads::has_failed())
    }

    /// The applied state that a failure of another thread has left behind. `None` after a stop, or a panic in the core.
    pub(crate) fn state_after_failure(&self) -> Option<BackendExport> {
        let guard = self.core.lock().ok()?;
        Some(guard.as_ref()?.applied_state().into())
    }

    /// Drives the state machines until the member stops.
    pub(crate) fn run_core_thread_loop(
        &self,
        core: CoreThread,
        commands: &Receiver<CoreCommand>,
    ) -> StopReason {
        let mut sleep = self
            .lock_core()
            .and_then(|mut guard| guard.insert(core).run_first_iteration());
        while let Some(timeout) = sleep {
            kvorum_threads::free_memory::release_if_due();
            let first = match commands.recv_timeout(timeout) {
                Ok(command) => Some(command),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => break,
            };
            let Some(mut guard) = self.lock_core() else {
                break;
            };
            let Some(core) = guard.as_mut() else { break };
            let taken = core.process_queued_commands(first, commands);
            self.queue.mark_finished(taken);
            sleep = core.schedule_next_wakeup();
        }
        let Some(core) = self.lock_core().and_then(|mut guard| guard.take()) else {
            return StopReason::Fatal("a thread of the member panicked".to_owned());
        };
        core.shut_down(commands)
    }
}

impl InlineExecutor for SharedCoreDriver {
    fn try_execute_inline(&self, command: CoreCommand) -> Option<CoreCommand> {
        let work = command.work();
        let guard = self.core.try_lock().ok();
        let Some(mut guard) = guard.filter(|_| !kvorum_threads::has_failed()) else {
            return Some(command);
        };
        let core = guard
            .as_mut()
            .filter(|core| choose_driver(work, core.load(self.workers)) == Driver::Sender);
        // The queue is checked again under the lock, because a command may have been queued since the caller looked.
        let Some(core) = core.filter(|_| self.queue.is_idle()) else {
            return Some(command);
        };
        let (needs_wakeup, messages) = core.process_command_inline(command);
        // A flush must hold no locks, and other threads should not wait while this one writes to sockets.
        drop(guard);
        if needs_wakeup {
            self.queue.send(CoreCommand::Wake);
        }
        messages.into_iter().for_each(|message| message.flush());
        None
    }
}
