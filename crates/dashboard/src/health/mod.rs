//! The health of the cluster, from the reports of all members. Nothing here needs a quorum.

mod diagnosis;
pub(crate) mod report;
mod report_collector;
mod sampler;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kvorum_config::{Config, version};
use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_proto::ids::MemberId;
use kvorum_runtime::MemberHandle;
use kvorum_transport::Status;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::viewer::DashboardUserContext;
use diagnosis::{ClusterObservations, MemberContactFailure, ObservedMemberStatus};
use report::{HexMemberId, LatencyHistory, MemberStatusReport, SlowRequest, VersionReport};
use report_collector::{MemberReportResult, PeerReportCollector};
use sampler::MemberMetricsSampler;

/// How often peers' reports may be fetched: just under the intervals at which the dashboard polls the
/// overview and the chart.
const SHORT_INTERVAL: Duration = Duration::from_millis(800);
const LONG_INTERVAL: Duration = Duration::from_millis(4500);

/// A member's status report leaves out the number of leases if the core thread is busy for longer.
const CORE_TIMEOUT: Duration = Duration::from_millis(200);

pub(crate) struct ClusterHealthMonitor {
    member: MemberHandle,
    config: Config,
    sampler: Mutex<MemberMetricsSampler>,
    live: PeerReportCollector<MemberStatusReport>,
    versions: PeerReportCollector<VersionReport>,
    history: PeerReportCollector<LatencyHistory>,
    slow: PeerReportCollector<Vec<SlowRequest>>,
    flags: PeerReportCollector<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
pub(crate) struct LatencyPeriodQuery {
    seconds: f32,
}

impl ClusterHealthMonitor {
    pub(crate) fn start(config: &Config, member: &MemberHandle) -> Arc<Self> {
        let health = Arc::new(Self {
            member: member.clone(),
            config: config.clone(),
            sampler: Mutex::default(),
            live: PeerReportCollector::new(report::LIVE_PATH, SHORT_INTERVAL),
            versions: PeerReportCollector::new("/version", LONG_INTERVAL),
            history: PeerReportCollector::new(report::HISTORY_PATH, LONG_INTERVAL),
            slow: PeerReportCollector::new(report::SLOW_PATH, SHORT_INTERVAL),
            flags: PeerReportCollector::new(report::FLAGS_PATH, SHORT_INTERVAL),
        });
        let task = Arc::clone(&health);
        tokio::spawn(async move {
            while !task.member.is_stopping() {
                task.lock_sampler().sample_metrics(&task.member);
                sleep(sampler::TICK).await;
            }
        });
        health
    }

    /// This member's dashboard report for an HTTP path on the peer port.
    pub(crate) async fn local_report_json(&self, path: &str) -> Option<Vec<u8>> {
        let json = match path {
            report::LIVE_PATH => serde_json::to_vec(&self.local_status_report().await),
            report::HISTORY_PATH => serde_json::to_vec(&self.local_latency_history()),
            report::SLOW_PATH => serde_json::to_vec(&self.local_slow_requests()),
            report::FLAGS_PATH => serde_json::to_vec(&self.config.changed_flags()),
            _ => return None,
        };
        json.ok()
    }

    pub(crate) async fn overview(&self, viewer: &DashboardUserContext) -> Value {
        let own = VersionReport {
            etcdserver: version::ETCD.to_owned(),
            kvorum: Some(version::KVORUM.to_owned()),
        };
        let (facts, versions) = tokio::join!(
            self.collect_observations(),
            self.versions.collect_reports(&self.member, own)
        );
        let cluster = &viewer.view.cluster;
        let shows_names = viewer.check_identified().is_ok();
        let members = facts.members.iter().map(|observed| {
            let mut row = json!(observed);
            row["versions"] = json!(
                versions
                    .get(&observed.id)
                    .and_then(MemberReportResult::report_if_reachable)
            );
            if let Some(listed) = cluster
                .membership
                .member(observed.id.0)
                .filter(|_| shows_names)
            {
                row["name"] = json!(listed.name);
                row["peerUrls"] = json!(listed.peer_urls);
                row["clientUrls"] = json!(listed.client_urls);
            }
            row
        });
        json!({
            "diagnosis": facts.diagnose(),
            "local": HexMemberId(self.member.identity().member),
            "own": facts.own,
            "members": members.collect::<Value>(),
            "alarms": { "CORRUPT": facts.corrupt, "NOSPACE": facts.no_space },
            "authEnabled": cluster.auth.status().enabled,
            "user": viewer.name(),
        })
    }

