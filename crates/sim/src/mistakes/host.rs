//! A machine, its settings and its disks.

use std::collections::BTreeSet;
use std::path::Path;

use kvorum_member::admission::JoinFlags;
use kvorum_member::cluster::identity::initial_member_id;
use kvorum_member::cluster::{ClusterMember, ConfiguredMember};
use kvorum_member::history::HistoryFiles;
use kvorum_member::official::V2DataPolicy;
use kvorum_member::quota::Quota;
use kvorum_member::recovery::RecoveryToken;
use kvorum_member::start::{MissingVolume, Start, StartSettings};
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::vfs::{DIRECTORY_MODE, Vfs as _};

use super::boot::Wait;
use super::newcomers::Flaw;
use super::process::Process;
use super::restoring::RestoreSetting;
use crate::disk::Disk;
use crate::random::SimRng;

pub(super) type HostIndex = usize;

pub(super) const MEMBER_DIRECTORY: &str = "/member";

/// The history that a volume really has, whatever its member makes of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Truth {
    pub(super) founding: u64,
    pub(super) timeline: u64,
}

pub(super) struct Volume {
    pub(super) disk: Disk,
    /// `None` until it has a committed request.
    pub(super) truth: Option<Truth>,
    /// The restore that it has written beside its data, until it has started.
    pub(super) staged: Option<RestoreSetting>,
    /// What it was restored from, until it has started.
    pub(super) restored: Option<Restored>,
    pub(super) has_set_data_aside: bool,
    /// It has found that the others have restored without it, and has not started since.
    pub(super) is_left_out: bool,
    /// It was copied from another volume.
    pub(super) is_copy: bool,
    /// Its member has stopped because it was removed.
    pub(super) knows_removal: bool,
}

#[derive(Clone)]
pub(super) struct Restored {
    /// The writes in the snapshot.
    pub(super) writes: BTreeSet<u64>,
    /// The revision that it must exceed. `etcdutl snapshot restore` promises none.
    pub(super) seen_revision: Option<i64>,
}

impl Volume {
    pub(super) fn blank(random: SimRng) -> Self {
        Self {
            disk: Disk::new(random),
            truth: None,
            staged: None,
            is_left_out: false,
            is_copy: false,
            knows_removal: false,
            restored: None,
            has_set_data_aside: false,
        }
    }

    pub(super) fn copy(&self) -> Self {
        Self {
            disk: self.disk.deep_copy(),
            staged: self.staged.clone(),
            restored: self.restored.clone(),
            is_copy: true,
            ..*self
        }
    }

    /// Notes that its member sets the data aside.
    pub(super) fn give_up_data(&mut self) {
        self.knows_removal = false;
        self.has_set_data_aside |= self.truth.take().is_some() | self.restored.take().is_some();
    }

    /// The number of files that have been set aside.
    pub(super) fn archived_files(&self) -> usize {
        let files = self.disk.files().into_iter();
        files.filter(|(path, _)| is_archived(path)).count()
    }
}

pub(super) fn is_archived(path: &Path) -> bool {
    path.to_string_lossy().contains("replaced")
}

/// A member's flags.
#[derive(Clone, Debug, Default)]
pub(super) struct Settings {
    /// `--initial-cluster`.
    pub(super) founders: Vec<HostIndex>,
    /// The host whose name and URL stand for the defaults, if this one does not set its own.
    pub(super) runs_as: Option<HostIndex>,
    /// `--kvorum-join`.
    pub(super) join: Vec<HostIndex>,
    pub(super) replaces_lost: bool,
    pub(super) requires_all_founders: bool,
    pub(super) has_separate_wal: bool,
    pub(super) forces_new_cluster: bool,
    pub(super) is_replica: bool,
    pub(super) is_cluster_existing: bool,
    pub(super) flaw: Option<Flaw>,
    pub(super) leader_priority: Option<u64>,
    pub(super) recovery_token: Option<RecoveryToken>,
    /// The host runs a release that knows nothing of histories.
    pub(super) is_old_release: bool,
}

pub(super) struct Host {
    pub(super) index: HostIndex,
    pub(super) settings: Settings,
    pub(super) mounted: Volume,
    /// The volume that should be mounted, if the host has booted without it.
    pub(super) unmounted: Option<Volume>,
    /// Whether the host lists a volume that is not mounted.
    pub(super) misses_listed_volume: bool,
    pub(super) process: Option<Process>,
    /// A process that has not launched its member yet.
    pub(super) starting: Option<(Start<Disk>, Wait)>,
    pub(super) restore: Option<RestoreSetting>,
    /// Whether the supervisor keeps the member running.
    pub(super) is_enabled: bool,
    pub(super) restarts_at: u64,
    pub(super) cut_off_until: u64,
    /// The last tick at which the host ran with nothing but the founding entries.
    pub(super) ran_empty_at: Option<u64>,
    pub(super) refused_tokens: Vec<RecoveryToken>,
    /// `--force-new-cluster` has had its effect, and has been set ever since.
    pub(super) has_used_force: bool,
}

