//! The health of the cluster, from the reports of all members. Nothing here needs a quorum.

mod report_collector;
mod sampler;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use kvorum_config::{Config, version};
use kvorum_findings::report::{
    HexMemberId, LatencyHistory, MemberStatusReport, SlowReport, SlowRequest, VersionReport,
};
use kvorum_findings::{ClusterFacts, ContactFailure, MemberFacts, MetricsPage, Upkeep, examine};
use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_proto::ids::MemberId;
use kvorum_runtime::MemberHandle;
use kvorum_threads::Mutex;
use kvorum_transport::Status;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::viewer::DashboardUserContext;
use report_collector::{MemberReportResult, PeerReportCollector};
use sampler::MemberMetricsSampler;

pub(crate) const LIVE_PATH: &str = "/kvorum/live";
pub(crate) const HISTORY_PATH: &str = "/kvorum/live/history";
pub(crate) const SLOW_PATH: &str = "/kvorum/live/slow";
pub(crate) const FLAGS_PATH: &str = "/kvorum/live/flags";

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
            live: PeerReportCollector::new(LIVE_PATH, SHORT_INTERVAL),
            versions: PeerReportCollector::new("/version", LONG_INTERVAL),
            history: PeerReportCollector::new(HISTORY_PATH, LONG_INTERVAL),
            slow: PeerReportCollector::new(SLOW_PATH, SHORT_INTERVAL),
            flags: PeerReportCollector::new(FLAGS_PATH, SHORT_INTERVAL),
        });
        let task = Arc::clone(&health);
        let election_timeout = Duration::from_millis(config.election_timeout_ms);
        tokio::spawn(async move {
            while !task.member.is_stopping() {
                task.sampler
                    .lock()
                    .sample_metrics(&task.member, election_timeout);
                sleep(sampler::TICK).await;
            }
        });
        health
    }

    /// This member's dashboard report for an HTTP path on the peer port.
    pub(crate) async fn local_report_json(&self, path: &str) -> Option<Vec<u8>> {
        let json = match path {
            LIVE_PATH => {
                // Peers need no prefixes: they have the same keys, and compare their limits by a hash.
                let mut report = self.local_status_report().await;
                report.hide_prefixes();
                serde_json::to_vec(&report)
            }
            HISTORY_PATH => serde_json::to_vec(&self.local_latency_history()),
            SLOW_PATH => {
                // Keys and addresses stay off the peer port, which may be unprotected.
                let requests = self.local_slow_report().requests.into_iter();
                serde_json::to_vec(&Vec::from_iter(requests.map(|it| SlowRequest {
                    key: None,
                    remote: None,
                    ..it
                })))
            }
            FLAGS_PATH => serde_json::to_vec(&self.config.changed_flags()),
            _ => return None,
        };
        json.ok()
    }

    pub(crate) async fn overview(&self, viewer: &DashboardUserContext) -> Value {
        let mut facts = match viewer.check_root() {
            Ok(()) => self.all_facts().await,
            Err(_) => {
                let mut facts = self.collect_facts(viewer.check_identified().is_ok()).await;
                let reports = facts.members.iter_mut().filter_map(|it| it.live.as_mut());
                reports
                    .chain([&mut facts.own])
                    .for_each(MemberStatusReport::hide_prefixes);
                facts
            }
        };
        let (local, failures) = (HexMemberId(self.member.identity().member), facts.failures());
        if let Some(member) = facts.members.iter_mut().find(|it| it.id == local) {
            member.unreached = Some(failures);
        }
        facts.assign_blame();
        let findings = examine(&facts);
        // The page polls this every second, and has a call of its own for flags.
        facts.members.iter_mut().for_each(|it| it.flags = None);
        json!({
            "findings": findings,
            "local": local,
            "own": facts.own,
            "members": facts.members,
            "health": BTreeMap::from_iter(facts.members.iter().map(|it| (it.id, it.health_from_reports(&findings)))),
            "replicas": Vec::from_iter(facts.members.iter().filter(|it| facts.is_replica(it)).map(|it| it.id)),
            "alarms": { "CORRUPT": facts.corrupt, "NOSPACE": facts.no_space },
            "backup": facts.backup(),
            "authEnabled": viewer.view.cluster.auth.status().enabled,
            "user": viewer.name(),
            "isRoot": viewer.check_root().is_ok(),
            "readsAllKeys": viewer.may_read_all_keys(),
        })
    }

    /// Includes the facts that only root may see.
    pub(crate) async fn all_facts(&self) -> ClusterFacts {
        let (mut facts, flags) = tokio::join!(
            self.collect_facts(true),
            self.flags
                .collect_reports(&self.member, self.config.changed_flags())
        );
        for member in &mut facts.members {
            member.flags = flags
                .get(&member.id)
                .and_then(MemberReportResult::report_if_reachable)
                .cloned();
        }
        facts.has_users = Some(self.member.read_view().cluster.auth.status().enabled);
        facts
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
        let SlowReport {
            threshold,
            requests,
        } = self.local_slow_report();
        let results = self.slow.collect_reports(&self.member, requests).await;
        Ok(json!({ "members": reports_of_reachable_members(&results), "threshold": threshold }))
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

    async fn collect_facts(&self, with_names: bool) -> ClusterFacts {
        let own = self.local_status_report().await;
        let own_versions = VersionReport {
            etcdserver: version::ETCD.to_owned(),
            // The reports of the peers may be from before the cluster version rose, so they are compared only with each other.
            etcdcluster: String::new(),
            kvorum: Some(version::KVORUM.to_owned()),
        };
        let (results, versions) = tokio::join!(
            self.live.collect_reports(&self.member, own.clone()),
            self.versions.collect_reports(&self.member, own_versions)
        );
        let cluster = self.member.read_view().cluster;
        let members = results.iter().filter_map(|(id, result)| {
            let listed = cluster.membership.member(id.0)?;
            let mut member = MemberFacts {
                id: *id,
                is_learner: listed.is_learner,
                live: result.report_if_reachable().cloned(),
                failure: result.failure.map(|(reason, since)| ContactFailure {
                    reason,
                    age: since.elapsed().as_secs_f32(),
                    is_confirmed: false,
                }),
                // This report is older, and a member that is down may have been upgraded since.
                versions: (versions.get(id).filter(|_| result.failure.is_none()))
                    .and_then(|it| it.report_if_reachable().cloned()),
                ..MemberFacts::default()
            };
            if with_names {
                member.name.clone_from(&listed.name);
                member.peer_urls.clone_from(&listed.peer_urls);
                member.client_urls.clone_from(&listed.client_urls);
            }
            Some(member)
        });
        let alarmed = |kind: AlarmType| {
            cluster
                .alarms
                .list(kind as i32)
                .iter()
                .map(|alarm| HexMemberId(MemberId(alarm.member_id)))
                .collect()
        };
        let mut facts = ClusterFacts {
            own,
            members: members.collect(),
            corrupt: alarmed(AlarmType::Corrupt),
            no_space: alarmed(AlarmType::Nospace),
            downgrade_target: cluster.downgrade.target.clone(),
            ..ClusterFacts::default()
        };
        facts.members.sort_by_key(MemberFacts::to_string);
        facts.update_failures_from_raft_heartbeats();
        facts
    }

    async fn local_status_report(&self) -> MemberStatusReport {
        let leases = self
            .member
            .query_core(|core| core.applied_state().grants().len());
        let leases = timeout(CORE_TIMEOUT, leases).await.ok().flatten();
        let metrics = MetricsPage(self.member.metrics().render_table());
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        MemberStatusReport {
            leases,
            upkeep: Upkeep::from_metrics(&metrics, now.as_secs_f64())
                .map(|it| it.with_named_prefixes(&metrics, &self.member.prefix_quotas())),
            compacts_automatically: !self.config.kvorum_compact_when_full.to_duration().is_zero()
                || matches!(
                    kvorum_config::auto_compaction_retention(&self.config),
                    Ok(Some(_))
                ),
            heartbeat_interval: self.config.heartbeat_interval_ms as f32 / 1000.0,
            election_timeout: self.config.election_timeout_ms as f32 / 1000.0,
            ..self.sampler.lock().status_report(&self.member)
        }
    }

    fn local_latency_history(&self) -> LatencyHistory {
        self.sampler.lock().latency_history()
    }

    pub(crate) fn local_slow_report(&self) -> SlowReport {
        let calls = self.member.metrics().slow_calls.list().into_iter();
        let requests = calls.map(|call| SlowRequest {
            age: call.at.elapsed().as_secs_f64(),
            method: call.method.service_and_method_name().1.to_owned(),
            duration: call.duration.as_secs_f32(),
            size: call.response_bytes,
            code: call.code.name().to_owned(),
            stages: call
                .stages
                .map(|stages| stages.map(|time| Some(time?.as_secs_f32()))),
            key: call.key,
            remote: Some(call.remote),
        });
        let threshold = self.config.warning_unary_request_duration.to_duration();
        SlowReport {
            threshold: threshold.as_secs_f32(),
            requests: requests.collect(),
        }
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
