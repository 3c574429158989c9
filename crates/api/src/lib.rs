//! etcd's gRPC services.

pub mod v3;
