//! From a configuration to the machines of a member: a new cluster, one that runs already, or what its log remembers.
//!
//! A log that is there wins over every bootstrap flag, as in etcd. The directory of an official server is taken over in
//! place ([`official`]); one of a format that this release does not know is refused rather than guessed about.

mod answers;
mod birth;
mod discovery;
mod discovery_v2;
mod restart;
mod settings;

use std::collections::BTreeMap;

use kvorum_member::apply::{Apply, Local};
use kvorum_member::checkpoint::{self, OpenError};
use kvorum_member::cluster::Member as RosterMember;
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

/// Why a member cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The flags do not found a cluster.
    #[error(transparent)]
    Flags(#[from] BootstrapError),
    /// The other members are not found.
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    /// The other members do not let this one in.
    #[error(transparent)]
    Birth(#[from] BirthError),
    /// The log cannot be used.
    #[error(transparent)]
    Log(#[from] WalError),
    /// The log does not fit together.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The directory of an official server cannot be taken over.
    #[error("cannot take over the data directory of an official etcd server")]
    Official(#[from] OfficialError),
    /// The directory of an official server without its log.
    #[error(
        "{directory} holds the backend of an official etcd server (member/snap/db) and no write-ahead log; \
         nothing was changed; use `etcdutl snapshot restore --skip-hash-check` on that file"
    )]
    OfficialWithoutLog {
        /// The data directory.
        directory: String,
    },
    /// The state on disk cannot be taken up.
    #[error(transparent)]
    State(#[from] OpenError),
    /// The member cannot go on alone.
    #[error(transparent)]
    Rescue(#[from] RescueError),
}

/// The machines of a member that is about to run.
pub struct Booted {
    /// The machines.
    pub core: Core,
    /// Who it is.
    pub identity: Identity,
    /// Members of a running cluster with their peer URLs, known before the log tells of them.
    pub introduced: BTreeMap<MemberId, Vec<String>>,
    /// This member as its flags name it, when its peers have to be asked what they know of it; see
    /// [`Core::await_peers`].
    pub first_start: Option<RosterMember>,
    /// Does the log's urgent jobs.
    pub executor: Executor<OsVfs>,
    /// Does the log's other jobs.
    pub background: BackgroundExecutor<OsVfs>,
    /// Does the jobs of the state.
    pub state: checkpoint::Executor<OsVfs>,
}

/// Whether the member has a log already.
///
/// # Errors
///
/// When the directory cannot be read.
pub fn is_initialized(config: &Config) -> Result<bool, StartError> {
    Ok(wal::exists(&vfs(config), &config.wal_directory())?)
}

/// Opens or makes the log and sets up the machines on it. `first_request` says, once the member is known, which
/// request ids this run will use.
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
    let birth = runtime.block_on(birth::find(config, dialer))?;
    let identity = birth.identity;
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
    let mut core = begin(config, &birth, opened.log, apply)?;
    Ok(Booted {
        first_start: await_peers(config, identity, &mut core),
        core,
        identity,
        introduced: birth.introduced(),
        executor: opened.executor,
        background: opened.background,
        state: checkpoint::Executor::new(state_files(config, directory)),
    })
}

fn await_peers(config: &Config, identity: Identity, core: &mut Core) -> Option<RosterMember> {
    let urls = config.initial_advertise_peer_urls.iter();
    let urls: Vec<String> = urls.map(ToString::to_string).collect();
    core.await_peers(&config.name, &urls).then(|| {
        let mut member = RosterMember::new(identity.member, urls, false);
        member.name.clone_from(&config.name);
        member
    })
}

/// The machines of a member whose log is empty.
fn begin(config: &Config, birth: &Birth, log: wal::Log, apply: Apply) -> Result<Core, StartError> {
    let settings = consensus_config(config, birth.identity.member);
    Ok(match &birth.way {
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

/// The files of the state.
fn state_files(config: &Config, directory: &DataDirectory) -> Directory<OsVfs> {
    Directory::new(vfs(config), directory.state())
}
