//! Decides whether a member is the right one to recover from, and explains it to the operator.

use std::fmt;

use kvorum_proto::ids::{ClusterId, LogIndex, MemberId, Term};
use kvorum_storage::wal::RecoveredRaftState;
use serde::{Deserialize, Serialize};

use crate::cluster::{ClusterMember, Membership};
use crate::consensus::FOUNDING_TERM;
use crate::core::Core;
use crate::history::{HistoryRecord, HistoryStamp, Relation};
use crate::official::term_at;

/// The last entry of a log. Positions are ordered as in an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    /// The entry's term, which may be older than the member's.
    pub term: u64,
    /// The entry's index.
    pub index: u64,
}

impl LogPosition {
    pub(super) fn end_of(log: &RecoveredRaftState) -> Self {
        let start = (log.snapshot.term(), log.snapshot.index());
        let (term, index) = log
            .entries
            .last()
            .map_or(start, |last| (last.term(), last.index()));
        Self { term, index }
    }
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "last entry {}, term {}", self.index, self.term)
    }
}

/// Confirms one plan. It names a member and the end of its log, so the recovery itself, or any new leader, voids it.
/// So does a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveryToken(u32);

impl RecoveryToken {
    /// The token that is valid for this log.
    pub fn of(log: &RecoveredRaftState, history: &HistoryRecord) -> Self {
        let (ids, last) = (log.metadata, LogPosition::end_of(log));
        let parts = [ids.cluster.0, ids.node.0, last.term, last.index];
        let position = crc32c::crc32c(parts.map(u64::to_be_bytes).as_flattened());
        // Spread over all digits, so that nobody takes the next token for a typing error.
        let refusals = (history.refused_recoveries as u32).wrapping_mul(0x9e37_79b9);
        // A cluster that is founded again may reach the same position, with no memory of refusals.
        let id = history.stamp.id().map(|id| id.to_bits().to_be_bytes());
        Self(position ^ refusals ^ id.map_or(0, |id| crc32c::crc32c(&id)))
    }
}

impl fmt::Display for RecoveryToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The letter keeps YAML from reading it as a number.
        write!(f, "r{:08x}", self.0)
    }
}

/// What a running member tells one that plans a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerPosition {
    cluster: u64,
    member: u64,
    is_voter: bool,
    has_leader: bool,
    /// A follower learns of commits late, so its commit index says little about the writes that it has.
    last: LogPosition,
    #[serde(default)]
    history: HistoryStamp,
    #[serde(default)]
    revision: Option<i64>,
    /// Differs between any two starts of a member.
    #[serde(default)]
    process: u64,
    /// Its disk is an old copy, so it helps to elect a leader only while all voters run.
    #[serde(default)]
    is_old_copy: bool,
}

impl PeerPosition {
    /// The position of a running member. `is_reachable` is needed because a learner never campaigns, and so never
    /// forgets a leader that is gone.
    pub fn of(core: &Core, cluster: ClusterId, is_reachable: impl Fn(MemberId) -> bool) -> Self {
        let (status, local) = (core.status(), core.applied_state().local_identity().member);
        let leader = status.leadership.leader;
        Self {
            cluster: cluster.0,
            member: local.0,
            is_voter: core.conf_state().voters.contains(&local.0),
            has_leader: leader == local || is_reachable(leader),
            last: LogPosition {
                term: core.last_entry_term().0,
                index: status.last.0,
            },
            history: core.history(),
            revision: Some(core.applied_state().read_view().keys.current_revision()),
            process: core.boot_nonce(),
            is_old_copy: core.is_old_copy(),
        }
    }

    /// Whether two processes run as the same member of the same cluster.
    pub fn is_clone_of(&self, other: &Self) -> bool {
        (self.cluster, self.member) == (other.cluster, other.member)
            && self.process != other.process
            && self.history.compare(other.history) != Relation::Different
    }
}

/// The result of asking a peer for its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerAnswer {
    /// There was no answer, for this reason.
    Silent(String),
    /// The peer runs, but TLS with it failed for this reason.
    TlsFailure(String),
    /// The peer runs etcd or an older release.
    Unsupported,
    /// The peer runs and has told its position.
    Position(PeerPosition),
}

