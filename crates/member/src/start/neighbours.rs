//! Keeps a member that is new to its cluster from harming the members that already run.
//!
//! A member is new when it founds, joins, or takes over etcd's directory. It first asks the others what they run and how
//! full they are, and only an answer can stop it: a cluster whose members are all switched at once has nobody to ask.
//! An ordinary restart asks nobody. The peer links keep it apart from a release that is too old.
//!
//! Source: etcd v3.7.1 `server/etcdserver/cluster_util.go` (`isCompatibleWithCluster`),
//! `server/etcdserver/api/membership/cluster.go` (`ValidateMaxLearnerConfig`).

use kvorum_proto::ids::MemberId;

use super::facts::{Answers, Contents, Data, DiskFacts, StartSettings};
use super::peers::NewMember;
use super::plan::{Launch, Preparation, Step};
use super::refusal::Refusal;
use crate::cluster::{ClusterMember, PEER_VERSION_MIN, SERVER_VERSION, Version};
use crate::quota::Quota;

/// A member that is about to appear in a cluster, or to appear there as Kvorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Arrival {
    kind: ArrivalKind,
    /// Whether the cluster lists the member as a voter.
    is_voter: bool,
    /// The number of learners that the cluster lists.
    learners: usize,
    /// The members to ask.
    pub others: Vec<ClusterMember>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ArrivalKind {
    Founding,
    Joining,
    Takeover,
}

/// What another member has answered to [`Step::AskNeighbours`].
#[derive(Clone, Debug)]
pub struct Neighbour {
    /// The peer URL at which it has answered.
    pub url: String,
    /// The release of etcd that it runs or implements.
    pub server: Version,
    /// `None` until the cluster version has been decided.
    pub cluster: Option<Version>,
    /// Whether it runs Kvorum, and not etcd.
    pub is_kvorum: bool,
    /// `None` if it does not show that.
    pub store: Option<NeighbourStore>,
}

/// How full a neighbour is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NeighbourStore {
    /// The size of its store in use.
    pub stored_bytes: u64,
    /// Its `--quota-backend-bytes`.
    pub quota: Quota,
}

/// The ways in which a new member would harm its cluster, or could not work in it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Harm {
    /// No member shows a version that this release supports. The text is etcd's.
    #[error("incompatible with current running cluster")]
    Incompatible,
    /// The member at this URL runs a release that does not know the entries which publish a member or set a version.
    #[error(
        "the member at {0} runs etcd {1}, which would crash on the first log entry of this member; upgrade etcd to \
         3.5 first, or stop all members of the cluster before you start Kvorum on any"
    )]
    OldRelease(String, Version),
    /// A trial would count towards the quorum of the cluster that it must not affect.
    #[error(
        "--kvorum-serve-as-learner asks for a trial, but this member was added without --learner, and would vote; \
         run `etcdctl member remove` and add it again with --learner; if it is meant to vote, or the cluster has no \
         quorum without it, start it without that flag"
    )]
    TrialVotes,
    /// The member would refuse learners that etcd has accepted.
    #[error(
        "the cluster has {0} learners, which is more than the --max-learners of this member; give it the \
         --max-learners of the members that run etcd"
    )]
    TooManyLearners(usize),
    /// The first write through the member would raise the alarm NOSPACE for all.
    #[error(
        "the member at {url} stores {} bytes, and the quota of this member is {quota_bytes}, so it would stop the writes of \
         the whole cluster; give it --quota-backend-bytes={}, as that member has",
        store.stored_bytes, store.quota.reported_bytes()
    )]
    QuotaBelowStore {
        /// The neighbour.
        url: String,
        /// Its store, which has room left.
        store: NeighbourStore,
        /// The quota of the new member.
        quota_bytes: i64,
    },
}

impl Arrival {
    /// A member that joins a running cluster. If `new` does not list it, it is about to be added as a learner.
    pub fn joining(new: &NewMember) -> Self {
        Self::new(ArrivalKind::Joining, new.owner.node, &new.members)
    }

