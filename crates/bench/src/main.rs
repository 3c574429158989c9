//! A load generator for any etcd endpoint, and benchmarks that compare two servers.
//!
//! ```text
//! bench put --endpoints 127.0.0.1:2379 --connections 100 --in-flight 10
//! bench put --rate 2000                      # open loop: fixed request rate
//! bench suite lone --quick --a ./etcd --b /usr/bin/etcd
//! bench compare --a ./etcd --b /usr/bin/etcd --scenarios put,range
//! bench table results.json
//! ```
//!
//! The generator must cost less than the server, and reports its own CPU usage. One thread drives many
//! connections over a minimal HTTP/2 client ([`http2`]). Requests are pre-encoded, and responses are parsed
//! only as far as needed to validate them ([`workload`]).
//!
//! - [`load`] describes a load, [`target`] lists its servers, and [`measure`] runs it once.
//! - [`drive`] sends requests in a closed or open loop, and [`fan_out`] drives watchers.
//! - [`suite`] defines scenarios, [`servers`] starts the servers, and [`compare`] runs the rounds.
//! - [`floor`] measures a bare server, as a lower bound for the real ones.
//! - [`latency`], [`tally`], [`usage`] and [`connections`] collect statistics, [`results`] stores them, and
//!   [`page`] renders reports.

mod api;
mod arguments;
mod compare;
mod connect;
mod connections;
mod drive;
mod endpoint;
mod fan_out;
mod fields;
mod floor;
mod http2;
mod json_load;
mod keys;
mod latency;
mod load;
mod measure;
mod page;
mod poller;
mod results;
mod servers;
mod suite;
mod tally;
mod target;
mod usage;
mod value_name;
mod workload;

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::{Parser, ValueEnum};

use crate::arguments::{
    BenchArguments, BenchCommand, ComparisonOptions, ExpireArguments, FloorArguments, LoadArguments,
};
use crate::floor::Floor;
use crate::load::LoadKind;
use crate::results::BenchmarkResults;
use crate::suite::{ScenarioGroup, Suite, SuiteSize};

