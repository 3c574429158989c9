//! The peer network, which delays, drops, duplicates and reorders messages.
//!
//! Links are one-way, and cuts expire by themselves. Members learn only what the real transport reports: a
//! failed send or a closed connection.
//!
//! Proposals are never duplicated. The transport never resends them, and consensus could not tell a duplicate
//! from a new request.

use std::time::Duration;

use kvorum_member::core::CoreInput;
use kvorum_proto::ids::{MemberId, Moment};
use kvorum_proto::raftpb::{Message, MessageType};

use super::node::NodeIndex;
use super::{SimEvent, Simulation};

/// How many times slower the messages and jobs of a slow member are.
pub(super) const SLOWDOWN_FACTOR: u32 = 40;
/// Messages with a higher latency are counted as delayed.
const LATE: Duration = Duration::from_millis(5);
/// Longer than the request timeout and a handover.
pub(super) const SATURATION_LENGTH: Duration = Duration::from_secs(10);

impl Simulation {
    pub(super) fn is_link_cut(&self, from: NodeIndex, to: NodeIndex) -> bool {
        let until = self.cuts.get(&(from, to)).copied();
        until.is_some_and(|until| until > self.now)
    }

    /// Whether a request and its answer get through.
    pub(super) fn is_connected(&self, one: NodeIndex, other: NodeIndex) -> bool {
        !self.is_link_cut(one, other) && !self.is_link_cut(other, one)
    }

    pub(super) fn cut_link(&mut self, from: NodeIndex, to: NodeIndex, until: Moment) {
        let end = self.cuts.entry((from, to)).or_default();
        *end = until.max(*end);
        self.note_trouble(to, until);
    }

    pub(super) fn saturate_link(&mut self, from: NodeIndex) {
        self.log_and_count_fault(from, "has a saturated link", "lagging links");
        self.nodes[from].saturated_until = self.now + SATURATION_LENGTH;
    }

    pub(super) fn node_index_by_id(&self, id: MemberId) -> Option<NodeIndex> {
        self.nodes.iter().position(|node| node.id == id)
    }

    /// Draws a peer message's latency: usually short, with a long tail.
    pub(super) fn random_peer_latency(&mut self, from: NodeIndex, to: NodeIndex) -> Duration {
        let micros = match self.network_rng.below(40) {
            0 => self
                .network_rng
                .between(1_000, self.config.latency_micros_max),
            _ => self.network_rng.between(20, 400),
        };
        let slow = [from, to]
            .iter()
            .any(|node_index| self.nodes[*node_index].slow_until > self.now);
        Duration::from_micros(micros) * if slow { SLOWDOWN_FACTOR } else { 1 }
            + self.link_lag(from, to)
    }

