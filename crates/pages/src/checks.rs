//! `/livez` and `/readyz`: named health checks, run as a group or individually.
//!
//! Source: v3.7.1 `server/etcdserver/api/etcdhttp/health.go`.

use crate::health_source::{
    ActiveAlarm, HealthSource, ProbeConsistency, run_probe, run_probe_read,
};
use crate::query;
use kvorum_metrics::Metrics;
use kvorum_transport::HttpResponse;
use kvorum_transport::http_responses;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HealthCheckKind {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

/// A group of health checks: `/livez` or `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HealthCheckGroup {
    Live,
    Ready,
}

impl HealthCheckGroup {
    /// Returns the health check group, and the single check if a subpath names one.
    pub(crate) fn from_path(path: &str) -> Option<(Self, Option<HealthCheckKind>)> {
        let mut names = path.strip_prefix('/')?.splitn(2, '/');
        let (first, groups) = (names.next()?, [Self::Live, Self::Ready]);
        let group = groups.into_iter().find(|it| it.name() == first)?;
        let Some(name) = names.next() else {
            return Some((group, None));
        };
        let check = group.checks().iter().find(|it| it.name() == name)?;
        Some((group, Some(*check)))
    }

    fn name(self) -> &'static str {
        match self {
            Self::Live => "livez",
            Self::Ready => "readyz",
        }
    }

    fn checks(self) -> &'static [HealthCheckKind] {
        match self {
            Self::Live => &[HealthCheckKind::SerializableRead],
            Self::Ready => &[
                HealthCheckKind::DataCorruption,
                HealthCheckKind::SerializableRead,
                HealthCheckKind::LinearizableRead,
                HealthCheckKind::NonLearner,
            ],
        }
    }
}

impl HealthCheckKind {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }

    async fn run(self, source: &dyn HealthSource) -> Result<(), String> {
        match self {
            Self::DataCorruption if source.alarms().contains(&ActiveAlarm::Corrupt) => {
                Err("alarm activated: CORRUPT".to_owned())
            }
            Self::NonLearner if source.condition().refuses_as_learner() => {
                Err("not supported for learner".to_owned())
            }
            Self::DataCorruption | Self::NonLearner => Ok(()),
            Self::SerializableRead => run_probe_read(source, ProbeConsistency::Serializable).await,
            // A check of its own would change the list that etcd prints.
            Self::LinearizableRead => {
                run_probe_read(source, ProbeConsistency::Linearizable).await?;
                run_probe(|done| source.start_readiness_check(done)).await
            }
        }
    }
}

pub(crate) async fn handle_livez_or_readyz(
    source: &dyn HealthSource,
    metrics: &Metrics,
    (group, only): (HealthCheckGroup, Option<HealthCheckKind>),
    query: &str,
) -> HttpResponse {
    let checks = match only {
        Some(check) => vec![check],
        None => checks_not_excluded(group, &query::non_empty_values(query, "exclude")),
    };
    let mut lines = String::new();
    let mut all_passed = true;
    for check in checks {
        let outcome = check.run(source).await;
        let (name, group) = (check.name(), group.name());
        let (value, status) = if outcome.is_ok() {
            (1.0, "success")
        } else {
            (0.0, "error")
        };
        metrics.healthcheck.with_labels(&[name, group]).set(value);
        metrics
            .healthchecks
            .with_labels(&[name, status, group])
            .increment();
        match outcome {
            Ok(()) => lines.push_str(&format!("[+]{name} ok\n")),
            Err(error) => {
                all_passed = false;
                lines.push_str(&format!("[-]{name} failed: {error}\n"));
            }
        }
    }
    if !all_passed {
        tracing::error!(
            path = group.name(),
            reason = lines,
            "status-code" = 503,
            "Health check error"
        );
        return http_responses::error(503, &lines);
    }
    let verbose = query::parse_pairs(query).any(|(name, _)| name == "verbose");
    let details = if verbose { lines.as_str() } else { "" };
    http_responses::ok_text(format!("{details}ok\n"))
        .with_header("X-Content-Type-Options", "nosniff")
}

fn checks_not_excluded(group: HealthCheckGroup, excluded: &[String]) -> Vec<HealthCheckKind> {
    let known = |name: &str| group.checks().iter().any(|check| check.name() == name);
    for name in excluded.iter().filter(|name| !known(name)) {
        tracing::warn!(
            path = group.name(),
            check = name,
            "some health checks cannot be excluded: the exclude parameter names an unknown check"
        );
    }
    let wanted = |check: &HealthCheckKind| !excluded.iter().any(|name| name == check.name());
    group.checks().iter().copied().filter(wanted).collect()
}
