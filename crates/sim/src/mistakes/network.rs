//! Raft messages between hosts, and the questions that a starting member asks its peers.

use std::collections::BTreeSet;

use kvorum_member::admission::DataOrigin;
use kvorum_member::backend::BackendExport;
use kvorum_member::checkpoint;
use kvorum_member::checkpoint::stream::{SendStep, SnapshotStreamDecoder, SnapshotStreamEncoder};
use kvorum_member::cluster::{ClusterMember, PeerMemberList};
use kvorum_member::consensus::{HistoryCheck, SnapshotNumber, StartStatusAtPeer};
use kvorum_member::core::CoreInput;
use kvorum_member::history::{HistoryStamp, Relation};
use kvorum_member::recovery::PeerPosition;
use kvorum_member::start::{PeerAnswers, Question};
use kvorum_proto::ids::{LogIndex, MemberId};
use kvorum_proto::raftpb::Message;
use kvorum_storage::wal::WalMetadata;

use super::boot::{Outcome, Wait};
use super::host::{HostIndex, Truth, host_at, url};
use super::process::Process;
use super::{Site, TICK};
use crate::peer_answers::{self, removal_notice};

const STREAM_RETRY_TICKS: u64 = 5;

pub(super) struct Packet {
    from: HostIndex,
    to: HostIndex,
    sender: WalMetadata,
    truth: Option<Truth>,
    message: Box<Message>,
    snapshot: Option<(SnapshotNumber, BackendExport)>,
}

impl Site {
    pub(super) fn is_connected(&self, from: HostIndex, to: HostIndex) -> bool {
        let is_cut = |host: HostIndex| self.hosts[host].cut_off_until > self.ticks;
        let is_link_cut = self.priorities.cut_links.contains(&(from, to));
        from == to || !(is_cut(from) || is_cut(to) || is_link_cut)
    }

    /// The process on host `to`, if `from` can talk to it.
    pub(super) fn reach(&self, from: HostIndex, to: HostIndex) -> Option<&Process> {
        self.hosts[to]
            .process
            .as_ref()
            .filter(|_| self.is_connected(from, to))
    }

    /// Asks the planner's question once.
    pub(super) fn ask_peers(&self, index: HostIndex, question: &Question) -> PeerAnswers {
        let host = &self.hosts[index];
        let (founders, urls) = match question {
            Question::Founders => (host.founders(), &host.configured().founder_urls),
            Question::Members(urls) | Question::Watch(urls) => (Vec::new(), urls),
        };
        let peers = urls.iter().filter_map(|it| host_at(it));
        let is_restoring = |peer: &HostIndex| {
            matches!(self.hosts[*peer].starting, Some((_, Wait::Restore(_))))
                && self.is_connected(index, *peer)
        };
        PeerAnswers {
            founders,
            restoring: peers.clone().find(is_restoring).map(url),
            lists: peers.filter_map(|it| self.member_list(index, it)).collect(),
            ..PeerAnswers::default()
        }
    }

    pub(super) fn is_a_peer_replaying(&self, index: HostIndex) -> bool {
        let mut peers = (0..self.founders).filter_map(|it| self.reach(index, it));
        peers.any(|it| it.core.replay_progress().is_some())
    }

    pub(super) fn member_lists(
        &self,
        from: HostIndex,
        hosts: &BTreeSet<HostIndex>,
    ) -> Vec<PeerMemberList> {
        let lists = hosts.iter().filter_map(|to| self.member_list(from, *to));
        lists.filter(|list| !list.members.is_empty()).collect()
    }

    pub(super) fn member_list(&self, from: HostIndex, to: HostIndex) -> Option<PeerMemberList> {
        if let Some((start, Wait::Watch(..))) = &self.hosts[to].starting {
            let member = start.member().filter(|_| self.is_connected(from, to))?;
            return Some(PeerMemberList {
                url: url(to),
                cluster: member.history.owner.cluster,
                history: HistoryStamp::Unsupported,
                members: member.membership.members().cloned().collect(),
                founding_revision: None,
            });
        }
        let peer = self.reach(from, to)?;
        peer_answers::member_list(&peer.core, peer.owner.cluster, url(to))
    }

    pub(super) fn position(&self, from: HostIndex, to: HostIndex) -> Option<PeerPosition> {
        let peer = self.reach(from, to)?;
        let is_reachable = |id| {
            self.host_of(peer, id)
                .is_some_and(|it| self.reach(to, it).is_some())
        };
        Some(PeerPosition::of(
            &peer.core,
            peer.owner.cluster,
            is_reachable,
        ))
    }

