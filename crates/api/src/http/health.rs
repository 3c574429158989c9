//! `/health`: a single verdict with a reason.
//!
//! Source: v3.7.1 `server/etcdserver/api/etcdhttp/health.go`.

use super::facts::{ActiveAlarm, HealthFacts, ProbeRead, probe};
use super::query;
use kvorum_metrics::Metrics;
use kvorum_transport::HttpResponse;
use kvorum_transport::answers;

pub(super) async fn answer(
    source: &dyn HealthFacts,
    metrics: &Metrics,
    query: &str,
) -> HttpResponse {
    let excluded = query::values(query, "exclude");
    let serializable = query::pairs(query).find(|(name, _)| name == "serializable");
    let serializable = serializable.is_some_and(|(_, value)| value == "true");
    match examine(source, &excluded, serializable).await {
        Ok(()) => {
            metrics.health_success.increment();
            answers::text(r#"{"health":"true","reason":""}"#)
        }
        Err(reason) => {
            metrics.health_failures.increment();
            let body = format!(
                r#"{{"health":"false","reason":{}}}"#,
                answers::json_string(&reason)
            );
            tracing::warn!(output = body, "status-code" = 503, "/health error");
            answers::error(503, &body)
        }
    }
}

async fn examine(
    source: &dyn HealthFacts,
    excluded: &[String],
    serializable: bool,
) -> Result<(), String> {
    if let Some(alarm) = worst_alarm(source, excluded) {
        return Err(format!("ALARM {}", alarm.name()));
    }
    if !serializable && !source.has_leader() {
        return Err("RAFT NO LEADER".to_owned());
    }
    let read = if serializable {
        ProbeRead::Serializable
    } else {
        ProbeRead::Linearizable
    };
    let outcome = probe(source, read).await;
    outcome.map_err(|error| format!("RANGE ERROR:{error}"))
}

fn worst_alarm(source: &dyn HealthFacts, excluded: &[String]) -> Option<ActiveAlarm> {
    let mut alarms = source.alarms().into_iter();
    alarms.find(|alarm| !excluded.iter().any(|name| name == alarm.name()))
}
