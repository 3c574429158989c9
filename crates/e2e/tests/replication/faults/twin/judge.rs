//! Decides whether a cluster did worse than etcd's. Everything here is pure.

use std::collections::BTreeMap;
use std::fmt;

use super::cell::Cell;

/// Something that a user sees. Less is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Measure {
    FailedCalls(Library),
    /// Calls that failed or were slow, so that a quick failure does not look better than a slow success.
    BadCalls(Library),
    /// The longest time without an acknowledged write.
    PauseMillis(Library),
    LostLeases,
    /// The leases of the client behind a slow link.
    LostDistantLeases,
    /// Acknowledged writes that a watcher never got.
    LostEvents,
    /// Acknowledged writes that a serving member lacks at the end.
    LostWrites,
    /// Members with the fault that exited or were killed by the kernel.
    DeadVictims,
    /// The same for members without the fault.
    DeadBystanders,
    /// Those of them that found an invariant broken.
    PanickedBystanders,
    /// The time for which voters without the fault refused a new client's write or watch, summed over them.
    BystanderOutageSeconds,
    /// The time for which `/health` disagreed with a write to the same member, summed over the voters.
    WrongHealthSeconds,
    /// The same for `/readyz` and a linearizable read.
    WrongReadyzSeconds,
    /// From the end of the fault until all members serve.
    RecoveryMillis,
    /// 1 if the cluster did not become whole without a command.
    StaysBroken,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Library {
    Go,
    Jetcd,
}

pub(super) type Measurements = BTreeMap<Measure, u64>;

impl Measure {
    /// The largest difference from the smaller value `base` that is taken for noise.
    fn margin(self, base: u64) -> u64 {
        // Each library makes 20 calls a second. An election takes 1 to 2 s by chance, and twice that after a split vote.
        let fixed = match self {
            Self::FailedCalls(_) => 20,
            Self::BadCalls(_) => 30,
            Self::PauseMillis(_) => 1500,
            Self::BystanderOutageSeconds | Self::WrongHealthSeconds | Self::WrongReadyzSeconds => 3,
            // The supervisor's delay, an election, and the backoff of TCP.
            Self::RecoveryMillis => 5000,
            // Chance decides which member renews jetcd's one lease. Go has two on each member.
            Self::LostLeases => return 1,
            Self::LostDistantLeases
            | Self::LostEvents
            | Self::LostWrites
            | Self::DeadVictims
            | Self::DeadBystanders
            | Self::PanickedBystanders
            | Self::StaysBroken => {
                return 0;
            }
        };
        fixed + base / 4
    }
}

impl fmt::Display for Measure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::FailedCalls(library) => &format!("failed calls of {library:?}"),
            Self::BadCalls(library) => &format!("failed or slow calls of {library:?}"),
            Self::PauseMillis(library) => &format!("longest pause of {library:?} (ms)"),
            Self::LostLeases => "lost leases",
            Self::LostDistantLeases => "lost leases behind a slow link",
            Self::LostEvents => "lost events",
            Self::LostWrites => "lost writes",
            Self::DeadVictims => "faulty members that died",
            Self::DeadBystanders => "sound members that died",
            Self::PanickedBystanders => "sound members that panicked",
            Self::BystanderOutageSeconds => "outage of sound members (s)",
            Self::WrongHealthSeconds => "wrong `/health` (s)",
            Self::WrongReadyzSeconds => "wrong `/readyz` (s)",
            Self::RecoveryMillis => "recovery (ms)",
            Self::StaysBroken => "stays broken",
        };
        formatter.write_str(text)
    }
}

/// A loss that we accept on purpose.
#[derive(Clone, Copy)]
pub(super) struct Exception {
    /// A [pattern](Cell::matches).
    cells: &'static str,
    measures: &'static [Measure],
    /// The subject of the row in COMPAT.md that gives the reason.
    row: &'static str,
}