/// Reasons not to recover from this member now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryObstacle {
    /// The cluster works.
    #[error("{0} has a leader, so the cluster needs no recovery")]
    Leader(String),
    /// A second cluster runs, and only an operator can say which has the right data.
    #[error(
        "another history runs on {0}, as after a start with empty disks or an earlier recovery; if this member \
         has the right data, stop that cluster, and make a new plan"
    )]
    OtherHistory(String),
    /// The cluster may work, and only this member's certificate be wrong.
    #[error(
        "{0} runs and may have a leader, but TLS with it fails; fix the peer certificates or stop it, and make a new plan"
    )]
    TlsFailure(String),
    /// The cluster will work once this member runs.
    #[error("a quorum is left; start this member without --kvorum-recover")]
    Quorum,
    /// Another survivor loses fewer writes.
    #[error("{0} has a more recent log; start this member again, and make the plan on {0}")]
    Ahead(String),
    /// Together with lost members that return, it could be a quorum.
    #[error("{0} still runs; stop it and move its data directory aside")]
    Running(String),
}

/// What a recovery would keep and lose. Its `Display` is the text for the operator.
#[derive(Debug)]
pub struct RecoveryPlan<'a> {
    pub(super) token: RecoveryToken,
    pub(super) history: HistoryStamp,
    pub(super) last: LogPosition,
    pub(super) known_commit: LogIndex,
    /// The part of the log that is kept.
    pub(super) log: &'a RecoveredRaftState,
    /// The membership at the commit index, which decides what a quorum is.
    pub(super) membership: &'a Membership,
    pub(super) peers: Vec<(&'a ClusterMember, PeerAnswer)>,
    /// The last revision that is kept.
    pub revision: i64,
    /// The newest revision in the member's continuous backup, which the lost members may have written to as well; or why
    /// that is unknown. It is 0 without a backup.
    pub backup_revision: Result<i64, String>,
}

/// What a running peer's data has to do with the survivor's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// It has the same history, for all that is known.
    Fellow,
    /// It has no data, and waits to found a cluster.
    Empty,
    /// It has another history.
    Foreign,
}