    /// Combines all members' latency samples, because each only measures while it is the leader.
    pub(crate) async fn latency_history(&self, period: LatencyPeriodQuery) -> Value {
        let mut samples = Vec::new();
        for (id, result) in self
            .history
            .collect_reports(&self.member, self.local_latency_history())
            .await
        {
            let Some((history, fetched)) = result.report else {
                continue;
            };
            let delay = fetched.elapsed().as_secs_f32();
            let recent = history
                .iter()
                .filter(|(age, _)| age + delay <= period.seconds);
            samples.extend(recent.map(
                |(age, latency)| json!({ "member": id, "age": age + delay, "latency": latency }),
            ));
        }
        Value::Array(samples)
    }

    pub(crate) async fn slow_requests(
        &self,
        viewer: &DashboardUserContext,
    ) -> Result<Value, Status> {
        viewer.check_root()?;
        let results = self
            .slow
            .collect_reports(&self.member, self.local_slow_requests())
            .await;
        let threshold = self.config.warning_unary_request_duration.to_duration();
        Ok(
            json!({ "members": reports_of_reachable_members(&results), "threshold": threshold.as_secs_f64() }),
        )
    }

    pub(crate) async fn changed_flags_by_member(
        &self,
        viewer: &DashboardUserContext,
    ) -> Result<Value, Status> {
        viewer.check_root()?;
        let results = self
            .flags
            .collect_reports(&self.member, self.config.changed_flags())
            .await;
        Ok(json!({ "members": reports_of_reachable_members(&results) }))
    }

    async fn collect_observations(&self) -> ClusterObservations {
        let own = self.local_status_report().await;
        let results = self.live.collect_reports(&self.member, own.clone()).await;
        let cluster = self.member.read_view().cluster;
        let members = results.iter().filter_map(|(id, result)| {
            Some(ObservedMemberStatus {
                id: *id,
                is_learner: cluster.membership.member(id.0)?.is_learner,
                live: result.report_if_reachable().cloned(),
                failure: result.failure.map(|(reason, since)| MemberContactFailure {
                    reason,
                    age: since.elapsed().as_secs_f32(),
                }),
            })
        });
        let alarmed = |kind: AlarmType| {
            cluster
                .alarms
                .list(kind as i32)
                .iter()
                .map(|alarm| HexMemberId(MemberId(alarm.member_id)))
                .collect()
        };
        let mut facts = ClusterObservations {
            own,
            members: members.collect(),
            corrupt: alarmed(AlarmType::Corrupt),
            no_space: alarmed(AlarmType::Nospace),
        };
        facts.update_failures_from_raft_heartbeats();
        facts
    }

    async fn local_status_report(&self) -> MemberStatusReport {
        let (sender, receiver) = oneshot::channel();
        self.member
            .inspect_core(move |core, _| _ = sender.send(core.applied_state().grants().len()));
        let leases = timeout(CORE_TIMEOUT, receiver)
            .await
            .ok()
            .and_then(Result::ok);
        MemberStatusReport {
            leases,
            heartbeat_interval: self.config.heartbeat_interval_ms as f32 / 1000.0,
            election_timeout: self.config.election_timeout_ms as f32 / 1000.0,
            ..self.lock_sampler().status_report(&self.member)
        }
    }

    fn local_latency_history(&self) -> LatencyHistory {
        self.lock_sampler().latency_history()
    }

    fn local_slow_requests(&self) -> Vec<SlowRequest> {
        let calls = self.member.metrics().slow_calls.list();
        calls
            .iter()
            .map(|call| SlowRequest {
                age: call.at.elapsed().as_secs_f64(),
                method: call.method.service_and_method_name().1.to_owned(),
                duration: call.duration.as_secs_f32(),
                size: call.response_bytes,
                code: call.code.name().to_owned(),
            })
            .collect()
    }

    fn lock_sampler(&self) -> MutexGuard<'_, MemberMetricsSampler> {
        self.sampler.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn reports_of_reachable_members<T>(
    results: &BTreeMap<HexMemberId, MemberReportResult<T>>,
) -> BTreeMap<HexMemberId, Option<&T>> {
    results
        .iter()
        .map(|(id, result)| (*id, result.report_if_reachable()))
        .collect()
}
