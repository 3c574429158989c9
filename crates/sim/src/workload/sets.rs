//! A set with one key per element.

use super::{
    ClientWorkload, UniqueValueGenerator, delete_if, linearizable_read, prefix_range, put_if,
};
use crate::history::{ClientOperation, ClientRequest, ExpectedRevision, TxnWrite};
use crate::random::SimRng;

/// Key prefix of the set's elements.
pub(crate) const ELEMENTS: &str = "s/";
/// A client removes its oldest set element when it has added more than this many.
const OWN_MAX: usize = 12;

#[derive(Default)]
pub(super) struct SetWorkload {
    own: Vec<(bytes::Bytes, i64)>,
}

impl ClientWorkload for SetWorkload {
    fn next_request(
        &mut self,
        values: &mut UniqueValueGenerator,
        random: &mut SimRng,
    ) -> ClientRequest {
        if random.chance(1, 3) {
            return linearizable_read(prefix_range(ELEMENTS));
        }
        if self.own.len() > OWN_MAX {
            let (key, revision) = self.own.remove(0);
            return delete_if(key, ExpectedRevision::Modified(revision));
        }
        let key = format!("{ELEMENTS}{}", values.unique_name());
        put_if(
            key.into(),
            ExpectedRevision::Created(0),
            values.random_value(random),
            0,
        )
    }

    fn record_outcome(&mut self, operation: &ClientOperation) {
        if let (ClientRequest::Txn(txn), Some((revision, true))) =
            (&operation.request, super::txn_result(operation))
            && let Some(TxnWrite::Put { key, .. }) = txn.writes.first()
        {
            self.own.push((key.clone(), revision));
        }
    }
}
