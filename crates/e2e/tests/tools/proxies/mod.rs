//! Tests for the gRPC proxy, the TCP gateway and the v2 proxy.

mod flags;
mod forwarding;
pub(crate) mod harness;
mod sharing;
mod tls;
mod v2;
