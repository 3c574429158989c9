//! Carries out the steps of [`kvorum_member::start`] that need peers, threads or the flags.

mod discovery;
mod discovery_v2;
mod failure;
mod member_lists;
mod neighbours;
mod new_member;
mod peer_urls;
mod proxied_peers;
mod read_data;
mod recovery;
mod repair;
mod settings;
mod volumes;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use kvorum_config::{BootstrapError, Config};
use kvorum_member::apply::LocalIdentity;
use kvorum_member::checkpoint::StateJobExecutor;
use kvorum_member::cluster::ClusterMember;
use kvorum_member::core::Core;
use kvorum_member::history::{HistoryFiles, HistoryRecord};
use kvorum_member::start::{CoreParts, Launch, Refusal, Start};
use kvorum_member::trial::TrialRecord;
use kvorum_metrics::Metrics;
use kvorum_proto::ids::MemberId;
use kvorum_storage::vfs::OsVfs;
use kvorum_storage::wal::{BackgroundExecutor, WalExecutor};
use kvorum_transport::{HttpHandler, TransportServer};
use tokio::runtime::Handle;

pub use discovery::DiscoveryError;
pub use discovery_v2::first_registered_entries;
pub use failure::{describe_directory_failure, is_about_files, is_access_error};
pub use member_lists::{ask_peers, consult_peers};
pub(crate) use member_lists::{fetch_member_lists, find_resolving};
pub(crate) use neighbours::check_applicant;
pub use neighbours::{ask_neighbours, preview_application};
pub use new_member::founding_members;
pub use peer_urls::{advertised_peer_urls, configured_peer_urls, founder_urls, with_srv_members};
pub(crate) use peer_urls::{own_peer_urls, url_texts};
pub use proxied_peers::proxied_peers_warning;
pub use read_data::read_data;
pub use recovery::{RecoveryReport, check_data_for_plan, plan_recovery, recover};
pub use repair::{can_repair, repair};
pub use settings::{begin, checkpoint_policy, election_timeout, request_timeout};
pub use volumes::find_missing_volumes;

use crate::MemberIdentity;
use crate::member::request_ids::RequestIdGenerator;
use crate::peer::Dialer;

/// Reasons a member cannot start.
#[derive(Debug, thiserror::Error)]
pub enum MemberStartError {
    /// The planner has refused, or one of its steps has failed on the disk.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The bootstrap flags are invalid.
    #[error(transparent)]
    Flags(#[from] BootstrapError),
    /// No usable SRV record was found, or this member's own peer URL does not resolve. The text is etcd's.
    #[error("error setting up initial cluster: {0}")]
    SrvLookup(String),
    /// The SRV records do not include this member.
    #[error("error setting up initial cluster: cannot find local etcd member {0:?} in SRV records")]
    NotInSrvRecords(String),
    /// Discovery through a service failed.
    #[error("failed to join discovery cluster ({0})")]
    Discovery(#[from] DiscoveryError),
    /// The cluster does not replace the member.
    #[error("this member cannot be replaced automatically, because {refusal}; {reason}")]
    NotReplaced {
        /// Why the cluster refuses.
        refusal: String,
        /// Why the member cannot start, with the manual remedy.
        reason: String,
    },
    /// An operator has removed the member.
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    /// Another thread of the member has failed, and has the cause.
    #[error("the start was interrupted")]
    Interrupted,
}

impl MemberStartError {
    /// Whether the member does not start because it has been removed from its cluster, which is no failure.
    #[must_use]
    pub fn is_removal(error: &(dyn std::error::Error + 'static)) -> bool {
        matches!(error.downcast_ref(), Some(Self::Removed))
            || matches!(error.downcast_ref(), Some(Refusal::Removed))
    }
}

/// The surroundings of a member that is starting.
pub struct StartContext<'a> {
    /// The member's flags.
    pub config: &'a Config,
    /// The runtime of the peer links.
    pub runtime: &'a Handle,
    /// Opens connections to peers.
    pub dialer: &'a Dialer,
    /// The member's metrics.
    pub metrics: &'a Arc<Metrics>,
    /// Serves the peer ports with this handler, until the returned server is shut down.
    pub serve_peer_ports: &'a dyn Fn(Arc<dyn HttpHandler>) -> TransportServer,
    /// The server that has the peer ports now.
    pub peer_server: Cell<Option<TransportServer>>,
}

impl StartContext<'_> {
    /// Waits for work that may take forever, such as for peers.
    ///
    /// # Errors
    /// The member has failed meanwhile.
    pub fn wait_for<T>(&self, work: impl Future<Output = T>) -> Result<T, MemberStartError> {
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                () = kvorum_threads::failed() => Err(MemberStartError::Interrupted),
                result = work => Ok(result),
            }
        })
    }

    /// Answers peers with `handler` from now on, so that they do not take a member that is loading its data for stopped.
    /// `None` frees the ports.
    pub fn answer_peers(&self, handler: Option<Arc<dyn HttpHandler>>) {
        if let Some(server) = self.peer_server.take() {
            self.runtime.block_on(server.shutdown());
        }
        self.peer_server.set(handler.map(self.serve_peer_ports));
    }
}

