//! `etcd grpc-proxy`, `etcd gateway` and `etcd --proxy`. None has users of its own: members decide what a caller may do.

mod cache;
pub mod commands;
mod endpoints;
mod filter;
mod forwarder;
pub mod gateway;
pub mod grpc;
mod listeners;
mod namespace;
mod ordering;
mod pages;
mod pipeline;
mod registry;
mod service;
mod streams;
mod tls;
mod upstream;
pub mod v2;
mod watch;

pub use pages::ROUTES as GRPC_PROXY_ROUTES;
pub use pipeline::fuzzing::fuzz_member_responses;
