//! What `--kvorum-check` does with a step instead of carrying it out.

use kvorum_storage::vfs::Vfs;

use super::facts::Contents;
use super::force_once::ForceRecord;
use super::peers::Question;
use super::plan::{Launch, Planner, Preparation, Step};
use super::steps::Start;
use crate::admission::{DataOrigin, RESTORE_RECORD};
use crate::repair::Defect;
use crate::restore::AGAIN;
use crate::stop::UNREPAIRED_REMEDY;

impl<V: Vfs> Start<V> {
    /// Says what the member does in `step`.
    pub fn describe(&self, step: &Step) -> String {
        use Preparation as P;
        let size = self
            .member()
            .map_or(0, |it| it.membership.members().count());
        let text = match step {
            Step::ReadData => "reads its data",
            Step::AskPeers(Question::Founders) => "has no data, and looks for its cluster",
            Step::AskPeers(_) => "asks the other members whether it may restart",
            Step::AskNeighbours(_) => "asks the other members what they run",
            Step::AskBackup(_) => "has no data, and looks for its cluster in its backup",
            Step::Restore => "stops serving, sets its data aside, and restores the cluster",
            Step::Repair => "replaces its defective state with that of a peer, and restarts",
            Step::Recover => "recovers the cluster as its only member",
            Step::Apply { is_empty: true, .. } => "has no data, and asks the cluster to add it",
            Step::Apply { .. } => "asks to join under a new ID, and then sets its data aside",
            Step::Refuse(_) => "exits",
            Step::Prepare(P::InstallRestore) => "finishes an interrupted restore",
            Step::Prepare(P::CancelRestore) => "cancels an unfinished restore",
            Step::Prepare(P::IgnoreRestore) => &format!("ignores a used --kvorum-restore; {AGAIN}"),
            Step::Prepare(P::CancelAdmission) => "cancels an unfinished join",
            Step::Prepare(P::BeginAdmission) => {
                "has been removed, and has a new --kvorum-rejoin-key"
            }
            Step::Prepare(P::ArmForce) => {
                "lets --force-new-cluster take effect again at a later start"
            }
            Step::Prepare(P::InstallRepair) if self.disk.staged_repair == Some(false) => {
                "discards the incomplete files of an interrupted repair"
            }
            Step::Prepare(P::InstallRepair) => "finishes an interrupted repair",
            Step::Prepare(P::SetStateAside) => "sets member/state aside, to use etcd's files",
            Step::Prepare(P::SetDataAside) => "sets its data aside, to join as a new member",
            Step::Prepare(P::TakeOver) => "takes over etcd's data, and converts it",
            Step::Launch(Launch::Force) => "keeps its data, and removes all other members",
            Step::Launch(Launch::Join(new)) => &format!("joins cluster {}", new.owner.cluster),
            Step::Launch(Launch::Found(new)) => {
                &format!("founds an empty cluster of {}", new.members.len())
            }
            Step::Launch(launch) => &match self.origin(launch) {
                DataOrigin::Founding => format!("goes on founding an empty cluster of {size}"),
                DataOrigin::Restored => format!("starts a restored cluster of {size}"),
                DataOrigin::Cluster => format!("restarts with its data, in a cluster of {size}"),
            },
        };
        text.to_owned()
    }

    /// Whether the settings describe another member or cluster than the data does.
    pub fn do_settings_contradict_data(&self) -> bool {
        let planner = Planner::new(&self.disk, &self.settings, &self.answers);
        let known = planner.zip(self.member());
        known.is_some_and(|(planner, member)| planner.conflict(member).is_some())
    }

    /// Describes the defect with which `step` would run the member, and then after a semicolon its remedy.
    pub fn describe_kept_defect(&self, step: &Step) -> Option<String> {
        let damage = self.disk.has_unrepaired_damage.then_some(Defect::Damage);
        let defect = self.disk.defect.or(damage)?;
        let effect = match defect {
            Defect::Damage => "is damaged, so it would stop again when it reads the damaged part",
            Defect::Divergence(_) => "differs from the majority's, so it would serve none",
        };
        matches!(step, Step::Launch(Launch::Restart)).then(|| {
            format!("the member would start without a repair, but its data {effect}; {UNREPAIRED_REMEDY}")
        })
    }

    /// Changes the facts as `preparation` would, and no file. Returns false if its result cannot be foreseen.
    pub fn assume(&mut self, preparation: Preparation) -> bool {
        let (rejoin, disk) = (self.record_of_removed_member(), &mut self.disk);
        match (preparation, &mut disk.contents, &mut disk.restores) {
            (Preparation::CancelRestore, _, Ok(record)) => record.pending = None,
            (Preparation::IgnoreRestore, ..) => self.settings.restore = None,
            (Preparation::CancelAdmission, ..) => disk.admission = Ok(None),
            (Preparation::BeginAdmission, ..) => disk.admission = Ok(rejoin),
            (Preparation::ArmForce, ..) => disk.force = ForceRecord::Armed,
            (Preparation::InstallRepair, ..) => return disk.staged_repair.take() == Some(false),
            (Preparation::SetStateAside, Some(contents), _) => {
                (contents.is_swapped, disk.admission) = (false, Ok(None));
                (disk.is_copy, disk.defect, disk.staged_repair) = (false, None, None);
                (disk.is_removed, disk.force) = (false, ForceRecord::Armed);
                disk.has_unrepaired_damage = false;
            }
            (Preparation::SetDataAside, contents, _) => {
                contents.insert(Contents::default()).missing_wal = Some(self.files.wal.clone());
                (disk.is_copy, disk.is_removed, disk.admission) = (false, false, Ok(None));
            }
            (Preparation::TakeOver, Some(contents), _) => {
                (contents.has_etcd_database, disk.defect) = (false, None);
                disk.has_unrepaired_damage = false;
            }
            _ => return false,
        }
        true
    }

    /// Changes the facts as a [`Step::Restore`] would that ends with `outcome`, and not with a restore of this member.
    pub fn assume_restore_by_others(&mut self, outcome: Preparation) {
        self.assume(Preparation::CancelRestore);
        self.assume(outcome);
        self.settings.restore = None;
        self.disk.earlier_data = Some(self.files.member.join(RESTORE_RECORD));
    }
}
