//! Tests of the whole store against known results and a reference model.

mod compaction_costs;
mod costs;
mod disk;
mod known_answers;
mod large_lists;
mod merge_progress;
mod model;
mod random_histories;
mod segments;
mod shared_histories;
