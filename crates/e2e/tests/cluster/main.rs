//! Multi-member clusters: elections, replication and membership changes.

mod discovery;
mod liar;
mod membership;
mod mixed;
mod no_room;
mod oversized;
mod port;
mod rescue;
mod running;
mod secure;
mod snapshots;
mod wide;
