//! Drives the state machines, on the core thread or on the thread that has work for them.

mod choice;
mod compaction_pacer;
pub(crate) mod core_driver;
pub(crate) mod core_thread;
mod timeouts;
