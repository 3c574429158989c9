//! Raw results as stored in JSON. Reports and charts are derived from these alone.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use crate::load::LoadConfig;
use crate::measure::RunResult;
use crate::usage::MachineInfo;

/// The figure that makes a scenario a row of the suite `features`: its time in milliseconds.
pub(crate) const ROW_TIME: &str = "row_time";
/// The time of that row's floor in milliseconds, if it has one.
pub(crate) const ROW_FLOOR: &str = "row_floor";

/// The results of one invocation of the benchmark tool.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct BenchmarkResults {
    /// Base name of the output files.
    pub(crate) name: String,
    pub(crate) title: String,
    /// Free-form notes shown in the report.
    pub(crate) notes: Vec<String>,
    pub(crate) command: String,
    /// The Git commit of the working directory.
    pub(crate) commit: String,
    pub(crate) machine: MachineInfo,
    /// The one or two servers being compared; the first is A.
    pub(crate) sides: Vec<ComparedServer>,
    /// Extra flags passed to all servers.
    pub(crate) flags: Vec<String>,
    pub(crate) rounds: usize,
    /// Whether both servers ran each round at the same time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_simultaneous: bool,
    pub(crate) warm_up_seconds: f64,
    pub(crate) seconds: f64,
    pub(crate) scenarios: Vec<ScenarioInfo>,
    pub(crate) turns: Vec<RoundRecord>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ComparedServer {
    /// The server's label in reports.
    pub(crate) name: String,
    /// Output of `--version`.
    pub(crate) version: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ScenarioInfo {
    pub(crate) name: String,
    pub(crate) what: String,
    pub(crate) members: usize,
    /// Whether each round starts new servers.
    pub(crate) is_fresh: bool,
    /// Description of the preloaded data.
    pub(crate) written_before: String,
    /// Set if the scenario consists of a single load.
    pub(crate) load: Option<LoadConfig>,
    pub(crate) figures: Vec<ScenarioMetricInfo>,
}

/// Describes a scenario-specific metric, such as restart time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ScenarioMetricInfo {
    pub(crate) name: String,
    pub(crate) what: String,
    pub(crate) unit: String,
}

/// One round of a scenario on one server.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RoundRecord {
    pub(crate) scenario: String,
    /// The server that was measured: `a` or `b`.
    pub(crate) side: char,
    /// The round number, starting at 1.
    pub(crate) round: usize,
    pub(crate) outcome: RoundOutcome,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct RoundOutcome {
    /// The error, if the round failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failure: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) phases: Vec<PhaseResult>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) figures: BTreeMap<String, f64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) series: Vec<TimeSeries>,
}

/// One phase of a benchmark scenario: a run under one condition, such as "quiet" or "compaction".
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct PhaseResult {
    /// The phase's name; empty if the scenario has only one phase.
    pub(crate) name: String,
    pub(crate) run: RunResult,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct TimeSeries {
    pub(crate) name: String,
    pub(crate) unit: String,
    /// The data points, as time in seconds and value.
    pub(crate) points: Vec<(f64, f64)>,
}

impl RoundOutcome {
    pub(crate) fn from_run(run: RunResult) -> Self {
        Self::default().with_phase("", run)
    }

    pub(crate) fn with_phase(mut self, name: &str, run: RunResult) -> Self {
        self.phases.push(PhaseResult {
            name: name.to_owned(),
            run,
        });
        self
    }

    pub(crate) fn with_figure(mut self, name: &str, number: f64) -> Self {
        self.figures.insert(name.to_owned(), number);
        self
    }
}

impl BenchmarkResults {
    /// Combines separately measured results. A repeated scenario adds rounds.
    ///
    /// # Errors
    ///
    /// If `parts` is empty, or they differ in servers, flags, commit or machine.
    pub(crate) fn merge(parts: Vec<Self>) -> Result<Self> {
        let mut parts = parts.into_iter();
        let mut all = parts.next().context("no result files to join")?;
        for part in parts {
            let same = part.sides == all.sides
                && part.flags == all.flags
                && part.is_simultaneous == all.is_simultaneous;
            ensure!(
                same && part.commit == all.commit && part.machine == all.machine,
                "cannot join benchmark results {} and {}: their servers, flags, commit or machine differ",
                part.name,
                all.name
            );
            all.command = format!("{}\n{}", all.command, part.command);
            all.notes.extend(part.notes);
            all.rounds = all.rounds.max(part.rounds);
            all.warm_up_seconds = all.warm_up_seconds.min(part.warm_up_seconds);
            all.seconds = all.seconds.min(part.seconds);
            for scenario in part.scenarios {
                if all
                    .scenarios
                    .iter()
                    .all(|known| known.name != scenario.name)
                {
                    all.scenarios.push(scenario);
                }
            }
            all.turns.extend(part.turns);
        }
        // Reports lead with the results of real clients.
        all.scenarios
            .sort_by_key(|scenario| !scenario.name.starts_with("clientv3-"));
        Ok(all)
    }

    /// The servers' letters: `a`, and `b` if two were compared.
    pub(crate) fn side_letters(&self) -> &'static [char] {
        &['a', 'b'][..self.sides.len().min(2)]
    }

    /// The scenario's phase names, in order of first appearance.
    pub(crate) fn phase_names(&self, scenario: &str) -> Vec<&str> {
        let mut names = Vec::new();
        let turns = self.turns.iter().filter(|turn| turn.scenario == scenario);
        for phase in turns.flat_map(|turn| &turn.outcome.phases) {
            if !names.contains(&phase.name.as_str()) {
                names.push(phase.name.as_str());
            }
        }
        names
    }

    pub(crate) fn round_outcomes(
        &self,
        scenario: &str,
        side: char,
    ) -> impl Iterator<Item = &RoundOutcome> {
        let turns = self.turns.iter();
        turns
            .filter(move |turn| turn.scenario == scenario && turn.side == side)
            .map(|turn| &turn.outcome)
    }

    /// The median of a metric over all rounds; `None` if the phase was never measured on this server.
    pub(crate) fn median_over_rounds(
        &self,
        scenario: &str,
        phase: &str,
        side: char,
        metric: impl Fn(&RunResult) -> f64,
    ) -> Option<f64> {
        let phases = self
            .round_outcomes(scenario, side)
            .flat_map(|turn| &turn.phases);
        let numbers = phases
            .filter(|one| one.name == phase)
            .map(|one| metric(&one.run));
        median(numbers.collect())
    }

    /// A's CPU per operation relative to B's, in each round that measured both.
    pub(crate) fn cpu_ratios(&self, scenario: &str, phase: &str) -> Vec<f64> {
        let cpu_us = |outcome: &RoundOutcome| {
            let found = outcome.phases.iter().find(|it| it.name == phase)?;
            found.run.server.map(|it| it.cpu_us).filter(|it| *it > 0.0)
        };
        self.round_outcomes(scenario, 'a')
            .zip(self.round_outcomes(scenario, 'b'))
            .filter_map(|(a, b)| Some(cpu_us(a)? / cpu_us(b)?))
            .collect()
    }

    /// Fails if the median CPU ratio of any load is above `limit`, or was not measured.
    pub(crate) fn ensure_cpu_ratios_within(&self, limit: f64) -> Result<()> {
        let mut failed = Vec::new();
        for ScenarioInfo { name, .. } in &self.scenarios {
            let phases = self.phase_names(name);
            let is_within =
                |phase: &str| median(self.cpu_ratios(name, phase)).is_some_and(|it| it <= limit);
            if phases.is_empty() || !phases.into_iter().all(is_within) {
                failed.push(name.as_str());
            }
        }
        ensure!(
            failed.is_empty(),
            "A's CPU per operation is unknown or above {limit} times B's in: {}",
            failed.join(", ")
        );
        Ok(())
    }

    pub(crate) fn median_scenario_metric(
        &self,
        scenario: &str,
        name: &str,
        side: char,
    ) -> Option<f64> {
        let turns = self.round_outcomes(scenario, side);
        median(
            turns
                .filter_map(|turn| turn.figures.get(name).copied())
                .collect(),
        )
    }
}

