//! Decides on a member's next step from the answers of its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::files::FormerData;
use super::record::{Agreement, Proposal, RestoreIdentity, RestoreRecord, RestoreReport};
use crate::cluster::ClusterMember;
use crate::cluster::identity::cluster_id;
use crate::history::Relation;

/// An old member that the settings do not list counts as stopped once it has been silent for this long. It may be
/// restarting with the same settings.
const SILENCE_MIN: Duration = Duration::from_secs(5);

/// The report from each peer URL, or the reason why there is none.
pub type RestoreAnswers = BTreeMap<String, Result<RestoreReport, Silence>>;

/// Why a peer has given no report.
#[derive(Clone, Debug, Default)]
pub struct Silence {
    /// The error.
    pub cause: String,
    /// Whether a process takes connections there. It may be paused, starting, or have other certificates.
    pub is_listening: bool,
}

/// What a member's flags say about a restore.
#[derive(Clone, Debug)]
pub struct RestoreSettings {
    /// What the `--kvorum-restore*` flags ask for.
    pub identity: RestoreIdentity,
    /// `--name`.
    pub name: String,
    /// The members of the restored cluster, including this one. Empty if this member only joins clusters.
    pub founders: Vec<ClusterMember>,
    /// The URLs of other members in `--initial-cluster` and `--kvorum-join`.
    pub peer_urls: BTreeSet<String>,
    /// Whether the source is a continuous backup, which changes for as long as the old cluster runs.
    pub is_source_live: bool,
}

impl RestoreSettings {
    /// The ID of the cluster that the founders make.
    pub fn cluster(&self) -> u64 {
        cluster_id(self.founders.iter().map(ClusterMember::id)).0
    }
}

/// A member's next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreStep {
    /// Ask the peers again later, for this reason.
    Wait(String),
    /// Likewise, but only an operator can end the wait: the settings have been used, and the member has no data.
    Blocked(String),
    /// Find out what the source is and whether it has been used, and call [`Restorer::on_source`].
    ReadSource,
    /// Check the snapshot, save a proposal for it, and call [`Restorer::on_proposed`].
    Propose,
    /// Save this agreement, and replace the data.
    Restore(Agreement),
    /// Note that the restore is over, and start with the data directory as it is.
    Skip(Option<Agreement>),
    /// The founders have restored without this member. Set its data aside, note that, and start as a new member.
    Rejoin(Agreement),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Receipt {
    Unknown,
    Absent,
    /// Holds the explanation for the operator.
    Found(String),
}

/// A member whose settings ask for a restore that it has not finished.
#[derive(Debug)]
pub struct Restorer {
    settings: RestoreSettings,
    former: FormerData,
    /// The member's record at its start.
    record: RestoreRecord,
    receipt: Receipt,
    proposal: Option<Proposal>,
    /// Whether proposing again would give the same state.
    is_proposal_current: bool,
    /// The uptime at which each URL has last answered.
    answered_at: BTreeMap<String, Duration>,
}

impl Restorer {
    /// Continues with the proposal in `record`, if an earlier process has saved one for the same restore.
    pub fn new(settings: RestoreSettings, former: FormerData, record: RestoreRecord) -> Self {
        let pending = record.find_pending(&settings.identity);
        Self {
            proposal: pending.map(|it| it.proposal.clone()),
            settings,
            former,
            record,
            receipt: Receipt::Unknown,
            is_proposal_current: false,
            answered_at: BTreeMap::new(),
        }
    }

    /// The settings, with all that is known of the source.
    pub fn settings(&self) -> &RestoreSettings {
        &self.settings
    }

    /// The data that the restore would set aside.
    pub fn former(&self) -> &FormerData {
        &self.former
    }

    /// The URLs to ask: those of the settings, and those of the members that the old data knows.
    pub fn peer_urls(&self) -> BTreeSet<String> {
        &self.settings.peer_urls | &self.former.peer_urls
    }

    /// The URLs of the old data's members that will not be founders.
    pub fn unlisted_urls(&self) -> impl Iterator<Item = &String> {
        let urls = self.former.peer_urls.iter();
        urls.filter(|url| !self.is_founder_url(url))
    }

    /// `identity` includes the source's content. `found` explains why the settings cannot be used any more.
    pub fn on_source(&mut self, identity: RestoreIdentity, found: Option<String>) {
        self.settings.identity = identity;
        // This founder has looked before it proposed. Later receipts are from this very attempt.
        let found = found.filter(|_| self.proposal.is_none());
        self.receipt = found.map_or(Receipt::Absent, Receipt::Found);
    }

    /// Takes a proposal once it is durable.
    pub fn on_proposed(&mut self, proposal: Proposal) {
        (self.proposal, self.is_proposal_current) = (Some(proposal), true);
    }

