//! Renders the results of the suite `features`: the conditions that users feel, then the spread of all rows.

use super::table::{MarkdownBuilder, RATIO, format_cell, format_number, write_figures_table};
use crate::results::{BenchmarkResults, ROW_FLOOR, ROW_TIME, ScenarioInfo, median};

/// A row meets its goal if it takes at most this share of B's time, or this multiple of its floor.
const GOAL_OF_B: f64 = 0.5;
const GOAL_OF_FLOOR: f64 = 1.3;

const WORST_ROWS: usize = 5;

/// The start of the scenarios' names, the title and the introduction of each condition.
const CONDITIONS: [(&str, &str, &str); 3] = [
    (
        "leader-",
        "Failover",
        "Three members, of which the leader is killed or stopped.",
    ),
    (
        "stall-",
        "A slow disk",
        "One member of three has a disk that stalls for 300 ms every 2 s. It gets 200 puts and 200 linearizable gets per second.",
    ),
    (
        "sites-",
        "Three sites",
        "The round trip between any two members takes 20 ms, and the clients are next to the member that they call.",
    ),
];

/// The times of one row, in milliseconds.
struct RowTimes<'a> {
    scenario: &'a ScenarioInfo,
    a: Option<f64>,
    b: Option<f64>,
    floor: Option<f64>,
}

impl RowTimes<'_> {
    fn of_b(&self) -> Option<f64> {
        Some(self.a? / self.b?)
    }

    fn of_floor(&self) -> Option<f64> {
        Some(self.a? / self.floor?)
    }

    /// The time as a multiple of the goal. Of two goals, the easier one counts.
    fn of_goal(&self) -> Option<f64> {
        let goals = [
            self.of_b().map(|it| it / GOAL_OF_B),
            self.of_floor().map(|it| it / GOAL_OF_FLOOR),
        ];
        goals.into_iter().flatten().reduce(f64::min)
    }

    fn interface(&self) -> &str {
        self.scenario.name.split('-').next().unwrap_or_default()
    }
}

fn is_row(scenario: &ScenarioInfo) -> bool {
    scenario
        .figures
        .iter()
        .any(|figure| figure.name == ROW_TIME)
}

fn rows(results: &BenchmarkResults) -> Vec<RowTimes<'_>> {
    let scenarios = results.scenarios.iter().filter(|it| is_row(it));
    Vec::from_iter(scenarios.map(|scenario| {
        let figure = |name, side| results.median_scenario_metric(&scenario.name, name, side);
        RowTimes {
            scenario,
            a: figure(ROW_TIME, 'a'),
            b: figure(ROW_TIME, 'b'),
            floor: figure(ROW_FLOOR, 'a'),
        }
    }))
}

/// Failover alone gets no sections, because it fits into the table of other metrics.
fn has_sections(results: &BenchmarkResults) -> bool {
    let needs_section = |it: &ScenarioInfo| {
        is_row(it)
            || CONDITIONS[1..]
                .iter()
                .any(|(start, ..)| it.name.starts_with(start))
    };
    results.scenarios.iter().any(needs_section)
}

/// Whether the sections of this module show the scenario.
pub(super) fn shows(results: &BenchmarkResults, scenario: &ScenarioInfo) -> bool {
    is_row(scenario)
        || CONDITIONS
            .iter()
            .any(|(start, ..)| scenario.name.starts_with(start))
            && has_sections(results)
}

/// Returns false if the results have nothing for it. `level` is the mark of a heading.
pub(super) fn write_summary(
    results: &BenchmarkResults,
    page: &mut MarkdownBuilder,
    level: &str,
) -> bool {
    if !has_sections(results) {
        return false;
    }
    for (start, title, introduction) in CONDITIONS {
        let includes = |scenario: &ScenarioInfo| scenario.name.starts_with(start);
        if results.scenarios.iter().any(includes) {
            page.add_line(&format!("{level} {title}\n\n{introduction}\n"));
            write_figures_table(results, page, RATIO, includes);
        }
    }
    let rows = rows(results);
    if rows.is_empty() {
        return true;
    }
    page.add_line(&format!("{level} Every feature\n"));
    write_spread(&rows, page);
    let mut worst = Vec::from_iter(rows.iter().filter_map(|row| Some((row.of_goal()?, row))));
    worst.sort_by(|one, other| other.0.total_cmp(&one.0));
    write_rows(
        "These five rows are the worst, relative to their goal:",
        worst.iter().map(|it| it.1).take(WORST_ROWS),
        page,
    );
    let is_join =
        |row: &&RowTimes<'_>| row.interface() == "join" && row.scenario.name.ends_with("-large");
    write_rows(
        &format!("{level} A new member"),
        rows.iter().filter(is_join),
        page,
    );
    true
}

