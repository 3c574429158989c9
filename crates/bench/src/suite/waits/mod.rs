//! What an operator waits for while a cluster is down or a member is missing.
//!
//! A round runs one procedure on a tenth of the data, and then on all of it. The figures of the first run end in
//! `_tenth`. The tools lie next to the server's binary, and files are read from the page cache.

mod backup_restore;
mod contents;

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::scale::pods;
use super::stopwatch::Stopwatch;
use super::{ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec};
use crate::load;
use crate::results::RoundOutcome;
use crate::servers::{self, LocalClusterConfig};
pub(super) use backup_restore::{back_up_and_restore, list_files};
use contents::HEARTBEATS;
pub(super) use contents::{Contents, Fingerprint};

#[derive(Clone, Copy)]
struct Procedure {
    name: &'static str,
    /// The name and the description of each timed step.
    steps: &'static [(&'static str, &'static str)],
    runs_on_etcd: bool,
    is_single_round: bool,
    /// Takes the share of the full data.
    run: fn(&ScenarioContext<'_>, Contents, f64) -> Result<Stopwatch>,
}

const PROCEDURES: [Procedure; 3] = [
    Procedure {
        name: "snapshot",
        steps: &[
            ("save", "`snapshot save`"),
            ("save_official", "the same with etcd's `etcdctl`"),
            ("restore", "`snapshot restore`"),
            ("start", "first start after it"),
            ("join", "a new member has all keys"),
            ("restart", "restart"),
        ],
        runs_on_etcd: true,
        is_single_round: false,
        run: save_restore_and_join,
    },
    Procedure {
        name: "switch",
        steps: &[
            ("takeover", "first start on etcd's directory"),
            ("migrate", "`migrate --to-etcd`"),
            ("start", "etcd's first start after it"),
        ],
        runs_on_etcd: false,
        is_single_round: false,
        run: switch_from_etcd_and_back,
    },
    Procedure {
        name: "backup",
        steps: &[("restore", "restore of a base and its log")],
        runs_on_etcd: false,
        is_single_round: true,
        run: back_up_and_restore,
    },
];

pub(super) fn scenario_groups() -> Vec<ScenarioGroup> {
    let mut scenarios = Vec::new();
    for (contents, name, description) in [
        (Contents::LargeValues, "large", "values of 2.5 KB"),
        (Contents::SmallKeys, "small", "values of 64 B"),
    ] {
        for procedure in PROCEDURES {
            let mut spec = ScenarioSpec::new(
                &format!("waits-{name}-{}", procedure.name),
                &format!("{}, {description}", procedure.name),
                move |context| run_round(context, procedure, contents),
            );
            spec.is_single_round = procedure.is_single_round;
            for (step, what) in procedure.steps {
                spec = spec.with_figure(step, what, "s");
            }
            scenarios.push(spec.with_preload_description(description));
        }
    }
    vec![ScenarioGroup {
        fixture: fixture(),
        scenarios,
    }]
}

/// The procedures start their own members, with the settings of this one.
pub(super) fn fixture() -> ScenarioClusterSpec {
    ScenarioClusterSpec::empty_each_round(1)
        .with_large_quota()
        // Progress is logged at this level.
        .with_flag("--log-level=info")
        // The default pauses would only lengthen the preparation. Zero means the default.
        .with_flag("--compaction-sleep-interval=1ns")
        .with_flag(&format!("--max-txn-ops={}", pods::TXN_OPERATIONS))
}

fn run_round(
    context: &mut ScenarioContext<'_>,
    procedure: Procedure,
    contents: Contents,
) -> Result<RoundOutcome> {
    if !procedure.runs_on_etcd && !servers::is_kvorum(&context.servers.setup.binary)? {
        return Ok(RoundOutcome::default());
    }
    // Each run starts its own member, with this one's settings.
    context.servers.wipe(0)?;
    let share = context.overload.scale * context.size.pick(1.0, 0.1, 1.0);
    let tenth = (procedure.run)(context, contents, share / 10.0)?;
    let mut whole = (procedure.run)(context, contents, share)?;
    for (name, number) in tenth.outcome.figures {
        whole.record(&format!("{name}_tenth"), number);
    }
    Ok(whole.outcome)
}

fn tool_beside(server: &Path, name: &str) -> Command {
    Command::new(server.with_file_name(name))
}

fn save_restore_and_join(
    context: &ScenarioContext<'_>,
    contents: Contents,
    share: f64,
) -> Result<Stopwatch> {
    let binary = context.servers.setup.binary.as_path();
    let mut servers = contents.start_member(context.servers.setup.clone(), share)?;
    let original = Fingerprint::read(&servers, 0)?;
    let mut stopwatch = Stopwatch::default();
    stopwatch.record("keys", original.keys as f64);

    servers.stop_gracefully(0)?;
    stopwatch.time_start("restart", &mut servers, 0)?;
    original.verify("restart", &servers, 0)?;

    let target = servers.target_all_members();
    let endpoints = format!("--endpoints={}", target.first_endpoint()?.address);
    let file = servers.directory().join("saved.db");
    let mut time_save = |step: &str, server: &Path| {
        let mut save = tool_beside(server, "etcdctl");
        save.arg(&endpoints).args(["snapshot", "save"]).arg(&file);
        stopwatch.time_tool(step, &mut save, &target.pids, servers.directory())
    };
    time_save("save_official", context.etcd)?;
    fs::remove_file(&file)?;
    time_save("save", binary)?;

    servers.wipe(0)?;
    stopwatch.time_floors(std::slice::from_ref(&file), servers.directory())?;
    let mut restore = tool_beside(binary, "etcdutl");
    restore
        .args(["snapshot", "restore"])
        .arg(&file)
        .args(servers.restore_flags(0));
    stopwatch.time_tool("restore", &mut restore, &[], servers.directory())?;
    fs::remove_file(&file)?;
    stopwatch.time_start("start", &mut servers, 0)?;
    original.verify("restore", &servers, 0)?;

    // The restored member has no log of its keys, so it has to send a snapshot.
    let joiner = servers.register_voter()?;
    stopwatch.time_start("join", &mut servers, joiner)?;
    original.verify("join", &servers, joiner)?;
    Ok(stopwatch)
}

pub(super) fn switch_from_etcd_and_back(
    context: &ScenarioContext<'_>,
    contents: Contents,
    share: f64,
) -> Result<Stopwatch> {
    let kvorum = &context.servers.setup;
    let etcd = LocalClusterConfig {
        binary: context.etcd.to_owned(),
        ..kvorum.clone()
    };
    let mut servers = contents.start_member(etcd.clone(), share)?;
    let original = Fingerprint::read(&servers, 0)?;
    let mut stopwatch = Stopwatch::default();
    stopwatch.record("keys", original.keys as f64);

    servers.stop_gracefully(0)?;
    let data = servers.data_directory(0);
    stopwatch.time_floors(&[data.join("member/snap/db")], servers.directory())?;
    servers.setup = kvorum.clone();
    stopwatch.time_start("takeover", &mut servers, 0)?;
    original.verify("takeover", &servers, 0)?;

    // After this write, etcd's old database cannot pass for the converted one.
    load::preload_keys(HEARTBEATS, 1, &servers.target_all_members())?;
    let changed = Fingerprint::read(&servers, 0)?;
    servers.stop_gracefully(0)?;
    let mut migrate = tool_beside(&kvorum.binary, "etcdutl");
    migrate
        .args(["migrate", "--to-etcd", "3.7", "--data-dir"])
        .arg(data);
    stopwatch.time_tool("migrate", &mut migrate, &[], servers.directory())?;
    servers.setup = etcd;
    stopwatch.time_start("start", &mut servers, 0)?;
    changed.verify("migrate", &servers, 0)?;
    Ok(stopwatch)
}