/// A member's state machines and disk executors, ready to run.
pub struct BootstrappedMember {
    /// The member's state machines, restored or newly created.
    pub core: Core,
    /// Cluster and member ids.
    pub identity: MemberIdentity,
    /// The IDs for the requests of this process.
    pub(crate) request_ids: RequestIdGenerator,
    /// The history that a recovery has just left.
    pub recovered_from: Option<HistoryRecord>,
    /// Whether this start has forced a new cluster.
    pub is_forced: bool,
    /// The record of a member on trial.
    pub trial: Option<TrialRecord>,
    /// When joining, the peers to contact until the membership is known from the log.
    pub initial_peers: BTreeMap<MemberId, Vec<String>>,
    /// This member as configured by its flags, if peers must still confirm that it has not run before. See
    /// [`Core::require_peer_records`].
    pub first_start: Option<ClusterMember>,
    /// Whether an empty member waits for all founders.
    pub requires_all_founders: bool,
    /// Runs latency-critical WAL jobs.
    pub executor: WalExecutor<OsVfs>,
    /// Runs background WAL jobs.
    pub background: BackgroundExecutor<OsVfs>,
    /// Runs checkpoint jobs.
    pub state: StateJobExecutor<OsVfs>,
    /// The locked directories.
    pub files: HistoryFiles<OsVfs>,
}

/// Carries out [`Step::Launch`](kvorum_member::start::Step::Launch).
///
/// # Errors
/// The disk has failed.
pub fn launch(
    config: &Config,
    start: Start<OsVfs>,
    launch: Launch,
) -> Result<BootstrappedMember, Refusal> {
    let (mut request_ids, recovered_from) = (None, start.recovered_from);
    let (files, is_forced) = (start.files.clone(), launch == Launch::Force);
    let state = StateJobExecutor::new(files.state_directory()).with_history(files.clone());
    let started = start.launch(launch, settings::wal_options(config), |member| CoreParts {
        raft: settings::consensus_config(config, member),
        local: LocalIdentity {
            member,
            first_request: request_ids
                .insert(RequestIdGenerator::new(member))
                .peek_next_id(),
        },
        deadlines: settings::new_lease_deadlines(config),
    })?;
    let (mut core, owner) = (started.core, started.history.owner);
    files.save_if_changed(&started.history)?;
    core.set_history(started.history, files.load_start_marks());
    let urls = advertised_peer_urls(config);
    let needs_records = core.require_peer_records(&config.name, &urls);
    let own = ClusterMember::new(owner.node, urls, false).with_name(&config.name);
    let peers = started.peers.into_iter();
    Ok(BootstrappedMember {
        core,
        identity: MemberIdentity {
            cluster: owner.cluster,
            member: owner.node,
        },
        request_ids: request_ids.expect("a launch asks for them"),
        recovered_from,
        is_forced,
        trial: None,
        initial_peers: peers.map(|it| (it.id(), it.peer_urls)).collect(),
        first_start: needs_records.then_some(own),
        requires_all_founders: settings::requires_all_founders(config),
        executor: started.executor,
        background: started.background,
        state,
        files,
    })
}
