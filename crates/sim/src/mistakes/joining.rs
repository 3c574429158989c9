//! Hosts that ask to be admitted, and the leaders that answer them.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_member::admission::{
    AdmissionPolicy, AdmissionStage, Applicant, ApplicantAction, JoinAnswer, JoinRequest, JoinStep,
    LeaderDecision, LeaderView,
};
use kvorum_member::cluster::{ClusterMember, MembershipChange};
use kvorum_member::core::CoreInput;
use kvorum_member::history::HistoryStamp;
use kvorum_member::reconfiguration::Contact;
use kvorum_member::start::{Arrival, NewMember, Refusal, Start};
use kvorum_proto::ids::MemberId;

use super::Site;
use super::boot::{Outcome, Progress, Wait};
use super::host::{HostIndex, host_at, url};
use crate::disk::Disk;

/// Ticks between two requests.
const RETRY_TICKS: u64 = 3;

impl Site {
    /// Begins [`Step::Apply`](kvorum_member::start::Step::Apply).
    pub(super) fn apply_for_admission(
        &mut self,
        index: HostIndex,
        start: &mut Start<Disk>,
        is_empty: bool,
    ) -> Outcome<Progress> {
        let mut own = ClusterMember::new(MemberId(self.next_serial()), vec![url(index)], true);
        own.name = url(index);
        let contents = start.disk.contents.as_ref();
        if !is_empty && contents.is_some_and(|it| it.missing_wal.is_some()) {
            self.count("applications after a missing WAL");
        }
        let applicant = start.applicant(own, None, is_empty)?;
        Ok(Progress::Waiting(Wait::Admission(Box::new(applicant))))
    }

    pub(super) fn step_promotion(&mut self, index: HostIndex) {
        if self.ticks.is_multiple_of(RETRY_TICKS) {
            let asked = self.ask_for_promotion(index);
            asked.expect("this drill has no disk faults");
        }
    }

    pub(super) fn step_applicant(
        &mut self,
        index: HostIndex,
        start: &mut Start<Disk>,
        mut applicant: Box<Applicant>,
    ) -> Outcome<Progress> {
        if !self.ticks.is_multiple_of(RETRY_TICKS) {
            return Ok(Progress::Waiting(Wait::Admission(applicant)));
        }
        let host = &self.hosts[index];
        let lists = self.member_lists(index, &host.configured_peers());
        let mut founders = host.configured().founder_urls;
        if !host
            .settings
            .join
            .iter()
            .any(|it| founders.contains(&url(*it)))
        {
            founders.clear();
        }
        let chosen = applicant
            .choose_cluster(&lists, &founders)
            .unwrap_or_default();
        let asked: BTreeSet<_> = chosen
            .iter()
            .filter_map(|list| host_at(&list.url))
            .collect();
        let leaders: Vec<_> = asked
            .into_iter()
            .filter(|it| self.is_confirmed_leader(*it))
            .collect();
        if leaders.is_empty() {
            return Ok(Progress::Waiting(Wait::Admission(applicant)));
        }
        let leader = *self.random.pick(&leaders);
        let answer = self.ask_leader(index, leader, applicant.request());
        let action = applicant.on_answer(answer);
        self.note(|| format!("applicant {index} has asked host {leader}: {action:?}"));
        match action {
            ApplicantAction::Wait(_) => {}
            ApplicantAction::Accept(record) => {
                let new = NewMember::admitted(&record, applicant.request().member.id());
                let arrival = Arrival::joining(&new);
                let neighbours = self.ask_neighbours(index, &arrival);
                if let Err(refusal) = arrival
                    .check(&start.settings, &neighbours)
                    .map_err(Refusal::Harm)
                {
                    self.count_refusal(&refusal);
                    return Ok(Progress::Exit(refusal.to_string()));
                }
                self.hosts[index].files().save_admission(&record)?;
            }
            ApplicantAction::Enter(record) => {
                self.check_same_history(leader, index, "a replacement");
                let launch = start.enter(record, applicant.request().member.id())?;
                self.hosts[index].mounted.give_up_data();
                self.hosts[index].mounted.truth = self.hosts[leader].mounted.truth;
                self.count("members admitted");
                return Ok(Progress::Launch(launch));
            }
            ApplicantAction::GiveUp(reason) => return Ok(Progress::Exit(reason)),
            ApplicantAction::StayOut => {
                self.check_stop(index, kvorum_member::stop::StopCause::Removed);
                self.hosts[index].is_enabled = false;
                return Ok(Progress::Exit("it has been removed".to_owned()));
            }
        }
        Ok(Progress::Waiting(Wait::Admission(applicant)))
    }

