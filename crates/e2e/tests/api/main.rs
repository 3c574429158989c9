//! The gRPC, JSON and v2 APIs, with our own test client and third-party ones.

mod apiserver;
mod bad_input;
mod gateway;
mod go_clients;
mod hostile_connections;
mod kubernetes_types;
mod oracle;
mod other_clients;
mod overload;
mod service_rules;
mod services;
mod v2;
mod watch;
mod wire;
