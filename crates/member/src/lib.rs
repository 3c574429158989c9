//! A cluster member as a set of deterministic state machines.
//!
//! [`core::Core`] holds them and the queues between them.

pub mod admission;
pub mod alarm;
pub mod apply;
pub mod auth;
pub mod auto_compaction;
pub mod backend;
pub mod check;
pub mod checkpoint;
pub mod cluster;
pub mod compact_when_full;
pub mod condition;
pub mod consensus;
pub mod core;
pub mod disk_space;
pub mod divergence;
pub mod history;
pub mod known_divergence;
pub mod lease;
mod legacy_v2;
pub mod official;
pub mod prefix_quota;
pub mod quota;
mod read_view;
pub mod reconfiguration;
pub mod recovery;
pub mod repair;
mod request_error;
pub mod rescue;
pub mod restore;
mod small_file;
pub mod snapshot_slot;
pub mod spare;
pub mod start;
mod start_marker;
pub mod stop;
pub mod times;
pub mod trial;
