//! The `/health` endpoint: reports whether the member is healthy, and the reason if it is not.
//!
//! Source: v3.7.1 `server/etcdserver/api/etcdhttp/health.go`.

use crate::health_source::{ActiveAlarm, HealthSource, ProbeConsistency, run_probe_read};
use crate::query;
use kvorum_member::condition::Trouble;
use kvorum_metrics::Metrics;
use kvorum_transport::HttpResponse;
use kvorum_transport::http_responses;

pub(crate) async fn handle_health_request(
    source: &dyn HealthSource,
    metrics: &Metrics,
    query: &str,
) -> HttpResponse {
    let excluded = query::non_empty_values(query, "exclude");
    let serializable = query::parse_pairs(query).find(|(name, _)| name == "serializable");
    let serializable = serializable.is_some_and(|(_, value)| value == "true");
    match check_health(source, &excluded, serializable).await {
        Ok(()) => {
            metrics.health_success.increment();
            http_responses::ok_text(r#"{"health":"true","reason":""}"#)
        }
        Err(reason) => {
            metrics.health_failures.increment();
            let body = format!(
                r#"{{"health":"false","reason":{}}}"#,
                http_responses::json_string(&reason)
            );
            tracing::warn!(output = body, "status-code" = 503, "/health error");
            http_responses::error(503, &body)
        }
    }
}

async fn check_health(
    source: &dyn HealthSource,
    excluded: &[String],
    serializable: bool,
) -> Result<(), String> {
    let is_excluded = |alarm: ActiveAlarm| excluded.iter().any(|it| it == alarm.name());
    if let Some(alarm) = source.alarms().into_iter().find(|it| !is_excluded(*it)) {
        return Err(format!("ALARM {}", alarm.name()));
    }
    let read = match source.condition().health() {
        _ if serializable => ProbeConsistency::Serializable,
        Ok(()) => ProbeConsistency::Linearizable,
        // This is a liveness probe, and a restart frees nothing. A member that has stepped aside refuses linearizable reads.
        Err(Trouble::FullDisk | Trouble::FullMemory) if is_excluded(ActiveAlarm::NoSpace) => {
            ProbeConsistency::Serializable
        }
        Err(trouble) => return Err(trouble.to_string()),
    };
    let outcome = run_probe_read(source, read).await;
    outcome.map_err(|error| format!("RANGE ERROR:{error}"))
}
