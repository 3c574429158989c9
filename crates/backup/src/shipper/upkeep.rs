//! Schedules the checks and readings of the member's chain, the surveys of all chains, and what follows from them.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_proto::ids::{LogIndex, Moment};
use tracing::warn;

use super::evidence::{Finding, Reach, SECOND_LOOK_DELAY};
use super::lane::Lane;
use super::{Action, Phase, Reading, Shipper};
use crate::catalog::{Catalog, Chain};
use crate::name::{ChainId, Object};
use crate::retention::{Cleanup, Standpoint, Survey};
use crate::stamps::Now;
use crate::succession::find_other_clusters_chains;

/// A bucket that refuses deletes should not get a survey every few seconds.
const SURVEY_RETRY_DELAY_MAX: Duration = Duration::from_mins(2);
/// `doctor` reports the data of an earlier or another cluster, and should stop soon after the operator has moved that away.
const SURVEY_INTERVAL_WITH_FINDING: Duration = Duration::from_mins(5);

#[derive(Debug, Default)]
pub(super) struct Upkeep {
    checks: Lane,
    /// The running check, and when it began.
    check: Option<(ChainId, Vec<Object>, Moment)>,
    check_ended: Moment,
    /// Runs from the start of a survey to the end of its cleanup.
    surveys: Lane,
    survey: Option<RunningSurvey>,
    /// Entries after this index have yet to be judged in other chains; `None` for all since the start.
    judged: Option<LogIndex>,
    /// The last survey has found a hole in the member's chain.
    has_seen_hole: bool,
    /// A check has found the marker `keep` on the member's chain.
    is_marked: bool,
    /// The chain that the last survey has taken for the member's own.
    surveyed: Option<ChainId>,
    /// The first chains of the histories that claim to have followed the member's.
    claimants: BTreeSet<ChainId>,
    pub(super) kept: BTreeSet<ChainId>,
    pub(super) has_earlier_cluster: bool,
    pub(super) other_clusters_chains: BTreeSet<ChainId>,
}

#[derive(Debug)]
struct RunningSurvey {
    survey: Survey,
    /// The applied index at its start.
    applied: LogIndex,
    /// How far the member's chain was known to reach by then.
    listed: Option<LogIndex>,
    /// The listing, and when it ended.
    found: Option<(Catalog, Moment)>,
}

impl Upkeep {
    pub(super) fn new() -> Self {
        Self {
            surveys: Lane::with_retry_delay_max(SURVEY_RETRY_DELAY_MAX),
            ..Self::default()
        }
    }

    /// A new base wants to be seen at once.
    pub(super) fn check_now(&mut self, now: Moment) {
        self.checks.hasten_to(now);
        // A running check would not look for it.
        self.check = None;
    }

    /// An upload may have failed because the chain's folder is gone.
    pub(super) fn check_soon(&mut self) {
        self.checks.hasten_to(self.check_ended + SECOND_LOOK_DELAY);
    }
}

impl Shipper {
    pub(super) fn poll_check(&mut self, now: Moment) -> Option<Action> {
        let upkeep = &mut self.upkeep;
        if self.evidence.base().is_none() || !upkeep.checks.is_ready(now) {
            return None;
        }
        let expected = self.evidence.expected();
        upkeep.checks.start(now);
        upkeep.check = Some((self.chain, expected.clone(), now));
        Some(Action::Check(self.chain, expected))
    }

