//! Tests the v2 API by comparing it with etcd 3.4.23 and by running third-party clients against it.

mod access;
mod client;
mod clusters;
mod comparison;
mod edge_cases;
mod migration;
mod programs;
mod use_cases;
