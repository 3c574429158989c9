//! A client that runs a workload, one request at a time.

use kvorum_proto::ids::Moment;

use super::node::NodeIndex;
use super::process::OperationId;
use crate::history::{ClientOperation, ClientRequest, KeySpan, RequestOutcome};
use crate::random::SimRng;
use crate::workload::{ClientWorkload, UniqueValueGenerator, WorkloadKind};

pub(super) struct SimClient {
    pub(super) kind: WorkloadKind,
    workload: Box<dyn ClientWorkload>,
    values: UniqueValueGenerator,
    /// False for the client that only sends the simulator's own requests.
    pub(super) runs_workload: bool,
    pub(super) pending_operation: Option<OperationId>,
    /// Boot number of the process that got the pending request.
    pub(super) boot: u64,
    /// The member this client is connected to.
    pub(super) member: NodeIndex,
}

impl SimClient {
    pub(super) fn new(name: u32, kind: WorkloadKind, value_bytes: (u64, u64)) -> Self {
        Self {
            kind,
            workload: kind.new_workload(),
            values: UniqueValueGenerator::new(name, value_bytes),
            runs_workload: true,
            pending_operation: None,
            boot: 0,
            member: name as usize,
        }
    }

    /// Forgets leases, locks and revisions, like an application that is restarted.
    pub(super) fn restart_workload(&mut self) {
        self.workload = self.kind.new_workload();
    }

    pub(super) fn next_request(&mut self, random: &mut SimRng) -> ClientRequest {
        self.workload.next_request(&mut self.values, random)
    }

    /// A put that tests whether the cluster accepts writes.
    pub(super) fn probe_put_request(&mut self, random: &mut SimRng) -> ClientRequest {
        ClientRequest::Put {
            key: "probe".into(),
            value: self.values.random_value(random),
            lease: 0,
        }
    }

    pub(super) fn record_outcome(&mut self, operation: &ClientOperation) {
        self.workload.record_outcome(operation);
    }
}

/// The request that reads everything as of a revision; 0 means the newest.
pub(super) fn read_all(revision: i64) -> ClientRequest {
    ClientRequest::Range {
        keys: KeySpan::all_keys(),
        revision,
        serializable: false,
        limit: 0,
    }
}

pub(super) fn new_pending_operation(
    client: u32,
    invoked: Moment,
    request: ClientRequest,
) -> ClientOperation {
    ClientOperation {
        client,
        invoked,
        returned: None,
        request,
        outcome: RequestOutcome::Unknown,
    }
}