    pub(super) fn on_checked(&mut self, found: Option<Chain>, now: Moment) {
        self.upkeep.checks.finish(now, found.is_some());
        self.upkeep.check_ended = now;
        let check = self.upkeep.check.take().filter(|it| it.0 == self.chain);
        let Some(((_, expected, asked), found)) = check.zip(found) else {
            return;
        };
        let was_missing = self.evidence.is_missing_objects();
        let finding = self.evidence.judge(&expected, &found, asked);
        let pause = match finding {
            Finding::Doubtful if !was_missing => SECOND_LOOK_DELAY,
            _ => self.policy.check_interval,
        };
        self.upkeep.checks.pause_until(asked + pause);
        self.readback.note_listed(&found);
        for record in found.successions() {
            // Until a survey has contradicted the record, an export takes a drill for the cluster.
            if self.upkeep.claimants.insert(record.by) {
                self.upkeep.surveyed = None;
            }
        }
        if finding == Finding::Lost {
            self.give_up_lost_chain();
        } else if found.claims().any(|it| it.parent == self.run.id) {
            self.leave_chain_to_rival();
        } else if found.is_kept() && !std::mem::replace(&mut self.upkeep.is_marked, true) {
            // Whoever has marked this chain has another, which needs a marker too.
            self.upkeep.judged = None;
            self.upkeep.surveys.hasten_to(now);
        }
    }

    pub(super) fn poll_readback(&mut self, now: Moment) -> Option<Action> {
        self.evidence.base()?;
        let objects = self.readback.poll(&self.policy, now)?;
        Some(Action::ReadBack(self.chain, objects))
    }

    pub(super) fn on_read_back(&mut self, reading: Option<Reading>, now: Moment) {
        if let Some(damage) = self.readback.finish(reading, &self.policy, now) {
            let (position, covered) = (damage.left, None);
            (self.evidence).note_missing(Reach { position, covered }, now);
            self.base_time.take_if(|_| position.is_none());
            self.bases.pause_until(damage.next_base);
            self.give_up_lost_chain();
        }
    }

    pub(super) fn poll_survey(&mut self, now: Now) -> Option<Action> {
        if self.upkeep.survey.is_some() {
            return self.judge_survey(now);
        }
        let started_at = self.first_read.filter(|_| self.has_chain())?;
        // The sooner a member from an old disk looks, the more clearly a newer chain is ahead of it.
        let upkeep = &mut self.upkeep;
        if upkeep.surveyed != Some(self.chain) {
            upkeep.surveys.hasten_to(now.moment);
        }
        if !upkeep.surveys.is_ready(now.moment) {
            return None;
        }
        upkeep.surveys.start(now.moment);
        upkeep.surveyed = Some(self.chain);
        let judged = upkeep.judged.unwrap_or(started_at);
        let mut survey = (self.retention).survey(self.chain, judged, self.uptime(now.moment));
        survey.claimants.clone_from(&self.upkeep.claimants);
        self.upkeep.survey = Some(RunningSurvey {
            survey: survey.clone(),
            applied: self.applied,
            listed: self.evidence.listed_index(),
            found: None,
        });
        Some(Action::Survey(survey))
    }

    pub(super) fn on_surveyed(&mut self, found: Option<Catalog>, now: Moment) {
        match self.upkeep.survey.as_mut().zip(found) {
            Some((running, catalog)) => {
                running.found = Some((catalog, now));
                self.reads.hasten_to(now);
            }
            None => self.end_survey(false, now),
        }
    }

    pub(super) fn end_survey(&mut self, has_succeeded: bool, now: Moment) {
        let upkeep = &mut self.upkeep;
        upkeep.survey = None;
        upkeep.surveys.finish(now, has_succeeded);
        if upkeep.has_seen_hole {
            upkeep.surveys.pause_until(now + SECOND_LOOK_DELAY);
        } else if has_succeeded {
            let mut pause = self.policy.survey_interval;
            if upkeep.has_earlier_cluster || !upkeep.other_clusters_chains.is_empty() {
                pause = pause.min(SURVEY_INTERVAL_WITH_FINDING);
            }
            upkeep.surveys.pause_until(now + pause);
        } else {
            // What it has found must be found again.
            upkeep.judged = None;
        }
    }

