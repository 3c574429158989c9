//! Deterministic simulation of whole clusters on one thread.
//!
//! A run builds a [`world`] from a seed, drives it in virtual time, and passes the recorded history to the
//! [`checkers`].

mod backups;
pub mod batch;
mod bucket;
pub mod checkers;
pub mod coverage;
pub mod disk;
pub mod event_log;
pub mod history;
mod mistakes;
mod peer_answers;
pub mod random;
mod run;
pub mod shrink;
mod warnings;
pub mod workload;
pub mod world;

pub use run::{PANIC, RunReport, run, run_and_check, run_with_options};
