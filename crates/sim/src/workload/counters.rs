//! Increments counters with compare-and-swap.

use super::{
    ClientWorkload, UniqueValueGenerator, linearizable_read, numbered_key, put_if, value_payload,
};
use crate::history::{
    ClientOperation, ClientRequest, ClientResponse, ExpectedRevision, KeySpan, KeyValuePair,
    RequestOutcome,
};
use crate::random::SimRng;

const COUNTERS: u64 = 3;
/// First letter of the counter keys.
pub(crate) const KEYS: char = 'c';

#[derive(Default)]
pub(super) struct CounterWorkload {
    /// The counter that was last read: its number, mod revision and value.
    last_read: Option<(u64, i64, u64)>,
    counter_number: u64,
}

impl ClientWorkload for CounterWorkload {
    fn next_request(
        &mut self,
        values: &mut UniqueValueGenerator,
        random: &mut SimRng,
    ) -> ClientRequest {
        match self.last_read.take() {
            Some((which, modified, number)) => {
                let raised = values.value_with_payload(&(number + 1).to_string());
                put_if(
                    numbered_key(KEYS, which),
                    ExpectedRevision::Modified(modified),
                    raised,
                    0,
                )
            }
            None => {
                self.counter_number = random.below(COUNTERS);
                linearizable_read(KeySpan::single_key(numbered_key(KEYS, self.counter_number)))
            }
        }
    }

    fn record_outcome(&mut self, operation: &ClientOperation) {
        match &operation.outcome {
            RequestOutcome::Replied(ClientResponse::Pairs { pairs, .. }) => {
                let (modified, number) =
                    pairs.first().map_or((0, 0), mod_revision_and_counter_value);
                self.last_read = Some((self.counter_number, modified, number));
            }
            // Another client won. Retry with the value that the failed transaction read.
            RequestOutcome::Replied(ClientResponse::Txn {
                succeeded: false,
                found,
                ..
            }) => {
                if let Some(Some(pair)) = found.first() {
                    let (modified, number) = mod_revision_and_counter_value(pair);
                    self.last_read = Some((self.counter_number, modified, number));
                }
            }
            _ => {}
        }
    }
}

fn mod_revision_and_counter_value(pair: &KeyValuePair) -> (i64, u64) {
    (pair.mod_revision, parse_counter(&pair.value))
}

pub(crate) fn parse_counter(value: &[u8]) -> u64 {
    value_payload(value).parse().unwrap_or_default()
}
