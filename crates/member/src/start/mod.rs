//! What a member does at its start.
//!
//! [`next_step`] is the only place that decides. It is a pure function of the [`DiskFacts`], the [`StartSettings`] and the
//! [`Answers`] of the peers. The server and the simulator call it in a loop and carry out each [`Step`], until one launches
//! the member or refuses to. `--kvorum-check` runs the same loop, and only assumes the steps that would change a file.
//!
//! [`Start`] holds the inputs and the files that were read for them, so that an ordinary restart reads its WAL once. It
//! carries out the steps that need only the disk. `docs/formats/start.md` describes the files that steer a start.
//!
//! # Invariants
//!
//! - A member whose directory shows earlier data, also data set aside, never founds an empty cluster. Nor does one whose
//!   backup is seen to have the cluster's data.
//! - A member that knows of its removal serves again only as a new member, or as the only one of a new history.
//! - A step that fails ends the start. No decision depends on its error.

mod facts;
mod force_once;
mod launch;
mod neighbours;
mod peers;
mod plan;
mod preview;
mod read_data;
mod refusal;
mod steps;
mod store_size;
#[cfg(test)]
mod tests;
mod volumes;

pub use facts::{Answers, BackupAnswer, Contents, Data, DiskFacts, MemberData, StartSettings};
pub use force_once::ForceRecord;
pub use launch::{CoreParts, StartedMember};
pub use neighbours::{Arrival, Harm, Neighbour, NeighbourStore};
pub use peers::{NewMember, PeerAnswers, Question};
pub use plan::{Launch, Preparation, Step, next_step};
pub use refusal::Refusal;
pub use steps::Start;
pub use store_size::StoreSize;
pub use volumes::{MissingVolume, check_volumes, find_hiding_volume};