/// The exceptions for both clusters.
pub(super) const EXCEPTIONS: &[Exception] = &[
    // A member that went on would acknowledge writes that its next start does not find.
    Exception {
        cells: "directory/gone",
        measures: &[Measure::DeadVictims],
        row: "volume mounted late, directory moved",
    },
    Exception {
        cells: "directory/flapping",
        measures: &[Measure::DeadVictims],
        row: "volume mounted late, directory moved",
    },
    // With most members stopped, the cluster is down. It must still keep all writes and events, and recover unaided.
    Exception {
        cells: "directory/gone/majority/serving",
        measures: &[
            Measure::FailedCalls(Library::Go),
            Measure::FailedCalls(Library::Jetcd),
            Measure::BadCalls(Library::Go),
            Measure::BadCalls(Library::Jetcd),
            Measure::PauseMillis(Library::Go),
            Measure::PauseMillis(Library::Jetcd),
            Measure::LostLeases,
            Measure::BystanderOutageSeconds,
        ],
        row: "volume mounted late, directory moved",
    },
    // Our refusals are etcd's slow calls, so their sum and the pause must still be no worse.
    Exception {
        cells: "disk-space/flapping/majority",
        measures: &[
            Measure::FailedCalls(Library::Go),
            Measure::FailedCalls(Library::Jetcd),
            Measure::BystanderOutageSeconds,
        ],
        row: "a quorum without disk space",
    },
    // etcd's members crash in a loop, and take a few writes each time. The failed and slow calls together must be no worse.
    Exception {
        cells: "disk-space/gone/majority/serving",
        measures: &[
            Measure::FailedCalls(Library::Go),
            Measure::FailedCalls(Library::Jetcd),
            Measure::PauseMillis(Library::Go),
            Measure::PauseMillis(Library::Jetcd),
            Measure::BystanderOutageSeconds,
        ],
        row: "a quorum without disk space",
    },
    // There is no quorum for over half of the time. etcd's leader renews leases for up to two seconds after each loss.
    Exception {
        cells: "process/flapping+outbound/gone",
        measures: &[Measure::LostLeases],
        row: "keep-alives without a quorum",
    },
];

/// Further exceptions for the mixed cluster.
pub(super) const MIXED_EXCEPTIONS: &[Exception] = &[Exception {
    cells: "disk-speed/gone/majority",
    measures: &[Measure::WrongHealthSeconds],
    row: "hung disks of a majority",
}];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Better,
    /// Worse, for the reason in this row of COMPAT.md.
    Excepted(&'static str),
    Worse,
}

/// A measure that differs from etcd's by more than the noise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Difference {
    pub(super) measure: Measure,
    pub(super) verdict: Verdict,
    pub(super) etcd: u64,
    pub(super) ours: u64,
}

impl fmt::Display for Difference {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{}: {}, etcd {}",
            self.measure, self.ours, self.etcd
        )
    }
}

/// Compares two clusters in one run of a cell.
pub(super) fn judge(
    cell: Cell,
    etcd: &Measurements,
    ours: &Measurements,
    exceptions: &[Exception],
) -> Vec<Difference> {
    assert!(
        etcd.keys().eq(ours.keys()),
        "both clusters have the same measures"
    );
    let compare = |(&measure, &etcd): (&Measure, &u64)| {
        let ours = ours[&measure];
        let applies = |it: &&Exception| cell.matches(it.cells) && it.measures.contains(&measure);
        let verdict = match exceptions.iter().find(applies) {
            _ if ours < etcd => Verdict::Better,
            Some(exception) => Verdict::Excepted(exception.row),
            None => Verdict::Worse,
        };
        let difference = Difference {
            measure,
            verdict,
            etcd,
            ours,
        };
        (ours.abs_diff(etcd) > measure.margin(ours.min(etcd))).then_some(difference)
    };
    etcd.iter().filter_map(compare).collect()
}

/// The differences that all runs have shown in the same direction, each with its first numbers.
pub(super) fn confirmed(runs: &[Vec<Difference>]) -> Vec<Difference> {
    let mut sightings = BTreeMap::new();
    for &difference in runs.iter().flatten() {
        let kind = (difference.measure, difference.verdict);
        sightings.entry(kind).or_insert((difference, 0)).1 += 1;
    }
    let has_lost = sightings.keys().any(|it| it.1 != Verdict::Better);
    let is_believed = |(it, count): &(Difference, usize)| match (it.verdict, it.measure) {
        // These are never noise.
        (Verdict::Worse, Measure::LostWrites | Measure::PanickedBystanders) => true,
        // Otherwise one lucky run would turn a cell that usually loses into a win.
        (Verdict::Better, _) if has_lost => false,
        _ => *count == runs.len(),
    };
    let believed = sightings.into_values().filter(is_believed);
    believed.map(|it| it.0).collect()
}

/// No win makes up for a loss. `None` means that the clusters are equal.
pub(super) fn overall(differences: &[Difference]) -> Option<Verdict> {
    differences.iter().map(|it| it.verdict).max()
}

