//! The `etcd` server: startup sequence, ports and shutdown.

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
