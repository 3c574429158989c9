//! The gRPC proxy, the TCP gateway and the v2 proxy in front of members.

mod flags;
mod forwarding;
mod harness;
mod sharing;
mod tls;
mod v2;
