//! What is known about a cluster. Any part may be missing.

use std::collections::BTreeMap;
use std::fmt;

use kvorum_member::condition::{Condition, Resource, Trouble};
use serde::{Deserialize, Serialize};

use crate::report::{HexMemberId, MemberStatusReport, VersionReport};
use crate::upkeep::TrialScore;
use crate::{BackupState, Upkeep};

/// A shorter silence may be a restart or a busy machine.
pub(crate) const UNREACHABLE_SECONDS: f32 = 5.0;

/// A follower that answers heartbeats within this time counts towards the quorum, even if the observer cannot reach it.
const RESPONSIVE_SECONDS: f32 = 1.0;

/// The input of the checks.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClusterFacts {
    /// The report of the member from whose point of view the cluster is seen.
    pub own: MemberStatusReport,
    /// Voters and learners.
    pub members: Vec<MemberFacts>,
    /// `members` comes from metrics, so it may be incomplete, and learners may pass for voters.
    pub lacks_member_list: bool,
    /// Only metrics are at hand, and they say that no quorum stores new entries. A report would tell the cause instead.
    #[serde(skip)]
    pub are_commits_stalled: bool,
    /// The members with a CORRUPT alarm.
    pub corrupt: Vec<HexMemberId>,
    /// The members with a NOSPACE alarm.
    pub no_space: Vec<HexMemberId>,
    /// Whether authentication is enabled.
    pub has_users: Option<bool>,
    /// The version that a running downgrade leads to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub downgrade_target: Option<String>,
    /// The endpoints that gave `etcdctl` no answer, with the errors, unless their member is known to be down.
    pub silent_endpoints: Vec<(String, String)>,
    /// What each endpoint that answered `etcdctl` says for itself.
    #[serde(skip)]
    pub endpoints: Vec<EndpointFacts>,
    /// The file of `etcdctl`'s own certificate, and the days until it expires.
    #[serde(skip)]
    pub client_certificate: Option<(String, f64)>,
}

/// One endpoint's own view of its cluster.
#[derive(Clone, Debug, Default)]
pub struct EndpointFacts {
    /// The endpoint.
    pub endpoint: String,
    /// Whether the user has named it.
    pub is_given: bool,
    /// Whether it is a gRPC proxy, so that the other facts are those of some member behind it.
    pub is_proxy: bool,
    /// Whether it answers gRPC calls.
    pub is_serving: bool,
    /// Whether it takes the caller for anonymous, although another member accepts the same login.
    pub refuses_login: bool,
    /// The member that has answered.
    pub member: HexMemberId,
    /// The ID of its history, if it shows one.
    pub history: Option<String>,
    /// Its leader, if it has named one.
    pub leader: Option<HexMemberId>,
    /// The term of that leader.
    pub term: u64,
    /// The last log entry that it has applied. A voter that serves has to tell that in its status.
    pub applied: Option<u64>,
    /// The bytes that have arrived of a snapshot that it is receiving; 0 without one.
    pub snapshot_bytes: u64,
    /// Its members with their client URLs; empty if it gave no list.
    pub members: BTreeMap<HexMemberId, Vec<String>>,
}

/// What is known about one member. Displays as its name, or else its ID.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MemberFacts {
    /// The member's ID.
    pub id: HexMemberId,
    /// Empty if the member has never started, or the user may not know.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The advertised peer URLs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub peer_urls: Vec<String>,
    /// The advertised client URLs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub client_urls: Vec<String>,
    /// Whether it has no vote.
    pub is_learner: bool,
    /// Its current state.
    pub live: Option<MemberStatusReport>,
    /// `live` was pieced together from etcd's API, which has no ages, latencies or timeouts.
    pub is_partial: bool,
    /// Why it does not answer.
    pub failure: Option<ContactFailure>,
    /// The peers that it does not reach; `None` if it has not told.
    #[serde(skip)]
    pub unreached: Option<Unreached>,
    /// What it runs.
    pub versions: Option<VersionReport>,
    /// The flags that differ from their defaults.
    pub flags: Option<BTreeMap<String, String>>,
    /// The certificate files that expire soon.
    pub certificate_file: Option<String>,
}

/// The peers that one member fails to reach.
pub type Unreached = BTreeMap<HexMemberId, ContactFailure>;

/// A member's failure to answer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ContactFailure {
    /// The kind of error.
    pub reason: FailureReason,
    /// For how many seconds it has failed; 0 if that is unknown.
    pub age: f32,
    /// Whether it has lasted, or a second observer has seen it too.
    pub is_confirmed: bool,
}

/// Why a member gave no answer. Unlike the text of an error, it reveals no address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum FailureReason {
    /// Nothing listens on the port.
    Refused,
    /// The host or process is silent.
    TimedOut,
    /// The TLS handshake failed.
    Certificate,
    /// The host name does not resolve.
    UnknownName,
    /// It has stopped for `--kvorum-restore`.
    Restoring,
    /// It has no data, and waits to be added.
    Joining,
    /// Its data is damaged or has diverged, and it is fetching that of a peer.
    Repairing,
    /// The response was not understood.
    BadAnswer,
    /// Any other error.
    #[serde(other)]
    Disconnected,
}