    fn ask_for_promotion(&mut self, index: HostIndex) -> Outcome {
        let host = &self.hosts[index];
        let Some(process) = host.process.as_ref().filter(|it| it.has_published()) else {
            return Ok(());
        };
        let Some(record) = host.files().load_admission()? else {
            return Ok(());
        };
        let own = process.membership().member(process.owner.node);
        let own = own.expect("it has published").clone();
        if !own.is_learner || record.stage != (AdmissionStage::Entered { votes: true }) {
            return Ok(host.files().clear_admission()?);
        }
        let leader = process
            .membership()
            .member(process.core.status().leadership.leader);
        let leader = leader.and_then(|it| host_at(&it.peer_urls[0]));
        if let Some(leader) = leader.filter(|it| self.is_confirmed_leader(*it)) {
            let request = JoinRequest {
                member: own,
                cluster: Some(process.owner.cluster.0),
                token: None,
                history: HistoryStamp::Unsupported,
                former_id: None,
                step: JoinStep::Promote,
            };
            self.ask_leader(index, leader, &request);
        }
        Ok(())
    }

    /// Stands in for the read index that the server takes before it decides.
    fn is_confirmed_leader(&self, index: HostIndex) -> bool {
        let status = self.hosts[index]
            .process
            .as_ref()
            .map(|it| it.core.status());
        status.is_some_and(|it| it.leadership.settled) && self.hosts[index].mounted.truth.is_some()
    }

    fn ask_leader(
        &mut self,
        from: HostIndex,
        index: HostIndex,
        request: &JoinRequest,
    ) -> JoinAnswer {
        let Some(leader) = self.reach(from, index) else {
            return JoinAnswer::NotLeader(Vec::new());
        };
        let policy = AdmissionPolicy {
            is_enabled: self.hosts[index].settings.replaces_lost,
            token: String::new(),
            learners_max: 1,
            settle_time: Duration::ZERO,
        };
        let contact = |member: &ClusterMember| {
            let peer = host_at(&member.peer_urls[0]).and_then(|host| self.reach(index, host));
            match peer.is_some_and(|it| it.owner.node == member.id()) {
                true => (member.id(), Contact::Connected(Duration::ZERO)),
                false => (member.id(), Contact::Silent(Duration::ZERO)),
            }
        };
        let view = LeaderView {
            policy: &policy,
            cluster: leader.owner.cluster,
            history: leader.core.history(),
            leader: leader.owner.node,
            membership: leader.membership(),
            progress: &leader.core.replication_progress(),
            replicas: &BTreeSet::new(),
            contacts: leader.membership().members().map(contact).collect(),
            callback_error: None,
        };
        match view.decide(request) {
            LeaderDecision::Answer(answer) => answer,
            LeaderDecision::Propose(change) => {
                self.check_admission(from, index);
                self.change_membership(index, &change);
                JoinAnswer::NotLeader(Vec::new())
            }
        }
    }

    pub(super) fn change_membership(&mut self, leader: HostIndex, change: &MembershipChange) {
        let process = self.hosts[leader].process.as_mut().expect("a leader runs");
        let id = process.next_request_id();
        let change = change.to_wire(id.0, process.membership());
        process.core.input(CoreInput::ProposeConfChange(change));
    }
}
