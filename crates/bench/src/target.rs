//! The servers that a load is sent to.

use anyhow::{Result, ensure};

use crate::endpoint::ServerEndpoint;

/// Endpoints, and the processes behind them if they run on this machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct TargetServers {
    /// Connections are assigned round-robin.
    pub(crate) endpoints: Vec<ServerEndpoint>,
    /// Server processes whose CPU time and memory are measured; empty if unknown.
    pub(crate) pids: Vec<u32>,
}

impl TargetServers {
    pub(crate) fn first_endpoint(&self) -> Result<&ServerEndpoint> {
        self.endpoint_for_connection(0)
    }

    pub(crate) fn endpoint_for_connection(&self, connection: usize) -> Result<&ServerEndpoint> {
        ensure!(
            !self.endpoints.is_empty(),
            "no server to connect to: the list of endpoints is empty"
        );
        Ok(&self.endpoints[connection % self.endpoints.len()])
    }
}
