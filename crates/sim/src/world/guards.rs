//! The questions that a starting member asks its peers, to notice a lost or outdated disk.
//!
//! No disk is swapped here, so the guards must never stop a member, and must let every election happen in the end. The
//! `mistakes` drill has the cases in which they must act.

use std::time::Duration;

use kvorum_member::consensus::{HistoryCheck, StartStatusAtPeer};
use kvorum_member::core::{Core, CoreInput};
use kvorum_proto::ids::{MemberId, Moment};

use super::node::NodeIndex;
use super::process::CLUSTER;
use super::{SimEvent, Simulation};
use crate::peer_answers;

const FIRST_START_INTERVAL: Duration = Duration::from_millis(100);
const REPLAY_POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Simulation {
    pub(super) fn enable_guards(&mut self, boot: u64) {
        let since = self.now;
        let core = &mut self
            .process_by_boot(boot)
            .expect("it has just started")
            .core;
        let (is_new, is_old) = (
            core.require_peer_records("", &[]),
            core.require_history_check(),
        );
        if is_new {
            self.schedule(
                REPLAY_POLL_INTERVAL,
                SimEvent::AskForRecords { boot, since },
            );
        }
        if is_old {
            self.schedule(REPLAY_POLL_INTERVAL, SimEvent::CompareLogs { boot, since });
        }
    }

    /// Asks each peer how it lists a member whose process has run `since` then.
    pub(super) fn ask_for_records(&mut self, boot: u64, since: Moment) {
        let Some((from, process)) = self.running(boot).filter(|it| it.1.core.is_first_start())
        else {
            return;
        };
        let uptime = self.now.since(since);
        let own = self.nodes[from].id;
        let ask = |(peer, _)| {
            let list = self
                .answering_peer(from, peer)
                .and_then(|it| peer_answers::member_list(it, CLUSTER, String::new()));
            let status = list.map_or(StartStatusAtPeer::Unreachable, |list| {
                let listed = list.members.iter().find(|it| it.id() == own);
                peer_answers::start_status(&process.core, peer, &list, listed)
            });
            status
                .is_due(uptime, false)
                .then_some((peer, CoreInput::PeerRecord(peer, status)))
        };
        let answers = process.routes.iter().filter_map(ask).collect();
        self.schedule_answers((from, boot), answers);
        self.schedule(
            FIRST_START_INTERVAL,
            SimEvent::AskForRecords { boot, since },
        );
    }

    pub(super) fn compare_logs(&mut self, boot: u64, since: Moment) {
        let Some((from, process)) = self.running(boot) else {
            return;
        };
        let members = Vec::from_iter(process.view.cluster.membership.members().map(|it| it.id()));
        if members.is_empty() && self.now.since(since) < HistoryCheck::RESPONSE_TIMEOUT {
            return self.schedule(REPLAY_POLL_INTERVAL, SimEvent::CompareLogs { boot, since });
        }
        let (mut answers, mut timeout) = (Vec::new(), Duration::ZERO);
        for peer in members.into_iter().filter(|it| *it != self.nodes[from].id) {
            if let Some(theirs) = self.answering_peer(from, peer) {
                answers.push((peer, peer_answers::compare_logs(&process.core, theirs)));
            } else if self.running_member(peer).is_some() {
                // A host without a process refuses the connection at once.
                timeout = HistoryCheck::RESPONSE_TIMEOUT;
            }
        }
        let last = self.schedule_answers((from, boot), answers);
        let input = CoreInput::History(HistoryCheck::Compared);
        self.schedule(last.max(timeout), SimEvent::Input { boot, input });
    }

    fn answering_peer(&self, from: NodeIndex, peer: MemberId) -> Option<&Core> {
        let to = self
            .node_index_by_id(peer)
            .filter(|to| self.is_connected(from, *to))?;
        let node = &self.nodes[to];
        Some(
            &node
                .process
                .as_ref()
                .filter(|_| node.paused_until <= self.now)?
                .core,
        )
    }

    /// Returns the delay of the last answer.
    fn schedule_answers(
        &mut self,
        (to, boot): (NodeIndex, u64),
        answers: Vec<(MemberId, CoreInput)>,
    ) -> Duration {
        let mut last = Duration::ZERO;
        for (peer, input) in answers {
            let from = self.node_index_by_id(peer).unwrap_or(to);
            let delay = self
                .random_peer_latency(from, to)
                .min(HistoryCheck::RESPONSE_TIMEOUT);
            last = last.max(delay);
            self.schedule(delay, SimEvent::Input { boot, input });
        }
        last
    }
}
