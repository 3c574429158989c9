//! The HTTP side of a client port: health, version, metrics, and access to the JSON gateway.

mod access;
mod checks;
mod facts;
mod gateway;
mod handler;
mod health;
mod profiles;
mod query;
#[cfg(test)]
mod tests;
mod v2;

pub use facts::{ActiveAlarm, HealthFacts, ProbeRead, ProbeSink};
pub use gateway::GatewayPort;
pub use handler::{HttpOptions, HttpPort, Paths};
pub use v2::V2Port;