    pub(super) fn send_peer_message(&mut self, from: NodeIndex, message: Box<Message>) {
        let peer = MemberId(message.to());
        let Some(to) = self.node_index_by_id(peer) else {
            return self.report_violation(
                "messages must be addressed to known members",
                format!("raft message has an unknown recipient: {message:?}"),
            );
        };
        if !self.has_route(from, peer) {
            self.report_unsent_proposal(from, &message);
            return self.count_event("messages without a route");
        }
        self.count_event("messages between members");
        if message.r#type() == MessageType::MsgReadIndexResp && message.reject() {
            self.count_event("forwarded proposals refused");
        }
        self.inject_election_faults(from, to, &message);
        let is_lost =
            !self.is_recovering && self.network_rng.chance(self.config.lost_per_mille, 1_000);
        let is_cut = self.is_link_cut(from, to);
        if is_cut || is_lost || self.nodes[to].process.is_none() {
            self.note_trouble(to, self.now);
            if is_cut {
                self.count_event("messages lost to a partition");
            } else if is_lost {
                self.count_fault("messages lost");
            }
            // The queue to a peer that takes nothing fills up.
            if self.upkeep_rng.chance(1, 2) {
                self.report_unsent_proposal(from, &message);
            }
            return self.maybe_report_unreachable(from, peer);
        }
        self.cut_link_after_old_entries(from, to, &message);
        let wait = match message.r#type() {
            MessageType::MsgApp => self.nodes[from]
                .saturated_until
                .0
                .saturating_sub(self.now.0),
            _ => Duration::ZERO,
        };
        let again = self.config.duplicated_per_mille;
        if message.r#type() != MessageType::MsgProp && self.network_rng.chance(again, 1_000) {
            self.count_fault("messages duplicated");
            let delay = self.random_peer_latency(from, to) * 3 + wait;
            let message = message.clone();
            self.schedule(delay, SimEvent::Deliver { to, message });
        }
        let delay = self.random_peer_latency(from, to) + wait;
        if delay > LATE {
            self.count_fault("messages delayed");
        }
        let arrives = self.now + delay;
        if delay > Duration::from_micros(self.config.latency_micros_max) {
            self.note_trouble(to, arrives);
        }
        let last = self.arrivals.entry((from, to)).or_default();
        if arrives < *last {
            self.count_fault("messages reordered");
        } else {
            *last = arrives;
        }
        self.schedule(delay, SimEvent::Deliver { to, message });
    }

    /// Whether the server would have a link to the peer.
    fn has_route(&self, from: NodeIndex, peer: MemberId) -> bool {
        let process = self.nodes[from].process.as_ref();
        process.is_some_and(|it| it.routes.route(peer).is_some())
    }

    fn report_unsent_proposal(&mut self, from: NodeIndex, message: &Message) {
        if message.r#type() == MessageType::MsgProp
            && let (Some(process), Some(context)) =
                (&mut self.nodes[from].process, &message.context)
        {
            process.input(CoreInput::NotForwarded(context.clone()));
        }
    }

    /// Like the real transport, reports only some of the failed sends.
    fn maybe_report_unreachable(&mut self, from: NodeIndex, peer: MemberId) {
        if !self.network_rng.chance(1, 4) {
            return;
        }
        if let Some(process) = &self.nodes[from].process {
            let boot = process.boot;
            let delay = Duration::from_micros(self.network_rng.between(50, 20_000));
            self.schedule(
                delay,
                SimEvent::Input {
                    boot,
                    input: CoreInput::Unreachable(peer),
                },
            );
        }
    }

    pub(super) fn deliver_peer_message(&mut self, to: NodeIndex, message: Box<Message>) {
        if self.is_notice_to_old_release(to, &message) {
            return;
        }
        let from = MemberId(message.from());
        let Some(process) = &mut self.nodes[to].process else {
            return;
        };
        // Like the real transport, notify a sender that has been removed.
        if process.view.cluster.membership.is_removed(from) {
            let (by, history) = (MemberId(message.to()), process.core.history());
            if let Some(node_index) = self.node_index_by_id(from)
                && !self.is_link_cut(to, node_index)
                && let Some(boot) = self.nodes[node_index].process.as_ref().map(|it| it.boot)
            {
                self.count_event("removed members rejected by a peer");
                let delay = self.random_peer_latency(to, node_index);
                self.schedule(
                    delay,
                    SimEvent::Input {
                        boot,
                        input: CoreInput::Removed(by, history),
                    },
                );
            }
            return;
        }
        let is_unlisted = process.note_sender(from);
        process.input(CoreInput::Message(message));
        if is_unlisted {
            self.count_event("messages from unlisted peers");
        }
    }

    /// Breaks a member's snapshot transfers and tells its peers that its connections closed. Not called after
    /// a power loss, which peers cannot see.
    pub(super) fn close_connections(&mut self, node_index: NodeIndex) {
        self.break_transfers(node_index);
        let peer = self.nodes[node_index].id;
        for to in 0..self.nodes.len() {
            if to == node_index || self.is_link_cut(node_index, to) {
                continue;
            }
            if let Some(boot) = self.nodes[to].process.as_ref().map(|it| it.boot) {
                let delay = self.random_peer_latency(node_index, to);
                self.schedule(
                    delay,
                    SimEvent::Input {
                        boot,
                        input: CoreInput::PeerDisconnected(peer),
                    },
                );
            }
        }
    }
}
