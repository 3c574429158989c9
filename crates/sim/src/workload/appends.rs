//! Appends elements to lists, each stored under one key.

use super::{
    ClientWorkload, UniqueValueGenerator, linearizable_read, numbered_key, put_if, value_payload,
};
use crate::history::{
    ClientOperation, ClientRequest, ClientResponse, ExpectedRevision, KeySpan, KeyValuePair,
    RequestOutcome,
};
use crate::random::SimRng;

const LISTS: u64 = 2;
/// The append workload restarts a list when it reaches this length.
const ELEMENTS_MAX: usize = 40;
/// First letter of the list keys.
pub(crate) const KEYS: char = 'a';

#[derive(Default)]
pub(super) struct AppendWorkload {
    list_number: u64,
    last_read: Option<(i64, String)>,
}

impl ClientWorkload for AppendWorkload {
    fn next_request(
        &mut self,
        values: &mut UniqueValueGenerator,
        random: &mut SimRng,
    ) -> ClientRequest {
        let Some((modified, list)) = self.last_read.take() else {
            self.list_number = random.below(LISTS);
            return linearizable_read(KeySpan::single_key(numbered_key(KEYS, self.list_number)));
        };
        let element = values.unique_name();
        let longer = match list.split(',').count() {
            _ if list.is_empty() => element,
            ELEMENTS_MAX.. => element,
            _ => format!("{list},{element}"),
        };
        let value = values.value_with_payload(&longer);
        put_if(
            numbered_key(KEYS, self.list_number),
            ExpectedRevision::Modified(modified),
            value,
            0,
        )
    }

    fn record_outcome(&mut self, operation: &ClientOperation) {
        let list_in =
            |pair: &KeyValuePair| (pair.mod_revision, value_payload(&pair.value).to_owned());
        self.last_read = match &operation.outcome {
            RequestOutcome::Replied(ClientResponse::Pairs { pairs, .. }) => {
                Some(pairs.first().map_or((0, String::new()), list_in))
            }
            RequestOutcome::Replied(ClientResponse::Txn {
                succeeded: false,
                found,
                ..
            }) => found.first().and_then(|pair| pair.as_ref().map(list_in)),
            _ => None,
        };
    }
}
