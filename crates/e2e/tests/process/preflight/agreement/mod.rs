//! `--kvorum-check` and the start agree on random directories and settings.
//!
//! The check succeeds exactly if the start then runs the member or waits for peers, unless that member keeps
//! a known defect. It changes no file, and its `next start:` lines name the steps that the start logs.

mod case;
mod templates;

use std::ops::Range;
use std::sync::Mutex;
use std::thread;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::folder::{DirectoryFingerprint, fingerprint_directory};
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::warnings::{self, causes};

use super::report::{Report, TIMEOUT};
use case::Case;
use templates::{SOURCES, Templates};

const SEEDS: Range<u64> = 0..100;
/// Cases spend most of their time waiting for elections and peers.
const THREADS: usize = 4;

/// Logged once the planner has let the member start.
const LAUNCHED: &str = "now serving peer/client/metrics";
const APPLIES: &str = "asking to join the cluster";
const WAITS_TO_RESTORE: &str = "waiting to restore the cluster";
const KEEPS_DEFECT: &str = "the member would start without a repair";
/// No peer can end this wait for a restore, so the check counts it as a refusal.
const BLOCKED: &str = "this member has no data, and none of the members in its settings runs";

/// The check cannot foresee what follows these steps. Each has the log lines of which the start shows one.
#[rustfmt::skip]
const OPEN_STEPS: &[(&str, &[&str])] = &[
    ("the other members found it", &[WAITS_TO_RESTORE]),
    ("restores the cluster", &["restored this member's data", WAITS_TO_RESTORE]),
    ("replaces its defective state", &["repairing this member's data"]),
    ("recovers the cluster", &["recovered the cluster"]),
];

/// The other steps, in all of the check's wordings, and their log line.
#[rustfmt::skip]
const STEPS: &[(&[&str], &str)] = &[
    (&["ignores a used --kvorum-restore"], "ignoring --kvorum-restore"),
    (&["cancels an unfinished restore"], "canceled an unfinished restore"),
    (&["cancels an unfinished join"], "canceled an unfinished join"),
    (&["finishes an interrupted repair"], "repaired this member's data"),
    (&["sets member/state aside", "sets its data aside, to join"], "moved the old data aside"),
    (&["refuses to recover"], "refused to recover the cluster"),
    (&["takes over etcd's data"], "found an etcd database"),
    (&["asks the cluster to add it", "asks to join under a new ID"], APPLIES),
    (&["founds an empty cluster", "joins cluster"], "\"starting local member"),
    (&["joins cluster"], "joining a running cluster"),
    (&["removes all other members"], "forcing restart member"),
    (&["goes on founding", "starts a restored cluster", "restarts with its data"], "restarting local member"),
];

#[test]
fn check_predicts_the_start_on_random_directories() {
    let Some(templates) = Templates::build() else {
        return;
    };
    let seeds = Mutex::new(seeds());
    let next_seed = || seeds.lock().expect("no thread panics with it").next();
    let run_cases = || {
        let results = std::iter::from_fn(next_seed).map(|seed| run_case(seed, &templates));
        Vec::from_iter(results.filter_map(Result::err))
    };
    let failures = thread::scope(|scope| {
        // The warnings that a thread allows count only for the test that it is named after.
        let name = thread::current().name().unwrap_or_default().to_owned();
        let spawn = |_| {
            thread::Builder::new()
                .name(name.clone())
                .spawn_scoped(scope, run_cases)
        };
        let threads = Vec::from_iter((0..THREADS).map(spawn)).into_iter();
        Vec::from_iter(
            threads.flat_map(|it| it.expect("a thread").join().expect("a case has failed")),
        )
    });
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("KVORUM_E2E_START_SEEDS") else {
        return SEEDS;
    };
    let (first, end) = text.split_once("..").expect("a range, such as 0..500");
    first.parse().expect("a number")..end.parse().expect("a number")
}

