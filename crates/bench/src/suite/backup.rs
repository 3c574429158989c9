//! Continuous backup to S3. The scenarios run under `crates/e2e/with-s3`, with the tools next to the server's binary.
//!
//! Each put has its own random value, because compression would make a repeated one almost free.

use std::fs;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

use super::{
    ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, ensure_no_failed_calls,
    fixed_rate_puts,
};
use crate::api;
use crate::keys::KeySpace;
use crate::latency::LatencyHistogram;
use crate::load::{self, LoadConfig, LoadKind};
use crate::measure::{self, RunResult};
use crate::results::RoundOutcome;
use crate::servers::LocalCluster;

const KEYS: KeySpace = KeySpace::with_short_keys(10_000, 256);
const STORED_VALUE_BYTES: usize = 1_000;
/// A public key whose private key was discarded.
const RECIPIENT: &str = "age1pjfu7cszffvjf7zsxxpzcjm0evcfty0eww6lke7k4p79cz83fp7s5cefwv";
const POLL: Duration = Duration::from_millis(10);
const SHIPPING_TIME_MAX: Duration = Duration::from_secs(600);

pub(super) fn scenario_groups() -> Vec<ScenarioGroup> {
    let cpu = |name, description, load: LoadConfig| {
        ScenarioSpec::new(name, description, move |context| {
            measure_cpu(context, &load)
        })
        .with_figure(
            "shipping",
            "CPU per put with a backup, relative to none",
            "×",
        )
        .with_figure("encrypted", "the same with encryption", "×")
    };
    let full_speed = LoadConfig {
        has_distinct_values: true,
        ..LoadConfig::new(LoadKind::Put)
    };
    let scenarios = vec![
        ScenarioSpec::new(
            "backup-loss",
            "put, 1,000 per second; then the member and its disk are lost",
            measure_loss,
        )
        .with_figure(
            "p99",
            "age of the oldest write that is not in the backup, p99",
            "s",
        )
        .with_figure("lost", "the same at the kill, by an export", "s"),
        cpu("backup-cpu", "put, 10,000 per second", puts(10_000.0)),
        cpu("backup-cpu-saturated", "put, 100 × 10", full_speed),
        ScenarioSpec::new(
            "backup-latency",
            "put, 1,000 per second, during backup work",
            measure_latency,
        )
        .with_figure(
            "base",
            "p99 while a base uploads, relative to no backup",
            "×",
        )
        .with_figure(
            "hung",
            "p99 while the bucket hangs, relative to no backup",
            "×",
        ),
        ScenarioSpec::new(
            "backup-export",
            "export of a base and a tenth as much log",
            measure_export,
        )
        .with_figure("base", "values in the base", "MB")
        .with_figure("export", "backup export", "s")
        .with_figure("snapshot", "snapshot save and restore", "s")
        .single_round(),
    ];
    vec![ScenarioGroup {
        fixture: ScenarioClusterSpec::empty_each_round(1).with_large_quota(),
        scenarios,
    }]
}

fn puts(per_second: f64) -> LoadConfig {
    LoadConfig {
        has_distinct_values: true,
        ..fixed_rate_puts(KEYS, per_second)
    }
}