impl RecoveryPlan<'_> {
    /// The token that confirms this plan.
    ///
    /// # Errors
    /// The cluster needs no recovery, or another member is the better survivor.
    pub fn token(&self) -> Result<RecoveryToken, RecoveryObstacle> {
        if let Some((peer, _)) = self.positions().find(|(_, it)| it.has_leader) {
            return Err(RecoveryObstacle::Leader(label(peer)));
        }
        let others = self.peers_where(|answer| self.standing(answer) == Some(Standing::Foreign));
        let others = labels(others);
        if !others.is_empty() {
            return Err(RecoveryObstacle::OtherHistory(others));
        }
        let mut unchecked = self.peers_where(|answer| matches!(answer, PeerAnswer::TlsFailure(_)));
        if let Some(peer) = unchecked.next() {
            return Err(RecoveryObstacle::TlsFailure(label(peer)));
        }
        let left = self.membership.voters().filter(|it| self.is_left(it.id()));
        if left.count() > self.membership.voters().count() / 2 {
            return Err(RecoveryObstacle::Quorum);
        }
        // A voter is preferred to any learner, unless the operator has chosen a learner.
        let rivals = self
            .positions()
            .filter(|(_, it)| it.is_voter || self.is_learner());
        match rivals.max_by_key(|(_, it)| it.last) {
            Some((peer, best)) if best.last > self.last => {
                Err(RecoveryObstacle::Ahead(label(peer)))
            }
            _ => Ok(self.token),
        }
    }

    /// The running peers whose log ends with an entry that is not kept. Besides a learner, that can be a voter whose log
    /// counts as older: a later leader may have committed its entries (figure 8 of the Raft paper).
    pub fn peers_with_other_entries(&self) -> impl Iterator<Item = &ClusterMember> {
        let is_kept = |last: LogPosition| {
            // An entry before the start of this log cannot be compared any more, so it counts as kept.
            last.index < self.log.snapshot.index()
                || term_at(self.log, LogIndex(last.index)) == Some(Term(last.term))
        };
        self.positions()
            .filter(move |(_, it)| !is_kept(it.last))
            .map(|(peer, _)| peer)
    }

    /// Checks that the recovery can take place now.
    ///
    /// # Errors
    /// The plan has no token, or a peer still runs.
    pub fn check_ready(&self) -> Result<(), RecoveryObstacle> {
        self.token()?;
        self.running()
            .next()
            .map_or(Ok(()), |peer| Err(RecoveryObstacle::Running(label(peer))))
    }

    /// A host may have been given to another cluster. Any member of this one counts, whatever its ID.
    pub(super) fn ignore_other_clusters(&mut self) {
        for (_, answer) in &mut self.peers {
            if matches!(answer, PeerAnswer::Position(it) if it.cluster != self.log.metadata.cluster.0)
            {
                *answer = PeerAnswer::Silent("another cluster has its address".to_owned());
            }
        }
    }

    fn is_learner(&self) -> bool {
        let own = self.membership.member(self.log.metadata.node);
        own.is_some_and(|it| it.is_learner)
    }

    fn standing(&self, answer: &PeerAnswer) -> Option<Standing> {
        let PeerAnswer::Position(it) = answer else {
            return None;
        };
        let is_unused = it.last.term <= FOUNDING_TERM;
        // Without IDs, this is what shows a cluster that was founded again: its leader lacks committed entries.
        let leads_without_our_entries = it.has_leader && it.last.index < self.known_commit.0;
        Some(match self.history.compare(it.history) {
            Relation::Same => Standing::Fellow,
            Relation::Different => Standing::Foreign,
            Relation::Unknown if is_unused && !it.has_leader => Standing::Empty,
            Relation::Unknown if leads_without_our_entries => Standing::Foreign,
            Relation::Unknown => Standing::Fellow,
        })
    }

    /// Whether this member of the survivor's own list could still vote.
    fn is_left(&self, id: MemberId) -> bool {
        let is_voter = |id| self.membership.voters().any(|it| it.id() == id);
        let lacks_voter = (self.peers.iter())
            .any(|(peer, answer)| is_voter(peer.id()) && matches!(answer, PeerAnswer::Silent(_)));
        let can_vote = |(peer, answer): &(&ClusterMember, PeerAnswer)| match answer {
            PeerAnswer::Silent(_) => false,
            PeerAnswer::TlsFailure(_) | PeerAnswer::Unsupported => peer.id() == id,
            // An empty member that has served before stops as soon as it reaches this one.
            PeerAnswer::Position(it) => {
                it.member == id.0
                    && !(it.is_old_copy && lacks_voter)
                    && (self.standing(answer) == Some(Standing::Fellow) || !peer.has_published())
            }
        };
        id == self.log.metadata.node || self.peers.iter().any(can_vote)
    }

    /// The peers that may have entries of this history.
    fn positions(&self) -> impl Iterator<Item = (&ClusterMember, &PeerPosition)> {
        self.peers.iter().filter_map(|(peer, answer)| match answer {
            PeerAnswer::Position(it) if self.standing(answer) == Some(Standing::Fellow) => {
                Some((*peer, it))
            }
            _ => None,
        })
    }

    fn peers_where(
        &self,
        test: impl Fn(&PeerAnswer) -> bool,
    ) -> impl Iterator<Item = &ClusterMember> {
        self.peers
            .iter()
            .filter(move |(_, answer)| test(answer))
            .map(|(peer, _)| *peer)
    }

    fn running(&self) -> impl Iterator<Item = &ClusterMember> {
        self.peers_where(|answer| !matches!(answer, PeerAnswer::Silent(_)))
    }

    fn describe_foreign(&self, peer: &PeerPosition) -> String {
        peer.revision
            .map_or("another history".to_owned(), |revision| {
                format!(
                    "another history, at revision {revision} (here: {})",
                    self.revision
                )
            })
    }

    fn write_members(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let local = self.log.metadata.node;
        let own_name = self
            .membership
            .member(local)
            .map_or_else(|| local.to_string(), label);
        let mut rows = vec![(own_name, "this member", self.last.to_string())];
        for (peer, answer) in &self.peers {
            let (role, details) = match answer {
                PeerAnswer::Silent(reason) => ("no answer", reason.clone()),
                PeerAnswer::TlsFailure(reason) => ("running", reason.clone()),
                PeerAnswer::Unsupported => ("running", "etcd or an older Kvorum".to_owned()),
                PeerAnswer::Position(it) => match self.standing(answer) {
                    Some(Standing::Empty) => ("running", "no data".to_owned()),
                    Some(Standing::Foreign) => ("running", self.describe_foreign(it)),
                    _ if it.is_voter => ("voter", it.last.to_string()),
                    _ => ("learner", it.last.to_string()),
                },
            };
            rows.push((label(peer), role, details));
        }
        let width = rows
            .iter()
            .map(|row| row.0.chars().count())
            .max()
            .unwrap_or_default();
        rows.iter().try_for_each(|(name, role, details)| {
            writeln!(f, "{name:width$}  {role:11}  {details}")
        })
    }
}

