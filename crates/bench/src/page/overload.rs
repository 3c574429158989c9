//! Renders the results of the overload suite, with a verdict on server A.

use std::collections::BTreeMap;

use crate::results::BenchmarkResults;

const KEEP_ALIVE_GAP_SECONDS_MAX: f64 = 0.5;
const RESUME_SECONDS_MAX: f64 = 1.5;
/// Ten times as many items may cost this many times the CPU.
const GROWTH_MAX: f64 = 15.0;

/// Title, figure and decimal places.
const COLUMNS: [(&str, &str, usize); 9] = [
    ("peak MiB", "peak_mib", 0),
    ("kills", "kills", 0),
    ("elections", "elections", 0),
    ("lost leases", "lost_leases", 0),
    ("put gap, s", "put_gap_s", 2),
    ("keep-alive gap, s", "keep_alive_gap_s", 2),
    ("heavy calls answered", "answered", 0),
    ("failed", "failed", 0),
    ("MB read", "received_mb", 0),
];

type Figures = BTreeMap<String, f64>;

/// A scenario's figures for each server. A failed round has none.
struct Row<'a> {
    description: &'a str,
    sides: Vec<&'a Figures>,
}

/// Returns nothing if the results have no scenario of this suite.
pub(super) fn render_sections(results: &BenchmarkResults) -> String {
    let names: Vec<_> = results
        .sides
        .iter()
        .map(|side| side.name.as_str())
        .collect();
    let legend = format!("Cells show {}.", names.join(" / "));
    overload_section(&rows(results, "overload-"), &legend)
        + &growth_section(&rows(results, "growth-"), &legend)
}

fn rows<'a>(results: &'a BenchmarkResults, prefix: &str) -> Vec<Row<'a>> {
    let scenarios = results
        .scenarios
        .iter()
        .filter(|scenario| scenario.name.starts_with(prefix));
    let rows = scenarios.map(|scenario| {
        let latest = |side: &char| results.round_outcomes(&scenario.name, *side).last();
        let outcomes = results.side_letters().iter().filter_map(latest);
        Row {
            description: &scenario.what,
            sides: outcomes.map(|outcome| &outcome.figures).collect(),
        }
    });
    rows.collect()
}

fn overload_section(rows: &[Row<'_>], legend: &str) -> String {
    let setting = |name| rows.iter().find_map(|row| row.figure(0, name));
    let [Some(seconds), Some(scale), Some(limit)] = ["seconds", "scale", "limit_mib"].map(setting)
    else {
        return String::new();
    };
    let mut text = format!(
        "## Overload\n\nOne run of {seconds} s per load at scale {scale}, on three members with {limit} MiB each. {legend}\n\n\
         | load | {} | put gap A/B | targets |\n| --- |{} --- |\n",
        COLUMNS.map(|(title, ..)| title).join(" | "),
        " ---: |".repeat(COLUMNS.len() + 1),
    );
    for row in rows {
        let mut label = row.description.to_owned();
        for (title, name, unit) in [
            ("median get", "get_ms", "ms"),
            ("writes resume after", "resume_s", "s"),
        ] {
            if row.figure(0, name).is_some() {
                label += &format!(": {title} {} {unit}", row.cell(name, 2));
            }
        }
        let cells = COLUMNS
            .map(|(_, name, places)| row.cell(name, places))
            .join(" | ");
        let ratio = format_figure(row.put_gap_ratio(), 2);
        text += &format!(
            "| {label} | {cells} | {ratio} | {} |\n",
            row.overload_verdict()
        );
    }
    text + "\n"
}

fn growth_section(rows: &[Row<'_>], legend: &str) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let mut text = format!(
        "## CPU for ten times as many\n\n{legend}\n\n\
         | | n | CPU ms for n | for 10 n | ratio | at most {GROWTH_MAX} |\n| --- | ---: | ---: | ---: | ---: | --- |\n"
    );
    for row in rows {
        let ratio = |side| Some(row.figure(side, "many_cpu_ms")? / row.figure(side, "few_cpu_ms")?);
        let was_stopped = |side| row.figure(side, "stopped") == Some(1.0);
        let is_met = !was_stopped(0) && ratio(0).is_some_and(|ratio| ratio <= GROWTH_MAX);
        let ratios = row.join_sides(|side| {
            let bound = if was_stopped(side) { "over " } else { "" };
            format!("{bound}{}", format_figure(ratio(side), 1))
        });
        text += &format!(
            "| {} | {} | {} | {} | {ratios} | {} |\n",
            row.description,
            format_figure(row.figure(0, "count"), 0),
            row.cell("few_cpu_ms", 0),
            row.cell("many_cpu_ms", 0),
            if is_met { "met" } else { "**missed**" },
        );
    }
    text + "\n"
}

impl Row<'_> {
    fn figure(&self, side: usize, name: &str) -> Option<f64> {
        self.sides.get(side)?.get(name).copied()
    }

    fn join_sides(&self, text: impl Fn(usize) -> String) -> String {
        (0..self.sides.len())
            .map(text)
            .collect::<Vec<_>>()
            .join(" / ")
    }

    fn cell(&self, name: &str, places: usize) -> String {
        self.join_sides(|side| format_figure(self.figure(side, name), places))
    }

    fn put_gap_ratio(&self) -> Option<f64> {
        Some(self.figure(0, "put_gap_s")? / self.figure(1, "put_gap_s")?)
    }

    fn overload_verdict(&self) -> String {
        if self.figure(0, "kills").is_none() {
            return "**not measured**".to_owned();
        }
        let exceeds = |name, limit| self.figure(0, name).is_none_or(|figure| figure > limit);
        let mut targets = vec![
            ("kill", exceeds("kills", 0.0)),
            ("lease", exceeds("lost_leases", 0.0)),
        ];
        // A hung disk should cause an election, which keep-alives have to wait for.
        let is_hung_disk = self.figure(0, "resume_s").is_some();
        if is_hung_disk {
            targets.push(("write gap", exceeds("resume_s", RESUME_SECONDS_MAX)));
        } else {
            targets.extend([
                ("election", exceeds("elections", 0.0)),
                (
                    "keep-alive gap",
                    exceeds("keep_alive_gap_s", KEEP_ALIVE_GAP_SECONDS_MAX),
                ),
                (
                    "put gap",
                    self.put_gap_ratio().is_some_and(|ratio| ratio > 1.0),
                ),
            ]);
        }
        let missed: Vec<_> = targets
            .into_iter()
            .filter_map(|(name, is_missed)| is_missed.then_some(name))
            .collect();
        match missed[..] {
            [] if is_hung_disk || self.put_gap_ratio().is_some() => "met".to_owned(),
            [] => "met; put gap not compared".to_owned(),
            _ => format!("**missed**: {}", missed.join(", ")),
        }
    }
}

