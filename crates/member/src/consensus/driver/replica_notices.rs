//! Carries out the protocol of `replicas`, for both replica and leader.

use std::collections::BTreeSet;

use kvorum_proto::ids::{MemberId, Term};
use raft::eraftpb::{Message, MessageType};

use super::super::convert;
use super::super::notice::{Notice, REPLICA_MARK};
use super::{Consensus, to_send_output};

impl Consensus {
    /// The learners that this member has found to be read replicas since its start, possibly including itself.
    pub fn known_replicas(&self) -> BTreeSet<MemberId> {
        let learners = self.node.raft.prs().conf().learners();
        let own = self.is_replica().then_some(self.config.member);
        let announced = self.announced_replicas.iter().copied().chain(own);
        announced.filter(|id| learners.contains(&id.0)).collect()
    }

    pub(super) fn announce_replica_if_due(&mut self) {
        let interval = self.config.election_ticks as u64;
        // While the log is replayed, the configuration is an old one, in which this member may only seem to be a
        // learner.
        if !self.is_replica() || self.starting || !self.now.is_multiple_of(interval) {
            return;
        }
        let members = self.conf_state();
        for id in members.voters.into_iter().chain(members.learners) {
            if id != self.config.member.0 {
                self.send_notice(Notice::Announcement, MemberId(id));
            }
        }
    }

    /// Returns whether Raft should see this message.
    pub(super) fn enforce_replica_rules(&mut self, message: &Message) -> bool {
        let from = MemberId(message.from);
        if let Some(notice) = Notice::from_message(message) {
            self.on_notice(from, notice);
            return false;
        }
        match message.msg_type {
            MessageType::MsgAppend | MessageType::MsgHeartbeat => {
                return self.screen_leader(from, Term(message.term));
            }
            MessageType::MsgAppendResponse if message.context == REPLICA_MARK => {
                self.record_replica(from);
            }
            // The member may have restarted without the flag.
            MessageType::MsgAppendResponse => _ = self.announced_replicas.remove(&from),
            _ => {}
        }
        true
    }

    /// Returns whether this member may follow `leader`. A replica asks for a missing confirmation.
    pub(super) fn screen_leader(&mut self, leader: MemberId, term: Term) -> bool {
        if !self.is_replica() || self.leader_support.covers(term) {
            return true;
        }
        self.send_notice(Notice::Announcement, leader);
        self.leader_support
            .on_unconfirmed_leader(self.now, self.config.election_ticks as u64);
        if self.leader_support.role().is_none() {
            // A replica that was never confirmed has no clients yet, so it may follow any leader, like an ordinary
            // learner.
            return true;
        }
        // Requests then wait for the confirmation, instead of being lost with the former leader.
        self.node.raft.leader_id = raft::INVALID_ID;
        false
    }

    fn on_notice(&mut self, from: MemberId, notice: Notice) {
        let current = Term(self.node.raft.term);
        match notice {
            Notice::Announcement => {
                self.record_replica(from);
                // A confirmation holds for a term, so it must wait until a crash can no longer make this leader repeat
                // that term.
                if self.is_leader() && !self.may_repeat_term() {
                    self.term_with_replicas = Some(current);
                    // Readers must stop skipping the read index before the confirmation leaves.
                    self.report_leadership_change();
                    self.send_notice(Notice::Confirmation(current), from);
                }
            }
            Notice::Confirmation(term) if self.is_replica() && term >= current => {
                self.leader_support.on_confirmation(term);
            }
            // This member may already have entries of a later leader.
            Notice::Confirmation(_) => {}
            Notice::Priority(priority) => self.preference.on_announcement(from, priority),
            Notice::Reached(other) => self.preference.on_link_proven(from, other),
        }
    }

    fn record_replica(&mut self, id: MemberId) {
        // Only members are recorded, so that strangers cannot make the set grow.
        if self.node.raft.prs().get(id.0).is_some() {
            self.announced_replicas.insert(id);
        }
    }

    pub(super) fn send_notice(&mut self, notice: Notice, to: MemberId) {
        let message = convert::message_to_wire(notice.to_message(self.config.member, to));
        self.outputs.push_back(to_send_output(message));
    }

    /// Whether this member is a learner that is meant to serve, even if no leader has confirmed that yet.
    pub fn is_replica(&self) -> bool {
        self.config.serves_as_learner && !self.node.raft.promotable()
    }
}
