//! Times the replacement of a wiped member, a repair from a peer and a recovery from a lost quorum. etcd has none of
//! them. The disk never holds more than three copies of the data.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};

use super::{
    ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, SuiteSize,
    ensure_no_failed_calls, fixed_rate_puts,
};
use crate::keys::KeySpace;
use crate::measure;
use crate::results::RoundOutcome;

const PUTS_PER_SECOND: f64 = 200.0;

pub(super) fn scenario_groups(size: SuiteSize) -> Vec<ScenarioGroup> {
    let keys = KeySpace::with_short_keys(size.pick(10, 31_250, 312_500), 32_000);
    let megabytes = keys.count * keys.value_bytes as u64 / 1_000_000;
    let description = format!(
        "3 members with {megabytes} MB: one is wiped under {PUTS_PER_SECOND} puts per second; then one is lost and one \
         damaged; then a second is lost"
    );
    let scenario = ScenarioSpec::new("repair-recover", &description, replace_repair_and_recover)
        .with_figure(
            "replacement",
            "start of the wiped member to its first read as a voter",
            "s",
        )
        .with_figure(
            "repair",
            "start of the damaged member to its first read",
            "s",
        )
        .with_figure("plan", "recovery plan", "s")
        .with_figure("recovery", "start with the token to the first read", "s")
        .single_round();
    let fixture = ScenarioClusterSpec {
        // Frees the disk before the second binary runs.
        is_fresh: true,
        ..ScenarioClusterSpec::preloaded(3, keys)
            .with_large_quota()
            .with_flag("--kvorum-replace-lost")
    };
    vec![ScenarioGroup {
        fixture,
        scenarios: vec![scenario],
    }]
}

fn replace_repair_and_recover(context: &mut ScenarioContext<'_>) -> Result<RoundOutcome> {
    let replacement = time_replacement_under_load(context)?;

    let servers = &mut *context.servers;
    servers.wipe(2)?;
    // A peer sends its state only if it has applied what the damaged member knows to be committed.
    servers.wait_until_current(1)?;
    servers.kill(0)?;
    let member = servers.data_directory(0).join("member");
    fs::write(member.join("state/damaged"), "").context("cannot mark the member as damaged")?;
    let repair = servers.restart_and_time_first_read(0)?;
    fs::remove_dir_all(member.join("state.damaged-1"))
        .context("the member has not repaired itself")?;

    servers.wipe(1)?;
    servers.kill(0)?;
    let started = Instant::now();
    servers.plan_and_confirm_recovery(0)?;
    let plan = started.elapsed();
    let recovery = servers.restart_and_time_first_read(0)?;
    Ok(RoundOutcome::default()
        .with_figure("replacement", replacement.as_secs_f64())
        .with_figure("repair", repair.as_secs_f64())
        .with_figure("plan", plan.as_secs_f64())
        .with_figure("recovery", recovery.as_secs_f64()))
}

fn time_replacement_under_load(context: &mut ScenarioContext<'_>) -> Result<Duration> {
    let times = context.times;
    let servers = &mut *context.servers;
    let follower = servers.find_follower()?;
    servers.wipe(follower)?;
    let leader = servers.target_member(servers.wait_for_leader()?);
    let puts = fixed_rate_puts(KeySpace::with_short_keys(100, 256), PUTS_PER_SECOND);
    std::thread::scope(|scope| -> Result<Duration> {
        let replacement = scope.spawn(move || servers.restart_and_time_replacement(follower));
        while !replacement.is_finished() {
            ensure_no_failed_calls(measure::measure_load(&puts, &leader, times)?)?;
        }
        replacement
            .join()
            .map_err(|_| anyhow!("a benchmark thread panicked"))?
    })
}