/// Every moment is a possible disaster, so the exposure is sampled throughout. One real loss then confirms the samples.
fn measure_loss(context: &mut ScenarioContext<'_>) -> Result<RoundOutcome> {
    let url = restart_with_backup(context.servers)?;
    wait_until_shipped(context.servers)?;
    let (target, servers) = (context.servers.target_all_members(), &*context.servers);
    let mut samples = vec![(Instant::now(), 0)];
    let exposure = |samples: &[(Instant, i64)], shipped, now: Instant| {
        let complete = samples.iter().rfind(|(_, revision)| *revision <= shipped);
        complete.map_or(Duration::MAX, |(at, _)| now - *at)
    };
    let (mut exposures, mut shipped) = (LatencyHistogram::default(), 0);
    let (run, ()) =
        measure::measure_load_during(&puts(1_000.0), &target, context.times, |window| {
            while Instant::now() < window.until {
                samples.push((Instant::now(), current_revision(servers)?));
                shipped = metric(servers, "kvorum_backup_revision")?;
                exposures.record(exposure(&samples, shipped, Instant::now()));
                sleep(POLL);
            }
            Ok(())
        })?;
    let killed = Instant::now();
    context.servers.kill(0)?;
    fs::remove_dir_all(context.servers.data_directory(0))?;
    let (_, exported) = export(context.servers, &url)?;
    ensure!(
        exported >= shipped,
        "revision {shipped} was reported as shipped, but the export has {exported}"
    );
    Ok(RoundOutcome::from_run(ensure_no_failed_calls(run)?)
        .with_figure("p99", exposures.percentiles().p99 / 1e6)
        .with_figure("lost", exposure(&samples, exported, killed).as_secs_f64()))
}

fn measure_cpu(context: &mut ScenarioContext<'_>, load: &LoadConfig) -> Result<RoundOutcome> {
    let cpu = |run: &RunResult| run.server.map_or(f64::NAN, |server| server.cpu_us);
    let plain = context.measure_load(load, &context.servers.target_all_members())?;
    context.servers.kill(0)?;
    let mut outcome = RoundOutcome::default().with_phase("no backup", plain.clone());
    let recipients = context.servers.directory().join("recipients");
    fs::write(&recipients, RECIPIENT)?;
    let encrypt = format!("--kvorum-backup-recipients={}", recipients.display());
    for (phase, flag) in [("shipping", None), ("encrypted", Some(encrypt))] {
        rustix::fs::sync();
        let mut servers = LocalCluster::start(context.servers.setup.clone())?;
        servers.setup.flags.extend(flag);
        restart_with_backup(&mut servers)?;
        wait_until_shipped(&servers)?;
        let run = context.measure_load(load, &servers.target_all_members())?;
        wait_until_shipped(&servers)?;
        outcome = outcome
            .with_figure(phase, cpu(&run) / cpu(&plain))
            .with_phase(phase, run);
    }
    Ok(outcome)
}

fn measure_latency(context: &mut ScenarioContext<'_>) -> Result<RoundOutcome> {
    fill(context.servers, context.size.pick(50, 500, 2_000))?;
    let measure = |context: &ScenarioContext<'_>| {
        context.measure_load(&puts(1_000.0), &context.servers.target_all_members())
    };
    restart(context.servers)?;
    let plain = measure(context)?;
    restart_with_backup(context.servers)?;
    let base = measure(context)?;
    ensure!(
        metric(context.servers, "kvorum_backup_revision")? == 0,
        "the base was complete before the run ended; lower --seconds"
    );
    wait_until_shipped(context.servers)?;
    rustix::fs::sync();
    kill_process(s3_server()?, Signal::STOP)?;
    let hung = measure(context);
    kill_process(s3_server()?, Signal::CONT)?;
    let mut outcome = RoundOutcome::default().with_phase("no backup", plain.clone());
    for (phase, run) in [("base", base), ("hung", hung?)] {
        outcome = outcome
            .with_figure(phase, run.latency_us.p99 / plain.latency_us.p99)
            .with_phase(phase, run);
    }
    Ok(outcome)
}

