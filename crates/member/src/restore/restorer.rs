//! Decides on a member's next step from the answers of its peers.

use std::collections::{BTreeMap, BTreeSet};

use super::files::FormerData;
use super::record::{Agreement, Proposal, RestoreId, RestoreReport};
use crate::cluster::ClusterMember;
use crate::cluster::identity::cluster_id;
use crate::history::Relation;

/// The report from each peer URL, or the reason why there is none.
pub type RestoreAnswers = BTreeMap<String, Result<RestoreReport, String>>;

/// What a member's flags say about a restore.
#[derive(Clone, Debug)]
pub struct RestoreSettings {
    /// The hash of the `--kvorum-restore*` flags.
    pub id: RestoreId,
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
    /// Find out whether the settings have been used, and call [`Restorer::on_receipt`].
    LookForReceipt,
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
    receipt: Receipt,
    proposal: Option<Proposal>,
    /// Whether proposing again would give the same state.
    is_proposal_current: bool,
}

impl Restorer {
    /// `proposal` is the one that an earlier process has saved for the same settings.
    pub fn new(settings: RestoreSettings, former: FormerData, proposal: Option<Proposal>) -> Self {
        Self {
            settings,
            former,
            receipt: Receipt::Unknown,
            proposal,
            is_proposal_current: false,
        }
    }

    /// The URLs to ask: those of the settings, and those of the members that the old data knows.
    pub fn peer_urls(&self) -> BTreeSet<String> {
        &self.settings.peer_urls | &self.former.peer_urls
    }

    /// `found` explains why the settings cannot be used any more.
    pub fn on_receipt(&mut self, found: Option<String>) {
        self.receipt = found.map_or(Receipt::Absent, Receipt::Found);
    }

    /// Takes a proposal once it is durable.
    pub fn on_proposed(&mut self, proposal: Proposal) {
        (self.proposal, self.is_proposal_current) = (Some(proposal), true);
    }

    /// Decides on the next step.
    pub fn next_step(&mut self, answers: &RestoreAnswers) -> RestoreStep {
        let reports = || answers.values().flatten();
        let running = || reports().filter(|it| it.restoring.is_none());
        let mut agreements = reports().flat_map(|it| it.record.agreements());
        if let Some(agreement) = agreements.find(|it| self.is_part_of(it)) {
            return RestoreStep::Restore(agreement.clone());
        }
        if let Some(step) = running().find_map(|it| self.follow(it)) {
            return step;
        }
        match &self.receipt {
            // This founder has looked before it proposed. Later receipts are from this very attempt.
            _ if self.proposal.is_some() => {}
            Receipt::Unknown if !self.settings.founders.is_empty() => {
                return RestoreStep::LookForReceipt;
            }
            // Without a peer, an empty member would found an empty cluster in place of the lost one.
            Receipt::Found(reason) if self.former.is_empty && running().next().is_none() => {
                return RestoreStep::Wait(format!(
                    "this member has no data, and none of the members in its settings runs; {reason}"
                ));
            }
            Receipt::Found(_) => return RestoreStep::Skip(None),
            Receipt::Unknown | Receipt::Absent => {}
        }
        if self.settings.founders.is_empty() {
            return self.wait_as_joiner(running().any(|it| self.has_same_history_as(it)));
        }
        self.agree_with_founders(answers)
            .unwrap_or_else(RestoreStep::Wait)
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
        let finished = peer.record.find_finished(self.settings.id)?;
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

    fn wait_as_joiner(&self, does_old_cluster_run: bool) -> RestoreStep {
        RestoreStep::Wait(match does_old_cluster_run {
            true => "the other members still run without this restore".to_owned(),
            false => "this member only joins, and no running member has restored with the same \
                      --kvorum-restore settings; if it is to found the cluster, list all voters \
                      in --initial-cluster"
                .to_owned(),
        })
    }

    /// The error is the reason to wait.
    fn agree_with_founders(&mut self, answers: &RestoreAnswers) -> Result<RestoreStep, String> {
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
            if pending.progress.is_some() {
                return Err(format!(
                    "{name} has agreed with an earlier attempt of this member"
                ));
            }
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

    /// A member that would go on as a second cluster. Its address may have been given to a stranger since.
    fn find_old_member<'a>(&self, answers: &'a RestoreAnswers) -> Option<&'a String> {
        let is_founder = |url: &String| {
            let mut founders = self.settings.founders.iter();
            founders.any(|it| it.peer_urls.contains(url))
        };
        let is_stranger =
            |it: &RestoreReport| it.cluster.is_some() && it.cluster != self.former.cluster;
        answers.iter().find_map(|(url, answer)| {
            let report = answer.as_ref().ok().filter(|it| it.restoring.is_none())?;
            (is_founder(url) || !is_stranger(report)).then_some(url)
        })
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
            Some(Err(error)) => cause = format!("{url}: {error}"),
            None => {}
        }
    }
    Err(format!(
        "{name} does not answer ({cause}); start it with the same setting, or if it is gone, take it out of \
         --initial-cluster on all members"
    ))
}