    fn host_of(&self, process: &Process, member: MemberId) -> Option<HostIndex> {
        host_at(process.routes.route(member)?.urls().first()?).filter(|it| *it < self.hosts.len())
    }

    pub(super) fn send(
        &mut self,
        from: HostIndex,
        message: Box<Message>,
        snapshot: Option<(SnapshotNumber, BackendExport)>,
    ) {
        let sender = self.hosts[from].process.as_ref().expect("it has just sent");
        let (owner, recipient) = (sender.owner, MemberId(message.to()));
        let mut to = self.host_of(sender, recipient).unwrap_or(from);
        // A clone opens streams in the name of its original, and so gets some of its messages.
        let clone = self.hosts[self.spare()].process.as_ref();
        if clone.is_some_and(|it| it.owner.node == recipient) && self.random.chance(1, 2) {
            to = self.spare();
        }
        self.packets.push(Packet {
            from,
            to,
            sender: owner,
            truth: self.hosts[from].mounted.truth,
            message,
            snapshot,
        });
    }

    pub(super) fn deliver_packets(&mut self) {
        for mut packet in std::mem::take(&mut self.packets) {
            if self.is_rough && self.random.chance(1, 10) {
                self.packets.push(packet);
                continue;
            }
            let (from, owner, snapshot) = (packet.from, packet.sender, packet.snapshot.take());
            let number = snapshot.as_ref().map(|(number, _)| *number);
            let is_lost = from == packet.to || self.is_rough && self.random.chance(1, 50);
            let received = !is_lost && self.deliver(packet, snapshot.map(|(_, state)| state));
            if let Some(number) = number {
                self.tell(from, owner, CoreInput::SnapshotSent { number, received });
            }
        }
    }

    /// Gives an input to the host's process, if that still runs as `owner`.
    fn tell(&mut self, host: HostIndex, owner: WalMetadata, input: CoreInput) {
        let process = self.hosts[host].process.as_mut();
        if let Some(process) = process.filter(|it| it.owner == owner) {
            process.core.input(input);
        }
    }

    /// Returns whether the recipient's peer port has taken the packet.
    fn deliver(&mut self, packet: Packet, state: Option<BackendExport>) -> bool {
        let (from, to, now) = (packet.from, packet.to, self.now());
        let stamp = HistoryStamp::from(packet.message.vote());
        let receiver = self.reach(from, to);
        let Some(receiver) = receiver.filter(|it| it.owner.cluster == packet.sender.cluster) else {
            return false;
        };
        if let Some(notice) = removal_notice(&receiver.core, packet.sender.node, stamp) {
            self.tell(from, packet.sender, notice);
            return false;
        }
        let is_refused = receiver.membership().is_removed(packet.sender.node)
            || receiver.owner.node.0 != packet.message.to();
        let relation = receiver.core.history().compare(stamp);
        if is_refused || state.is_some() && relation == Relation::Different {
            return false;
        }
        let receiver = self.hosts[to].process.as_mut().expect("it was reached");
        receiver
            .routes
            .on_request(packet.sender.node, vec![url(from)]);
        let (message, is_snapshot) = (packet.message, state.is_some());
        let input = match state.map(|state| receive_snapshot(receiver, &state)) {
            None if message.entries.is_empty() => {
                receiver.core.input(CoreInput::Message(message));
                return true;
            }
            None => CoreInput::Message(message),
            Some(Some(state)) => {
                receiver.is_installing_snapshot = true;
                CoreInput::Snapshot { message, state }
            }
            Some(None) => return false,
        };
        let log_end = |it: &Process| (it.core.status().last, it.core.last_entry_term());
        receiver.core.run_until_idle(now);
        let before = log_end(receiver);
        let is_follower = !receiver.core.status().leadership.settled;
        receiver.core.input(input);
        receiver.core.run_until_idle(now);
        if is_follower && log_end(receiver) != before {
            self.on_log_received(packet.truth, to, is_snapshot);
        }
        true
    }

