//! The peer network, which delays, drops, duplicates and reorders messages.
//!
//! Links are one-way, and cuts expire by themselves. Members learn only what the real transport reports: a
//! failed send or a closed connection.
//!
//! Proposals are never duplicated. The transport never resends them, and consensus could not tell a duplicate
//! from a new request.

use std::time::Duration;

use kvorum_member::core::Input;
use kvorum_proto::ids::{MemberId, Moment};
use kvorum_proto::raftpb::{Message, MessageType};

use super::node::Place;
use super::{Event, World};

/// How many times slower the messages and jobs of a slow member are.
pub(super) const SLOWNESS: u32 = 40;
/// Messages with a higher latency are counted as delayed.
const LATE: Duration = Duration::from_millis(5);

impl World {
    pub(super) fn is_cut(&self, from: Place, to: Place) -> bool {
        let until = self.cuts.get(&(from, to)).copied();
        until.is_some_and(|until| until > self.now)
    }

    pub(super) fn cut(&mut self, from: Place, to: Place, until: Moment) {
        let end = self.cuts.entry((from, to)).or_default();
        *end = until.max(*end);
    }

    pub(super) fn place_of(&self, id: MemberId) -> Option<Place> {
        self.nodes.iter().position(|node| node.id == id)
    }

    /// Usually short, with a long tail.
    pub(super) fn travel(&mut self, from: Place, to: Place) -> Duration {
        let micros = match self.network.below(40) {
            0 => self.network.between(1_000, self.mix.travel_micros_max),
            _ => self.network.between(20, 400),
        };
        let slow = [from, to]
            .iter()
            .any(|node_index| self.nodes[*node_index].slow_until > self.now);
        Duration::from_micros(micros) * if slow { SLOWNESS } else { 1 } + self.lag(from, to)
    }

    pub(super) fn transmit(&mut self, from: Place, message: Box<Message>) {
        let peer = MemberId(message.to());
        let Some(to) = self.place_of(peer) else {
            return self.violated("messages are addressed to known members", format!("{message:?}"));
        };
        self.count("messages between members");
        self.watch_election(from, to, &message);
        let is_lost = !self.is_resting && self.network.chance(self.mix.lost_per_mille, 1_000);
        let is_cut = self.is_cut(from, to);
        if is_cut || is_lost || self.nodes[to].process.is_none() {
            if is_cut {
                self.count("messages lost to a partition");
            } else if is_lost {
                self.struck("messages lost");
            }
            return self.report_unreachable(from, peer);
        }
        self.watch_comeback(from, to, &message);
        let again = self.mix.twice_per_mille;
        if message.r#type() != MessageType::MsgProp && self.network.chance(again, 1_000) {
            self.struck("messages duplicated");
            let delay = self.travel(from, to) * 3;
            let message = message.clone();
            self.plan(delay, Event::Deliver { to, message });
        }
        let delay = self.travel(from, to);
        if delay > LATE {
            self.struck("messages delayed");
        }
        let arrives = self.now + delay;
        let last = self.arrivals.entry((from, to)).or_default();
        if arrives < *last {
            self.struck("messages reordered");
        } else {
            *last = arrives;
        }
        self.plan(delay, Event::Deliver { to, message });
    }

    /// Like the real transport, reports only some of the failed sends.
    fn report_unreachable(&mut self, from: Place, peer: MemberId) {
        if !self.network.chance(1, 4) {
            return;
        }
        if let Some(process) = &self.nodes[from].process {
            let boot = process.boot;
            let delay = Duration::from_micros(self.network.between(50, 20_000));
            self.plan(delay, Event::Unreachable { boot, peer });
        }
    }

    pub(super) fn deliver(&mut self, to: Place, message: Box<Message>) {
        let from = MemberId(message.from());
        let Some(process) = &mut self.nodes[to].process else {
            return;
        };
        // Like the real transport, notify a sender that has been removed.
        if process.view.cluster.roster.is_removed(from) {
            if let Some(node_index) = self.place_of(from)
                && !self.is_cut(to, node_index)
            {
                self.count("removed members rejected by a peer");
                let delay = self.travel(to, node_index);
                self.plan(delay, Event::TurnedAway { place: node_index });
            }
            return;
        }
        process.core.input(Input::Message(message));
    }

    /// Notifies peers, as the kernel does when a process exits. Not called after a power loss.
    pub(super) fn close_connections(&mut self, node_index: Place) {
        self.break_transfers(node_index);
        let peer = self.nodes[node_index].id;
        for to in 0..self.nodes.len() {
            if to == node_index || self.is_cut(node_index, to) {
                continue;
            }
            if let Some(boot) = self.nodes[to].process.as_ref().map(|it| it.boot) {
                let delay = self.travel(node_index, to);
                self.plan(delay, Event::Closed { boot, peer });
            }
        }
    }
}