fn main() -> ExitCode {
    raise_open_file_limit();
    match run_command(BenchArguments::parse().command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // A failed write to stderr cannot be reported.
            let _ = writeln!(std::io::stderr(), "bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run_command(command: BenchCommand) -> Result<()> {
    if let Some((kind, load)) = command.as_load() {
        return run_single_load(kind, load);
    }
    match command {
        BenchCommand::Suite(args) => {
            // Run the remaining suites even if one fails.
            let outcomes: Vec<Result<()>> = args
                .suites
                .iter()
                .map(|suite| run_suite(*suite, &args.sides))
                .collect();
            outcomes.into_iter().collect()
        }
        BenchCommand::Compare(args) => {
            let groups = suite::select_scenarios(&args.scenarios, args.sides.suite_size())?;
            let name = args.name.clone();
            let name = name.unwrap_or_else(|| format!("{}-compare", results::today()));
            compare_and_report(&args.sides, &name, &groups)
        }
        BenchCommand::Expire(args) => run_expire_command(&args),
        BenchCommand::Floor(args) => print(&measure_floors(&args)?),
        BenchCommand::FloorServer {
            floor,
            log,
            followers,
        } => floor::server::run_bare_server(floor, &log, &followers),
        BenchCommand::FloorGrpcServer { log, leader } => floor::grpc::run_bare_member(&log, leader),
        BenchCommand::Scenarios => list_scenarios(),
        BenchCommand::Join(args) => {
            let parts = args.results.iter().map(|path| read_results(path));
            let joined = BenchmarkResults::merge(parts.collect::<Result<_>>()?)?;
            let title = args.title.clone().unwrap_or(joined.title.clone());
            let joined = BenchmarkResults {
                name: args.name.clone(),
                title,
                ..joined
            };
            write_results_and_report(&joined, &args.out)
        }
        BenchCommand::Table {
            results,
            into: Some(page),
        } => update_results_section_and_charts(&read_results(&results)?, &page),
        BenchCommand::Table {
            results,
            into: None,
        } => write_report(
            &read_results(&results)?,
            results.parent().unwrap_or(Path::new("")),
        ),
        _ => Ok(()),
    }
}

fn run_single_load(kind: LoadKind, args: &LoadArguments) -> Result<()> {
    let load = args.to_load_config(kind)?;
    let target = args.resolve_target()?;
    if load.needs_preloaded_keys() && !args.no_fill {
        load::preload_keys(load.keys, load.keys.count, &target)
            .context("cannot write the keys that the benchmark will read")?;
    }
    let run = measure::measure_load(&load, &target, args.durations()?)?;
    if args.json {
        let both = serde_json::json!({ "load": load, "run": run });
        print(&format!("{both:#}\n"))?;
    } else {
        print(&page::format_run_summary(&run))?;
    }
    ensure!(
        run.operations > 0 || run.refused.is_empty(),
        "all benchmark requests failed: {}",
        run.refusal.unwrap_or_default()
    );
    Ok(())
}

fn run_expire_command(args: &ExpireArguments) -> Result<()> {
    let (leases, rate) = (args.leases, args.rate);
    let times = args.durations()?;
    let outcome = suite::lease::measure_mass_expiry(
        &args.resolve_target()?,
        leases,
        args.time_until_expiry()?,
        rate,
        times,
    )?;
    if args.json {
        return print(&format!("{:#}\n", serde_json::json!(outcome)));
    }
    for phase in &outcome.phases {
        print(&format!(
            "{}\n{}",
            phase.name,
            page::format_run_summary(&phase.run)
        ))?;
    }
    for seconds in outcome.figures.values() {
        print(&format!(
            "all {leases} keys gone {seconds:.2} s after the last lease expired\n"
        ))?;
    }
    Ok(())
}

fn run_suite(suite: Suite, sides: &ComparisonOptions) -> Result<()> {
    let size = sides.suite_size();
    let name = match size {
        SuiteSize::Full => suite.name(),
        other => format!("{}-{}", suite.name(), other.name()),
    };
    let groups = suite::scenario_groups(suite, size);
    compare_and_report(sides, &format!("{}-{name}", results::today()), &groups)
}

fn compare_and_report(
    args: &ComparisonOptions,
    name: &str,
    groups: &[ScenarioGroup],
) -> Result<()> {
    let plan = args.to_plan(name)?;
    let results = compare::run_comparison(&plan, groups)?;
    if let Some(folder) = &args.out {
        write_results_and_report(&results, folder)?;
    }
    print(&page::markdown(&results))?;
    let failed = |turn: &&results::RoundRecord| turn.outcome.failure.is_some();
    let failed = results.turns.iter().filter(failed).count();
    ensure!(
        failed == 0,
        "{failed} benchmark rounds failed; see \"Failed rounds\" in the report"
    );
    args.cpu_ratio_max
        .map_or(Ok(()), |limit| results.ensure_cpu_ratios_within(limit))
}

fn read_results(path: &Path) -> Result<BenchmarkResults> {
    let raw =
        fs::read(path).with_context(|| format!("cannot read results file {}", path.display()))?;
    serde_json::from_slice(&raw)
        .with_context(|| format!("cannot parse {} as benchmark results", path.display()))
}

/// Measures the selected floors and returns a Markdown table.
fn measure_floors(args: &FloorArguments) -> Result<String> {
    ensure!(args.rounds > 0, "--rounds must be at least 1");
    let times = args.durations()?;
    let directory = args.directory.clone().unwrap_or_else(std::env::temp_dir);
    let mut rows = Vec::new();
    for floor in Floor::value_variants() {
        if args.floors.is_empty() || args.floors.contains(floor) {
            let name = floor.name();
            let runs = (0..args.rounds).map(|_| floor::measure_round(*floor, &directory, times));
            let runs = runs
                .collect::<Result<_>>()
                .with_context(|| format!("cannot measure the bare server with the {name} load"))?;
            rows.push((name, runs));
        }
    }
    Ok(page::format_floor_table(&rows))
}

fn write_results_and_report(results: &BenchmarkResults, folder: &Path) -> Result<()> {
    fs::create_dir_all(folder)
        .with_context(|| format!("cannot create output directory {}", folder.display()))?;
    let raw = folder.join(format!("{}.json", results.name));
    let text = serde_json::to_string_pretty(results)? + "\n";
    fs::write(&raw, text)
        .with_context(|| format!("cannot write results file {}", raw.display()))?;
    write_report(results, folder)
}

/// Writes the Markdown benchmark report and its charts.
fn write_report(results: &BenchmarkResults, folder: &Path) -> Result<()> {
    let page = folder.join(format!("{}.md", results.name));
    fs::write(&page, page::markdown(results))
        .with_context(|| format!("cannot write report {}", page.display()))?;
    write_charts(results, folder)
}

fn update_results_section_and_charts(results: &BenchmarkResults, path: &Path) -> Result<()> {
    let old =
        fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    let new = page::replace_results_section(&old, results).with_context(|| {
        format!(
            "cannot insert the benchmark results: {} has no \"## Results\" heading",
            path.display()
        )
    })?;
    fs::write(path, new).with_context(|| format!("cannot write {}", path.display()))?;
    write_charts(results, path.parent().unwrap_or(Path::new("")))
}

fn write_charts(results: &BenchmarkResults, folder: &Path) -> Result<()> {
    for chart in page::charts(results) {
        let path = folder.join(&chart.file);
        fs::write(&path, chart.svg)
            .with_context(|| format!("cannot write chart {}", path.display()))?;
    }
    Ok(())
}

fn list_scenarios() -> Result<()> {
    let mut text = String::new();
    for suite in Suite::value_variants() {
        text += &format!("{}\n", suite.name());
        for spec in suite::scenario_groups(*suite, SuiteSize::Full)
            .iter()
            .flat_map(|group| &group.scenarios)
        {
            text += &format!("  {:<26} {}\n", spec.name, spec.description);
        }
    }
    print(&text)
}

/// Thousands of connections need as many open files. The servers inherit the limit.
fn raise_open_file_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // If the file limit cannot be raised, opening connections reports the error later.
    let _ = setrlimit(Resource::Nofile, limit);
}

fn print(text: &str) -> Result<()> {
    std::io::stdout()
        .write_all(text.as_bytes())
        .context("cannot write to standard output")
}
