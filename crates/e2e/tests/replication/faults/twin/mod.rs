//! The twin test: the same fault, load and limits on etcd, on Kvorum, and on one Kvorum member among etcd's.
//!
//! etcd is the oracle, so no cell says what should happen. A [cell](cell) is [run](run) on three [sites](site) at once,
//! and the [judge](judge) compares what the [clients](load) and [probes](probe) saw. Some cells have a [pair](pairs) of faults.
//! The test of a [trial](trial) uses the same hosts and faults.
//!
//! | to add | see |
//! |---|---|
//! | a fault | a value of `cell::What`, and its arms in `fault` |
//! | a measure | `judge::Measure` with its margin, taken in `load` or `run` |
//! | a deliberate loss | `judge::EXCEPTIONS`, and a row in COMPAT.md |

mod bad_client;
mod cell;
mod fault;
mod judge;
mod large_store;
mod load;
mod pairs;
mod probe;
mod results;
mod run;
mod site;
mod table;
mod trial;

use std::env;
use std::fs;
use std::panic::catch_unwind;
use std::path::Path;
use std::time::Instant;

use cell::{Cell, Group};
use judge::{Difference, EXCEPTIONS, MIXED_EXCEPTIONS, Verdict};
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::warnings;
use results::Results;

/// A difference is believed once this many runs in a row have shown it. etcd can lose to itself three times.
const RUNS: usize = 5;

/// The differences for which a cell runs again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Repeat {
    /// Only those that would fail the test.
    Losses,
    All,
}

#[test]
fn crashed_leader_is_no_worse_than_in_etcd() {
    assert_no_worse(&cell::select("process/gone/leader/serving"), Repeat::Losses);
}

#[test]
fn follower_with_hung_disk_is_no_worse_than_in_etcd() {
    let cells = cell::select("disk-speed/gone/follower/serving");
    assert_no_worse(&cells, Repeat::Losses);
}

mod full_tier {
    use super::{Group, Repeat, assert_group_is_no_worse, assert_no_worse, env};

    #[test]
    fn disks() {
        assert_group_is_no_worse(Group::Disks);
    }

    #[test]
    fn hosts() {
        assert_group_is_no_worse(Group::Hosts);
    }

    #[test]
    fn network() {
        assert_group_is_no_worse(Group::Network);
    }

    #[test]
    fn clients() {
        assert_group_is_no_worse(Group::Clients);
    }

    #[test]
    fn pairs() {
        let seed = env::var("KVORUM_E2E_TWIN_SEED").map_or(0, |it| {
            it.parse().expect("KVORUM_E2E_TWIN_SEED is a number")
        });
        let pairs = match env::var("KVORUM_E2E_TWIN") {
            Ok(patterns) => super::pairs::select(&patterns, seed),
            Err(_) => super::pairs::draw(seed),
        };
        assert_no_worse(&pairs, Repeat::Losses);
    }
}

fn assert_group_is_no_worse(group: Group) {
    let selection = env::var("KVORUM_E2E_TWIN");
    let singles = |patterns: String| {
        let singles = patterns.split(',').filter(|it| !it.contains('+'));
        let cells = Vec::from_iter(singles);
        if cells.is_empty() {
            Vec::new()
        } else {
            cell::select(&cells.join(","))
        }
    };
    let mut cells = selection.map_or_else(|_| cell::generated_cells(), singles);
    cells.retain(|cell| cell.what.group() == group);
    assert_no_worse(&cells, Repeat::All);
}

fn assert_no_worse(cells: &[Cell], repeat: Repeat) {
    // This test judges from outside, and may be pointed at any binary.
    warnings::allow(&["*"]);
    let runs = env::var("KVORUM_E2E_TWIN_RUNS").map_or(RUNS, |it| {
        it.parse().expect("KVORUM_E2E_TWIN_RUNS is a number")
    });
    let is_thorough = runs >= RUNS && repeat == Repeat::All;
    let is_for_table = env::var_os("KVORUM_UPDATE_DOCS").is_some() && is_thorough;
    let resumes = env::var_os("KVORUM_E2E_TWIN_RESUME").is_some();
    let binary = ServerUnderTest::Kvorum.etcd_binary();
    let results = Results::new(
        &Path::new(env!("CARGO_TARGET_TMPDIR")).join("twin"),
        &binary.expect("our own server is never skipped"),
        &format!("runs={runs} repeat={repeat:?} table={is_for_table}"),
    );
    let mut failures = Vec::new();
    for &cell in cells {
        let saved = results.load(cell).filter(|_| resumes);
        // A cell that cannot be set up must not hide the results of the others.
        let outcome = catch_unwind(|| {
            saved.or_else(|| find_verdicts(cell, &results, runs, repeat, is_for_table))
        });
        let [kvorum, mixed] = match outcome {
            Ok(Some(verdicts)) => verdicts,
            Ok(None) => break,
            Err(_) => {
                failures.push(format!(
                    "{cell}: the run itself failed; see the panic above"
                ));
                continue;
            }
        };
        let line = format!("{cell}: Kvorum {kvorum} | mixed {mixed}");
        eprintln!("twin {line}");
        if table::is_unexplained_loss(&kvorum) || table::is_unexplained_loss(&mixed) {
            failures.push(line);
        }
    }
    table::sum_up(&results, is_for_table);
    assert!(
        failures.is_empty(),
        "{}\nThe logs are in {}",
        failures.join("\n"),
        results.folder.display()
    );
}

/// Judges Kvorum and the mixed cluster by the differences that the runs confirm. Returns `None` after a skip.
fn find_verdicts(
    cell: Cell,
    results: &Results,
    runs: usize,
    repeat: Repeat,
    is_for_table: bool,
) -> Option<[String; 2]> {
    let logs = results.cell_folder(cell);
    let _ = fs::remove_dir_all(&logs);
    assert!(runs > 0, "KVORUM_E2E_TWIN_RUNS is at least 1");
    let mut found = [Vec::new(), Vec::new()];
    let mut is_quiet = true;
    for number in 1..=runs {
        let (began, cpu) = (Instant::now(), table::CpuTicks::read());
        let run = run::run(cell, &logs.join(number.to_string()))?;
        let [etcd, kvorum, mixed] = &run;
        let mixed_exceptions = [EXCEPTIONS, MIXED_EXCEPTIONS].concat();
        found[0].push(judge::judge(cell, etcd, kvorum, EXCEPTIONS));
        found[1].push(judge::judge(cell, etcd, mixed, &mixed_exceptions));
        let seconds = began.elapsed().as_secs();
        let idle_percent = table::CpuTicks::read().idle_percent_since(cpu);
        let mut text =
            format!("{cell}, run {number}, {seconds} s, {idle_percent}% idle: etcd, Kvorum, mixed");
        for measure in etcd.keys() {
            let values = run.each_ref().map(|it| it[measure]);
            text.extend((values != [0; 3]).then(|| format!("\n    {measure}: {values:?}")));
        }
        eprintln!("{text}");
        is_quiet &= idle_percent >= table::IDLE_PERCENT_MIN;
        let believed = found.each_ref().map(|it| judge::confirmed(it));
        let needs_repeat = |it: &Difference| it.verdict == Verdict::Worse || repeat == Repeat::All;
        if !believed.iter().flatten().any(needs_repeat) {
            break;
        }
    }
    let verdicts = found.map(|it| table::describe(&judge::confirmed(&it)));
    if is_for_table && !is_quiet {
        eprintln!("{cell}: the machine was too busy for a row of the table");
    } else {
        results.save(cell, &verdicts);
    }
    Some(verdicts)
}
