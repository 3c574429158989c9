//! A set with one key per element.

use super::{Pen, Workload, delete_if, prefix, put_if, read};
use crate::history::{Holds, Operation, Request, Write};
use crate::random::Random;

/// Prefix of the elements' keys.
pub(crate) const ELEMENTS: &str = "s/";
/// A client removes its oldest element when it has added more than this.
const OWN_MAX: usize = 12;

#[derive(Default)]
pub(super) struct Sets {
    own: Vec<(bytes::Bytes, i64)>,
}

impl Workload for Sets {
    fn next(&mut self, values: &mut Pen, random: &mut Random) -> Request {
        if random.chance(1, 3) {
            return read(prefix(ELEMENTS));
        }
        if self.own.len() > OWN_MAX {
            let (key, revision) = self.own.remove(0);
            return delete_if(key, Holds::Modified(revision));
        }
        let key = format!("{ELEMENTS}{}", values.name());
        put_if(key.into(), Holds::Created(0), values.value(random), 0)
    }

    fn learn(&mut self, operation: &Operation) {
        if let (Request::Txn(txn), Some((revision, true))) =
            (&operation.request, super::made(operation))
            && let Some(Write::Put { key, .. }) = txn.writes.first()
        {
            self.own.push((key.clone(), revision));
        }
    }
}
