//! The client-facing APIs: etcd's gRPC services and the HTTP/1 endpoints.

pub mod facts;
pub mod http;
pub mod v3;
