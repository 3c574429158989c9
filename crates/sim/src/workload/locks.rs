//! A lock implemented as a leased key. Its create revision is the fencing token that guards the holder's
//! writes.

use super::{Pen, Workload, delete_if, put_if, read};
use crate::history::{Condition, Holds, Keys, Operation, Outcome, Reply, Request, Txn, Write};
use crate::random::Random;

pub(crate) const LOCK: &str = "m/lock";
/// The key protected by the lock. Its value is the writer's fencing token.
pub(crate) const FENCED: &str = "m/fenced";
const TTL_SECONDS_MAX: u64 = 5;

#[derive(Debug, Default)]
pub(super) struct Locks {
    lease: i64,
    /// The lock's create revision, while this client believes it holds the lock.
    fence: Option<i64>,
}

impl Workload for Locks {
    fn next(&mut self, values: &mut Pen, random: &mut Random) -> Request {
        if self.lease == 0 {
            return values.grant(random, TTL_SECONDS_MAX);
        }
        if random.chance(1, 4) {
            return Request::KeepAlive { lease: self.lease };
        }
        let Some(fence) = self.fence else {
            return match random.below(3) {
                0 => read(Keys::one(LOCK)),
                _ => put_if(
                    LOCK.into(),
                    Holds::Created(0),
                    values.saying("held"),
                    self.lease,
                ),
            };
        };
        match random.below(6) {
            0 => delete_if(LOCK.into(), Holds::Created(fence)),
            _ => Request::Txn(Txn {
                conditions: vec![Condition {
                    key: LOCK.into(),
                    holds: Holds::Created(fence),
                }],
                writes: vec![Write::Put {
                    key: FENCED.into(),
                    value: values.saying(&fence.to_string()),
                    lease: 0,
                }],
            }),
        }
    }

    fn learn(&mut self, operation: &Operation) {
        match (&operation.request, &operation.outcome) {
            (Request::Grant { lease, .. }, Outcome::Replied(_)) => self.lease = *lease,
            (Request::KeepAlive { .. }, Outcome::Replied(Reply::KeptAlive { ttl_seconds: 0 })) => {
                *self = Self::default();
            }
            (
                Request::Txn(txn),
                Outcome::Replied(Reply::Txn {
                    revision,
                    succeeded,
                    ..
                }),
            ) => {
                let acquires = matches!(&txn.writes[..], [Write::Put { key, .. }] if key == LOCK);
                let releases = matches!(&txn.writes[..], [Write::Delete(_)]);
                match (acquires, succeeded) {
                    (true, true) => self.fence = Some(*revision),
                    (true, false) => {}
                    (false, applied) if releases || !applied => self.fence = None,
                    (false, _) => {}
                }
            }
            // The client may or may not hold the lock. Start over and let the old lease expire.
            (Request::Txn(_), _) => *self = Self::default(),
            _ => {}
        }
    }
}