fn format_figure(figure: Option<f64>, places: usize) -> String {
    figure.map_or_else(|| "-".to_owned(), |figure| format!("{figure:.places$}"))
}

#[cfg(test)]
mod tests {
    use super::{Figures, Row, growth_section};

    fn figures(pairs: &[(&str, f64)]) -> Figures {
        pairs
            .iter()
            .map(|&(name, figure)| (name.to_owned(), figure))
            .collect()
    }

    fn row(sides: Vec<&Figures>) -> Row<'_> {
        Row {
            description: "",
            sides,
        }
    }

    #[test]
    fn verdict_names_each_missed_target() {
        let good = [
            ("kills", 0.0),
            ("elections", 0.0),
            ("lost_leases", 0.0),
            ("put_gap_s", 1.0),
            ("keep_alive_gap_s", 0.4),
        ];
        let cases: [(&[(&str, f64)], &str); 7] = [
            (&[], "met"),
            (
                &[("kills", 1.0), ("elections", 1.0)],
                "**missed**: kill, election",
            ),
            (&[("lost_leases", 1.0)], "**missed**: lease"),
            (&[("keep_alive_gap_s", 0.6)], "**missed**: keep-alive gap"),
            (&[("put_gap_s", 1.1)], "**missed**: put gap"),
            (&[("resume_s", 1.4), ("elections", 1.0)], "met"),
            (&[("resume_s", 1.6)], "**missed**: write gap"),
        ];
        let (b, failed) = (figures(&good), Figures::new());
        for (changes, verdict) in cases {
            let a = figures(&[&good, changes].concat());
            assert_eq!(row(vec![&a, &b]).overload_verdict(), verdict);
        }
        assert_eq!(
            row(vec![&failed, &b]).overload_verdict(),
            "**not measured**"
        );
        assert_eq!(
            row(vec![&b, &failed]).overload_verdict(),
            "met; put gap not compared"
        );
    }

    #[test]
    fn steep_or_unfinished_growth_misses_the_target() {
        for (many, stopped, cells) in [
            (150.0, 0.0, "| 15.0 | met |"),
            (160.0, 0.0, "| 16.0 | **missed** |"),
            (20.0, 1.0, "| over 2.0 | **missed** |"),
        ] {
            let a = figures(&[
                ("few_cpu_ms", 10.0),
                ("many_cpu_ms", many),
                ("stopped", stopped),
            ]);
            let text = growth_section(&[row(vec![&a])], "");
            assert!(text.contains(cells), "{text}");
        }
    }
}
