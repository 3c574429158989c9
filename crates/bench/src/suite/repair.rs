//! Times a repair from a peer and a recovery from a lost quorum. etcd has neither.

use std::fs;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

use super::{ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, SuiteSize};
use crate::keys::KeySpace;
use crate::results::RoundOutcome;

pub(super) fn scenario_groups(size: SuiteSize) -> Vec<ScenarioGroup> {
    let keys = KeySpace::with_short_keys(size.pick(10, 31_250, 312_500), 32_000);
    let megabytes = keys.count * keys.value_bytes as u64 / 1_000_000;
    let description =
        format!("3 members with {megabytes} MB: one is damaged, then the other two are lost");
    let scenario = ScenarioSpec::new("repair-recover", &description, repair_then_recover)
        .with_figure(
            "repair",
            "start of the damaged member to its first read",
            "s",
        )
        .with_figure("plan", "recovery plan", "s")
        .with_figure("recovery", "start with the token to the first read", "s")
        .single_round();
    let fixture =
        ScenarioClusterSpec::preloaded(3, keys).with_flag("--quota-backend-bytes=20000000000");
    vec![ScenarioGroup {
        fixture,
        scenarios: vec![scenario],
    }]
}

fn repair_then_recover(context: &mut ScenarioContext<'_>) -> Result<RoundOutcome> {
    let servers = &mut *context.servers;
    let member = servers.data_directory(0).join("member");
    servers.kill(0)?;
    fs::write(member.join("state/damaged"), "").context("this scenario needs Kvorum")?;
    let repair = servers.restart_and_time_first_read(0)?;
    ensure!(
        member.join("state.damaged-1").exists(),
        "the member has not repaired itself"
    );

    (0..3).try_for_each(|index| servers.kill(index))?;
    let started = Instant::now();
    servers.plan_and_confirm_recovery(0)?;
    let plan = started.elapsed();
    let recovery = servers.restart_and_time_first_read(0)?;
    Ok(RoundOutcome::default()
        .with_figure("repair", repair.as_secs_f64())
        .with_figure("plan", plan.as_secs_f64())
        .with_figure("recovery", recovery.as_secs_f64()))
}
