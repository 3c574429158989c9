//! Objects that have no data, and are listed together with a chain's bases.

use std::time::Duration;

use kvorum_proto::ids::LogIndex;

use crate::name::{ChainId, Run, WallTime};

const KEEP: &str = "keep";
const OUTLIVED: &str = "outlived-";

/// A note in a chain's folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Marker {
    /// A process continues the chain. If the previous writer still runs, this tells it to leave.
    Claim(Run),
    /// The chain may have the only copy of writes, so no member deletes it.
    Keep,
    /// A restore or a recovery has ended the chain.
    Followed(Succession),
    /// The chain's cluster still had a quorum after the history that began with this other chain had claimed to follow it.
    /// That was a drill or a clone, so its record is void.
    Outlived(ChainId),
    /// The member was a learner on trial. No restore gives a member its ID, so all such chains of it have one history.
    Trial,
    /// The member was on trial, and has differed from the voters after this revision.
    Mismatch(i64),
    /// The member keeps its backup for this long, and zero is for ever. Members with a shorter period go by this one.
    Period(Duration),
}

/// Says that another history has taken the place of a chain's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Succession {
    /// The index and stamp of the chain's last object. On an idle cluster, only the stamp tells two bases apart.
    pub end: (LogIndex, WallTime),
    /// The chain with which the other history began.
    pub by: ChainId,
}

impl Marker {
    /// The marker's path below the backup's URL.
    pub fn path(self, chain: ChainId) -> String {
        let folder = chain.base_folder();
        match self {
            // Readers of format 1 would miss the run's objects, and silently restore an older state. They take this
            // name for the newest base, and then report its format.
            Self::Claim(Run { id, parent, link }) => {
                format!("{folder}/{:020}-0-{parent}-{id}", link.0 + 1)
            }
            Self::Trial => format!("{folder}/trial"),
            Self::Mismatch(revision) => format!("{folder}/mismatch-{revision}"),
            Self::Period(keep) => format!("{folder}/period-{}", keep.as_millis()),
            Self::Keep => format!("{folder}/{KEEP}"),
            Self::Followed(Succession { end, by }) => {
                format!("{folder}/followed-{}-{}-{}", end.0.0, end.1.0, flatten(by))
            }
            Self::Outlived(by) => format!("{folder}/{OUTLIVED}{}", flatten(by)),
        }
    }

    /// The reverse of [`path`](Self::path).
    pub fn parse(chain: ChainId, path: &str) -> Option<Self> {
        let name = path.rsplit_once('/')?.1;
        let marker = match name.splitn(4, '-').collect::<Vec<_>>()[..] {
            _ if let Some(by) = name.strip_prefix(OUTLIVED) => Self::Outlived(unflatten(by)?),
            [KEEP] => Self::Keep,
            ["trial"] => Self::Trial,
            ["mismatch", revision] => Self::Mismatch(revision.parse().ok()?),
            ["period", millis] => Self::Period(Duration::from_millis(millis.parse().ok()?)),
            ["followed", index, time, by] => Self::Followed(Succession {
                end: (LogIndex(index.parse().ok()?), WallTime(time.parse().ok()?)),
                by: unflatten(by)?,
            }),
            [next, "0", parent, id] => Self::Claim(Run {
                id: id.parse().ok()?,
                parent: parent.parse().ok()?,
                link: LogIndex(next.parse::<u64>().ok()?.checked_sub(1)?),
            }),
            _ => return None,
        };
        (marker.path(chain) == path).then_some(marker)
    }
}

/// A chain's folder as a part of one name.
fn flatten(chain: ChainId) -> String {
    chain.folder().replace('/', "-")
}

fn unflatten(text: &str) -> Option<ChainId> {
    ChainId::parse(&text.replacen('-', "/", 1))
}