    /// Waits for a read index from after the listing. Only then is a chain that is ahead of it proof of anything.
    fn judge_survey(&mut self, now: Now) -> Option<Action> {
        let (running, read) = (self.upkeep.survey.as_mut()?, self.newest_read?);
        let (mut catalog, _) = running.found.take_if(|it| it.1 < read.asked.moment)?;
        let (survey, applied, listed) = (running.survey.clone(), running.applied, running.listed);
        self.note_other_clusters(&catalog);
        // Their indexes say nothing about this member's log, and only their own members may delete them.
        catalog.retain(|id, _| id.cluster == survey.own.cluster);
        let is_current = survey.own == self.chain && self.has_chain();
        let own = catalog.get(&survey.own).cloned().unwrap_or_default();
        let tip = own.tip().map(|it| it.end());
        let has_hole = is_current && tip.map(|it| it.index) < listed;
        let standpoint = Standpoint {
            now: now.wall,
            run: self.run,
            started_at: self.first_read?,
            committed: read.index,
            is_failing: self.logs.is_failing() || self.bases.is_failing(),
            may_delete: is_current
                && self.phase == Phase::Shipping
                && listed.is_some()
                && !has_hole
                && !self.evidence.is_missing_objects(),
        };
        let verdict = self.retention.judge(&survey, &catalog, &standpoint);
        (self.retention.absorbed).retain(|id| catalog.contains_key(id));
        for chain in verdict.kept.difference(&self.upkeep.kept) {
            // The wrong side of a mix-up marks the right side's chains too, even those that peers still write.
            let objects = &catalog[chain];
            let is_marked = objects.is_kept() || verdict.cleanups.contains(&Cleanup::Keep(*chain));
            let remedy = if is_marked && !survey.has_other_history(*chain, objects) {
                "it may also have this cluster's own past, so export what you need, and then delete only its \
                 file base/keep, which lets it expire"
            } else if survey.follows(objects) {
                "it has this cluster's past from before a restore; delete its folder once nobody needs those states"
            } else {
                "it has the real data if this member has started with an empty disk by mistake; otherwise, as after a \
                 restore, export what you need, and then delete its folder"
            };
            warn!(
                %chain,
                folder = chain.folder(),
                "keeping a backup chain for good, because it may have the only copy of writes; {remedy}"
            );
        }
        (self.upkeep.kept, self.upkeep.judged) = (verdict.kept, Some(applied));
        self.upkeep.has_earlier_cluster = verdict.has_earlier_cluster;
        if has_hole && self.upkeep.has_seen_hole {
            let (position, covered) = (tip, None);
            let left = Reach { position, covered };
            self.evidence.note_missing(left, now.moment);
            self.give_up_lost_chain();
        }
        self.upkeep.has_seen_hole = has_hole && !self.upkeep.has_seen_hole;
        if is_current && verdict.has_rival {
            self.leave_chain_to_rival();
        }
        if verdict.cleanups.is_empty() {
            self.end_survey(true, now.moment);
            return None;
        }
        Some(Action::CleanUp(verdict.cleanups))
    }

    fn note_other_clusters(&mut self, catalog: &Catalog) {
        let chains = find_other_clusters_chains(self.chain.cluster, catalog);
        for chain in chains.difference(&self.upkeep.other_clusters_chains) {
            warn!(
                %chain,
                folder = chain.folder(),
                "the backup has a chain of another cluster, so a restore has to name its chain; give that cluster \
                 another --kvorum-backup-url, and move its folder there"
            );
        }
        self.upkeep.other_clusters_chains = chains;
    }

    /// A full disk refuses a claim, or the last uploads of an ended chain, until a survey has freed space.
    fn has_chain(&self) -> bool {
        self.phase == Phase::Shipping || (self.logs.is_failing() && self.evidence.base().is_some())
    }

    fn give_up_lost_chain(&mut self) {
        self.evidence.give_up_chain();
        self.readback.forget_chain();
        self.abandon_chain("objects have disappeared from the bucket, or lost their content");
    }

    fn leave_chain_to_rival(&mut self) {
        if self.phase == Phase::Shipping {
            self.upkeep.judged = None;
            self.losses += 1;
            self.end_chain("a copy of this member has continued it");
        }
    }
}
