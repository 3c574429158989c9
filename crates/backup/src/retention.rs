//! Decides what to delete.
//!
//! An object expires only on two kinds of evidence. Its stamp is older than the period. And this data directory has
//! been running for a whole period since it had that state, which no wall clock can fake.
//!
//! Another chain must also be part of this member's past. One that is not may have the only copy of its writes, so it
//! gets a [`Marker::Keep`]: later on, and for other members, nothing would show that.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_member::history::HistoryId;
use kvorum_proto::ids::LogIndex;

use crate::catalog::{Catalog, Chain, describe_mismatch};
use crate::forks::{can_follow, contradicts_itself, overlaps};
use crate::marker::Marker;
use crate::name::{ChainId, Position, Run, WallTime};
use crate::periods::writers_period;

/// Milestones per period. It bounds the bookmark, and objects stay longer by this fraction at most.
const MILESTONES_MAX: u32 = 64;
/// A stamp that is further ahead says nothing about an object's age.
const CLOCK_LEAD_MAX: Duration = Duration::from_hours(1);

/// A base, and the directory's uptime when that was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Milestone {
    pub(crate) base: Position,
    pub(crate) uptime: Duration,
}

/// A listing of all chains in the backup: their bases and markers, and part of their logs.
#[derive(Clone, Debug)]
pub struct Survey {
    /// The member's own chain, which must be listed even if its folder is not.
    pub own: ChainId,
    /// The first chains of drills and clones that claim to have followed it.
    pub(crate) claimants: BTreeSet<ChainId>,
    history: Option<HistoryId>,
    absorbed: BTreeSet<ChainId>,
    /// Entries up to here have been judged, or are in this member's past.
    judged: LogIndex,
    /// The newest base that this directory has had for a whole period.
    old: Option<Position>,
}

impl Survey {
    /// Where the listing of a chain's log begins, given its bases and markers. A week has a million objects.
    pub fn log_start(&self, id: ChainId, chain: &Chain) -> Option<LogIndex> {
        let newest = chain.bases.last().copied().unwrap_or_default().index;
        if id == self.own && chain.is_kept() {
            // Another writer may have left a branch anywhere.
            Some(LogIndex(0))
        } else if id == self.own {
            Some(newest)
        } else if id.cluster != self.own.cluster
            || self.is_foreign(id, chain)
            || self.claimants.contains(&id)
        {
            None
        } else if self.old.is_some_and(|old| newest <= old.index) {
            Some(newest)
        } else {
            Some(newest.max(self.judged))
        }
    }

    fn is_foreign(&self, id: ChainId, chain: &Chain) -> bool {
        chain.is_kept() || self.has_other_history(id, chain)
    }

    /// A chain of an older release names no history, so only a record shows that this one has followed it.
    pub(crate) fn has_other_history(&self, id: ChainId, chain: &Chain) -> bool {
        let is_other = |it| id.names_other_history_than(it) && !self.absorbed.contains(&id);
        self.history.is_some_and(is_other) || self.follows(chain)
    }

    /// Whether this history began empty, although one of the `kept` chains had the data of another. Both may have begun
    /// empty, so only their times can tell which one is the mistake.
    fn shows_earlier_cluster(&self, catalog: &Catalog, kept: &BTreeSet<ChainId>) -> bool {
        let is_own = |id: &&ChainId| id.has_same_history_as(&self.own) == Some(true);
        let starts = catalog.keys().filter(is_own).map(|it| it.started);
        let began = starts.fold(self.own.started, Ord::min);
        let is_earlier = |id: &ChainId| {
            let chain = &catalog[id];
            id.started < began
                && !chain.bases.is_empty()
                && !self.claimants.contains(id)
                && !self.follows(chain)
        };
        self.history.is_some_and(HistoryId::began_empty) && kept.iter().any(is_earlier)
    }

    pub(crate) fn follows(&self, chain: &Chain) -> bool {
        (chain.successions()).any(|it| it.by.is_in_history_of(&self.own))
    }
}

/// A change to the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cleanup {
    /// Store [`Marker::Keep`].
    Keep(ChainId),
    /// Store [`Marker::Outlived`] with the second chain on the first.
    Outlive(ChainId, ChainId),
    /// Store a [`Marker::Period`] on the member's chain, and then delete the outdated ones.
    NotePeriod(ChainId, Marker, Vec<Marker>),
    /// Delete objects in the order of the fields, so that an interruption leaves no base without its log.
    Delete {
        /// The chain.
        chain: ChainId,
        /// Bases, oldest first.
        bases: Vec<Position>,
        /// The log objects that end before this index.
        log_before: LogIndex,
        /// Markers.
        markers: Vec<Marker>,
        /// Whether its folder goes too.
        is_whole: bool,
    },
}