impl Host {
    pub(super) fn new(index: HostIndex, settings: Settings, mounted: Volume) -> Self {
        Self {
            index,
            settings,
            mounted,
            unmounted: None,
            misses_listed_volume: false,
            process: None,
            starting: None,
            restore: None,
            is_enabled: true,
            restarts_at: 0,
            cut_off_until: 0,
            ran_empty_at: None,
            refused_tokens: Vec::new(),
            has_used_force: false,
        }
    }

    pub(super) fn files(&self) -> HistoryFiles<Disk> {
        self.files_on(&self.mounted.disk)
    }

    pub(super) fn files_on(&self, disk: &Disk) -> HistoryFiles<Disk> {
        let wal = match self.settings.has_separate_wal {
            true => "/log",
            false => "/member/wal",
        };
        HistoryFiles {
            vfs: disk.clone(),
            member: MEMBER_DIRECTORY.into(),
            wal: wal.into(),
        }
    }

    fn join_flags(&self) -> JoinFlags {
        JoinFlags {
            joins: !self.settings.join.is_empty(),
            replaces_lost: self.settings.replaces_lost,
            serves_as_learner: self.settings.is_replica,
            ..JoinFlags::default()
        }
    }

    pub(super) fn start_settings(&self) -> StartSettings {
        StartSettings {
            member: self.configured(),
            peer_urls: self.configured_peers().into_iter().map(url).collect(),
            discovers_peers: false,
            is_cluster_existing: self.settings.is_cluster_existing,
            join: self.join_flags(),
            forces_new_cluster: self.settings.forces_new_cluster,
            repairs: true,
            quota: match self.settings.flaw {
                Some(Flaw::SmallQuota(bytes)) => Quota::Bytes(bytes),
                _ => Quota::Unlimited,
            },
            learners_max: 1,
            recovery_token: self.settings.recovery_token.map(|it| it.to_string()),
            restore: self.restore.as_ref().map(RestoreSetting::identity),
            v2: V2DataPolicy::Refuse,
            has_db_marker: false,
            missing_volumes: Vec::from_iter(self.misses_listed_volume.then(MissingVolume::default)),
        }
    }

    /// The members in `--initial-cluster`.
    pub(super) fn founders(&self) -> Vec<ClusterMember> {
        self.settings
            .founders
            .iter()
            .map(|it| founder(*it))
            .collect()
    }

    pub(super) fn configured(&self) -> ConfiguredMember {
        let (own, founders) = (self.identity(), self.settings.founders.iter());
        let others = founders.filter(|it| **it != own);
        ConfiguredMember {
            name: url(own),
            peer_urls: Vec::from_iter((own == self.index).then(|| url(own))),
            founder_urls: others.map(|it| url(*it)).collect(),
            joins: !self.settings.join.is_empty(),
        }
    }

    /// The other hosts that the settings name.
    pub(super) fn configured_peers(&self) -> BTreeSet<HostIndex> {
        let named = self.settings.founders.iter().chain(&self.settings.join);
        named.copied().filter(|it| *it != self.identity()).collect()
    }

    fn identity(&self) -> HostIndex {
        self.settings.runs_as.unwrap_or(self.index)
    }

    pub(super) fn create_member_directory(&self) -> std::io::Result<()> {
        let (disk, path) = (&self.mounted.disk, Path::new(MEMBER_DIRECTORY));
        if !disk.exists(path)? {
            disk.create_directory(path, DIRECTORY_MODE)?;
            disk.sync_directory(Path::new("/"))?;
        }
        Ok(())
    }
}

pub(super) fn state_directory(disk: &Disk) -> CheckpointDir<Disk> {
    CheckpointDir::new(disk.clone(), Path::new(MEMBER_DIRECTORY).join("state"))
}

/// A host's peer URL, which is also its name.
pub(super) fn url(host: HostIndex) -> String {
    format!("http://{host}")
}

pub(super) fn host_at(url: &str) -> Option<HostIndex> {
    url.strip_prefix("http://")?.parse().ok()
}

/// The member that the flags make of a host.
pub(super) fn founder(host: HostIndex) -> ClusterMember {
    let urls = vec![url(host)];
    let mut member = ClusterMember::new(initial_member_id(&urls, ""), urls, false);
    member.name = url(host);
    member
}
