//! The HTTP side of a client port: health, version, metrics, and access to the JSON gateway.

mod access;
mod checks;
mod gateway;
mod handler;
mod health;
mod health_source;
mod member_health;
mod profiles;
mod query;
#[cfg(test)]
mod tests;
mod v2;

pub use access::{browser_policy, check_host, cors_headers};
pub use gateway::GatewayHttpHandler;
pub use handler::{HttpOptions, HttpPortKind, StatusPagesHandler};
pub use health_source::{ActiveAlarm, HealthSource, ProbeConsistency, ProbeResultSender};
pub use kvorum_gateway::JsonGateway;
pub use member_health::MemberHealthSource;
pub use profiles::handle_pprof_request;
pub use v2::V2HttpHandler;
