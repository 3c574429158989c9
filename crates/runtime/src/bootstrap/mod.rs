//! Builds a member's state machines by founding a cluster, joining one, or restarting from the WAL.
//!
//! As in etcd, an existing WAL overrides all bootstrap flags. An etcd data directory is taken over in place
//! ([`official`]). A directory in an unknown format is rejected.

mod directory_check;
mod discovery;
mod discovery_v2;
mod member_lists;
mod new_member;
mod peer_urls;
mod proxied_peers;
mod recovery;
mod repair;
mod restart;
mod settings;
mod settings_conflict;
mod wal_lock;

use std::collections::BTreeMap;
use std::sync::Arc;

use kvorum_member::apply::{Apply, LocalIdentity};
use kvorum_member::checkpoint::{self, OpenError};
use kvorum_member::cluster::{ClusterMember, SettingsRefusal};
use kvorum_member::consensus::{InitialMember, RaftRestoreError};
use kvorum_member::core::Core;
use kvorum_member::history::{HistoryError, HistoryFiles, HistoryRecord, HistoryStamp};
use kvorum_member::official::{self, ConversionError};
use kvorum_member::rescue::ForceNewClusterError;
use kvorum_metrics::Metrics;
use kvorum_proto::ids::{MemberId, RequestId};
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::vfs::OsVfs;
use kvorum_storage::wal::{self, BackgroundExecutor, WalError, WalExecutor, WalMetadata};
use kvorum_transport::{HttpHandler, TransportServer};
use tokio::runtime::Handle;
use tracing::{info, warn};

pub use crate::disk::data_directory::DirectoryProblem;
pub use directory_check::{DirectoryReport, check_data_directory, describe_directory_failure};
pub use discovery::{DiscoveryError, DiscoveryServiceError};
pub(crate) use member_lists::{fetch_member_lists, find_by_id_or_url};
pub(crate) use new_member::check_version_compatibility;
use new_member::{BootstrapMode, BootstrapPlan};
pub use new_member::{NewMemberError, founding_members};
pub(crate) use peer_urls::own_peer_urls;
pub use peer_urls::{configured_peer_urls, founder_urls, with_srv_members};
pub use proxied_peers::proxied_peers_warning;
pub(crate) use recovery::refuse_recovery_during_admission;
pub use recovery::{RecoveryFailure, RecoveryReport, check_data_for_recovery, plan_recovery};
pub use repair::RepairFailure;
pub(crate) use settings::admission_files;
pub use settings::{checkpoint_policy, election_timeout, request_timeout};
use settings::{consensus_config, new_lease_deadlines, wal_options};

use crate::MemberIdentity;
use crate::disk::data_directory::{DataDirectory, has_official_backend};
use crate::peer::Dialer;
use kvorum_config::{BootstrapError, Config};

