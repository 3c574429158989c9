//! Selects the charts for a report.

use super::chart::{ChartLine, RatioBar, render_bar_chart, render_line_chart};
use crate::measure::RunResult;
use crate::results::BenchmarkResults;

/// An SVG file stored next to the report.
pub(crate) struct Chart {
    pub(crate) title: String,
    pub(crate) file: String,
    pub(crate) svg: String,
}

pub(crate) fn all_charts(results: &BenchmarkResults) -> Vec<Chart> {
    let mut charts = Vec::new();
    if results.sides.len() == 2 {
        let speeds = ratio_bars(results, |run| Some(run.per_second), |a, b| a / b);
        let cpu = ratio_bars(
            results,
            |run| run.server.map(|server| server.cpu_us),
            |a, b| b / a,
        );
        let [a, b] = [0, 1].map(|side| results.sides[side].name.clone());
        for (what, title, found) in [
            (
                "speed",
                format!("{a} vs. {b}: throughput ratio (higher is better)"),
                speeds,
            ),
            (
                "cpu",
                format!(
                    "{a} vs. {b}: ratio of operations per server CPU second (higher is better)"
                ),
                cpu,
            ),
        ] {
            if !found.is_empty() {
                charts.push(Chart {
                    file: format!("{}-{what}.svg", results.name),
                    svg: render_bar_chart(&title, &found),
                    title,
                });
            }
        }
    }
    charts.extend(p99_timeline_charts(results));
    charts.extend(time_series_charts(results));
    charts
}

/// Builds the bars of A/B ratios. Skips open-loop loads, where both servers run at the same rate.
fn ratio_bars(
    results: &BenchmarkResults,
    metric: impl Fn(&RunResult) -> Option<f64>,
    ratio: impl Fn(f64, f64) -> f64,
) -> Vec<RatioBar> {
    let mut found = Vec::new();
    for scenario in &results.scenarios {
        if scenario
            .load
            .as_ref()
            .is_none_or(|load| load.rate.is_some())
        {
            continue;
        }
        let median = |side| {
            let metric = |run: &RunResult| metric(run).unwrap_or_default();
            results.median_over_rounds(&scenario.name, "", side, metric)
        };
        if let (Some(a), Some(b)) = (median('a'), median('b'))
            && a > 0.0
            && b > 0.0
        {
            found.push(RatioBar {
                label: scenario.what.clone(),
                ratio: ratio(a, b),
            });
        }
    }
    found
}

/// Plots p99 latency over time for all phases of each server's first round.
fn p99_timeline_charts(results: &BenchmarkResults) -> Vec<Chart> {
    let mut charts = Vec::new();
    for scenario in &results.scenarios {
        let mut found = Vec::new();
        for (colour, phase) in results.phase_names(&scenario.name).into_iter().enumerate() {
            for (side, letter) in results.sides.iter().zip(results.side_letters()) {
                let turn = results.round_outcomes(&scenario.name, *letter).next();
                let phases = turn.into_iter().flat_map(|turn| &turn.phases);
                let Some(one) = phases.into_iter().find(|one| one.name == phase) else {
                    continue;
                };
                let slices = one.run.timeline.iter();
                let points: Vec<_> = slices
                    .filter(|slice| slice.operations > 0)
                    .map(|slice| (slice.until, slice.latency_us.p99))
                    .collect();
                if !points.is_empty() {
                    let label = format!("{} {phase}", side.name);
                    found.push(ChartLine {
                        label,
                        colour,
                        is_dashed: *letter == 'b',
                        points,
                    });
                }
            }
        }
        if !found.is_empty() {
            let title = format!("{}: p99 of puts over time", scenario.what);
            charts.push(Chart {
                file: format!("{}-{}-p99.svg", results.name, scenario.name),
                svg: render_line_chart(&title, "µs", &found, true),
                title,
            });
        }
    }
    charts
}

/// Plots the time series of each server's first round.
fn time_series_charts(results: &BenchmarkResults) -> Vec<Chart> {
    let mut charts = Vec::new();
    for scenario in &results.scenarios {
        let mut found = Vec::new();
        let mut unit = "";
        for (side, letter) in results.sides.iter().zip(results.side_letters()) {
            let turn = results.round_outcomes(&scenario.name, *letter).next();
            // Series with only a few points are not worth plotting.
            let all = turn.into_iter().flat_map(|turn| &turn.series);
            for (colour, series) in all.enumerate() {
                if series.points.len() < 8 {
                    continue;
                }
                unit = &series.unit;
                found.push(ChartLine {
                    label: format!("{}: {}", side.name, series.name),
                    colour,
                    is_dashed: *letter == 'b',
                    points: series.points.clone(),
                });
            }
        }
        if !found.is_empty() {
            charts.push(Chart {
                file: format!("{}-{}.svg", results.name, scenario.name),
                svg: render_line_chart(&scenario.what, unit, &found, false),
                title: scenario.what.clone(),
            });
        }
    }
    charts
}