pub(super) fn write_all_rows(results: &BenchmarkResults, page: &mut MarkdownBuilder) {
    let mut rows = rows(results);
    rows.sort_by_key(|row| &row.scenario.name);
    write_rows("## All rows", rows.iter(), page);
}

fn write_spread(rows: &[RowTimes<'_>], page: &mut MarkdownBuilder) {
    page.add_line(&format!(
        "Each row times one feature through one interface, on a small or a large input. Its goal is {GOAL_OF_B} of B's time, or \
         {GOAL_OF_FLOOR} times a measured floor where it has one.\n"
    ));
    let titles = ["", "rows", "within the goal", "lowest", "median", "highest"];
    page.add_table_header(&titles.map(str::to_owned));
    let mut interfaces = Vec::from_iter(rows.iter().map(RowTimes::interface));
    interfaces.sort_unstable();
    interfaces.dedup();
    for (ratio_name, is_beside_b) in [("A/B", true), ("A/floor", false)] {
        let ratio = |row: &RowTimes<'_>| match is_beside_b {
            true => row.of_b(),
            false => row.of_floor().filter(|_| row.b.is_none()),
        };
        let mut add_row = |label: String, interface: Option<&str>| {
            let included = rows
                .iter()
                .filter(|row| interface.is_none_or(|it| row.interface() == it));
            let (ratios, goals): (Vec<f64>, Vec<f64>) = included
                .filter_map(|row| ratio(row).zip(row.of_goal()))
                .unzip();
            if !ratios.is_empty() {
                let met = goals.iter().filter(|of_goal| **of_goal <= 1.0).count();
                let [lowest, highest] = [f64::min, f64::max]
                    .map(|pick| format_cell(ratios.iter().copied().reduce(pick)));
                page.add_table_row(&[
                    label,
                    goals.len().to_string(),
                    met.to_string(),
                    lowest,
                    format_cell(median(ratios)),
                    highest,
                ]);
            }
        };
        add_row(format!("**{ratio_name}**"), None);
        for interface in &interfaces {
            add_row(format!("`{interface}`"), Some(interface));
        }
    }
    page.add_line("");
    let missing = rows.iter().filter(|row| row.of_goal().is_none()).count();
    if missing > 0 {
        page.add_line(&format!(
            "**Rows that failed or have nothing to compare with: {missing}.**\n"
        ));
    }
}

/// Writes nothing if there are no rows.
fn write_rows<'a>(
    heading: &str,
    rows: impl Iterator<Item = &'a RowTimes<'a>>,
    page: &mut MarkdownBuilder,
) {
    let mut rows = rows.peekable();
    if rows.peek().is_none() {
        return;
    }
    page.add_line(&format!("{heading}\n"));
    page.add_table_header(&["", "name", "A", "B", "A/B", "floor", "A/floor"].map(str::to_owned));
    for row in rows {
        page.add_table_row(&[
            row.scenario.what.clone(),
            format!("`{}`", row.scenario.name),
            format_time(row.a),
            format_time(row.b),
            format_cell(row.of_b()),
            format_time(row.floor),
            format_cell(row.of_floor()),
        ]);
    }
    page.add_line("");
}

fn format_time(milliseconds: Option<f64>) -> String {
    match milliseconds {
        None => "-".to_owned(),
        Some(time) if time < 1.0 => format!("{} µs", format_number(time * 1e3)),
        Some(time) if time < 1e3 => format!("{} ms", format_number(time)),
        Some(time) => format!("{} s", format_number(time / 1e3)),
    }
}
