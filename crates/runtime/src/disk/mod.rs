//! The data directory, and the threads that write, check and monitor it.

pub(crate) mod checkpoint_threads;
pub mod data_directory;
pub mod defects;
pub mod disk_space;
pub(crate) mod file_check;
pub(crate) mod scrub;
mod wal_reader;
pub(crate) mod wal_threads;
