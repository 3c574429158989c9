//! Spawns tasks without compiling tokio's task code again for each of them.

use std::pin::Pin;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// A tokio runtime handle that boxes its tasks.
///
/// In a debug build, each type of future passed to tokio instantiates about 500 functions, which slow down every
/// rebuild and link. Boxed futures share one set.
#[derive(Clone, Debug)]
pub struct TaskSpawner(pub Handle);

impl TaskSpawner {
    /// Returns a spawner for the runtime that the caller runs on.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    #[must_use]
    pub fn current() -> Self {
        Self(Handle::current())
    }

    /// Runs `task` in the background.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.spawn_boxed(Box::pin(task))
    }

    fn spawn_boxed(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) -> JoinHandle<()> {
        self.0.spawn(task)
    }
}
