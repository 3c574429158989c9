//! Reuses those pages of a member that describe only the process: metrics, profiles and CORS preflights.

use std::sync::Arc;

use kvorum_config::{Config, version};
use kvorum_metrics::Metrics;
use kvorum_pages::{
    ActiveAlarm, HealthSource, HttpOptions, HttpPortKind, ProbeConsistency, ProbeResultSender,
    StatusPagesHandler,
};

pub(crate) fn new_metrics_and_pprof_handler(
    config: &Config,
    metrics: Arc<Metrics>,
) -> StatusPagesHandler {
    let options = HttpOptions {
        cors: config.cors.iter().cloned().collect(),
        host_whitelist: config.host_whitelist.iter().cloned().collect(),
        server_version: version::ETCD,
        kvorum_version: version::KVORUM,
        serves_profiles: config.enable_pprof,
    };
    StatusPagesHandler::new(
        HttpPortKind::Client,
        options,
        Arc::new(StubHealthSource),
        metrics,
    )
}

struct StubHealthSource;

impl HealthSource for StubHealthSource {
    fn alarms(&self) -> Vec<ActiveAlarm> {
        Vec::new()
    }

    fn has_leader(&self) -> bool {
        false
    }

    fn is_learner(&self) -> bool {
        false
    }

    fn start_probe_read(&self, _: ProbeConsistency, done: ProbeResultSender) {
        done.send(Err(
            "cannot run the health check's read: a proxy has no key-value store".to_owned(),
        ));
    }

    fn cluster_version(&self) -> Option<String> {
        None
    }

    fn storage_version(&self) -> Option<String> {
        None
    }

    fn report_raft_status(&self, _: tokio::sync::oneshot::Sender<String>) {}
}
