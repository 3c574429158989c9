//! A client that runs a workload, one request at a time.

use kvorum_proto::ids::Moment;

use super::node::Place;
use super::process::OperationId;
use crate::history::{Keys, Operation, Outcome, Request};
use crate::random::Random;
use crate::workload::{Kind, Pen, Workload};

pub(super) struct Client {
    pub(super) kind: Kind,
    workload: Box<dyn Workload>,
    pen: Pen,
    /// False for the client that only sends the simulator's own requests.
    pub(super) acts: bool,
    pub(super) waits_for: Option<OperationId>,
    /// Boot number of the process that got the pending request.
    pub(super) boot: u64,
    /// The member this client is connected to.
    pub(super) member: Place,
}

impl Client {
    pub(super) fn new(name: u32, kind: Kind, value_bytes: (u64, u64)) -> Self {
        Self {
            kind,
            workload: kind.begin(),
            pen: Pen::new(name, value_bytes),
            acts: true,
            waits_for: None,
            boot: 0,
            member: name as usize,
        }
    }

    pub(super) fn choose(&mut self, random: &mut Random) -> Request {
        self.workload.next(&mut self.pen, random)
    }

    /// A put that tests whether the cluster accepts writes.
    pub(super) fn probe(&mut self, random: &mut Random) -> Request {
        Request::Put {
            key: "probe".into(),
            value: self.pen.value(random),
            lease: 0,
        }
    }

    pub(super) fn learn(&mut self, operation: &Operation) {
        self.workload.learn(operation);
    }
}

/// The request that reads everything as of a revision; 0 means the newest.
pub(super) fn read_all(revision: i64) -> Request {
    Request::Range {
        keys: Keys::all(),
        revision,
        serializable: false,
        limit: 0,
    }
}

pub(super) fn sent(client: u32, invoked: Moment, request: Request) -> Operation {
    Operation {
        client,
        invoked,
        returned: None,
        request,
        outcome: Outcome::Unknown,
    }
}
