//! HTTP handlers for the v2 statistics of the member, the store and the leader (`/v2/stats`).

use std::time::Duration;

use kvorum_config::GoDuration;
use kvorum_proto::ids::MemberId;
use kvorum_runtime::MemberHandle;
use kvorum_threads::Mutex;
use kvorum_transport::http_responses::require_method;
use kvorum_transport::{HttpRequest, http_responses};
use kvorum_v2_store::{Action, format_time};
use serde_json::{Map, Value, json};

use crate::clock;
use crate::responses::{HandlerResult, json_response, refuse};
use crate::state::V2State;

pub(crate) struct V2StatsHandler {
    name: String,
    started: i64,
    /// The leader, and when this member first saw it lead.
    leader: Mutex<(MemberId, i64)>,
}

impl V2StatsHandler {
    pub(crate) fn new(name: String) -> Self {
        let started = clock::now();
        Self {
            name,
            started,
            leader: Mutex::new((MemberId(0), started)),
        }
    }

    pub(crate) fn track_leader_and_start_time(&self, member: &MemberHandle) -> (MemberId, i64) {
        let mut known = self.leader.lock();
        if known.0 != member.leader() {
            *known = (member.leader(), clock::now());
        }
        *known
    }

    pub(crate) fn handle_request(
        &self,
        state: &V2State,
        request: &HttpRequest,
        name: &str,
    ) -> HandlerResult {
        require_method(request, "GET")?;
        let stats = match name {
            "self" => self.self_stats(&state.member),
            "store" => store_stats(state),
            "leader" if state.member.is_leader() => leader_stats(&state.member),
            "leader" => return refuse(403, "not current leader"),
            _ => return Err(http_responses::not_found()),
        };
        Ok(json_response(200, &stats))
    }

    fn self_stats(&self, member: &MemberHandle) -> Value {
        let (leader, since) = self.track_leader_and_start_time(member);
        let uptime = Duration::from_nanos(u64::try_from(clock::now() - since).unwrap_or(0));
        json!({
            "name": self.name,
            "id": member.identity().member.to_string(),
            "state": if member.is_leader() { "StateLeader" } else { "StateFollower" },
            "startTime": format_time(self.started),
            "leaderInfo": {
                "leader": leader.to_string(),
                "uptime": GoDuration::from(uptime).to_string(),
                "startTime": format_time(since),
            },
            "recvAppendRequestCnt": member.metrics().appends_received.value(),
            "sendAppendRequestCnt": member.metrics().appends_sent.value(),
        })
    }
}

fn leader_stats(member: &MemberHandle) -> Value {
    const MILLIS_PER_SECOND: f64 = 1000.0;
    let mut followers = Map::new();
    for (id, appends) in member.leader_latency().append_latency_by_follower() {
        let id = id.to_string();
        let failures = member
            .metrics()
            .peer_sent_failures
            .with_labels(&[&id])
            .value();
        let follower = json!({
            "latency": {
                "current": appends.last * MILLIS_PER_SECOND,
                "average": appends.mean().unwrap_or(0.0) * MILLIS_PER_SECOND,
                "standardDeviation": appends.standard_deviation().unwrap_or(0.0) * MILLIS_PER_SECOND,
                "minimum": appends.min * MILLIS_PER_SECOND,
                "maximum": appends.max * MILLIS_PER_SECOND,
            },
            "counts": { "fail": failures, "success": appends.count },
        });
        followers.insert(id, follower);
    }
    json!({ "leader": member.identity().member.to_string(), "followers": followers })
}

fn store_stats(state: &V2State) -> Value {
    let metrics = state.member.metrics();
    let (flat, recursive) = (state.counters.reads(false), state.counters.reads(true));
    let mut stats = json!({
        "getsSuccess": flat.successes() + recursive.successes(),
        "getsFail": flat.failures() + recursive.failures(),
        "expireCount": metrics.store_expires.value(),
        "watchers": metrics.store_watchers.value() as u64,
    });
    for action in Action::ALL {
        let name = match action {
            Action::Expire => continue,
            Action::Set => "sets",
            _ => action.name(),
        };
        let writes = state.counters.writes(action);
        stats[format!("{name}Success")] = writes.successes().into();
        stats[format!("{name}Fail")] = writes.failures().into();
    }
    stats
}
