//! The four axes of the twin test, and the cells that are generated from them.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;

/// Defines an axis: an enum with `ALL`, and a `name` for each value.
macro_rules! axis {
    ($(#[$doc:meta])* $axis:ident { $($(#[$value_doc:meta])* $value:ident = $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum $axis { $($(#[$value_doc])* $value,)* }

        impl $axis {
            pub(super) const ALL: &[Self] = &[$(Self::$value,)*];

            fn name(self) -> &'static str {
                match self { $(Self::$value => $name,)* }
            }
        }
    };
}

axis! {
    /// The thing that fails. `fault.rs` says what each value means with each [`How`].
    What {
        DiskSpace = "disk-space",
        Inodes = "inodes",
        DiskSpeed = "disk-speed",
        Directory = "directory",
        Process = "process",
        Memory = "memory",
        OpenFiles = "open-files",
        Clock = "clock",
        /// The packets from all peers to the victim.
        Inbound = "inbound",
        /// The packets from the victim to all peers.
        Outbound = "outbound",
        /// The packets from the victim to one peer.
        OneLink = "one-link",
        /// The packets from the victim to all clients.
        ClientLink = "client-link",
        NameServer = "name-server",
        SlowClient = "slow-client",
        GreedyClient = "greedy-client",
        LeakyClient = "leaky-client",
        /// The IPv4 packets from the victim to all peers, on hosts that also have IPv6.
        Ipv4 = "ipv4",
        /// The link to one client, which reads large replies.
        SlowDownload = "slow-download",
    }
}

axis! {
    How {
        Gone = "gone",
        /// Slow or tight.
        Tight = "tight",
        /// Gone and back, in turn.
        Flapping = "flapping",
    }
}

axis! {
    /// The members that have the fault.
    Victims {
        Leader = "leader",
        Follower = "follower",
        Learner = "learner",
        /// The leader and a follower.
        Majority = "majority",
    }
}

axis! {
    When {
        Serving = "serving",
        /// The victims crash, and start with the fault.
        Start = "start",
        /// A member returns to a backlog: the victim, or a follower of a victim that leads.
        CatchUp = "catch-up",
        /// A new member joins as a learner, and is promoted.
        Membership = "membership",
    }
}

/// The word in a pattern that selects from all meaningful cells instead of the generated ones.
const EVERY: &str = "every";

/// The part of the cells that one stage of the full tier runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Group {
    Disks,
    Hosts,
    Network,
    Clients,
}

impl What {
    /// With such a fault, nothing is wrong with the victim itself, so it must go on serving the other clients.
    pub(super) fn is_bad_client(self) -> bool {
        matches!(
            self,
            Self::SlowClient | Self::GreedyClient | Self::LeakyClient | Self::SlowDownload
        )
    }

