//! The JSON gateway: compared with official etcd, and used by third-party programs.

mod access;
mod client;
mod comparison;
mod limits;
mod openapi;
mod patroni;
mod python;
mod setup;
mod streams;