fn measure_export(context: &mut ScenarioContext<'_>) -> Result<RoundOutcome> {
    /// Less than the queue holds, so that the log has no gap.
    const STEP_MEGABYTES: u64 = 25;
    let (megabytes, servers) = (context.size.pick(250, 1_000, 5_000), &mut *context.servers);
    fill(servers, megabytes)?;
    let url = restart_with_backup(servers)?;
    wait_until_shipped(servers)?;
    for _ in 0..megabytes / 10 / STEP_MEGABYTES {
        fill(servers, STEP_MEGABYTES)?;
        wait_until_shipped(servers)?;
    }
    let revision = current_revision(servers)?;
    let endpoint = servers.target_all_members().first_endpoint()?.address;
    let (save, _) = time_tool(
        servers,
        "etcdctl",
        &format!("--endpoints={endpoint} snapshot save saved.db"),
    )?;
    servers.kill(0)?;
    fs::remove_dir_all(servers.data_directory(0))?;
    let (restore, _) = time_tool(
        servers,
        "etcdutl",
        "snapshot restore saved.db --data-dir restored",
    )?;
    fs::remove_file(servers.directory().join("saved.db"))?;
    fs::remove_dir_all(servers.directory().join("restored"))?;
    let (seconds, exported) = export(servers, &url)?;
    ensure!(
        exported == revision,
        "exported revision {exported} instead of {revision}"
    );
    Ok(RoundOutcome::default()
        .with_figure("base", megabytes as f64)
        .with_figure("export", seconds)
        .with_figure("snapshot", save + restore))
}

fn s3_server() -> Result<Pid> {
    let pid = std::env::var("S3_SERVER_PID")
        .ok()
        .and_then(|pid| Pid::from_raw(pid.parse().ok()?));
    pid.context("run the backup scenarios under crates/e2e/with-s3")
}

fn fill(servers: &LocalCluster, megabytes: u64) -> Result<()> {
    let keys = KeySpace::with_short_keys(
        megabytes * 1_000_000 / STORED_VALUE_BYTES as u64,
        STORED_VALUE_BYTES,
    );
    load::preload_distinct_values(keys, &servers.target_all_members())
}

pub(super) fn restart(servers: &mut LocalCluster) -> Result<()> {
    servers.stop_gracefully(0)?;
    rustix::fs::sync();
    servers.restart_and_time_first_read(0).map(drop)
}

/// Returns the URL of the new backup.
fn restart_with_backup(servers: &mut LocalCluster) -> Result<String> {
    // Without the script's variables, the member would look for a real bucket.
    s3_server()?;
    let url = format!("s3://backups/{}", UNIX_EPOCH.elapsed()?.as_micros());
    servers
        .setup
        .flags
        .push(format!("--kvorum-backup-url={url}"));
    restart(servers).map(|()| url)
}

pub(super) fn wait_until_shipped(servers: &LocalCluster) -> Result<()> {
    let (started, revision) = (Instant::now(), current_revision(servers)?);
    while metric(servers, "kvorum_backup_revision")? < revision {
        ensure!(
            started.elapsed() < SHIPPING_TIME_MAX,
            "revision {revision} was not shipped"
        );
        sleep(POLL);
    }
    ensure!(
        metric(servers, "kvorum_backup_gaps_total")? == 0,
        "the backup did not keep up with the writes"
    );
    Ok(())
}

fn current_revision(servers: &LocalCluster) -> Result<i64> {
    Ok(api::key_count_and_revision(servers.target_all_members().first_endpoint()?)?.1)
}

fn metric(servers: &LocalCluster, name: &str) -> Result<i64> {
    let value = api::read_metric(servers.target_all_members().first_endpoint()?, name)?;
    Ok(value.with_context(|| format!("the server has no metric {name}"))? as i64)
}

/// Returns the seconds taken and the revision.
fn export(servers: &LocalCluster, url: &str) -> Result<(f64, i64)> {
    let (seconds, output) = time_tool(
        servers,
        "etcdutl",
        &format!("backup export {url} --output exported.db"),
    )?;
    let revision = output.split(' ').find_map(|word| word.parse().ok());
    Ok((seconds, revision.context("the export names no revision")?))
}

fn time_tool(servers: &LocalCluster, tool: &str, line: &str) -> Result<(f64, String)> {
    let program = servers.setup.binary.with_file_name(tool);
    rustix::fs::sync();
    let started = Instant::now();
    let output = Command::new(&program)
        .args(line.split(' '))
        .current_dir(servers.directory())
        .output();
    let output = output.with_context(|| format!("cannot run {}", program.display()))?;
    ensure!(
        output.status.success(),
        "{tool} {line}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok((
        started.elapsed().as_secs_f64(),
        String::from_utf8(output.stdout)?,
    ))
}
