//! Compares this member's data with that of its peers, and raises the CORRUPT alarm when they differ.
//!
//! `checks` implements etcd's three checks, which compare hashes of the whole key history (`hash_comparison`)
//! and work with etcd members. `digest` compares the result of each log entry among Kvorum members.
//! A learner on trial takes part in neither, and only checks itself (`trial`).

mod alarm;
mod checks;
mod digest;
mod hash_comparison;
mod trial;

pub use checks::{
    DataInconsistencyError, check_compaction_hashes_periodically, run_initial_corruption_check,
    run_periodic_corruption_checks,
};
pub use digest::compare_digests_until_stopped;
pub use trial::{begin_trial, run_trial};