    pub(super) fn group(self) -> Group {
        match self {
            Self::DiskSpace | Self::Inodes | Self::DiskSpeed | Self::Directory => Group::Disks,
            Self::Process | Self::Memory | Self::OpenFiles | Self::Clock => Group::Hosts,
            Self::Inbound | Self::Outbound | Self::OneLink | Self::Ipv4 | Self::NameServer => {
                Group::Network
            }
            Self::ClientLink
            | Self::SlowClient
            | Self::GreedyClient
            | Self::LeakyClient
            | Self::SlowDownload => Group::Clients,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cell {
    pub(super) what: What,
    pub(super) how: How,
    pub(super) victims: Victims,
    pub(super) when: When,
    /// A fault that begins while the first one lasts; see [`super::pairs`].
    pub(super) second: Option<(What, How, Victims)>,
}

impl Cell {
    /// Each of its faults as a cell of its own.
    pub(super) fn faults(self) -> impl Iterator<Item = Self> {
        let first = Self {
            second: None,
            ..self
        };
        let second = self.second.map(|(what, how, victims)| Self {
            what,
            how,
            victims,
            ..first
        });
        std::iter::once(first).chain(second)
    }

    pub(super) fn has_fault(self, what: What) -> bool {
        self.faults().any(|it| it.what == what)
    }

    pub(super) fn values(self) -> [&'static str; 4] {
        [
            self.what.name(),
            self.how.name(),
            self.victims.name(),
            self.when.name(),
        ]
    }

    /// A pattern is values joined by `/`, in any order. One fault of the cell must have all of them. `+` joins patterns
    /// that must all match.
    pub(super) fn matches(self, pattern: &str) -> bool {
        let has_all = |fault: Self, words: &str| {
            (words.split('/')).all(|word| word == EVERY || fault.values().contains(&word))
        };
        (pattern.split('+')).all(|words| self.faults().any(|fault| has_all(fault, words)))
    }

    pub(super) fn is_victim_leading(self) -> bool {
        matches!(self.victims, Victims::Leader | Victims::Majority)
    }

    pub(super) fn is_meaningful(self) -> bool {
        // Clients are not given a learner's address.
        let lacks_clients = self.what.group() == Group::Clients && self.victims == Victims::Learner;
        // A process that is gone neither starts nor catches up.
        let must_run =
            self.when == When::Start || self.when == When::CatchUp && !self.is_victim_leading();
        let is_absent = self.what == What::Process && self.how == How::Gone;
        !(lacks_clients || must_run && is_absent)
    }

    /// Whether this is a common incident that takes more than a pair of values to describe.
    fn is_required(self) -> bool {
        match (self.how, self.victims, self.when) {
            // Hosts share their storage, network, settings and clients, so anything can fail for several at once.
            (How::Gone, Victims::Majority, When::Serving | When::Start) => true,
            // A start may need more of a resource than serving does, and hosts of one size run short together.
            (How::Tight, Victims::Follower, When::Start)
            | (How::Tight, Victims::Majority, When::Serving) => matches!(
                self.what,
                What::DiskSpace | What::Inodes | What::Memory | What::OpenFiles
            ),
            _ => false,
        }
    }

    /// The pairs of values that this cell covers.
    fn pairs(self) -> Vec<(&'static str, &'static str)> {
        let [what, how, victims, when] = self.values();
        let mut pairs = vec![
            (what, victims),
            (what, when),
            (how, victims),
            (how, when),
            (victims, when),
        ];
        // A learner has no vote and no clients, so each fault must also strike a voter in each way.
        pairs.extend((self.victims != Victims::Learner).then_some((what, how)));
        pairs
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults = Vec::from_iter(self.faults().map(|it| it.values().join("/")));
        formatter.write_str(&faults.join("+"))
    }
}

fn meaningful_cells() -> Vec<Cell> {
    let mut cells = Vec::new();
    for &what in What::ALL {
        for &how in How::ALL {
            for &victims in Victims::ALL {
                cells.extend(When::ALL.iter().map(|&when| Cell {
                    what,
                    how,
                    victims,
                    when,
                    second: None,
                }));
            }
        }
    }
    cells.retain(|cell| cell.is_meaningful());
    cells
}

/// Returns few cells that together have every pair of values that a meaningful cell has, and the required ones.
pub(super) fn generated_cells() -> Vec<Cell> {
    let all = meaningful_cells();
    let mut missing = BTreeSet::from_iter(all.iter().flat_map(|cell| cell.pairs()));
    let mut chosen: Vec<Cell> = Vec::new();
    while !missing.is_empty() {
        let best = all.iter().min_by_key(|cell| {
            let gain = cell
                .pairs()
                .iter()
                .filter(|pair| missing.contains(pair))
                .count();
            // Ties go to the rarest circumstances. Otherwise each fault would meet the same four.
            let is_alike =
                |it: &&Cell| (it.how, it.victims, it.when) == (cell.how, cell.victims, cell.when);
            (Reverse(gain), chosen.iter().filter(is_alike).count())
        });
        let best = *best.expect("a missing pair comes from a cell");
        missing.retain(|pair| !best.pairs().contains(pair));
        chosen.push(best);
    }
    all.into_iter()
        .filter(|cell| chosen.contains(cell) || cell.is_required())
        .collect()
}

/// Returns the generated cells that match one of the comma-separated patterns. A pattern with four values, or with the
/// word `every`, also finds cells that are not generated.
///
/// # Panics
/// If a pattern matches no cell.
pub(super) fn select(patterns: &str) -> Vec<Cell> {
    let (all, generated) = (meaningful_cells(), generated_cells());
    let mut selected = Vec::new();
    for pattern in patterns.split(',') {
        let words = Vec::from_iter(pattern.split('/'));
        let is_wide = words.len() == 4 || words.contains(&EVERY);
        let cells = if is_wide { &all } else { &generated };
        let found = Vec::from_iter(cells.iter().filter(|cell| cell.matches(pattern)));
        assert!(!found.is_empty(), "no cell matches {pattern:?}");
        selected.extend(found);
    }
    all.into_iter()
        .filter(|cell| selected.contains(cell))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_cells_cover_every_meaningful_pair() {
        let pairs = |cells: &[Cell]| BTreeSet::from_iter(cells.iter().flat_map(|it| it.pairs()));
        let cells = generated_cells();
        assert_eq!(pairs(&cells), pairs(&meaningful_cells()));
        assert!(pairs(&cells).contains(&("memory", "learner")));
        assert!(!pairs(&cells).contains(&("slow-client", "learner")));
        let voters = Vec::from_iter(
            cells
                .iter()
                .copied()
                .filter(|it| it.victims != Victims::Learner),
        );
        assert!(pairs(&voters).contains(&("clock", "gone")));
        let required = cells.iter().filter(|it| it.is_required()).count();
        assert_eq!(required, 43);
        assert!(
            cells.len() - required <= What::ALL.len() * When::ALL.len(),
            "{}",
            cells.len()
        );
    }

    #[test]
    fn patterns_select_by_values() {
        assert_eq!(select("inodes").len(), 8);
        assert_eq!(select("start/inodes,inodes/start,clock").len(), 9);
        assert_eq!(select("every/inodes/gone").len(), 16);
        for cell in select("every/inodes/gone/leader") {
            assert_eq!(select(&cell.to_string()), [cell]);
        }
    }

    #[test]
    #[should_panic(expected = "no cell matches \"inode\"")]
    fn misspelled_value_is_rejected() {
        select("memory,inode");
    }
}