/// What a member knows when it judges a survey.
pub(crate) struct Standpoint {
    pub(crate) now: WallTime,
    /// The run that the member is writing.
    pub(crate) run: Run,
    /// The applied index after the first read index of this process.
    pub(crate) started_at: LogIndex,
    /// The same for one that was asked for after the survey.
    pub(crate) committed: LogIndex,
    /// Whether uploads fail, perhaps for lack of space.
    pub(crate) is_failing: bool,
    /// Whether the member's own chain is known to be whole, and so can replace others.
    pub(crate) may_delete: bool,
}

/// What follows from a survey.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    pub(crate) cleanups: Vec<Cleanup>,
    /// The other chains that never expire.
    pub(crate) kept: BTreeSet<ChainId>,
    /// Another process has written to the member's chain.
    pub(crate) has_rival: bool,
    /// See [`BackupStatus::has_earlier_cluster`](crate::BackupStatus::has_earlier_cluster).
    pub(crate) has_earlier_cluster: bool,
}

impl Verdict {
    /// A deletion cannot be undone, so a wrong verdict stops the member instead.
    fn assert_only_expired_objects_are_deleted(&self, own: ChainId, catalog: &Catalog) {
        for cleanup in &self.cleanups {
            let Cleanup::Delete {
                chain,
                bases,
                log_before,
                is_whole,
                ..
            } = cleanup
            else {
                continue;
            };
            assert!(
                !self.kept.contains(chain),
                "a chain that may have the only copy of writes must never expire"
            );
            assert!(!*is_whole || *chain != own, "a member must keep its chain");
            let first_kept = catalog[chain].bases.iter().nth(bases.len());
            assert!(
                *is_whole || first_kept.is_some_and(|base| base.index >= *log_before),
                "a trimmed chain must keep a base, and the log after it"
            );
        }
    }
}

#[derive(Debug)]
pub(crate) struct Retention {
    pub(crate) keep: Duration,
    pub(crate) history: Option<HistoryId>,
    pub(crate) absorbed: BTreeSet<ChainId>,
    pub(crate) milestones: Vec<Milestone>,
    /// The runs that this process has written.
    pub(crate) own_runs: BTreeSet<(ChainId, u32)>,
    /// A chain that has turned out to have other entries than this member.
    pub(crate) contradicted: Option<ChainId>,
}

impl Retention {
    pub(crate) fn note_base(&mut self, base: Position, uptime: Duration) {
        let spacing = self.keep / MILESTONES_MAX;
        let is_due = |last: &Milestone| uptime >= last.uptime + spacing;
        if !self.keep.is_zero() && self.milestones.last().is_none_or(is_due) {
            self.milestones.push(Milestone { base, uptime });
        }
        let old = self.count_old_milestones(uptime);
        self.milestones.drain(..old.saturating_sub(1));
    }

    pub(crate) fn survey(&self, own: ChainId, judged: LogIndex, uptime: Duration) -> Survey {
        let old = self.milestones[..self.count_old_milestones(uptime)].last();
        Survey {
            own,
            claimants: BTreeSet::new(),
            history: self.history,
            absorbed: self.absorbed.clone(),
            judged,
            old: old.map(|it| it.base).filter(|_| !self.keep.is_zero()),
        }
    }

    pub(crate) fn judge(&self, survey: &Survey, catalog: &Catalog, at: &Standpoint) -> Verdict {
        let mut verdict = Verdict::default();
        for (&id, chain) in catalog {
            let is_own = id == survey.own;
            if survey.claimants.contains(&id) {
                // Its indexes say nothing about this member's log. While it has a base, an export asks for a chain.
                verdict.kept.extend(chain.bases.first().map(|_| id));
                continue;
            }
            // The read index of the standpoint proves that the cluster has had a quorum after these records were made.
            let records = chain.uncontested_successions().filter(|_| is_own);
            (verdict.cleanups).extend(records.map(|it| Cleanup::Outlive(id, it.by)));
            let has_diverged = self.has_diverged(id, survey, catalog, at);
            if has_diverged && !chain.is_kept() && !survey.follows(chain) {
                verdict.cleanups.push(Cleanup::Keep(id));
            }
            verdict.has_rival |= is_own && has_diverged;
            let ended_by = (survey.old).filter(|it| self.has_ended(id, chain, *it, at.now));
            let ends = chain.end().zip(ended_by).filter(|_| !is_own);
            // A recovery by an older release raises the revision, and leaves the name of the history alone.
            let is_other_log = ends.is_some_and(|(end, old)| !can_follow(end, old));
            let is_left = id.member == survey.own.member || ended_by.is_some();
            if has_diverged || is_other_log || (!is_own && survey.is_foreign(id, chain)) {
                verdict.kept.insert(id);
            } else if id.member != survey.own.member && self.is_kept_by_writer(id, catalog, at.now)
            {
                // It expires later.
            } else if describe_mismatch(catalog, id, i64::MAX).is_some() {
                // Its newer states may be wrong, so they cannot replace the last one that has matched the voters.
            } else if !is_own && ended_by.is_some() && at.may_delete {
                verdict.cleanups.push(delete_whole(id, chain));
            } else if is_own || (at.is_failing && is_left) {
                // A trimmed chain still restores the period, so it can free the space for a new chain's first base.
                verdict.cleanups.extend(self.trim(id, chain, survey, at));
            }
        }
        // Last, because it needs space, and only in a chain that is known to be there.
        let own = catalog
            .get(&survey.own)
            .filter(|_| at.may_delete && !at.is_failing);
        if let Some((marker, outdated)) = own.and_then(|it| it.period_update(self.keep)) {
            (verdict.cleanups).push(Cleanup::NotePeriod(survey.own, marker, outdated));
        }
        verdict.has_earlier_cluster = survey.shows_earlier_cluster(catalog, &verdict.kept);
        verdict.assert_only_expired_objects_are_deleted(survey.own, catalog);
        verdict
    }

