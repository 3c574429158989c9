//! The queue of commands for the core thread.

use std::sync::{OnceLock, Weak};

use super::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use super::sync::mpsc::Sender;
use crate::commands::command::CoreCommand;
use crate::commands::turn::CommandListPool;

/// Runs commands on the calling thread.
pub(crate) trait InlineExecutor: Send + Sync {
    /// Executes a command on this thread, or returns it if it must go to the core thread.
    fn try_execute_inline(&self, command: CoreCommand) -> Option<CoreCommand>;
}

/// Accepts commands from any thread while the core thread is running.
#[derive(Default)]
pub(crate) struct CommandQueue {
    /// Set once, when the core thread starts.
    sender: OnceLock<Sender<CoreCommand>>,
    inline: OnceLock<Weak<dyn InlineExecutor>>,
    /// Number of commands queued or being executed.
    unfinished: AtomicUsize,
    is_closed: AtomicBool,
    list_pool: CommandListPool,
}

impl CommandQueue {
    /// Starts accepting commands.
    pub(crate) fn open(&self, sender: Sender<CoreCommand>, inline: Weak<dyn InlineExecutor>) {
        let is_first = self.sender.set(sender).is_ok() && self.inline.set(inline).is_ok();
        assert!(is_first, "the command queue must be opened only once");
    }

    /// Rejects all further commands because the core thread is stopping.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    /// Whether the core thread is stopping or has stopped.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Queues a command, or rejects it if the core thread is not running.
    pub(crate) fn send(&self, command: CoreCommand) {
        let Some(sender) = self.sender.get().filter(|_| !self.is_closed()) else {
            return command.reject_as_stopped();
        };
        // The command is counted before it is sent, so that the queue never looks idle while it holds one.
        self.unfinished.fetch_add(1, Ordering::AcqRel);
        if let Err(refused) = sender.send(command) {
            refused.0.reject_as_stopped();
        }
    }

    /// Executes a small command on this thread if the core thread is idle, and otherwise queues it.
    pub(crate) fn execute_or_send(&self, command: CoreCommand) {
        // A busy queue may hold an earlier command of this sender, which must not be overtaken.
        let is_eligible = self.is_idle() && !self.is_closed();
        let inline = self.inline.get().filter(|_| is_eligible);
        let unexecuted = match inline.and_then(Weak::upgrade) {
            Some(inline) => inline.try_execute_inline(command),
            None => Some(command),
        };
        if let Some(command) = unexecuted {
            self.send(command);
        }
    }

    /// Whether the core thread has executed every queued command.
    pub(crate) fn is_idle(&self) -> bool {
        self.unfinished.load(Ordering::Acquire) == 0
    }

    /// Records that the core thread has executed `count` commands.
    pub(crate) fn mark_finished(&self, count: usize) {
        let unfinished = self.unfinished.fetch_sub(count, Ordering::AcqRel);
        assert!(
            unfinished >= count,
            "the core thread has executed more commands than were queued"
        );
    }

    /// Reusable lists for the commands of a connection's turn.
    pub(crate) fn list_pool(&self) -> &CommandListPool {
        &self.list_pool
    }
}
