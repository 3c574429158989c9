//! The v2 API: compared with etcd 3.4.23, and used by its clients.

mod access;
mod client;
mod clusters;
mod comparison;
mod edge_cases;
mod migration;
mod programs;
mod use_cases;
