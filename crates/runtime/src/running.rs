//! Starts and stops a member's threads.

mod first_start;
mod histories;

use std::io;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

use kvorum_auth::Authenticator;
use kvorum_insight::Insight;
use kvorum_member::apply;
use kvorum_member::backend::BackendExport;
use kvorum_member::history::HistoryFiles;
use kvorum_mvcc::watch;
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::vfs::OsVfs;
use kvorum_threads::JoinHandle;
use tokio::sync::{mpsc, oneshot};

use super::peer_port::PeerPortHandler;
use super::{MemberHandle, MemberSettings, MonotonicClock, PublishedState, watch_thread};
use crate::bootstrap::BootstrappedMember;
use crate::cluster::keep_alives;
use crate::commands::command_queue::CommandQueue;
use crate::disk::checkpoint_threads::CheckpointThreads;
use crate::disk::file_check::FileCheck;
use crate::disk::scrub::Scrubber;
use crate::disk::wal_threads::WalThreads;
use crate::driver::core_driver::SharedCoreDriver;
use crate::driver::core_thread::{CoreSettings, CoreThread, EntrySink, StopReason};
use crate::memory::MemoryGate;
use crate::peer::{Dialer, LocalMemberContext, PeerLinks, SnapshotInstaller};
use kvorum_metrics::Metrics;
use kvorum_transport::PageHandler;

/// Settings and shared services needed to start a member.
pub struct MemberStartOptions {
    /// Core thread settings.
    pub settings: CoreSettings,
    /// Watch hub settings.
    pub watch: watch::WatchHubConfig,
    /// Request and membership settings.
    pub member: MemberSettings,
    /// Maps callers' credentials to users.
    pub authenticator: Arc<Authenticator>,
    /// Records how the member is used.
    pub insight: Arc<Insight>,
    /// Peer link settings.
    pub peers: PeerSettings,
    /// Interval between scrubs of the checkpoint files. Zero disables scrubbing.
    pub scrub_pause: Duration,
    /// Where applied entries go for continuous backup.
    pub entry_sink: Option<EntrySink>,
    /// The number of threads that serve clients.
    pub workers: usize,
    /// The member's metrics.
    pub metrics: Arc<Metrics>,
}

/// Settings for the links to peers.
pub struct PeerSettings {
    /// This member's advertised peer URLs.
    pub urls: Vec<String>,
    /// Opens connections to peers.
    pub dialer: Dialer,
    /// Read timeout of peer connections (`--raft-read-timeout`).
    pub read_timeout: Duration,
    /// Maximum bytes of appends queued per peer.
    pub outbox_bytes_max: usize,
    /// The runtime for the tasks of the peer links.
    pub runtime: tokio::runtime::Handle,
}

/// A started member and its threads. Dropping it stops the core thread.
pub struct RunningMember {
    /// The handle through which services access the member.
    pub member: MemberHandle,
    /// The locked directories.
    pub files: HistoryFiles<OsVfs>,
    links: PeerLinks,
    driver: Arc<SharedCoreDriver>,
    /// Closed when the core thread ends.
    core_ended: oneshot::Sender<()>,
    core_thread: Option<JoinHandle<StopReason>>,
}