fn run_case(seed: u64, templates: &Templates) -> Result<(), String> {
    warnings::allow(
        &[
            causes::DAMAGE,
            causes::DIVERGENCE,
            causes::EXIT,
            causes::JOIN,
            causes::MEMBERSHIP_CHANGE,
            causes::OPEN_DIRECTORY,
            causes::OTHER_CLUSTER,
            causes::RESTORE,
            causes::SWITCH,
            &[
                "ignoring the record of earlier restores",
                "the snapshot has no checksum",
            ],
        ]
        .concat(),
    );
    let case = Case::draw(seed);
    let cluster = case.prepare(templates);
    let before = fingerprint(&cluster);
    let report = Report::run(cluster.build_launch_command(0).arg("--kvorum-check")).text;
    let has_changed_files = fingerprint(&cluster) != before;
    let (goes_on, log) = run_start(&cluster);
    let disagreement = match (report.ends_with("no problems found\n"), goes_on) {
        _ if has_changed_files => Some("the check has changed a file".to_owned()),
        (true, true) => compare_steps(&report, &log),
        (true, false) => Some("only the start refuses".to_owned()),
        // The others may need the vote of such a member, but the operator has to act.
        (false, true) if report.contains(KEEPS_DEFECT) && report.ends_with("1 problem found\n") => {
            let is_kept = log.contains("starting without a repair");
            (!is_kept).then(|| "only the check finds a defect".to_owned())
        }
        (false, true) => Some("only the check refuses".to_owned()),
        (false, false) => None,
    };
    disagreement.map_or(Ok(()), |it| {
        Err(format!("seed {seed}: {it}\n{case:?}\n{report}{log}"))
    })
}

fn fingerprint(cluster: &TestCluster) -> [Option<DirectoryFingerprint>; 2] {
    let folders = [cluster.data_directory(0), cluster.folder().join(SOURCES)];
    folders.map(|it| it.exists().then(|| fingerprint_directory(&it)))
}

/// Returns whether the member runs or waits for peers, and its log up to that point.
fn run_start(cluster: &TestCluster) -> (bool, String) {
    let mut process = BackgroundProcess::spawn(&mut cluster.build_launch_command(0));
    let mut log = String::new();
    let mut count = 0;
    while process.wait_for_output_line("", count, TIMEOUT).is_some() {
        let line = process.output_lines().swap_remove(count);
        log.extend([&line, "\n"]);
        if [LAUNCHED, APPLIES, WAITS_TO_RESTORE]
            .iter()
            .any(|it| line.contains(it))
        {
            return (!line.contains(BLOCKED), log);
        }
        count += 1;
    }
    let exit = process.wait_exit(TIMEOUT).and_then(|it| it.0.code());
    let is_removed = exit == Some(0) && log.contains("permanently removed");
    assert!(
        matches!(exit, Some(1 | 2)) || is_removed,
        "the start hangs or has crashed:\n{log}"
    );
    (false, log)
}

/// Describes the first difference between the steps in the `report` and those in the `log`.
fn compare_steps(report: &str, log: &str) -> Option<String> {
    let steps = Vec::from_iter(report.lines().filter(|it| it.starts_with("next start: ")));
    let is_named = |text: &&str| steps.iter().any(|it| it.contains(text));
    let Some(last) = steps.last() else {
        return Some("the check names no step".to_owned());
    };
    let open = OPEN_STEPS.iter().find(|(text, _)| last.contains(text));
    if let Some((text, _)) = open.filter(|(_, lines)| !lines.iter().any(|it| log.contains(it))) {
        return Some(format!("only the check has the step {text:?}"));
    }
    let surprises = [
        "restored this member's data",
        WAITS_TO_RESTORE,
        "recovered the cluster",
    ];
    if let Some(line) = surprises
        .iter()
        .find(|it| open.is_none() && log.contains(*it))
    {
        return Some(format!("only the start has the step {line:?}"));
    }
    STEPS.iter().find_map(
        |(texts, line)| match (texts.iter().any(is_named), log.contains(line)) {
            (true, false) => Some(format!("only the check has the step {line:?}")),
            (false, true) if open.is_none() => {
                Some(format!("only the start has the step {line:?}"))
            }
            _ => None,
        },
    )
}