/// Reasons a member cannot start.
#[derive(Debug, thiserror::Error)]
pub enum MemberStartError {
    /// The bootstrap flags are invalid.
    #[error(transparent)]
    Flags(#[from] BootstrapError),
    /// Member discovery failed.
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    /// The member cannot found or join the cluster.
    #[error(transparent)]
    NewMember(#[from] NewMemberError),
    /// The files of an admission cannot be read, written or moved.
    #[error("cannot prepare {directory} for joining the cluster")]
    AdmissionFiles {
        /// Path of the `member` directory.
        directory: String,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The settings contradict the data directory in a dangerous way.
    #[error(transparent)]
    Settings(#[from] SettingsRefusal),
    /// The history cannot be read or saved, or the WAL has another than the state.
    #[error(transparent)]
    History(#[from] HistoryError),
    /// The WAL cannot be opened or created.
    #[error(transparent)]
    Log(#[from] WalError),
    /// The WAL's contents are inconsistent.
    #[error(transparent)]
    Restore(#[from] RaftRestoreError),
    /// Takeover of an etcd data directory failed.
    #[error("cannot take over etcd's data directory and convert it to Kvorum's format")]
    Official(#[from] ConversionError),
    /// An etcd data directory has a backend but no WAL.
    #[error(
        "{directory} holds an etcd database (member/snap/db) but no write-ahead log; nothing was \
         changed; use `etcdutl snapshot restore --skip-hash-check` on that file"
    )]
    OfficialWithoutLog {
        /// Path of the etcd data directory.
        directory: String,
    },
    /// Only the marker is left of a member, as after "restoring" a copy of `member/snap/db`.
    #[error(
        "{directory} has no WAL and no data: its member/snap/db is only the marker of --kvorum-db-marker, and no \
         backup; restore a snapshot, or delete that file to start empty"
    )]
    MarkerWithoutLog {
        /// Path of the data directory.
        directory: String,
    },
    /// An earlier process found this member running elsewhere.
    #[error(
        "this data directory is a copy: its member was found running elsewhere; if this host is a clone, empty the \
         directory; to recover a lost cluster from it, first delete member/state/is-a-copy"
    )]
    KnownCopy,
    /// The data directory has our state but no WAL.
    #[error(
        "{directory} holds a member's data (member/state), but {wal} has no write-ahead log; nothing \
         was changed; check --wal-dir, and that its volume is mounted; after a restore without that flag, move the \
         files in member/wal there; if the log is lost, empty the data directory and replace the member"
    )]
    StateWithoutLog {
        /// Path of the data directory.
        directory: String,
        /// Path of the WAL directory.
        wal: String,
    },
    /// `member/snap` cannot be prepared.
    #[error(transparent)]
    SnapDirectory(ConversionError),
    /// The member's checkpoint cannot be opened.
    #[error(transparent)]
    State(#[from] OpenError),
    /// The checkpoint cannot be opened, and no peer has replaced it.
    #[error("{damage}; cannot repair it from a peer")]
    Unrepaired {
        /// Why it cannot be opened.
        damage: String,
        /// Why it was not repaired.
        source: Box<RepairFailure>,
    },
    /// The repair of a recorded defect failed.
    #[error("cannot repair member/state from a peer")]
    Repair(#[from] RepairFailure),
    /// `--kvorum-recover` failed.
    #[error("cannot recover the cluster from this member")]
    Recovery(#[from] RecoveryFailure),
    /// `--force-new-cluster` failed.
    #[error(transparent)]
    Rescue(#[from] ForceNewClusterError),
    /// Another thread of the member has failed, and has the cause.
    #[error("the start was interrupted")]
    Interrupted,
}

/// The surroundings of a member that is starting.
pub struct StartContext<'a> {
    /// The runtime of the peer links.
    pub runtime: &'a Handle,
    /// Opens connections to peers.
    pub dialer: &'a Dialer,
    /// The member's metrics.
    pub metrics: &'a Metrics,
    /// Serves the peer ports with this handler, until the returned server is shut down.
    pub serve_peer_ports: &'a dyn Fn(Arc<dyn HttpHandler>) -> TransportServer,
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
}

/// A member's state machines and disk executors, ready to run.
pub struct BootstrappedMember {
    /// The member's state machines, restored or newly created.
    pub core: Core,
    /// Cluster and member ids.
    pub identity: MemberIdentity,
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
    pub state: checkpoint::StateJobExecutor<OsVfs>,
    /// The locked directories.
    pub files: HistoryFiles<OsVfs>,
}

/// Whether the member already has a WAL.
///
/// # Errors
///
/// When the directory cannot be read.
pub fn is_initialized(files: &HistoryFiles<OsVfs>) -> Result<bool, MemberStartError> {
    Ok(wal::exists(&files.vfs, &files.wal)?)
}

/// Opens or creates the WAL and builds the state machines. `first_request` maps the member id to this run's
/// first request id.
///
/// # Errors
///
/// See [`MemberStartError`].
pub fn bootstrap_member(
    config: &Config,
    directory: &DataDirectory,
    context: &StartContext<'_>,
    first_request: impl FnMut(MemberId) -> RequestId,
) -> Result<BootstrappedMember, MemberStartError> {
    let files = directory.files();
    official::clean_up_interrupted_conversion(&files.vfs, &files.member)?;
    if is_initialized(files)? {
        restart::restart_from_wal(config, directory, context, first_request)
    } else {
        check_no_data_without_wal(config, files)?;
        bootstrap_new_member(config, directory, context, first_request)
    }
}

/// A new member would serve an empty store next to the old data, and later overwrite it.
fn check_no_data_without_wal(
    config: &Config,
    files: &HistoryFiles<OsVfs>,
) -> Result<(), MemberStartError> {
    let directory = config.data_dir.display().to_string();
    if official::has_own_state(&files.vfs, &files.member)? {
        let wal = config.wal_directory().display().to_string();
        Err(MemberStartError::StateWithoutLog { directory, wal })
    } else if has_official_backend(files) {
        Err(MemberStartError::OfficialWithoutLog { directory })
    } else if official::has_marker(&files.vfs, &files.member)? {
        Err(MemberStartError::MarkerWithoutLog { directory })
    } else {
        Ok(())
    }
}

/// A member has to start on a full disk, so that it can free space. The next start prepares `member/snap`.
fn tolerate_full_disk<T: Default>(
    prepared: Result<T, ConversionError>,
) -> Result<T, MemberStartError> {
    match prepared {
        Err(error) if error.is_disk_full() => {
            warn!(
                %error,
                "the disk is too full to prepare member/snap; do not start etcd on this data directory"
            );
            Ok(T::default())
        }
        prepared => prepared.map_err(MemberStartError::SnapDirectory),
    }
}

fn bootstrap_new_member(
    config: &Config,
    directory: &DataDirectory,
    context: &StartContext<'_>,
    first_request: impl FnOnce(MemberId) -> RequestId,
) -> Result<BootstrappedMember, MemberStartError> {
    let plan = new_member::plan_bootstrap(config, directory.files(), context.dialer);
    let plan = context.wait_for(plan)??;
    create_member(config, directory, &plan, first_request)
}

/// Creates the WAL and the state machines of a member that the leader has just added to `members`.
pub(crate) fn bootstrap_admitted_member(
    config: &Config,
    directory: &DataDirectory,
    identity: MemberIdentity,
    members: Vec<ClusterMember>,
    first_request: impl FnOnce(MemberId) -> RequestId,
) -> Result<BootstrappedMember, MemberStartError> {
    let mode = BootstrapMode::JoinExisting(members);
    create_member(
        config,
        directory,
        &BootstrapPlan { identity, mode },
        first_request,
    )
}

fn create_member(
    config: &Config,
    directory: &DataDirectory,
    plan: &BootstrapPlan,
    first_request: impl FnOnce(MemberId) -> RequestId,
) -> Result<BootstrappedMember, MemberStartError> {
    let identity = plan.identity;
    info!(
        cluster_id = %identity.cluster,
        local_member_id = %identity.member,
        "starting local member"
    );
    let metadata = WalMetadata {
        node: identity.member,
        cluster: identity.cluster,
    };
    let HistoryFiles { vfs, member, wal } = directory.files();
    let opened = wal::create(vfs, wal, metadata, wal_options(config))?;
    // Not before the WAL exists: etcd could still found a member here, and the guard would block its next start.
    let guarded = official::write_guard(vfs, member)
        .and_then(|()| official::set_marker(vfs, member, config.kvorum_db_marker));
    tolerate_full_disk(guarded)?;
    let apply = Apply::new(LocalIdentity {
        member: identity.member,
        first_request: first_request(identity.member),
    });
    let mut core = build_initial_core(config, directory, plan, opened.log, apply)?;
    Ok(BootstrappedMember {
        first_start: require_peer_confirmation_on_first_start(config, identity, &mut core),
        core,
        identity,
        initial_peers: plan.initial_peers(),
        requires_all_founders: settings::requires_all_founders(config),
        executor: opened.executor,
        background: opened.background,
        state: state_executor(directory),
        files: directory.files().clone(),
    })
}

fn require_peer_confirmation_on_first_start(
    config: &Config,
    identity: MemberIdentity,
    core: &mut Core,
) -> Option<ClusterMember> {
    let urls = config.initial_advertise_peer_urls.iter();
    let urls: Vec<String> = urls.map(ToString::to_string).collect();
    core.require_peer_records(&config.name, &urls).then(|| {
        let mut member = ClusterMember::new(identity.member, urls, false);
        member.name.clone_from(&config.name);
        member
    })
}

/// Builds the state machines for a member with an empty WAL.
fn build_initial_core(
    config: &Config,
    directory: &DataDirectory,
    plan: &BootstrapPlan,
    log: wal::WriteAheadLog,
    apply: Apply,
) -> Result<Core, MemberStartError> {
    let settings = consensus_config(config, plan.identity.member);
    let (mut core, stamp) = match &plan.mode {
        BootstrapMode::NewCluster(members) => {
            let initial = members.iter().map(|member| InitialMember {
                id: member.id(),
                context: member.to_json().into(),
            });
            let initial: Vec<_> = initial.collect();
            let core =
                Core::bootstrap(settings, &initial, log, apply, new_lease_deadlines(config))?;
            (core, official::founding_stamp())
        }
        BootstrapMode::JoinExisting(_) => {
            let core = Core::join(settings, log, apply, new_lease_deadlines(config))?;
            (core, HistoryStamp::Unnamed)
        }
    };
    let owner = WalMetadata {
        node: plan.identity.member,
        cluster: plan.identity.cluster,
    };
    let history = HistoryRecord::new(owner, stamp);
    directory.files().save_if_changed(&history)?;
    core.set_history(history);
    Ok(core)
}

fn state_executor(directory: &DataDirectory) -> checkpoint::StateJobExecutor<OsVfs> {
    checkpoint::StateJobExecutor::new(checkpoint_directory(directory))
        .with_history(directory.files().clone())
}

fn checkpoint_directory(directory: &DataDirectory) -> CheckpointDir<OsVfs> {
    CheckpointDir::new(directory.files().vfs.clone(), directory.state_path())
}
