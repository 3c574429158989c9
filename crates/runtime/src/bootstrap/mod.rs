//! Builds a member's state machines by founding a cluster, joining one, or restarting from the WAL.
//!
//! As in etcd, an existing WAL overrides all bootstrap flags. An etcd data directory is taken over in place
//! ([`official`]). A directory in an unknown format is rejected.

mod answers;
mod birth;
mod discovery;
mod discovery_v2;
mod restart;
mod settings;

use std::collections::BTreeMap;

use kvorum_member::apply::{Apply, Local};
use kvorum_member::checkpoint::{self, OpenError};
use kvorum_member::cluster::Member as ClusterMember;
use kvorum_member::consensus::{InitialMember, RestoreError};
use kvorum_member::core::Core;
use kvorum_member::official::{self, OfficialError};
use kvorum_member::rescue::RescueError;
use kvorum_proto::ids::{MemberId, RequestId};
use kvorum_storage::checkpoint::Directory;
use kvorum_storage::vfs::OsVfs;
use kvorum_storage::wal::{self, BackgroundExecutor, Executor, Metadata, WalError};
use tokio::runtime::Handle;
use tracing::info;

pub(crate) use answers::{is_started, record_of};
pub use birth::BirthError;
use birth::{Birth, Way};
pub use discovery::{DiscoveryError, ServiceError};
pub use settings::{checkpoint_policy, election_timeout, request_timeout};
use settings::{consensus_config, deadlines, options, vfs};

use crate::Identity;
use crate::data_directory::DataDirectory;
use crate::peer::Dialer;
use kvorum_config::{BootstrapError, Config};

/// Reasons a member cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The bootstrap flags are invalid.
    #[error(transparent)]
    Flags(#[from] BootstrapError),
    /// Member discovery failed.
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    /// The member cannot found or join the cluster.
    #[error(transparent)]
    Birth(#[from] BirthError),
    /// The WAL cannot be opened or created.
    #[error(transparent)]
    Log(#[from] WalError),
    /// The WAL's contents are inconsistent.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// Takeover of an etcd data directory failed.
    #[error("cannot take over the data directory of an official etcd server")]
    Official(#[from] OfficialError),
    /// An etcd data directory has a backend but no WAL.
    #[error(
        "{directory} holds the backend of an official etcd server (member/snap/db) and no write-ahead log; \
         nothing was changed; use `etcdutl snapshot restore --skip-hash-check` on that file"
    )]
    OfficialWithoutLog {
        /// The data directory.
        directory: String,
    },
    /// The checkpoint cannot be opened.
    #[error(transparent)]
    State(#[from] OpenError),
    /// `--force-new-cluster` failed.
    #[error(transparent)]
    Rescue(#[from] RescueError),
}

/// A member's state machines and disk executors, ready to run.
pub struct Booted {
    /// The state machines.
    pub core: Core,
    /// Cluster and member ids.
    pub identity: Identity,
    /// When joining, the peers to contact until the membership is known from the log.
    pub introduced: BTreeMap<MemberId, Vec<String>>,
    /// This member as configured by its flags, if peers must still confirm that it has not run before. See
    /// [`Core::await_peers`].
    pub first_start: Option<ClusterMember>,
    /// Runs latency-critical WAL jobs.
    pub executor: Executor<OsVfs>,
    /// Runs background WAL jobs.
    pub background: BackgroundExecutor<OsVfs>,
    /// Runs checkpoint jobs.
    pub state: checkpoint::Executor<OsVfs>,
}

/// Whether the member already has a WAL.
///
/// # Errors
///
/// When the directory cannot be read.
pub fn is_initialized(config: &Config) -> Result<bool, StartError> {
    Ok(wal::exists(&vfs(config), &config.wal_directory())?)
}

/// Opens or creates the WAL and builds the state machines. `first_request` maps the member id to this run's
/// first request id.
///
/// # Errors
///
/// See [`StartError`].
pub fn boot(
    config: &Config,
    directory: &DataDirectory,
    runtime: &Handle,
    dialer: &Dialer,
    first_request: impl FnOnce(MemberId) -> RequestId,
) -> Result<Booted, StartError> {
    official::settle(&vfs(config), directory.member())?;
    if is_initialized(config)? {
        restart::restart(config, directory, runtime, dialer, first_request)
    } else if directory.has_official_backend() {
        let directory = config.data_dir.display().to_string();
        Err(StartError::OfficialWithoutLog { directory })
    } else {
        found(config, directory, runtime, dialer, first_request)
    }
}

fn found(
    config: &Config,
    directory: &DataDirectory,
    runtime: &Handle,
    dialer: &Dialer,
    first_request: impl FnOnce(MemberId) -> RequestId,
) -> Result<Booted, StartError> {
    let plan = runtime.block_on(birth::find(config, dialer))?;
    let identity = plan.identity;
    info!(
        cluster_id = %identity.cluster,
        local_member_id = %identity.member,
        "starting local member"
    );
    let metadata = Metadata {
        node: identity.member,
        cluster: identity.cluster,
    };
    let opened = wal::create(
        &vfs(config),
        &config.wal_directory(),
        metadata,
        options(config),
    )?;
    let apply = Apply::new(Local {
        member: identity.member,
        first_request: first_request(identity.member),
    });
    let mut core = begin(config, &plan, opened.log, apply)?;
    Ok(Booted {
        first_start: await_peers(config, identity, &mut core),
        core,
        identity,
        introduced: plan.introduced(),
        executor: opened.executor,
        background: opened.background,
        state: checkpoint::Executor::new(state_files(config, directory)),
    })
}

fn await_peers(config: &Config, identity: Identity, core: &mut Core) -> Option<ClusterMember> {
    let urls = config.initial_advertise_peer_urls.iter();
    let urls: Vec<String> = urls.map(ToString::to_string).collect();
    core.await_peers(&config.name, &urls).then(|| {
        let mut member = ClusterMember::new(identity.member, urls, false);
        member.name.clone_from(&config.name);
        member
    })
}

/// Builds the state machines for a member with an empty WAL.
fn begin(config: &Config, plan: &Birth, log: wal::Log, apply: Apply) -> Result<Core, StartError> {
    let settings = consensus_config(config, plan.identity.member);
    Ok(match &plan.way {
        Way::Found(members) => {
            let initial = members.iter().map(|member| InitialMember {
                id: member.id(),
                context: member.context().into(),
            });
            let initial: Vec<_> = initial.collect();
            Core::bootstrap(settings, &initial, log, apply, deadlines(config))?
        }
        Way::Join(_) => Core::join(settings, log, apply, deadlines(config))?,
    })
}

fn state_files(config: &Config, directory: &DataDirectory) -> Directory<OsVfs> {
    Directory::new(vfs(config), directory.state())
}
