//! Our `etcdctl` on a store of Kubernetes objects, beside the Go program `objects`, which uses Kubernetes' libraries.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

use super::stopwatch::Stopwatch;
use super::{
    ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, SuiteSize,
    ensure_no_failed_calls, fixed_rate_puts,
};
use crate::keys::KeySpace;
use crate::measure::measure_load_during;
use crate::results::RoundOutcome;
use crate::usage::{disk_bytes_written, peak_memory_during, wait_for_background_writes};

const PUTS_PER_SECOND: f64 = 500.0;

/// What runs beside the puts. `list` is the Go program, which reads pages as an API server does for `kubectl get`.
const BURDENS: [(&str, &str); 11] = [
    ("quiet", ""),
    ("list", "list /registry/"),
    ("export", "export /registry/ -w yaml"),
    ("du", "du --by namespace"),
    ("diff", "diff 1 --prefix /registry/"),
    ("history", "history --prefix /registry/"),
    ("list-pods", "list /registry/pods/team-1/"),
    ("get-pods", "get -n team-1 --kind pods -w yaml"),
    ("du-pods", "du -n team-1 --kind pods"),
    ("diff-pods", "diff 1 -n team-1 --kind pods --values"),
    ("history-pods", "history -n team-1 --kind pods"),
];

pub(super) fn scenario_groups(size: SuiteSize) -> Vec<ScenarioGroup> {
    let large = size.pick(500, 100_000, 1_000_000);
    let reading = |name, objects| {
        let run = move |context: &mut ScenarioContext<'_>| time_reading(context, objects);
        ScenarioSpec::new(name, &format!("{objects} objects"), run)
            .with_figure("yaml", "`export -w yaml`", "s")
            .with_figure("yaml_memory", "its memory", "MB")
            .with_figure("go", "the same with Go's libraries", "s")
            .with_figure("go_memory", "their memory", "MB")
            .with_figure("megabytes", "snapshot", "MB")
            .with_figure("key", "`get --from` of one key", "s")
            .with_figure("copy", "a copy of the snapshot", "s")
    };
    let run = move |context: &mut ScenarioContext<'_>| measure_burdens(context, large);
    let mut burden = ScenarioSpec::new("objects-burden", "puts beside each command", run);
    for (name, _) in BURDENS {
        burden = burden
            .with_figure(name, &format!("{name}: time"), "s")
            .with_figure(
                &format!("{name}_memory"),
                &format!("{name}: server memory"),
                "MB",
            );
    }
    vec![ScenarioGroup {
        fixture: ScenarioClusterSpec::empty_each_round(1).with_large_quota(),
        scenarios: vec![
            reading("objects-small", large / 10),
            reading("objects-large", large).single_round(),
            burden.single_round(),
        ],
    }]
}

/// Runs `words` with the Go program if it has that command, and otherwise with the `etcdctl` beside `bench`.
fn tool(context: &ScenarioContext<'_>, words: &str) -> Result<Command> {
    let address = context
        .servers
        .target_all_members()
        .first_endpoint()?
        .address
        .to_string();
    let (verb, rest) = words.split_once(' ').context("a command needs arguments")?;
    let mut command;
    if ["fill", "print", "list"].contains(&verb) {
        command = Command::new(context.servers.setup.go_programs.join("objects"));
        command.args([verb, &address]);
    } else {
        command = Command::new(std::env::current_exe()?.with_file_name("etcdctl"));
        command.args(["--endpoints", &address, verb]);
    }
    command.args(rest.split(' '));
    Ok(command)
}

fn run_tool(context: &ScenarioContext<'_>, words: &str) -> Result<()> {
    let output = tool(context, words)?.stdout(Stdio::null()).output();
    let output = output.with_context(|| format!("cannot run `{words}`"))?;
    // `diff` exits with 1 if it has found changes, and with 2 after an error.
    let expected = i32::from(words.starts_with("diff"));
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.code() == Some(expected),
        "`{words}` failed: {errors}"
    );
    Ok(())
}

fn fill(context: &ScenarioContext<'_>, objects: u64) -> Result<()> {
    run_tool(context, &format!("fill {objects}"))?;
    let pids = context.servers.target_all_members().pids;
    wait_for_background_writes(|| disk_bytes_written(&pids));
    Ok(())
}

fn time_reading(context: &ScenarioContext<'_>, objects: u64) -> Result<RoundOutcome> {
    fill(context, objects)?;
    let (mut stopwatch, directory) = (Stopwatch::default(), context.servers.directory());
    for (step, words) in [
        ("yaml", "export /registry/ -w yaml"),
        ("go", "print /registry/"),
    ] {
        stopwatch.time_tool(step, &mut tool(context, words)?, &[], directory)?;
    }

    let file = directory.join("saved.db");
    ensure!(
        tool(context, "snapshot save")?
            .arg(&file)
            .output()?
            .status
            .success()
    );
    let mut get = tool(context, "get /registry/pods/team-0/web-4 -w yaml --from")?;
    ensure!(
        get.arg(&file)
            .output()?
            .stdout
            .starts_with(b"apiVersion: v1")
    );
    stopwatch.time_tool("key", &mut get, &[], directory)?;
    stopwatch.time_floors(std::slice::from_ref(&file), directory)?;
    fs::remove_file(file)?;
    Ok(stopwatch.outcome)
}

/// Each command runs once, from the start of a window, on a restarted server. Go would keep the memory of the last one.
fn measure_burdens(context: &mut ScenarioContext<'_>, objects: u64) -> Result<RoundOutcome> {
    fill(context, objects)?;
    let puts = fixed_rate_puts(KeySpace::with_short_keys(1000, 256), PUTS_PER_SECOND);
    let mut outcome = RoundOutcome::default();
    for (name, words) in BURDENS {
        context.servers.stop_gracefully(0)?;
        context.servers.restart_and_time_first_read(0)?;
        let (context, target) = (&*context, context.servers.target_all_members());
        let (run, (seconds, peak)) =
            measure_load_during(&puts, &target, context.times, |window| {
                let sleep_until = |time: Instant| {
                    std::thread::sleep(time.saturating_duration_since(Instant::now()));
                };
                sleep_until(window.from);
                let mut seconds = 0.0;
                let peak = peak_memory_during(&target.pids, || {
                    if !words.is_empty() {
                        run_tool(context, words)?;
                        seconds = window.from.elapsed().as_secs_f64();
                    }
                    sleep_until(window.until);
                    Ok(())
                })?;
                Ok((seconds, peak))
            })?;
        outcome = outcome
            .with_phase(name, ensure_no_failed_calls(run)?)
            .with_figure(name, seconds)
            .with_figure(&format!("{name}_memory"), peak as f64 / 1e6);
    }
    Ok(outcome)
}
