//! What a data directory remembers about its backup. `docs/formats/backup.md` has the text form.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use kvorum_proto::ids::{LogIndex, Term};

use crate::name::{ChainId, Position, WallTime};
use crate::retention::Milestone;

const NO_CHAIN: &str = "-";

/// Losing it costs a new chain, and delays retention by a period.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bookmark {
    /// The chain to continue.
    pub(crate) chain: Option<ChainId>,
    /// For how long members have run on this directory with the backup on. No wall clock goes into it.
    pub(crate) uptime: Duration,
    /// The backup's age, and when it was that old.
    pub(crate) age: Option<(Duration, WallTime)>,
    /// Chains from before a forced new cluster, all of whose entries this member has.
    pub(crate) absorbed: BTreeSet<ChainId>,
    pub(crate) milestones: Vec<Milestone>,
}

impl Bookmark {
    /// The reverse of `Display`.
    pub fn parse(text: &str) -> Option<Self> {
        let millis = |text: &str| text.parse().ok().map(Duration::from_millis);
        let mut lines = text.lines();
        let mut bookmark = Self {
            chain: match lines.next()? {
                NO_CHAIN => None,
                folder => Some(ChainId::parse(folder)?),
            },
            uptime: millis(lines.next()?)?,
            ..Self::default()
        };
        for line in lines {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["age", age, at] => bookmark.age = Some((millis(age)?, WallTime(at.parse().ok()?))),
                ["absorbed", folder] => _ = bookmark.absorbed.insert(ChainId::parse(folder)?),
                ["base", index, term, revision, time, uptime] => {
                    let base = Position {
                        index: LogIndex(index.parse().ok()?),
                        term: Term(term.parse().ok()?),
                        revision: revision.parse().ok()?,
                        time: WallTime(time.parse().ok()?),
                        ..Position::default()
                    };
                    let uptime = millis(uptime)?;
                    bookmark.milestones.push(Milestone { base, uptime });
                }
                _ => return None,
            }
        }
        Some(bookmark)
    }
}

impl fmt::Display for Bookmark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let chain = self.chain.map_or(NO_CHAIN.to_owned(), |it| it.folder());
        writeln!(f, "{chain}\n{}", self.uptime.as_millis())?;
        if let Some((age, at)) = self.age {
            writeln!(f, "age {} {}", age.as_millis(), at.0)?;
        }
        for chain in &self.absorbed {
            writeln!(f, "absorbed {}", chain.folder())?;
        }
        for Milestone { base, uptime } in &self.milestones {
            let (index, term, revision) = (base.index.0, base.term.0, base.revision);
            let (time, uptime) = (base.time.0, uptime.as_millis());
            writeln!(f, "base {index} {term} {revision} {time} {uptime}")?;
        }
        Ok(())
    }
}
