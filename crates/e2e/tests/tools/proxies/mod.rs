//! Tests for the gRPC proxy, the TCP gateway and the v2 proxy.

mod flags;
mod forwarding;
mod fragments;
pub(crate) mod harness;
mod sharing;
mod slow_clients;
mod tls;
mod v2;
