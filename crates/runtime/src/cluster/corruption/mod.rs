//! Compares this member's data with that of its peers, and raises the CORRUPT alarm when they differ.
//!
//! `checks` implements etcd's three checks, which compare hashes of the whole key history (`hash_comparison`)
//! and work with etcd members. `digest` compares the result of each log entry among Kvorum members.
//! `own_hash` is the default comparison of hashes, which raises no alarm. `quarantine` acts on the verdicts of these two.
//! A learner on trial takes part in none of them, and only checks itself (`trial`).

mod alarm;
mod checks;
mod digest;
mod hash_comparison;
mod own_hash;
mod quarantine;
mod trial;

pub use checks::{
    DataInconsistencyError, check_compaction_hashes_periodically, run_initial_corruption_check,
    run_periodic_corruption_checks,
};
pub use quarantine::watch_for_divergence;
pub use trial::{begin_trial, run_trial};