impl RunningMember {
    /// Starts the member's threads.
    ///
    /// # Errors
    ///
    /// If a thread cannot be spawned.
    pub fn start(
        bootstrapped: BootstrappedMember,
        options: MemberStartOptions,
    ) -> io::Result<Self> {
        let BootstrappedMember {
            mut core,
            identity,
            initial_peers,
            first_start,
            requires_all_founders,
            executor,
            background,
            state,
            files,
            request_ids,
            ..
        } = bootstrapped;
        let state_path = files.member.join("state");
        let must_compare_histories = core.require_history_check();
        let (run_bytes, run_records) = options.member.memory.run_limits();
        core.set_flush_threshold_bytes(run_bytes);
        core.set_flush_threshold_records(run_records);
        core.set_apply_slice_cost(options.member.memory.apply_slice_cost());
        let clock = MonotonicClock::start();
        let queue = Arc::new(CommandQueue::default());
        let (watch, watchers) = watch_thread::create_watch_channel();
        let view = core.applied_state().read_view();
        let revision = view.keys.current_revision();
        let memory = MemoryGate::new(options.member.memory, Arc::clone(&options.metrics));
        let memory_pressure = Arc::clone(memory.pressure());
        watchers.start(
            options.watch,
            &view,
            clock,
            Arc::clone(&options.metrics),
            memory.budget(),
        )?;
        let wal_threads = WalThreads::start(executor, background, &queue, &options.metrics)?;
        let receiving = state.clone();
        let latency = wal_threads.wal_load().latency().clone();
        let state =
            CheckpointThreads::start(state, wal_threads.wal_load(), &queue, &options.metrics)?;
        let local = apply::LocalIdentity {
            member: identity.member,
            first_request: request_ids.peek_next_id(),
        };
        let published = PublishedState::new(
            identity,
            (view, core.condition()),
            watch,
            options.authenticator,
            options.metrics,
            options.insight,
        );
        published.set_history(core.history());
        // This puts the first condition into the metrics.
        published.change_condition(|_| ());
        let published = Arc::new(published);
        let runtime = options.peers.runtime;
        let driver = Arc::new(SharedCoreDriver::new(Arc::clone(&queue), options.workers));
        let (renewals, queued_renewals) = mpsc::unbounded_channel();
        let member = MemberHandle::new(
            Arc::clone(&published),
            Arc::clone(&queue),
            request_ids,
            options.member,
            memory,
            renewals,
        );
        if options.scrub_pause > Duration::ZERO {
            let scrubber = Scrubber {
                member: member.clone(),
                directory: CheckpointDir::new(files.vfs.clone(), state_path.clone()),
                latency: latency.clone(),
                interval: options.scrub_pause,
                files: FileCheck::new(files.clone()),
            };
            scrubber.start()?;
        }
        let installer = SnapshotInstaller {
            published: Arc::clone(&published),
            queue: Arc::clone(&queue),
            serves_v2: member.settings().serves_v2,
            local,
            run_bytes,
            executor: receiving,
            vfs: files.vfs.clone(),
            directory: state_path,
        };
        let local = LocalMemberContext {
            published: Arc::clone(&published),
            queue: Arc::clone(&queue),
            identity,
            peer_urls: options.peers.urls,
            dialer: (options.peers.dialer.with_pool_on(runtime.clone()))
                .with_history(published.shared_history()),
            read_timeout: options.peers.read_timeout,
            outbox_bytes_max: options.peers.outbox_bytes_max,
            shortage_notices: tokio::sync::watch::Sender::new(None),
            memory: Arc::clone(&memory_pressure),
            snapshot_installer: Arc::new(installer),
            latency,
            runtime: runtime.clone(),
        };
        let links = PeerLinks::start(local, initial_peers);
        member.set_peer_links(links.clone());
        let (sender, commands) = channel();
        queue.open(sender, Arc::<SharedCoreDriver>::downgrade(&driver));
        let (core_ended, is_running) = oneshot::channel();
        let thread = CoreThread::new(
            core,
            (published, queue),
            links.clone(),
            clock,
            (options.settings, memory_pressure),
            (wal_threads, state),
            options.entry_sink,
        );
        let own_driver = Arc::clone(&driver);
        let core_thread = kvorum_threads::spawn("core", move || {
            // The receiver is dropped when this thread ends, even by a panic, which wakes
            // `wait_until_stopped`.
            let _is_running = is_running;
            own_driver.run_core_thread_loop(thread, &commands)
        })?;
        runtime.spawn(keep_alives::forward_keep_alives(
            member.clone(),
            queued_renewals,
        ));
        if let Some(own) = first_start {
            runtime.spawn(first_start::verify_first_start_with_peers(
                member.clone(),
                own,
                (revision, requires_all_founders),
            ));
        }
        if must_compare_histories {
            runtime.spawn(histories::compare_log_with_all_peers(member.clone()));
        }
        Ok(Self {
            member,
            files,
            links,
            driver,
            core_ended,
            core_thread: Some(core_thread),
        })
    }

    /// Waits until the core thread stops.
    pub async fn wait_until_stopped(&mut self) {
        self.core_ended.closed().await;
    }

    /// Creates the peer port's handler. `common` handles the paths shared with the client port.
    pub fn peer_port_handler(
        &self,
        config: &kvorum_config::Config,
        common: Arc<dyn PageHandler>,
    ) -> PeerPortHandler {
        // The start has reported a damaged file.
        let restores = self.files.load_restores().unwrap_or_default();
        PeerPortHandler::new(
            self.member.clone(),
            self.links.clone(),
            config,
            restores,
            common,
        )
    }

    /// Closes all connections to peers.
    pub fn close_links(&self) {
        self.links.stop();
    }

    /// The state with every write that the member has acknowledged, if its threads have been made to fail. They then apply
    /// nothing more.
    #[must_use]
    pub fn state_after_failure(&self) -> Option<BackendExport> {
        kvorum_threads::has_failed().then(|| self.driver.state_after_failure())?
    }

    /// Stops the core thread and waits for it. Returns why it stopped, which may be an earlier failure. The other
    /// threads then end, and their `ThreadGroup` joins them.
    pub fn stop(mut self) -> StopReason {
        let lost = || StopReason::Fatal("the core thread (raft and apply) panicked".to_owned());
        self.stop_core_thread().unwrap_or_else(lost)
    }

    fn stop_core_thread(&mut self) -> Option<StopReason> {
        let thread = self.core_thread.take()?;
        self.member.stop();
        self.close_links();
        let reason = thread.join().ok();
        // After a panic, the core thread has not done this.
        self.links.local_context().queue.close();
        self.member.watch_handle().stop();
        reason
    }
}

impl Drop for RunningMember {
    fn drop(&mut self) {
        self.stop_core_thread();
    }
}
