use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::{charts, markdown, replace_results_section};
use crate::latency::Percentiles;
use crate::load::{LoadConfig, LoadKind};
use crate::measure::{CpuSteal, RunResult, ServerUsage, TimeSlice};
use crate::results::{
    BenchmarkResults, ComparedServer, ROW_FLOOR, ROW_TIME, RoundOutcome, RoundRecord, ScenarioInfo,
    ScenarioMetricInfo, TimeSeries,
};
use crate::usage::{MachineInfo, MemoryUsage};

fn sample_percentiles(p50: f64) -> Percentiles {
    Percentiles {
        p50,
        p90: p50 * 2.0,
        p99: p50 * 3.0,
        p99_9: p50 * 4.0,
        max: p50 * 5.0,
    }
}

fn sample_run(per_second: f64) -> RunResult {
    RunResult {
        seconds: 2.0,
        operations: (per_second * 2.0) as u64,
        per_second,
        latency_us: sample_percentiles(1e6 / per_second),
        refused: BTreeMap::from([(8, 1)]),
        refusal: Some("too many".to_owned()),
        unanswered: 2,
        conflicts: 3,
        events_per_second: 4.0,
        timeline: vec![TimeSlice {
            until: 1.0,
            operations: 5,
            latency_us: sample_percentiles(6.0),
        }],
        server: Some(ServerUsage {
            cpu_us: 1e5 / per_second,
            cpu_system_us: 1.0,
            cores: 1.5,
            memory: MemoryUsage {
                resident_bytes: 3_000_000,
                anonymous_bytes: 2_000_000,
                mapped_bytes: 1_000_000,
                peak_bytes: 4_000_000,
            },
        }),
        generator_cpu_us: 0.5,
        load_average: 0.25,
        stolen: None,
    }
}

#[test]
fn benchmark_results_merge_only_if_setup_matches() {
    let whole = sample_results();
    let part = |name: &str| {
        let mut part = whole.clone();
        part.scenarios.retain(|scenario| scenario.name == name);
        part.turns.retain(|turn| turn.scenario == name);
        part
    };
    let parts = || -> Vec<BenchmarkResults> {
        let names = whole.scenarios.iter().map(|scenario| part(&scenario.name));
        names.collect()
    };
    let mut joined = BenchmarkResults::merge(parts()).unwrap();
    assert_eq!(
        joined.command,
        [whole.command.as_str(); 2].join("\n"),
        "the command of each part is kept"
    );
    joined.command.clone_from(&whole.command);
    joined.notes.clone_from(&whole.notes);
    assert_eq!(joined, whole);
    let mut others = parts();
    others[1].commit.push('x');
    assert!(BenchmarkResults::merge(others).is_err(), "another commit");
    assert!(BenchmarkResults::merge(Vec::new()).is_err());
}

#[test]
fn joined_report_starts_with_clientv3_scenarios() {
    let mut later = sample_results();
    later.scenarios[1].name = "clientv3-put".to_owned();
    let joined = BenchmarkResults::merge(vec![sample_results(), later]).unwrap();
    assert_eq!(joined.scenarios[0].name, "clientv3-put");
}