    fn new<'a>(
        kind: ArrivalKind,
        own: MemberId,
        members: impl IntoIterator<Item = &'a ClusterMember>,
    ) -> Self {
        let mut others = Vec::from_iter(members.into_iter().cloned());
        let is_voter = others.iter().any(|it| it.id() == own && !it.is_learner);
        let learners = others.iter().filter(|it| it.is_learner).count();
        others.retain(|it| it.id() != own);
        Self {
            kind,
            is_voter,
            learners,
            others,
        }
    }

    /// Whether [`Neighbour::store`] matters. A takeover has the data, and measures it itself.
    pub fn needs_stores(&self) -> bool {
        self.kind != ArrivalKind::Takeover
    }

    /// Decides whether the member may go on, given the `neighbours` that have answered.
    ///
    /// # Errors
    /// The first harm that their answers prove.
    pub fn check(&self, settings: &StartSettings, neighbours: &[Neighbour]) -> Result<(), Harm> {
        if let Some(old) = neighbours.iter().find(|it| it.server < PEER_VERSION_MIN) {
            return Err(Harm::OldRelease(old.url.clone(), old.server));
        }
        if self.kind == ArrivalKind::Takeover {
            return Ok(());
        }
        let is_newer = |it: &Neighbour| it.cluster > Some(SERVER_VERSION.without_patch());
        let is_unchecked =
            self.kind == ArrivalKind::Joining && neighbours.is_empty() && !self.others.is_empty();
        if is_unchecked || neighbours.iter().any(is_newer) {
            return Err(Harm::Incompatible);
        }
        let has_etcd = neighbours.iter().any(|it| !it.is_kvorum);
        // Beside a voter that runs Kvorum, the flag asks for a read replica, and a voter may have it.
        let has_kvorum_voter = neighbours.iter().any(|it| it.is_kvorum && self.votes(it));
        let is_trial = settings.join.serves_as_learner && has_etcd && !has_kvorum_voter;
        if is_trial && self.is_voter {
            return Err(Harm::TrialVotes);
        }
        if has_etcd && self.learners > settings.learners_max {
            return Err(Harm::TooManyLearners(self.learners));
        }
        // A learner raises no alarm, but only a replica is sure to stay one: k3s and OpenShift promote a trial unasked.
        if settings.join.serves_as_learner && !self.is_voter && !is_trial {
            return Ok(());
        }
        neighbours
            .iter()
            .try_for_each(|it| it.check_quota(settings.quota))
    }

    fn votes(&self, neighbour: &Neighbour) -> bool {
        let mut voters = self.others.iter().filter(|it| !it.is_learner);
        voters.any(|it| it.peer_urls.contains(&neighbour.url))
    }
}

impl Neighbour {
    /// A cluster that is full by its own quota must still be able to replace a member.
    fn check_quota(&self, quota: Quota) -> Result<(), Harm> {
        match self.store {
            Some(store)
                if quota.is_used_up_by(store.stored_bytes)
                    && !store.quota.is_used_up_by(store.stored_bytes) =>
            {
                Err(Harm::QuotaBelowStore {
                    url: self.url.clone(),
                    store,
                    quota_bytes: quota.reported_bytes(),
                })
            }
            _ => Ok(()),
        }
    }
}

/// Holds back a `step` that makes the member new to its cluster, until the neighbours' answers allow it.
pub(super) fn screen(
    step: Step,
    (disk, contents): (&DiskFacts, &Contents),
    settings: &StartSettings,
    answers: &Answers,
) -> Result<Step, Refusal> {
    let arrival = match (&step, &contents.data) {
        (Step::Launch(Launch::Join(new)), _) => Arrival::joining(new),
        (Step::Launch(Launch::Found(new)), _) => {
            let mut arrival = Arrival::new(ArrivalKind::Founding, new.owner.node, &new.members);
            // The other founders have just been asked for their lists, so waiting for the silent ones again is in vain.
            let lists = answers.peers.iter().flat_map(|it| &it.lists);
            let running = lists.filter(|it| it.cluster == new.owner.cluster);
            let urls = Vec::from_iter(running.map(|it| &it.url));
            (arrival.others).retain(|it| it.peer_urls.iter().any(|url| urls.contains(&url)));
            arrival
        }
        // A forced cluster has no other members.
        (Step::Prepare(Preparation::TakeOver), Data::Member(member)) if !settings.forces(disk) => {
            let own = member.history.owner.node;
            Arrival::new(ArrivalKind::Takeover, own, member.membership.members())
        }
        _ => return Ok(step),
    };
    match &answers.neighbours {
        _ if arrival.others.is_empty() => Ok(step),
        None => Ok(Step::AskNeighbours(arrival)),
        Some(neighbours) => match arrival.check(settings, neighbours) {
            Ok(()) => Ok(step),
            Err(harm) => Err(Refusal::Harm(harm)),
        },
    }
}

/// Describes a neighbour whose quota is larger than the member's, for [`Start::warnings`](super::Start::warnings).
pub(super) fn find_larger_quota(settings: &StartSettings, answers: &Answers) -> Option<String> {
    let mut neighbours = answers.neighbours.iter().flatten();
    neighbours.find_map(|it| {
        let theirs = it.store?.quota;
        let (own, bytes) = (settings.quota.reported_bytes(), theirs.reported_bytes());
        let is_smaller = settings.quota < theirs && !settings.join.serves_as_learner;
        is_smaller.then(|| format!("it is {own} here, and {bytes} at {}", it.url))
    })
}