    /// Decides on the next step, `uptime` after the restorer was created.
    pub fn next_step(&mut self, answers: &RestoreAnswers, uptime: Duration) -> RestoreStep {
        // A process that takes connections has not stopped, so it counts even if it gives no report.
        let answered = answers
            .iter()
            .filter(|(_, it)| it.as_ref().err().is_none_or(|it| it.is_listening));
        (self.answered_at).extend(answered.map(|(url, _)| (url.clone(), uptime)));
        let reports = || answers.values().flatten();
        let running = || reports().filter(|it| it.restoring.is_none());
        let records = reports().map(|it| &it.record).chain([&self.record]);
        let agreements = records.flat_map(RestoreRecord::agreements);
        // An agreement with this member's proposal comes before all else, because other founders may have set their
        // data aside on the strength of it.
        if let Some(agreement) = agreements.filter(|it| self.is_part_of(it)).last() {
            return RestoreStep::Restore(agreement.clone());
        }
        if let Some(finished) = self.record.find_finished(&self.settings.identity) {
            return RestoreStep::Skip(finished.agreement.clone());
        }
        for peer in running() {
            // This member may never read the source, and has to know it under its other names too.
            self.settings.identity.learn_from(&peer.record);
        }
        if let Some(step) = running().find_map(|it| self.follow(it)) {
            return step;
        }
        match &self.receipt {
            // Not before the peers are asked: the source may be gone once they have finished.
            Receipt::Unknown => RestoreStep::ReadSource,
            // Without a peer, an empty member would found an empty cluster in place of the lost one.
            Receipt::Found(reason) if self.former.is_empty && running().next().is_none() => {
                RestoreStep::Blocked(format!(
                    "this member has no data, and none of the members in its settings runs; {reason}; mount the \
                     volumes, run --kvorum-recover=plan on any member that still has its data, restore a newer \
                     backup, or set --kvorum-restore-until to a new time in the near future, on all members"
                ))
            }
            Receipt::Found(_) => RestoreStep::Skip(None),
            Receipt::Absent if self.settings.founders.is_empty() => {
                Self::wait_as_joiner(running().any(|it| self.has_same_history_as(it)))
            }
            Receipt::Absent => self
                .agree_with_founders(answers, uptime)
                .unwrap_or_else(RestoreStep::Wait),
        }
    }

    fn is_part_of(&self, agreement: &Agreement) -> bool {
        let nonce = agreement.founders.get(&self.settings.name);
        nonce.is_some_and(|nonce| self.proposal.as_ref().is_some_and(|it| it.nonce == *nonce))
    }

    fn has_same_history_as(&self, peer: &RestoreReport) -> bool {
        self.former.history.compare(peer.history) == Relation::Same
    }

    /// The step to take if the running `peer` has finished this restore without this member's proposal.
    fn follow(&self, peer: &RestoreReport) -> Option<RestoreStep> {
        let finished = peer.record.find_finished(&self.settings.identity)?;
        let keep = RestoreStep::Skip(finished.agreement.clone());
        let Some(agreement) = &finished.agreement else {
            return Some(keep);
        };
        // A founder has lost its disk since, or has an old one. The usual guards deal with both.
        if agreement.founders.contains_key(&self.settings.name) || self.former.is_empty {
            return Some(keep);
        }
        match self.former.history.compare(peer.history) {
            Relation::Same => Some(keep),
            // The peer will have an ID in a moment.
            Relation::Unknown if self.former.history.id().is_some() => None,
            Relation::Different | Relation::Unknown => Some(RestoreStep::Rejoin(agreement.clone())),
        }
    }

    fn wait_as_joiner(does_old_cluster_run: bool) -> RestoreStep {
        RestoreStep::Wait(match does_old_cluster_run {
            true => "the other members still run without this restore".to_owned(),
            false => "this member only joins, and no running member has restored with the same \
                      --kvorum-restore settings; if it is to found the cluster, list all voters \
                      in --initial-cluster"
                .to_owned(),
        })
    }

