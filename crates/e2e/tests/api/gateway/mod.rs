//! Tests the JSON gateway by comparing it with official etcd and by running third-party programs against it.

mod access;
mod client;
mod comparison;
mod limits;
mod openapi;
mod patroni;
mod python;
mod setup;
mod streams;
