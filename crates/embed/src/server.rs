//! The handle of a running member.

use std::sync::mpsc;
use std::thread;

use anyhow::Context as _;
use kvorum_config::Config;
use kvorum_member::cluster::Version;
use kvorum_runtime::StopReason;
use tempfile::TempDir;
use tokio::sync::watch;

use crate::error::Error;
use crate::serving::{self, Host, OpenedMember, Order, Owner, Stage};

/// As large as that of a main thread, since this one converts and restores the data.
const STACK_BYTES: usize = 8 << 20;

/// A running member. Dropping it is like calling [`shutdown`](Self::shutdown).
#[must_use = "the member stops when this is dropped"]
pub struct Server {
    opened: OpenedMember,
    order: watch::Sender<Order>,
    stage: watch::Receiver<Stage>,
    thread: Option<thread::JoinHandle<()>>,
    pub(crate) temporary_directory: Option<TempDir>,
}

impl Server {
    /// The advertised client URLs.
    #[must_use]
    pub fn client_urls(&self) -> &[String] {
        &self.opened.client_urls
    }

    /// The advertised peer URLs.
    #[must_use]
    pub fn peer_urls(&self) -> &[String] {
        &self.opened.peer_urls
    }

    /// Waits until the member has joined a quorum and serves clients.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub async fn ready(&self) -> Result<(), Error> {
        self.wait_for(|stage| !matches!(stage, Stage::Joining))
            .await;
        self.stop_reason()
            .map_or(Ok(()), |reason| Err(Error::Stopped(reason)))
    }

    /// Waits until the member has stopped and closed its ports, and returns why.
    pub async fn stopped(&self) -> StopReason {
        self.wait_for(|stage| matches!(stage, Stage::Stopped { .. }))
            .await;
        self.stop_reason().expect("the member has stopped")
    }

    /// Begins a [`shutdown`](Self::shutdown) without blocking.
    pub fn stop(&self) {
        self.order.send_replace(Order::Stop);
    }

    /// Hands over the leadership, gives open calls 500 ms, and stops the member. Blocks until all its threads have
    /// ended and the data directory is unlocked. Returns why it stopped, which may be an earlier failure.
    pub fn shutdown(mut self) -> StopReason {
        self.stop_and_join();
        self.stop_reason().expect("the member has stopped")
    }

    async fn wait_for(&self, condition: fn(&Stage) -> bool) {
        // The last stage meets every condition, and is sent even after a panic.
        let _ = self.stage.clone().wait_for(condition).await;
    }

    fn stop_reason(&self) -> Option<StopReason> {
        match &*self.stage.borrow() {
            Stage::Stopped { reason, .. } => Some(reason.clone()),
            Stage::Joining | Stage::Ready | Stage::Admitted => None,
        }
    }

    fn stop_and_join(&mut self) {
        self.stop();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop_and_join();
    }
}

impl std::fmt::Debug for Server {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Server")
            .field("client_urls", &self.client_urls())
            .finish_non_exhaustive()
    }
}

/// A member that has its data and ports, but accepts no connections yet.
pub struct Opened(Server);

impl Opened {
    /// Binds the ports and loads or creates the data.
    ///
    /// # Errors
    /// The member cannot start. It has then released everything.
    pub fn new(config: Config, host: Host) -> anyhow::Result<Self> {
        let (order, orders) = watch::channel(Order::Wait);
        let (stages, stage) = watch::channel(Stage::Joining);
        let (opened, result) = mpsc::channel();
        let owner = Owner {
            host,
            opened,
            orders,
            stages,
        };
        let thread = thread::Builder::new()
            .name("member".to_owned())
            .stack_size(STACK_BYTES)
            .spawn(move || serving::run_member(config, &owner))
            .context("cannot start a thread")?;
        match result.recv()? {
            Ok(opened) => Ok(Self(Server {
                opened,
                order,
                stage,
                thread: Some(thread),
                temporary_directory: None,
            })),
            Err(error) => {
                let _ = thread.join();
                Err(error)
            }
        }
    }

    /// Starts accepting connections.
    pub fn serve(self) -> Server {
        self.0.order.send_replace(Order::Serve);
        self.0
    }
}

/// Waits until the member is ready and has any vote that it has applied for. Returns false if it stops first.
pub async fn wait_until_admitted(server: &Server) -> bool {
    let is_over = |stage: &Stage| !matches!(stage, Stage::Joining | Stage::Ready);
    server.wait_for(is_over).await;
    server.stop_reason().is_none()
}

/// The older version that is to run next, if the server was shut down during a downgrade.
#[must_use]
pub fn downgrade_target(server: &Server) -> Option<Version> {
    match *server.stage.borrow() {
        Stage::Stopped { downgrade, .. } => downgrade,
        Stage::Joining | Stage::Ready | Stage::Admitted => None,
    }
}

#[cfg(test)]
mod tests;