    /// The error is the reason to wait.
    fn agree_with_founders(
        &mut self,
        answers: &RestoreAnswers,
        uptime: Duration,
    ) -> Result<RestoreStep, String> {
        // The operator may have taken a founder out of the list since the last process proposed.
        let cluster = self.settings.cluster();
        let own = self.proposal.as_ref().filter(|it| it.cluster == cluster);
        // A file is checked at once, so that a bad one shows before the other members are stopped.
        if own.is_none() && !self.settings.is_source_live {
            return Ok(RestoreStep::Propose);
        }
        if let Some(url) = self.find_old_member(answers) {
            // It may still add to the backup.
            self.is_proposal_current &= !self.settings.is_source_live;
            return Err(format!(
                "the member at {url} runs without this restore; restart it with the setting, or stop it"
            ));
        }
        self.check_unlisted_members(answers, uptime)?;
        let others = self.settings.founders.iter();
        let others = others.filter(|it| it.name != self.settings.name);
        let reports = others.map(|it| Ok((&it.name, report_of(it, answers)?)));
        let reports = reports.collect::<Result<Vec<_>, String>>()?;
        let Some(own) = own else {
            return Ok(RestoreStep::Propose);
        };
        let mut agreement = Agreement {
            revision: own.revision_min,
            founders: [(self.settings.name.clone(), own.nonce)].into(),
        };
        for (name, report) in reports {
            let pending = report.record.pending.as_ref();
            let pending = pending.ok_or_else(|| format!("{name} has no snapshot ready yet"))?;
            let theirs = &pending.proposal;
            if theirs.cluster != own.cluster {
                return Err(format!(
                    "{name} has another --initial-cluster or --initial-cluster-token; give all members the same"
                ));
            }
            // The source may have changed since this member proposed, so read it again before blaming the peer.
            if theirs.checksum != own.checksum && !self.is_proposal_current {
                return Ok(RestoreStep::Propose);
            }
            if theirs.checksum != own.checksum {
                return Err(format!(
                    "{name} has another snapshot (revision {}, SHA-256 {:.12}) than this member (revision {}, \
                     SHA-256 {:.12}); give all members the same, and restart those that had another",
                    theirs.snapshot_revision, theirs.checksum, own.snapshot_revision, own.checksum
                ));
            }
            // `next_step` would have adopted that agreement if it had this member's present proposal.
            if pending.progress.is_some() {
                return Err(format!(
                    "{name} has agreed with an earlier attempt of this member"
                ));
            }
            // The highest minimum satisfies every founder, and each of them arrives at the same number.
            agreement.revision = agreement.revision.max(theirs.revision_min);
            agreement.founders.insert(name.clone(), theirs.nonce);
        }
        assert_eq!(
            agreement.founders.len(),
            self.settings.founders.len(),
            "an agreement must have a proposal of every founder"
        );
        Ok(RestoreStep::Restore(agreement))
    }

    fn is_founder_url(&self, url: &String) -> bool {
        let mut founders = self.settings.founders.iter();
        founders.any(|it| it.peer_urls.contains(url))
    }

    /// A member that would go on as a second cluster. Its address may have been given to a stranger since.
    fn find_old_member<'a>(&self, answers: &'a RestoreAnswers) -> Option<&'a String> {
        // A restore with other founders has given the member another cluster ID.
        let is_stranger = |it: &RestoreReport| {
            it.cluster.is_some()
                && it.cluster != self.former.cluster
                && it.record.agreements().next().is_none()
        };
        answers.iter().find_map(|(url, answer)| {
            let report = answer.as_ref().ok().filter(|it| it.restoring.is_none())?;
            (self.is_founder_url(url) || !is_stranger(report)).then_some(url)
        })
    }

    /// Fails if an old member that the settings leave out may be restoring a cluster of its own.
    fn check_unlisted_members(
        &self,
        answers: &RestoreAnswers,
        uptime: Duration,
    ) -> Result<(), String> {
        // The old data may have another name for a founder's host. Without `--name`, all members are called alike.
        let is_listed = |name: &String| {
            *name != self.settings.name && self.settings.founders.iter().any(|it| it.name == *name)
        };
        for url in self.unlisted_urls() {
            let answered_at = self.answered_at.get(url).copied().unwrap_or_default();
            match &answers.get(url).cloned().unwrap_or(Err(Silence::default())) {
                Ok(RestoreReport {
                    restoring: Some(name),
                    only_joins: false,
                    ..
                }) if !is_listed(name) => {
                    return Err(format!(
                        "{name} at {url} is a member of the old cluster, but is not in --initial-cluster; list \
                         all voters there, on all members, or stop it"
                    ));
                }
                Err(silence) if silence.is_listening => {
                    return Err(format!(
                        "the old member at {url} is not in --initial-cluster, and has not stopped, although it gives \
                         no answer ({}); stop it, or list all voters there",
                        silence.cause
                    ));
                }
                Err(_) if uptime < answered_at + SILENCE_MIN => {
                    return Err(format!(
                        "making sure that the old member at {url}, which is not in --initial-cluster, has stopped"
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

fn report_of<'a>(
    founder: &ClusterMember,
    answers: &'a RestoreAnswers,
) -> Result<&'a RestoreReport, String> {
    let (name, mut cause) = (&founder.name, String::new());
    for url in &founder.peer_urls {
        match answers.get(url) {
            Some(Ok(report)) if report.restoring.as_ref() == Some(name) => return Ok(report),
            Some(Ok(_)) => cause = format!("another member answers at {url}"),
            Some(Err(silence)) => cause = format!("{url}: {}", silence.cause),
            None => {}
        }
    }
    Err(format!(
        "{name} does not answer ({cause}); start it with the same setting, or if it is gone, take it out of \
         --initial-cluster on all members"
    ))
}
