//! Decides which objects have expired.

use std::time::Duration;

use kvorum_proto::ids::LogIndex;

use crate::catalog::Chain;
use crate::name::{ChainId, Position, WallTime};

/// One pass over the chains of a cluster. It needs each chain's bases, and its log from the newest base on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sweep {
    /// The member's own chain, to be checked first.
    pub chain: ChainId,
    /// How far the member believes that its chain reaches.
    pub(crate) restorable: LogIndex,
    pub(crate) now: WallTime,
    pub(crate) keep: Duration,
    pub(crate) shipped_for: Duration,
}

/// Objects to delete. The bases go first, so that an interrupted sweep leaves no base without its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expired {
    /// Bases, oldest first.
    pub bases: Vec<Position>,
    /// The log objects that end before this index.
    pub log_before: LogIndex,
}

impl Sweep {
    /// Whether the member's chain still has what was shipped. If not, nothing may be deleted.
    pub fn is_intact(&self, own: &Chain) -> bool {
        own.tip()
            .is_some_and(|tip| tip.end().index >= self.restorable)
    }

    /// Whether other chains can expire. A cluster that came back empty must not erase the backup that it needs, so
    /// the data directory has to ship for a whole period first.
    pub fn includes_other_chains(&self) -> bool {
        !self.keep.is_zero() && self.shipped_for >= self.keep
    }

    /// The expired objects of a chain of this cluster.
    pub fn expired(&self, id: ChainId, chain: &Chain) -> Option<Expired> {
        let is_old = |time| !self.keep.is_zero() && self.now.since(time) > self.keep;
        let old_bases = chain.bases.iter().take_while(|base| is_old(base.time));
        let mut bases: Vec<_> = old_bases.copied().collect();
        if id == self.chain {
            // The start of the period is restored from the last base before it.
            let log_before = bases.pop()?.index;
            return Some(Expired { bases, log_before });
        }
        let has_ended = is_old(id.started) && chain.positions().all(|at| is_old(at.time));
        let log_before = LogIndex(u64::MAX);
        (has_ended && self.includes_other_chains()).then_some(Expired { bases, log_before })
    }
}
