//! The etcd server: the order in which a member starts, and its ports.

mod downgrade;
mod limits;
mod ports;
mod proxies;
mod run;
mod security;
mod service;
mod signals;
mod start;
mod upkeep;

pub use run::run;