    /// Whether the chain's member has a longer period than this one, which the end of the chain has not left yet.
    fn is_kept_by_writer(&self, id: ChainId, catalog: &Catalog, now: WallTime) -> bool {
        let (period, end) = (writers_period(id, catalog), catalog[&id].end());
        period > self.keep && end.is_some_and(|it| now.since(it.time) <= period)
    }

    fn count_old_milestones(&self, uptime: Duration) -> usize {
        let is_old = |it: &Milestone| uptime.saturating_sub(it.uptime) >= self.keep;
        self.milestones.partition_point(is_old)
    }

    /// Whether there is proof that the chain has entries that this member does not, or that it had two writers.
    fn has_diverged(&self, id: ChainId, survey: &Survey, all: &Catalog, at: &Standpoint) -> bool {
        let (chain, is_same_member) = (&all[&id], id.member == survey.own.member);
        // Earlier processes of this member knew no more than was committed when this one started.
        let is_from_copy = |it: Position| {
            is_same_member && it.index > at.started_at && !self.own_runs.contains(&(id, it.run.id))
        };
        // A copy that is behind, or has come and gone while this member was down.
        // A restore keeps the member IDs and starts the log anew, so chains of another history overlap without a copy.
        let mut same_member = all.iter().filter(|it| {
            it.0.member == id.member && *it.0 != id && !survey.has_other_history(*it.0, it.1)
        });
        self.contradicted == Some(id)
            || (chain.positions()).any(|it| it.index > at.committed || is_from_copy(it))
            || contradicts_itself(chain)
            || (!self.own_runs.iter().any(|(own, _)| *own == id)
                && id != survey.own
                && same_member.any(|(_, other)| overlaps(chain, other)))
    }

    /// Keeps the last base from before the period, and all that follows.
    fn trim(&self, id: ChainId, folder: &Chain, of: &Survey, at: &Standpoint) -> Option<Cleanup> {
        let (now, run, old) = (at.now, at.run, of.old?);
        let is_old = |it: &Position| {
            (it.index, it.time) <= (old.index, old.time) && now.since(it.time) > self.keep
        };
        let mut branches = folder.clone().into_branches();
        // A late listing may not show yet that a run has branched off. In another chain, only its claim does.
        let serves = |base: &Position, run: Run| base.run == run || base.index <= run.link;
        let is_on_path = |base: &&Position| match id == of.own {
            true => serves(base, run),
            false => (folder.claims()).all(|it| it.link < base.run.link || serves(base, it)),
        };
        let mut own = folder.bases.iter().filter(is_on_path);
        let mut first_kept = *own.rfind(|base| is_old(base))?;
        branches.retain(|it| it.end().is_some_and(|end| !is_old(&end)));
        for bases in branches.iter().map(|it| &it.bases) {
            let needed = bases.iter().rfind(|base| is_old(base)).or(bases.first());
            first_kept = first_kept.min(needed.copied().unwrap_or(first_kept));
        }
        let is_stale = |run: &Run| !self.own_runs.contains(&(id, run.id));
        let claims = folder.claims().filter(|it| it.link < first_kept.index);
        Some(Cleanup::Delete {
            chain: id,
            bases: folder.bases.range(..first_kept).copied().collect(),
            log_before: first_kept.index,
            markers: claims.filter(is_stale).map(Marker::Claim).collect(),
            is_whole: false,
        })
    }

    fn has_ended(&self, id: ChainId, chain: &Chain, old: Position, now: WallTime) -> bool {
        let end = chain.end();
        let (index, time) = end.map_or((old.index, id.started), |it| (it.index, it.time));
        let is_old = now.since(time) > self.keep;
        // On an idle cluster, only the stamps show whether a chain goes on.
        (index < old.index && (is_old || time.since(now) > CLOCK_LEAD_MAX))
            || (index == old.index && is_old && time < old.time)
    }
}

fn delete_whole(id: ChainId, chain: &Chain) -> Cleanup {
    // Its member may return at any moment. It then finds its base gone, and starts a new chain.
    let end = chain.end().map(|it| it.index.0 + 1);
    Cleanup::Delete {
        chain: id,
        bases: chain.bases.iter().copied().collect(),
        log_before: end.map_or(LogIndex(0), LogIndex),
        markers: chain.markers.iter().copied().collect(),
        is_whole: true,
    }
}
