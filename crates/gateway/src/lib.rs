//! The JSON gateway: the gRPC services as `POST /v3/...`, over HTTP and WebSocket.
//!
//! For `POST /v3/kv/put`, [`JsonGateway`] finds the route (`paths`), derives metadata and deadline from the headers
//! (`headers`), reads the body within its limits (`requests`), calls the service in process, and turns the reply into a
//! response (`responses`, or `stream` for streaming methods).
//!
//! No message is ever built as a Rust value: [`json`] transcodes between JSON text and protobuf bytes, guided by the
//! tables in [`schema`], which `cargo xtask codegen` generates from the protobuf files.
//!
//! Source of the behaviour: etcd v3.7.1 with grpc-gateway v2.29.0. `docs/gateway.md` is the manual.

pub mod fuzzing;
mod gateway;
mod headers;
pub mod json;
mod paths;
mod requests;
mod responses;
pub mod schema;
mod stream;

pub use gateway::JsonGateway;
