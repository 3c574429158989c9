//! Writes values that can exceed a WAL file or a watch stream's window.

use super::{
    ClientWorkload, UniqueValueGenerator, linearizable_read, numbered_key, prefix_range, put,
};
use crate::history::{ClientOperation, ClientRequest, KeySpan};
use crate::random::SimRng;

const KEYS: u64 = 4;
const VALUE_BYTES: (u64, u64) = (4 << 10, 40 << 10);

pub(super) struct BigValueWorkload;

impl ClientWorkload for BigValueWorkload {
    fn next_request(
        &mut self,
        values: &mut UniqueValueGenerator,
        random: &mut SimRng,
    ) -> ClientRequest {
        let key = numbered_key('b', random.below(KEYS));
        match random.below(8) {
            0..3 => put(
                key,
                values.padded_value(random.between(VALUE_BYTES.0, VALUE_BYTES.1) as usize),
            ),
            3 => ClientRequest::Delete(KeySpan::single_key(key)),
            4 => linearizable_read(prefix_range("b")),
            _ => linearizable_read(KeySpan::single_key(key)),
        }
    }

    fn record_outcome(&mut self, _: &ClientOperation) {}
}
