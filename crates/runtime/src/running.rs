//! Starts and stops a member's threads.

mod first_start;
mod histories;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::thread::JoinHandle;
use std::time::Duration;

use kvorum_auth::Authenticator;
use kvorum_member::apply;
use kvorum_mvcc::watch;
use kvorum_proto::ids::MemberId;
use tokio::sync::oneshot;

use super::command_queue::CommandQueue;
use super::core_thread::{CoreThread, Settings, StopReason};
use super::disk::DiskThreads;
use super::door::Door;
use super::peer_port::PeerPort;
use super::receive::Receiver;
use super::request_ids::RequestIds;
use super::scrub::Scrubber;
use super::state_disk::StateThreads;
use super::{Clock, Member, MemberSettings, PublishedState, watch_thread};
use crate::bootstrap::Booted;
use crate::peer::{Dialer, Links, Local};
use kvorum_metrics::Metrics;
use kvorum_transport::HttpHandler;

/// The request id generator for this run. Created before the state machines, which need its first id.
pub struct Requests(RequestIds);

impl Requests {
    /// Seeds the generator from the member id and the current time.
    #[must_use]
    pub fn new(member: MemberId) -> Self {
        Self(RequestIds::new(member))
    }

    /// The first id of the run.
    #[must_use]
    pub fn first(&self) -> kvorum_proto::ids::RequestId {
        self.0.first()
    }
}

/// Settings and shared services needed to start a member.
pub struct Start {
    /// Core thread settings.
    pub settings: Settings,
    /// Watch hub settings.
    pub watch: watch::Config,
    /// Request and membership settings.
    pub member: MemberSettings,
    /// Identifies callers.
    pub authenticator: Arc<Authenticator>,
    /// Peer link settings.
    pub peers: PeerSettings,
    /// Interval between scrubs of the checkpoint files. Zero disables scrubbing.
    pub scrub_pause: Duration,
    /// The process's metrics.
    pub metrics: Arc<Metrics>,
}

/// Settings for the links to peers.
pub struct PeerSettings {
    /// This member's advertised peer URLs.
    pub urls: Vec<String>,
    /// Where snapshots are received.
    pub state_directory: PathBuf,
    /// Opens connections to peers.
    pub dialer: Dialer,
    /// `--raft-read-timeout`.
    pub read_timeout: Duration,
    /// Runs the links' tasks.
    pub runtime: tokio::runtime::Handle,
}

/// A started member and its threads.
pub struct Running {
    /// The handle for the services.
    pub member: Member,
    links: Links,
    ended: oneshot::Receiver<StopReason>,
    threads: Vec<JoinHandle<()>>,
}

impl Running {
    /// Starts the member's threads.
    ///
    /// # Errors
    ///
    /// If a thread cannot be spawned.
    pub fn start(bootstrapped: Booted, request_ids: Requests, options: Start) -> io::Result<Self> {
        let Booted {
            mut core,
            identity,
            introduced: initial_peers,
            first_start,
            executor,
            background,
            state,
        } = bootstrapped;
        let must_compare_histories = core.await_histories();
        let clock = Clock::start();
        let queue = Arc::new(CommandQueue::default());
        let (watch, watchers) = watch_thread::door();
        let view = core.apply().read_view();
        let revision = view.keys.current_revision();
        let watch_thread = watchers.start(options.watch, &view, clock, Arc::clone(&options.metrics))?;
        let wal_threads = DiskThreads::start(executor, background, &queue, &options.metrics)?;
        let receiving = state.clone();
        let latency = wal_threads.load().latency().clone();
        let state = StateThreads::start(state, wal_threads.load(), &queue, &options.metrics)?;
        let local = apply::Local {
            member: identity.member,
            first_request: request_ids.first(),
        };
        let published =
            PublishedState::new(identity, view, watch, options.authenticator, options.metrics);
        let published = Arc::new(published);
        let runtime = options.peers.runtime;
        let workers = runtime.metrics().num_workers();
        let driver = Arc::new(Door::new(Arc::clone(&queue), workers));
        let member = Member::new(
            Arc::clone(&published),
            Arc::clone(&queue),
            Arc::clone(&driver),
            request_ids.0,
            options.member,
        );
        if options.scrub_pause > Duration::ZERO {
            let scrubber = Scrubber {
                member: member.clone(),
                directory: options.peers.state_directory.clone(),
                latency: latency.clone(),
                pause: options.scrub_pause,
            };
            scrubber.start()?;
        }
        let installer = Receiver {
            member: member.clone(),
            local,
            executor: receiving,
            directory: options.peers.state_directory,
        };
        let local = Local {
            published: Arc::clone(&published),
            queue: Arc::clone(&queue),
            identity,
            peer_urls: options.peers.urls,
            dialer: options.peers.dialer,
            read_timeout: options.peers.read_timeout,
            snapshots: Some(Arc::new(installer)),
            latency,
            runtime: runtime.clone(),
        };
        let links = Links::start(local, initial_peers);
        member.set_links(links.clone());
        let (sender, commands) = channel();
        queue.open(sender);
        let (stop_sender, stop_reason) = oneshot::channel();
        let thread = CoreThread::new(
            core,
            (published, queue),
            links.clone(),
            clock,
            options.settings,
            (wal_threads, state),
        );
        let core_thread = std::thread::Builder::new()
            .name("core".to_owned())
            .spawn(move || {
                let reason = driver.run(thread, &commands);
                let _ = stop_sender.send(reason);
            })?;
        if let Some(own) = first_start {
            runtime.spawn(first_start::ask_peers(member.clone(), own, revision));
        }
        if must_compare_histories {
            runtime.spawn(histories::compare(member.clone()));
        }
        Ok(Self {
            member,
            links,
            ended: stop_reason,
            threads: vec![core_thread, watch_thread],
        })
    }

    /// Waits until the core thread stops.
    pub async fn ended(&mut self) -> StopReason {
        let lost = || StopReason::Broken("the core thread exited unexpectedly".to_owned());
        (&mut self.ended).await.unwrap_or_else(|_| lost())
    }

    /// Creates the peer port's handler. `common` handles the paths shared with the client port.
    pub fn peer_port(&self, common: Arc<dyn HttpHandler>) -> PeerPort {
        PeerPort::new(self.member.clone(), self.links.clone(), common)
    }

    /// Closes all connections to peers.
    pub fn close_links(&self) {
        self.links.stop();
    }

    /// Stops the member and waits for its threads.
    pub fn stop(self) {
        self.member.stop();
        self.close_links();
        for thread in self.threads {
            // The panic hook has already logged any panic.
            let _ = thread.join();
        }
    }
}