    /// The first-start check, the requests for streams, and the comparison after a restart.
    pub(super) fn ask_peers_at_start(&mut self, index: HostIndex) {
        let Some(process) = &self.hosts[index].process else {
            return;
        };
        let mut inputs = Vec::new();
        if process.core.is_first_start() {
            let uptime = TICK * (self.ticks - process.started_at) as u32;
            let peers = process.routes.iter();
            let peers = peers.filter_map(|(id, _)| Some((id, self.host_of(process, id)?)));
            for (peer, host) in peers {
                let status = self.start_status_at(index, process, (peer, host));
                if status.is_due(uptime, process.origin == DataOrigin::Restored) {
                    inputs.push(CoreInput::PeerRecord(peer, status));
                }
            }
        }
        // The request for a stream is repeated, and tells a removed member so even if it sends no message.
        if self.ticks.is_multiple_of(STREAM_RETRY_TICKS) {
            let hosts = process
                .routes
                .iter()
                .filter_map(|(id, _)| self.host_of(process, id));
            let peers = hosts.filter_map(|host| self.reach(index, host));
            let peers = peers.filter(|it| it.owner.cluster == process.owner.cluster);
            let (id, stamp) = (process.owner.node, process.core.history());
            inputs.extend(peers.filter_map(|peer| removal_notice(&peer.core, id, stamp)));
        }
        let is_due = process.is_comparing && process.core.replay_progress().is_none();
        // The answers take a while, in which the leader's heartbeats already arrive.
        let is_due = is_due && self.ticks > process.started_at + process.started_at % 3;
        if is_due {
            inputs.extend(self.compare_with_peers(index, process));
        }
        let process = self.hosts[index].process.as_mut().expect("checked above");
        process.is_comparing &= !is_due;
        inputs.into_iter().for_each(|it| process.core.input(it));
    }

    fn start_status_at(
        &self,
        index: HostIndex,
        own: &Process,
        (peer, host): (MemberId, HostIndex),
    ) -> StartStatusAtPeer {
        let list = self.member_list(index, host);
        let Some(list) = list.filter(|it| it.cluster == own.owner.cluster) else {
            return StartStatusAtPeer::Unreachable;
        };
        let listed = list.members.iter().find(|it| it.peer_urls == [url(index)]);
        peer_answers::start_status(&own.core, peer, &list, listed)
    }

    fn compare_with_peers(&self, index: HostIndex, own: &Process) -> Vec<CoreInput> {
        let host_of = |member: &ClusterMember| host_at(&member.peer_urls[0]);
        let original = own.membership().member(own.owner.node).and_then(host_of);
        let original = original.and_then(|host| self.position(index, host));
        if original
            .zip(self.position(index, index))
            .is_some_and(|(a, b)| a.is_clone_of(&b))
        {
            return vec![CoreInput::History(HistoryCheck::Cloned)];
        }
        let mut inputs = Vec::new();
        for member in own
            .membership()
            .members()
            .filter(|it| it.id() != own.owner.node)
        {
            let peer = host_of(member).and_then(|host| self.reach(index, host));
            if let Some(peer) = peer.filter(|it| it.owner.cluster == own.owner.cluster) {
                inputs.push(peer_answers::compare_logs(&own.core, &peer.core));
            }
        }
        inputs.push(CoreInput::History(HistoryCheck::Compared));
        inputs
    }
}

/// Writes a snapshot to the receiver's disk. Returns `None` if it is not wanted now.
fn receive_snapshot(
    receiver: &Process,
    state: &BackendExport,
) -> Option<Box<kvorum_member::apply::Apply>> {
    let receive = || -> Outcome<_> {
        let (executor, index) = (receiver.state_executor(), state.snapshot_metadata().index());
        let Some(mut decoder) = SnapshotStreamDecoder::begin(executor, LogIndex(index))? else {
            return Ok(None);
        };
        decoder.push_bytes(&encode_state(state)?)?;
        let mut state = decoder.finish(receiver.core.applied_state().local_identity())?;
        Ok(checkpoint::persist_snapshot(executor, &mut state)?.then(|| Box::new(state)))
    };
    let is_free = !receiver.is_installing_snapshot && !receiver.has_pending_state_jobs();
    is_free.then(|| receive().expect("this drill has no disk faults"))?
}

/// The state as a snapshot stream.
pub(super) fn encode_state(state: &BackendExport) -> Outcome<Vec<u8>> {
    let (mut encoder, mut stream) = (SnapshotStreamEncoder::new(state), Vec::new());
    loop {
        match encoder.step()? {
            SendStep::Bytes(bytes) => stream.extend_from_slice(&bytes),
            SendStep::Read(_) => {}
            SendStep::End => return Ok(stream),
        }
    }
}
