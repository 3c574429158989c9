//! The `etcd` server: startup sequence, ports and shutdown.

mod downgrade;
mod limits;
mod ports;
mod preflight;
mod proxies;
mod run;
mod security;
mod services;
mod signals;
mod start;
mod systemd;
mod upkeep;

pub use run::run;
pub use services::GrpcServices;