/// Returns the median, or `None` if `numbers` is empty.
pub(crate) fn median(mut numbers: Vec<f64>) -> Option<f64> {
    numbers.sort_by(f64::total_cmp);
    let middle = numbers.len() / 2;
    match numbers.len() {
        0 => None,
        odd if odd % 2 == 1 => Some(numbers[middle]),
        _ => Some(f64::midpoint(numbers[middle - 1], numbers[middle])),
    }
}

/// Returns this process's command line without machine-specific directories.
pub(crate) fn command_line() -> String {
    let plain = |word: String| {
        let word = match word.rsplit_once('/') {
            Some((folder, name)) if word.starts_with('/') || folder.contains("target") => {
                name.to_owned()
            }
            _ => word,
        };
        if word.contains(' ') {
            format!("'{word}'")
        } else {
            word
        }
    };
    let words = std::env::args_os().map(|word| word.display().to_string());
    words.map(plain).collect::<Vec<_>>().join(" ")
}

/// Returns the output of `git describe --dirty`, or an empty string outside a repository.
pub(crate) fn git_commit() -> String {
    let mut git = Command::new("git");
    git.args(["describe", "--always", "--dirty", "--abbrev=10"]);
    let output = git.output().map(|output| output.stdout);
    String::from_utf8_lossy(&output.unwrap_or_default())
        .trim()
        .to_owned()
}

/// Today in UTC, such as `2026-11-21`.
pub(crate) fn today() -> String {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    format_epoch_day(since.unwrap_or_default().as_secs() / 86_400)
}

/// Formats days since 1970 as a date. Years start in March internally, so that the leap day comes last.
fn format_epoch_day(day: u64) -> String {
    const DAYS_PER_ERA: u64 = 146_097;
    const MARCH_OF_YEAR_0: u64 = 719_468;
    let day = day + MARCH_OF_YEAR_0;
    let (era, of_era) = (day / DAYS_PER_ERA, day % DAYS_PER_ERA);
    let leap_days = of_era / 1460 - of_era / 36_524 + of_era / (DAYS_PER_ERA - 1);
    let year = (of_era - leap_days) / 365;
    let of_year = of_era - (365 * year + year / 4 - year / 100);
    // From March on, every five months have 153 days.
    let month = (5 * of_year + 2) / 153;
    let of_month = of_year - (153 * month + 2) / 5 + 1;
    let (year, month) = match month {
        0..=9 => (year, month + 3),
        _ => (year + 1, month - 9),
    };
    format!("{:04}-{month:02}-{of_month:02}", era * 400 + year)
}

#[cfg(test)]
mod tests {
    use super::{format_epoch_day, median};

    #[test]
    fn formats_epoch_days_as_dates() {
        for (day, expected) in [
            (0, "1970-01-01"),
            (58, "1970-02-28"),
            (59, "1970-03-01"),
            (11_016, "2000-02-29"),
            (20_778, "2026-11-21"),
            (47_540, "2100-02-28"),
            (47_541, "2100-03-01"),
        ] {
            assert_eq!(format_epoch_day(day), expected, "day {day}");
        }
    }

    #[test]
    fn median_is_middle_value_or_mean_of_middle_pair() {
        assert_eq!(median(vec![]), None);
        assert_eq!(median(vec![3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(vec![4.0, 1.0, 2.0, 3.0]), Some(2.5));
    }
}
