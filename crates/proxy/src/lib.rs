//! `etcd grpc-proxy` and `etcd gateway`. Neither has credentials of its own: members decide what a caller may do.

mod cache;
pub mod commands;
mod endpoints;
pub mod gateway;
pub mod grpc;
mod pages;
mod service;
mod streams;
mod upstream;
mod watch;