#[cfg(test)]
mod tests {
    use super::super::cell::select;
    use super::*;

    const PAUSE: Measure = Measure::PauseMillis(Library::Go);

    fn differences(cell: &str, values: &[(Measure, u64, u64)]) -> Vec<Difference> {
        let exceptions = [Exception {
            cells: "memory/start",
            measures: &[Measure::DeadVictims],
            row: "a reason",
        }];
        let etcd = values.iter().map(|it| (it.0, it.1)).collect();
        let ours = values.iter().map(|it| (it.0, it.2)).collect();
        judge(select(cell)[0], &etcd, &ours, &exceptions)
    }

    #[test]
    fn only_differences_beyond_the_margin_count() {
        let (better, worse) = (Some(Verdict::Better), Some(Verdict::Worse));
        for (measure, etcd, ours, verdict) in [
            (PAUSE, 2000, 4000, None),
            (PAUSE, 2000, 4001, worse),
            (PAUSE, 4000, 2000, None),
            (PAUSE, 4001, 2000, better),
            (Measure::FailedCalls(Library::Jetcd), 0, 20, None),
            (Measure::FailedCalls(Library::Jetcd), 0, 21, worse),
            (Measure::LostLeases, 0, 1, None),
            (Measure::LostLeases, 4, 6, worse),
            (Measure::LostWrites, 100, 101, worse),
            (Measure::DeadBystanders, 0, 1, worse),
            (Measure::StaysBroken, 1, 0, better),
            (Measure::StaysBroken, 1, 1, None),
        ] {
            let found = differences("clock", &[(measure, etcd, ours)]);
            assert_eq!(overall(&found), verdict, "{measure}: {ours}, etcd {etcd}");
        }
    }

    #[test]
    fn exception_covers_only_its_cells_and_measures() {
        let (death, pause) = ((Measure::DeadVictims, 0, 1), (PAUSE, 0, 9000));
        let verdict = |cell, values| overall(&differences(cell, values));
        let (one, both) = ([death], [death, pause]);
        assert_eq!(
            verdict("memory/start", &one),
            Some(Verdict::Excepted("a reason"))
        );
        assert_eq!(verdict("memory/serving", &one), Some(Verdict::Worse));
        assert_eq!(verdict("memory/start", &both), Some(Verdict::Worse));
    }

    #[test]
    fn occasional_loss_is_not_believed_but_cancels_wins() {
        let win = (Measure::StaysBroken, 1, 0);
        let runs = [
            differences("clock", &[win, (PAUSE, 0, 9000)]),
            differences("clock", &[win, (PAUSE, 0, 5000)]),
            differences(
                "clock",
                &[win, (PAUSE, 9000, 0), (Measure::LostLeases, 0, 5)],
            ),
        ];
        assert_eq!(overall(&confirmed(&runs[..2])), Some(Verdict::Worse));
        assert_eq!(overall(&confirmed(&runs)), None);
        let wins = [0; 3].map(|_| differences("clock", &[win]));
        assert_eq!(overall(&confirmed(&wins)), Some(Verdict::Better));
    }

    /// Where most disks are full, etcd loses to itself in two runs of three.
    #[test]
    fn deliberate_loss_must_show_in_every_run() {
        let run = |deaths| differences("memory/start", &[(Measure::DeadVictims, 0, deaths)]);
        assert_eq!(confirmed(&[1, 1, 2].map(run)), run(1));
        assert_eq!(confirmed(&[1, 0, 2].map(run)), []);
    }

    #[test]
    fn lost_write_or_panic_in_any_run_is_believed() {
        for measure in [Measure::LostWrites, Measure::PanickedBystanders] {
            let run = |count| differences("clock", &[(measure, 0, count)]);
            assert_eq!(confirmed(&[0, 1, 0].map(run)), run(1));
        }
    }

    #[test]
    fn each_exception_has_cells_and_a_row_in_compat_md() {
        let page = include_str!("../../../../../../COMPAT.md");
        for Exception { cells, row, .. } in [EXCEPTIONS, MIXED_EXCEPTIONS].concat() {
            let selected = match cells.contains('+') {
                true => super::super::pairs::select(cells, 0),
                false => select(cells),
            };
            assert!(!selected.is_empty(), "{cells}");
            assert!(
                page.contains(&format!("\n| {row} | ")),
                "COMPAT.md has no row {row:?}"
            );
        }
    }
}
