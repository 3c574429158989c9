//! The servers that a load is sent to.

use anyhow::{Result, ensure};

use crate::endpoint::Endpoint;

/// Endpoints, and the processes behind them if they run on this machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct Target {
    /// Connections are assigned round-robin.
    pub(crate) endpoints: Vec<Endpoint>,
    /// Server processes whose CPU time and memory are measured; empty if unknown.
    pub(crate) pids: Vec<u32>,
}

impl Target {
    pub(crate) fn first(&self) -> Result<&Endpoint> {
        self.of(0)
    }

    pub(crate) fn of(&self, connection: usize) -> Result<&Endpoint> {
        ensure!(!self.endpoints.is_empty(), "no endpoints given");
        Ok(&self.endpoints[connection % self.endpoints.len()])
    }
}