impl FailureReason {
    /// Classifies an error by its text, because neither TLS nor DNS errors have their own `ErrorKind`.
    #[must_use]
    pub fn from_error_text(text: &str) -> Option<Self> {
        let text = text.to_lowercase();
        let patterns = [
            ("waiting to restore", Self::Restoring),
            ("waiting to join", Self::Joining),
            ("waiting to be repaired", Self::Repairing),
            ("certificate", Self::Certificate),
            ("tls:", Self::Certificate),
            ("lookup", Self::UnknownName),
            ("refused", Self::Refused),
            ("no response", Self::TimedOut),
        ];
        let found = patterns.into_iter().find(|(part, _)| text.contains(part));
        found.map(|(_, reason)| reason)
    }
}

impl ClusterFacts {
    /// Backdates failures using link and heartbeat data from before anyone asked, adds followers that only the leader
    /// cannot reach, and confirms the failures that have lasted.
    pub fn update_failures_from_raft_heartbeats(&mut self) {
        let silences = self
            .leader_report()
            .map(|live| live.silences.clone())
            .unwrap_or_default();
        for member in &mut self.members {
            let [silence, disconnected] = [&silences, &self.own.disconnected]
                .map(|ages| ages.get(&member.id).copied().unwrap_or(0.0));
            if let Some(failure) = &mut member.failure {
                failure.age = failure.age.max(silence).max(disconnected);
                failure.is_confirmed |= failure.age >= UNREACHABLE_SECONDS;
            } else if silence >= UNREACHABLE_SECONDS && member.stepped_aside().is_none() {
                // A member that has stepped aside ignores heartbeats on purpose.
                member.failure = Some(ContactFailure {
                    reason: FailureReason::TimedOut,
                    age: silence,
                    is_confirmed: true,
                });
            }
        }
    }

    /// The most recent continuous backup of any member.
    #[must_use]
    pub fn backup(&self) -> Option<BackupState> {
        let backups = self.members.iter().filter_map(|it| it.upkeep()?.backup);
        // A member that has just started has a low age, but nothing to restore.
        backups.min_by_key(|it| (it.revision == 0, it.age as u64))
    }

    /// Looks up a member.
    #[must_use]
    pub fn member(&self, id: HexMemberId) -> Option<&MemberFacts> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Whether a learner is a read replica. One that is down cannot speak for itself, but the others count them.
    #[must_use]
    pub fn is_replica(&self, member: &MemberFacts) -> bool {
        let learners = self.members.len() - self.voters().count();
        let mut upkeeps = self.members.iter().filter_map(MemberFacts::upkeep);
        member.is_learner
            && match member.upkeep() {
                Some(upkeep) => upkeep.replica_serves.is_some(),
                None => upkeeps.any(|it| it.known_replicas == learners),
            }
    }

    /// Whether some member may run etcd, and so need a defragmentation after a compaction.
    pub(crate) fn may_have_official_member(&self) -> bool {
        let mut answering = self.members.iter().filter(|it| it.failure.is_none());
        !answering.all(MemberFacts::runs_kvorum)
    }

    /// Whether the leader may run etcd, which sends no snapshot to a member that has left the log.
    pub(crate) fn may_have_official_leader(&self) -> bool {
        let leader = self.own.leader.and_then(|id| self.member(id));
        self.may_have_official_member() && !leader.is_some_and(MemberFacts::runs_kvorum)
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &MemberFacts> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    pub(crate) fn quorum(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    pub(crate) fn reached_voters(&self) -> usize {
        self.voters()
            .filter(|it| it.failure.is_none() || self.responds_to_leader(it.id))
            .count()
    }

    pub(crate) fn responds_to_leader(&self, id: HexMemberId) -> bool {
        self.leader_report()
            .and_then(|live| live.silences.get(&id))
            .is_some_and(|age| *age < RESPONSIVE_SECONDS)
    }

    pub(crate) fn reports(&self) -> impl Iterator<Item = &MemberStatusReport> {
        self.members
            .iter()
            .filter_map(|member| member.live.as_ref())
    }

    /// Whether one full voter stops the writes of the others, as it does if they are nearly full too.
    pub(crate) fn is_held_for_memory(&self) -> bool {
        (self.reports()).any(|it| it.condition().holds_writes(Resource::Memory))
    }

    pub(crate) fn leader_report(&self) -> Option<&MemberStatusReport> {
        self.member(self.own.leader?)?.live.as_ref()
    }
}

impl MemberFacts {
    pub(crate) fn upkeep(&self) -> Option<&Upkeep> {
        self.live.as_ref()?.upkeep.as_ref()
    }

    pub(crate) fn trial(&self) -> Option<TrialScore> {
        self.upkeep()?.trial
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.live.as_ref().is_some_and(|it| it.leader.is_some())
    }

    fn runs_kvorum(&self) -> bool {
        self.upkeep().is_some() || self.versions.as_ref().is_some_and(|it| it.kvorum.is_some())
    }

    /// A member that tells nothing counts as healthy here, and the checks of its links judge it.
    pub(crate) fn condition(&self) -> Condition {
        self.live
            .as_ref()
            .map(MemberStatusReport::condition)
            .unwrap_or_default()
    }

    pub(crate) fn stepped_aside(&self) -> Option<Trouble> {
        self.condition().aside()
    }

    /// Whether the member has failed to answer, and that failure is confirmed.
    #[must_use]
    pub fn is_confirmed_down(&self) -> bool {
        self.failure.is_some_and(|it| it.is_confirmed)
    }

    pub(crate) fn has_flag(&self, name: &str) -> bool {
        self.flags.as_ref().is_some_and(|it| it.contains_key(name))
    }
}

impl fmt::Display for MemberFacts {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name.as_str() {
            "" => write!(formatter, "{}", self.id.0),
            name => formatter.write_str(name),
        }
    }
}