/// Sample results with two scenarios, two servers and two rounds; server B's second round failed.
fn sample_results() -> BenchmarkResults {
    let scenario = |name: &str, load| ScenarioInfo {
        name: name.to_owned(),
        what: format!("what {name} does"),
        members: 1,
        is_fresh: true,
        written_before: "nothing".to_owned(),
        load,
        figures: vec![ScenarioMetricInfo {
            name: "end".to_owned(),
            what: "until its end".to_owned(),
            unit: "s".to_owned(),
        }],
    };
    let turn = |scenario: &str, side, round, outcome| RoundRecord {
        scenario: scenario.to_owned(),
        side,
        round,
        outcome,
    };
    let mut with_series =
        RoundOutcome::from_run(sample_run(50.0)).with_phase("busy", sample_run(25.0));
    with_series.series.push(TimeSeries {
        name: "size".to_owned(),
        unit: "MB".to_owned(),
        points: (0..9).map(|at| (f64::from(at), 1.5)).collect(),
    });
    let failed = RoundOutcome {
        failure: Some("it\nended".to_owned()),
        ..RoundOutcome::default()
    };
    let both = |number| RoundOutcome::from_run(sample_run(1000.0)).with_figure("end", number);
    BenchmarkResults {
        name: "2026-11-21-test".to_owned(),
        title: "A test".to_owned(),
        notes: vec!["A remark.".to_owned()],
        is_simultaneous: false,
        command: "bench suite lone".to_owned(),
        commit: "abcdef".to_owned(),
        machine: MachineInfo::default(),
        sides: ["ours", "theirs"]
            .map(|name| ComparedServer {
                name: name.to_owned(),
                version: vec!["1".to_owned(), "2".to_owned()],
            })
            .to_vec(),
        flags: vec!["--flag".to_owned()],
        rounds: 2,
        warm_up_seconds: 0.5,
        seconds: 2.0,
        scenarios: vec![
            scenario("put", Some(LoadConfig::new(LoadKind::Put))),
            scenario("churn", None),
        ],
        turns: vec![
            turn("put", 'a', 1, both(1.0)),
            turn(
                "put",
                'b',
                1,
                RoundOutcome::from_run(sample_run(250.0)).with_figure("end", 4.0),
            ),
            turn("put", 'a', 2, both(3.0)),
            turn("put", 'b', 2, failed),
            turn("churn", 'a', 1, with_series),
        ],
    }
}

#[test]
fn benchmark_results_round_trip_through_json() {
    let written = serde_json::to_string_pretty(&sample_results()).unwrap();
    let read: BenchmarkResults = serde_json::from_str(&written).unwrap();
    assert_eq!(read, sample_results());
}

#[test]
fn tables_show_medians_ratios_and_missing_values() {
    let page = markdown(&sample_results());
    for line in [
        "| what put does | 1000 | 250 | 4.00 | 100 | 400 | 0.25 | 1.00 | 1.00 | 1.50 | 1.50 | 0.50 | 0.50 |",
        "| what churn does: *busy* | 25.0 | - | - |",
        "| what put does | until its end, s | 2.00 | 4.00 | 0.50 |",
        "| what churn does | until its end, s | - | - | - |",
        "- put, B, round 2: it ended",
        "- Lowest throughput ratio A/B: 4.00 (what put does).",
    ] {
        assert!(
            page.lines().any(|found| found.starts_with(line)),
            "{line}\nin\n{page}"
        );
    }
}

#[test]
fn report_lists_large_cpu_steal_bursts() {
    let mut some = sample_results();
    assert!(!markdown(&some).contains("CPU steal time"));
    let stolen = |burst_ms| CpuSteal {
        total_ms: 90,
        burst_ms,
        burst_at: 1.25,
    };
    some.turns[1].outcome.phases[0].run.stolen = Some(stolen(49));
    some.turns[4].outcome.phases[1].run.stolen = Some(stolen(70));
    let page = markdown(&some);
    assert!(
        page.contains("- churn (busy), A, round 1: 90 ms in total, largest burst 70 ms at 1.2 s"),
        "{page}"
    );
    assert!(
        !page.contains("- put, B, round 1"),
        "small bursts are omitted\n{page}"
    );
}

#[test]
fn single_server_report_has_no_ratios() {
    let mut one = sample_results();
    one.sides.pop();
    one.turns.retain(|turn| turn.side == 'a');
    let page = markdown(&one);
    assert!(
        page.contains("| what put does | 1000 | 100 | 1.00 | 1.50 | 0.50 |"),
        "{page}"
    );
    assert!(!page.contains("A/B |"), "{page}");
}

#[test]
fn chart_file_names_start_with_results_name() {
    let charts = charts(&sample_results());
    let files: Vec<_> = charts.iter().map(|chart| chart.file.as_str()).collect();
    let expected = [
        "2026-11-21-test-speed.svg",
        "2026-11-21-test-cpu.svg",
        "2026-11-21-test-put-p99.svg",
        "2026-11-21-test-churn-p99.svg",
        "2026-11-21-test-churn.svg",
    ];
    assert_eq!(files, expected);
    assert!(charts[0].svg.contains(">4.00</text>"), "{}", charts[0].svg);
}

