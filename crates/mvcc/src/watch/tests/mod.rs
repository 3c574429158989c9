//! Tests of the watch hub on top of a real store.

mod harness;
mod histories;
mod limits;
mod scripts;
mod steps;
