//! The client-facing APIs: etcd's gRPC services and the HTTP/1 endpoints.

pub mod http;
pub mod member_health;
pub mod v3;