#[test]
fn summary_replaces_only_the_results_section() {
    let results = sample_results();
    let page =
        replace_results_section("Intro\n## Results\nstale\n## Method\nText\n", &results).unwrap();
    assert!(page.starts_with("Intro\n## Results\n"), "{page}");
    assert!(page.ends_with("\n## Method\nText\n"), "{page}");
    assert!(
        page.contains("| what put does | 1000 | 4.00 | 100 | 0.25 | 0.25 |")
            && !page.contains("stale"),
        "{page}"
    );
    assert_eq!(replace_results_section("Intro\n", &results), None);
}

#[test]
fn summary_leads_with_the_conditions_and_names_the_five_worst_rows() {
    let mut results = BenchmarkResults {
        scenarios: Vec::new(),
        turns: Vec::new(),
        ..sample_results()
    };
    // Each has the figure of A, that of B, and the floor.
    for (name, figure, numbers) in [
        ("grpc-a-small", ROW_TIME, [Some(0.1), Some(1.0), None]),
        ("grpc-b-small", ROW_TIME, [Some(3000.0), Some(1000.0), None]),
        ("grpc-c-small", ROW_TIME, [Some(0.6), Some(1.0), None]),
        ("grpc-failed-small", ROW_TIME, [None, Some(1.0), None]),
        ("join-d-large", ROW_TIME, [Some(9.0), Some(10.0), Some(8.0)]),
        ("etcdctl-e-small", ROW_TIME, [Some(26.0), None, Some(10.0)]),
        ("etcdctl-f-small", ROW_TIME, [Some(130.0), None, Some(10.0)]),
        ("sites-get", "mean", [Some(1.0), Some(2.0), None]),
        ("stall-leader", "put", [Some(3.0), Some(300.0), None]),
        ("leader-kill", "gap", [Some(4.0), Some(1000.0), None]),
    ] {
        let mut scenario = sample_results().scenarios.remove(1);
        (scenario.name, scenario.what) = (name.to_owned(), "it".to_owned());
        scenario.figures[0].name = figure.to_owned();
        results.scenarios.push(scenario);
        for ((side, figure), number) in [('a', figure), ('b', figure), ('a', ROW_FLOOR)]
            .into_iter()
            .zip(numbers)
        {
            results.turns.extend(number.map(|number| RoundRecord {
                scenario: name.to_owned(),
                side,
                round: 1,
                outcome: RoundOutcome::default().with_figure(figure, number),
            }));
        }
    }
    let page = replace_results_section("## Results\n", &results).unwrap();
    let mut rest = page.as_str();
    for expected in [
        "### Failover",
        "| 4.00 | 1000 |",
        "### A slow disk",
        "| 3.00 | 300 | 0.01 |",
        "### Three sites",
        "| 1.00 | 2.00 | 0.50 |",
        "| **A/B** | 4 | 2 | 0.10 | 0.75 | 3.00 |",
        "| `grpc` | 3 | 1 | 0.10 | 0.60 | 3.00 |",
        "| **A/floor** | 2 | 0 | 2.60 | 7.80 | 13.0 |",
        "nothing to compare with: 1.",
        "`etcdctl-f-small` | 130 ms | - | - | 10.0 ms | 13.0 |",
        "`grpc-b-small` | 3.00 s | 1.00 s | 3.00 | - | - |",
        "`etcdctl-e-small`",
        "`grpc-c-small` | 600 µs |",
        "`join-d-large`",
        "### A new member",
    ] {
        rest = rest
            .split_once(expected)
            .unwrap_or_else(|| panic!("{expected}\nin\n{page}"))
            .1;
    }
    assert!(
        !page.contains("grpc-a-small") && !page.contains("### Loads"),
        "{page}"
    );
    assert!(markdown(&results).contains("`grpc-a-small` | 100 µs |"));
}

#[test]
fn benchmark_page_matches_its_raw_results() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/benchmarks");
    let read = |file: &str| fs::read_to_string(folder.join(file)).unwrap();
    let results: BenchmarkResults = serde_json::from_str(&read("results.json")).unwrap();
    let hint = "run: bench table results.json --into README.md";
    let page = read("README.md");
    assert!(
        replace_results_section(&page, &results) == Some(page),
        "{hint}"
    );
    for chart in charts(&results) {
        assert!(chart.svg == read(&chart.file), "{hint}");
    }
}
