//! Writes values that can exceed a WAL file or a watch stream's window.

use super::{
    ClientWorkload, UniqueValueGenerator, linearizable_read, numbered_key, prefix_range, put,
};
use crate::history::{ClientOperation, ClientRequest, KeySpan, RequestOutcome};
use crate::random::SimRng;

const KEYS: u64 = 4;
const VALUE_BYTES: (u64, u64) = (4 << 10, 40 << 10);
/// Checks and backups read the whole history. Without compactions, their cost grows with the square of the writes, and one
/// seed can take minutes and gigabytes.
const BYTES_BETWEEN_COMPACTIONS: u64 = 1 << 20;
/// Revisions that a compaction keeps.
const HISTORY_REVISIONS: i64 = 30;

#[derive(Default)]
pub(super) struct BigValueWorkload {
    bytes_since_compaction: u64,
    /// The newest revision in a response.
    revision: i64,
}

impl ClientWorkload for BigValueWorkload {
    fn next_request(
        &mut self,
        values: &mut UniqueValueGenerator,
        random: &mut SimRng,
    ) -> ClientRequest {
        if self.bytes_since_compaction >= BYTES_BETWEEN_COMPACTIONS {
            self.bytes_since_compaction = 0;
            let revision = (self.revision - HISTORY_REVISIONS).max(1);
            return ClientRequest::Compact { revision };
        }
        let key = numbered_key('b', random.below(KEYS));
        match random.below(8) {
            0..3 => {
                let bytes = random.between(VALUE_BYTES.0, VALUE_BYTES.1);
                self.bytes_since_compaction += bytes;
                put(key, values.padded_value(bytes as usize))
            }
            3 => ClientRequest::Delete(KeySpan::single_key(key)),
            4 => linearizable_read(prefix_range("b")),
            _ => linearizable_read(KeySpan::single_key(key)),
        }
    }

    fn record_outcome(&mut self, operation: &ClientOperation) {
        if let RequestOutcome::Replied(reply) = &operation.outcome {
            self.revision = self.revision.max(reply.revision().unwrap_or_default());
        }
    }
}
