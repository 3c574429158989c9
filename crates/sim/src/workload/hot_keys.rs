//! All clients contend for one key.

use super::{ClientWorkload, UniqueValueGenerator, linearizable_read, put, put_if};
use crate::history::{ClientOperation, ClientRequest, ExpectedRevision, KeySpan, RequestOutcome};
use crate::random::SimRng;

const KEY: &str = "hot";

#[derive(Default)]
pub(super) struct HotKeyWorkload {
    last_revision: i64,
}

impl ClientWorkload for HotKeyWorkload {
    fn next_request(
        &mut self,
        values: &mut UniqueValueGenerator,
        random: &mut SimRng,
    ) -> ClientRequest {
        match random.below(10) {
            0..4 => put(KEY, values.random_value(random)),
            4..6 => put_if(
                KEY.into(),
                ExpectedRevision::Modified(self.last_revision),
                values.random_value(random),
                0,
            ),
            6 => ClientRequest::Delete(KeySpan::single_key(KEY)),
            _ => linearizable_read(KeySpan::single_key(KEY)),
        }
    }

    fn record_outcome(&mut self, operation: &ClientOperation) {
        if let RequestOutcome::Replied(reply) = &operation.outcome {
            self.last_revision = reply.revision().unwrap_or(self.last_revision);
        }
    }
}
