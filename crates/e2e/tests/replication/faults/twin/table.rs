//! The words for a verdict, and the manual's page of them.

use std::cmp::Reverse;
use std::fs;

use super::cell::{Cell, generated_cells};
use super::judge::{Difference, Verdict, overall};
use super::results::Results;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/manual/compared.md");
/// The idle time of each run behind the page. On two slow cores, the heaviest cells leave 11 %, and other tests beside a cell under 5 %.
pub(super) const IDLE_PERCENT_MIN: u64 = 8;
const BETTER: &str = "better";
const EQUAL: &str = "equal";
const EXCEPTED: &str = "worse on purpose";
const WORSE: &str = "worse";
const SEPARATOR: &str = "; ";
const CLUSTERS: [&str; 2] = ["Kvorum", "mixed"];
const INTRODUCTION: &str = "\
# Faults, compared with etcd

The [twin test](../testing.md#the-twin-test) generates this page. It runs each fault in several ways, called cells, on three clusters with default flags:
etcd 3.7.1, Kvorum, and a mixed one with one Kvorum member. A difference counts only if it exceeds the noise in five runs in a row, so a cell with occasional losses is *equal*.
One loss that counts makes a cell *worse*, whatever it wins. The numbers are those of the first run.

| what fails | Kvorum | mixed | one of Kvorum's wins |
|---|---|---|---|
";

/// A cell with the [verdicts](describe) on Kvorum and on the mixed cluster.
type Row = (Cell, [String; 2]);

/// The verdict on one cluster, and the differences behind it, the worst first.
pub(super) fn describe(differences: &[Difference]) -> String {
    let word = match overall(differences) {
        Some(Verdict::Better) => BETTER,
        None => EQUAL,
        Some(Verdict::Excepted(_)) => EXCEPTED,
        Some(Verdict::Worse) => WORSE,
    };
    let mut differences = differences.to_vec();
    differences.sort_by_key(|it| Reverse(it.verdict));
    let details = differences.iter().map(|it| match it.verdict {
        Verdict::Excepted(row) => format!("{SEPARATOR}{it} ([{row}](../../COMPAT.md))"),
        Verdict::Better | Verdict::Worse => format!("{SEPARATOR}{it}"),
    });
    format!("{word}{}", String::from_iter(details))
}

fn word_of(verdict: &str) -> &str {
    verdict.split(SEPARATOR).next().unwrap_or_default()
}

fn first_difference(verdict: &str) -> &str {
    verdict.split(SEPARATOR).nth(1).unwrap_or_default()
}

pub(super) fn is_unexplained_loss(verdict: &str) -> bool {
    word_of(verdict) == WORSE
}

/// The time of all CPUs since the machine's boot.
#[derive(Clone, Copy)]
pub(super) struct CpuTicks {
    idle: u64,
    all: u64,
}

impl CpuTicks {
    pub(super) fn read() -> Self {
        let text = fs::read_to_string("/proc/stat").expect("cannot read /proc/stat");
        let fields = text.split_whitespace().skip(1).take(8);
        let ticks = Vec::from_iter(fields.flat_map(str::parse::<u64>));
        Self {
            idle: ticks[3],
            all: ticks.iter().sum(),
        }
    }

    pub(super) fn idle_percent_since(self, earlier: Self) -> u64 {
        100 * (self.idle - earlier.idle) / (self.all - earlier.all)
    }
}

/// Prints the totals of the saved verdicts. If `is_for_table`, writes the page once all generated cells have theirs.
pub(super) fn sum_up(results: &Results, is_for_table: bool) {
    let cells = generated_cells();
    let rows = Vec::from_iter(cells.iter().filter_map(|&it| Some((it, results.load(it)?))));
    let (done, all) = (rows.len(), cells.len());
    eprintln!(
        "twin: {done} of {all} cells, Kvorum | mixed: {}",
        counts(&rows)
    );
    if is_for_table && done == all {
        fs::write(PAGE, page(&rows)).expect("cannot write the table");
        eprintln!("wrote {PAGE}");
    }
}

/// Two columns such as `1 better, 3 equal`.
fn counts(rows: &[Row]) -> String {
    let column = |cluster: usize| {
        let parts = [BETTER, EQUAL, EXCEPTED, WORSE].map(|word| {
            let count = rows
                .iter()
                .filter(|it| word_of(&it.1[cluster]) == word)
                .count();
            (count > 0).then(|| format!("{count} {word}"))
        });
        Vec::from_iter(parts.into_iter().flatten()).join(", ")
    };
    format!("{} | {}", column(0), column(1))
}

fn page(rows: &[Row]) -> String {
    let mut text = format!("{INTRODUCTION}| **all** | {} | |\n", counts(rows));
    for alike in rows.chunk_by(|one, next| one.0.what == next.0.what) {
        let win = alike.iter().find(|it| word_of(&it.1[0]) == BETTER);
        let win = win.map_or_else(String::new, |(cell, [kvorum, _])| {
            let circumstances = cell.values()[1..].join("/");
            format!("`{circumstances}`, {} ", first_difference(kvorum))
        });
        let what = alike[0].0.values()[0];
        text += &format!("| {what} | {} | {win}|\n", counts(alike));
    }
    let mut losses = String::new();
    for (cell, verdicts) in rows {
        for (cluster, verdict) in CLUSTERS.iter().zip(verdicts) {
            if [EXCEPTED, WORSE].contains(&word_of(verdict)) {
                losses += &format!("- `{cell}`, {cluster}, {}\n", first_difference(verdict));
            }
        }
    }
    if !losses.is_empty() {
        text +=
            "\n## Every cell that is worse\n\nA link names the reason of a deliberate loss.\n\n";
        text += &losses;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::super::cell::select;
    use super::super::judge::Measure;
    use super::*;

    #[test]
    fn page_shows_and_counts_wins_and_losses() {
        let deaths = |verdict, etcd, ours| Difference {
            measure: Measure::DeadVictims,
            verdict,
            etcd,
            ours,
        };
        let win = deaths(Verdict::Better, 1, 0);
        let worse = describe(&[win, deaths(Verdict::Worse, 0, 1)]);
        let excepted = describe(&[deaths(Verdict::Excepted("why"), 0, 2)]);
        assert!(is_unexplained_loss(&worse) && !is_unexplained_loss(&excepted));
        let cells = select("memory/gone/leader/start,clock/gone/leader/start");
        let text = page(&[
            (cells[0], [worse, describe(&[])]),
            (cells[1], [describe(&[win]), excepted]),
        ]);
        for part in [
            "| **all** | 1 better, 1 worse | 1 equal, 1 worse on purpose | |\n",
            "| memory | 1 worse | 1 equal | |\n",
            "| `gone/leader/start`, faulty members that died: 0, etcd 1 |\n",
            "- `memory/gone/leader/start`, Kvorum, faulty members that died: 1, etcd 0\n",
            "mixed, faulty members that died: 2, etcd 0 ([why](../../COMPAT.md))\n",
        ] {
            assert!(text.contains(part), "{part} is not in {text}");
        }
    }
}
