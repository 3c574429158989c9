//! Quota enforcement and recovery: delete all keys, compact, defragment and clear the alarm.

use std::time::Duration;

use kvorum_member::consensus::Proposal;
use kvorum_member::core::Input;
use kvorum_member::quota::{self, Quota};
use kvorum_proto::etcdserverpb::alarm_request::AlarmAction;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{AlarmRequest, AlarmType};

use super::node::Place;
use super::process::Waiter;
use super::{Event, World, wire};
use crate::history::{Keys, Request};

/// Delay between recovery steps.
const PAUSE: Duration = Duration::from_millis(700);

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Cleaning {
    #[default]
    Delete,
    Compact,
    Disarm,
}

impl World {
    /// Returns whether the request fits in the member's quota, and raises the alarm if not.
    pub(super) fn has_room_for(&mut self, node_index: Place, payload: &Payload) -> bool {
        let (Some(bytes), Some(process)) = (self.mix.quota_bytes, &self.nodes[node_index].process)
        else {
            return true;
        };
        let stored = process.view.keys.sizes().total_bytes;
        if quota::check(stored, Quota::Bytes(bytes), quota::cost(payload)).is_ok() {
            return true;
        }
        if !process.view.cluster.alarms.is_raised(AlarmType::Nospace) {
            let alarm = quota::alarm(self.nodes[node_index].id);
            self.propose_alarm(node_index, alarm, "quotas reached");
        }
        false
    }

    pub(super) fn plan_cleaning(&mut self) {
        self.plan(PAUSE, Event::Clean);
    }

    pub(super) fn clean(&mut self) {
        self.plan_cleaning();
        let full = |node_index: &Place| {
            let process = self.nodes[*node_index].process.as_ref();
            process.is_some_and(|it| it.view.cluster.alarms.is_raised(AlarmType::Nospace))
        };
        let mut serving = (0..self.nodes.len()).filter(|node_index| self.serving(*node_index).is_some());
        let Some(node_index) = serving.find(full) else {
            return;
        };
        let admin_client = self.clients.len() - 1;
        if self.clients[admin_client].waits_for.is_some() {
            return;
        }
        let Some(boot) = self.serving(node_index) else {
            return;
        };
        self.cleaning = match self.cleaning {
            Cleaning::Delete => {
                self.send(admin_client, boot, Request::Delete(Keys::all()));
                Cleaning::Compact
            }
            Cleaning::Compact => {
                let newest = self.history.published.last_key_value();
                let revision = newest.map_or(1, |(revision, _)| *revision);
                self.send(admin_client, boot, Request::Compact { revision });
                Cleaning::Disarm
            }
            Cleaning::Disarm => {
                self.disarm(node_index);
                Cleaning::Delete
            }
        };
    }

    fn disarm(&mut self, node_index: Place) {
        for node in &mut self.nodes {
            if let Some(process) = &mut node.process {
                process.core.input(Input::Defragment);
            }
        }
        let Some(process) = &self.nodes[node_index].process else {
            return;
        };
        for raised in process.view.cluster.alarms.list(AlarmType::Nospace as i32) {
            let alarm = AlarmRequest {
                action: AlarmAction::Deactivate as i32,
                member_id: raised.member_id,
                alarm: raised.alarm,
            };
            self.propose_alarm(node_index, alarm, "quotas cleared");
        }
    }

    fn propose_alarm(&mut self, node_index: Place, alarm: AlarmRequest, counter: &'static str) {
        let Some(process) = &mut self.nodes[node_index].process else {
            return;
        };
        let id = process.next_request();
        let data = wire::entry(id.0, Payload::Alarm(alarm));
        process.proposed.insert(id, Waiter::Alarm(counter));
        let proposal = Proposal { id, data };
        process.core.input(Input::Propose(vec![proposal]));
        self.log
            .line(self.now, || format!("member {node_index} proposes an alarm change: {counter}"));
    }
}