impl fmt::Display for RecoveryPlan<'_> {
    /// The alternate form, `{:#}`, leaves out the steps that a tool takes in the operator's place.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_members(f)?;
        let is_for_tool = f.alternate();
        let token = match self.token() {
            Ok(token) => token,
            Err(obstacle) => return writeln!(f, "Do not recover here: {obstacle}."),
        };
        writeln!(
            f,
            "Kept: this member's data, up to revision {}.",
            self.revision
        )?;
        let silent = || self.peers_where(|answer| matches!(answer, PeerAnswer::Silent(_)));
        let unknown = self.peers_where(|answer| *answer == PeerAnswer::Unsupported);
        // The kept log is shorter only if it was cut off at an uncommitted removal of this member.
        if LogPosition::end_of(self.log) != self.last {
            writeln!(
                f,
                "At risk: writes after the removal of this member, which may have been committed."
            )?;
        }
        if self.is_learner() {
            writeln!(
                f,
                "At risk: every write after that revision. This member is a learner, so no write\n\
                 has waited for it. The recovery makes it the only voter."
            )?;
        }
        match &self.backup_revision {
            Ok(newest) if *newest > self.revision => writeln!(
                f,
                "Lost: acknowledged writes up to revision {newest}, which the continuous backup has.\n\
                 To keep them, restore that backup instead of recovering."
            )?,
            Ok(_) => {}
            Err(error) => writeln!(
                f,
                "At risk: writes that only the continuous backup has. It cannot be listed: {error}"
            )?,
        }
        let mut name = |before: &str, names: String, after: &str| match names.is_empty() {
            true => Ok(()),
            false => writeln!(f, "{before} {names}{after}"),
        };
        // For a learner, the line above has said more.
        if !self.is_learner() {
            name("At risk: writes that reached only", labels(silent()), ".")?;
        }
        let ahead = labels(self.peers_with_other_entries());
        name("At risk: log entries on", ahead, " that this member lacks.")?;
        let doubt = " cannot be compared, and may be more recent.";
        name("At risk: the log on", labels(unknown), doubt)?;
        let warning = ", or disable the service there.\nMembers that are only cut off go on as a second cluster.";
        name("Power off", labels(silent()), warning)?;
        if is_for_tool {
            return Ok(());
        }
        name("Stop", labels(self.running()), " and move the data aside.")?;
        writeln!(f, "Then start this member with --kvorum-recover={token}")
    }
}

/// A member has no name until it has started.
fn label(member: &ClusterMember) -> String {
    match member.name.as_str() {
        "" => member.id().to_string(),
        name => name.to_owned(),
    }
}

fn labels<'a>(members: impl Iterator<Item = &'a ClusterMember>) -> String {
    members.map(label).collect::<Vec<_>>().join(", ")
}
