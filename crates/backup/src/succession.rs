//! Records which history has followed which.
//!
//! A restore or a recovery notes its [`Predecessors`] in the data directory. Before the new history's first base, the
//! member puts a [`Succession`] on each of their chains. The record names the chain's last object, so it is void as soon
//! as the chain goes on: then the restore was undone, or was only a copy.

use kvorum_proto::ids::LogIndex;

use crate::catalog::Chain;
use crate::marker::{Marker, Succession};
use crate::name::ChainId;

/// The histories that a member's own has replaced: a chain of each, and the index that it had not passed by then.
pub type Predecessors = Vec<(ChainId, LogIndex)>;

impl Chain {
    /// The record that the chain `id` gets from the writer of `by`, if any.
    pub fn record_for(&self, id: ChainId, by: ChainId, former: &Predecessors) -> Option<Marker> {
        let end = self.end().map(|it| (it.index, it.time))?;
        let is_former = |(it, last): &(_, LogIndex)| id.is_in_history_of(it) && end.0 <= *last;
        // A second record would hide that the chain has gone on after the first.
        let is_new = !self.successions().any(|it| it.by.is_in_history_of(&by));
        let marker = Marker::Followed(Succession { end, by });
        (is_new && !by.is_in_history_of(&id) && former.iter().any(is_former)).then_some(marker)
    }

    /// All records, also those that are void.
    pub(crate) fn successions(&self) -> impl Iterator<Item = Succession> {
        self.markers.iter().filter_map(|marker| match marker {
            Marker::Followed(succession) => Some(*succession),
            Marker::Claim(_) | Marker::Keep | Marker::Trial | Marker::Mismatch(_) => None,
        })
    }
}
