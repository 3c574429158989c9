//! What `top` and the audit log add to the `put` scenario.

use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use kvorum_proto::kvorumpb::top_request::Grouping;
use kvorum_proto::kvorumpb::{TopRequest, TopResponse};

use super::{
    ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, SuiteSize,
    scale_load_to_suite_size,
};
use crate::api::{LONG_CALL_TIMEOUT, call_unary};
use crate::load::{LoadConfig, LoadKind};
use crate::measure::RunResult;
use crate::results::RoundOutcome;
use crate::servers::LocalCluster;

/// Time for the load to connect, during which `top` already counts.
const TOP_MARGIN: Duration = Duration::from_secs(1);

type MeasureWithFeature = fn(&mut ScenarioContext<'_>, &LoadConfig) -> Result<RunResult>;

pub(super) fn scenario_groups(size: SuiteSize) -> Vec<ScenarioGroup> {
    let puts = scale_load_to_suite_size(LoadConfig::new(LoadKind::Put), size);
    let with_puts = |name, description, run: MeasureWithFeature| {
        let load = puts.clone();
        ScenarioSpec::new(name, description, move |context| {
            compare_with_plain_puts(context, &load, run)
        })
        .with_figure("cost", "CPU per put, relative to plain puts", "×")
    };
    vec![ScenarioGroup {
        fixture: ScenarioClusterSpec::empty_each_round(1),
        scenarios: vec![
            with_puts(
                "insight-top-client",
                "put during top by client, 100 × 10",
                |it, load| during_top(it, load, Grouping::Client),
            ),
            with_puts(
                "insight-top-key",
                "put during top by key, 100 × 10",
                |it, load| during_top(it, load, Grouping::Key),
            ),
            with_puts(
                "insight-audit",
                "put with an audit log, 100 × 10",
                with_audit_log,
            ),
        ],
    }]
}

/// Each run starts on an empty member, right after the other, because the machine's speed drifts by more than the cost.
fn compare_with_plain_puts(
    context: &mut ScenarioContext<'_>,
    load: &LoadConfig,
    measure_with_feature: MeasureWithFeature,
) -> Result<RoundOutcome> {
    let other = LocalCluster::start(context.servers.setup.clone())?;
    let plain = context.measure_load(load, &other.target_all_members())?;
    drop(other);
    let run = measure_with_feature(context, load)?;
    let cpu = |run: &RunResult| run.server.map_or(f64::NAN, |server| server.cpu_us);
    let cost = cpu(&run) / cpu(&plain);
    Ok(RoundOutcome::from_run(run).with_figure("cost", cost))
}

fn during_top(context: &ScenarioContext<'_>, load: &LoadConfig, by: Grouping) -> Result<RunResult> {
    let target = context.servers.target_all_members();
    let (endpoint, duration) = (
        target.first_endpoint()?,
        context.times.warm_up + context.times.window + TOP_MARGIN,
    );
    let request = TopRequest {
        duration_ms: duration.as_millis() as u32,
        by: by.into(),
        ..TopRequest::default()
    };
    std::thread::scope(|scope| {
        let top = scope.spawn(|| {
            call_unary(
                endpoint,
                "/kvorumpb.Insight/Top",
                &request,
                LONG_CALL_TIMEOUT,
            )
        });
        let run = context.measure_load(load, &target)?;
        let top: TopResponse = top
            .join()
            .map_err(|_| anyhow!("the call of top panicked"))??;
        let counted = top.total.unwrap_or_default().writes;
        ensure!(
            counted >= run.operations,
            "top counted only {counted} of {} puts",
            run.operations
        );
        Ok(run)
    })
}

fn with_audit_log(context: &mut ScenarioContext<'_>, load: &LoadConfig) -> Result<RunResult> {
    let path = context.servers.directory().join("audit.log");
    context.servers.stop_gracefully(0)?;
    context
        .servers
        .add_flag(format!("--kvorum-audit-log={}", path.display()));
    context.servers.restart_and_time_first_read(0)?;
    let run = context.measure_load(load, &context.servers.target_all_members())?;
    // A new file begins with a gap for the entries from before the restart.
    let log = std::fs::read_to_string(path)?;
    ensure!(
        log.split_once("\"put\"")
            .is_some_and(|(_, load)| !load.contains("\"gap\"")),
        "the audit log lost lines"
    );
    Ok(run)
}
