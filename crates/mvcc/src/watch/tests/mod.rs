//! Tests of the watch hub on top of a real store.

mod histories;
mod limits;
mod scripts;
mod steps;
mod world;
